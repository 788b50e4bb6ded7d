//! The form in which two cluster files are compared. Pure.
//!
//! A stored text has the digests of its shared files, and the names of the files of a directory. Neither is an edit.

use std::collections::BTreeMap;

use cygnet_config::directory::split;
use cygnet_config::shared_files::rewrite;

use super::digest_of;
use crate::types::configuration::CLUSTER_SOURCE;

/// The text without the names of a directory's files, and with uniform line ends.
#[must_use]
pub fn unmarked(text: &str) -> String {
    let parts = split(text);
    let mut texts: Vec<&str> = parts.iter().map(|part| part.text.as_str()).collect();
    if texts.is_empty() {
        texts.push(text.trim_end());
    }
    let texts: Vec<String> =
        texts.iter().map(|text| text.lines().flat_map(|line| [line, "\n"]).collect()).collect();
    texts.join("\n")
}

/// The [`unmarked`] text without digests.
pub(crate) fn plain(text: &str) -> String {
    unmarked(&rewrite(text, |file| Some(file.without_digest().to_string())))
}

/// Identifies a cluster file, whatever its shared files contain.
pub(crate) fn digest(text: &str) -> String {
    digest_of(plain(text).as_bytes())
}

/// The digests of a stored text and of its shared files, by the names of their sources.
#[must_use]
pub fn digests(text: &str) -> BTreeMap<String, String> {
    let mut digests = BTreeMap::new();
    let without_digests = rewrite(text, |file| {
        digests.extend(file.digest.map(|digest| (file.name.to_owned(), digest.to_owned())));
        Some(file.without_digest().to_string())
    });
    digests.insert(CLUSTER_SOURCE.to_owned(), digest_of(unmarked(&without_digests).as_bytes()));
    digests
}

#[cfg(test)]
mod tests {
    use cygnet_config::directory::{Part, join};

    use super::*;

    #[test]
    fn a_directory_its_printed_form_and_its_single_file_are_one_content() {
        let site = "[[site]]\r\nhttp.basic_auth = 'shared:users'\r\n\r\n";
        let part = |name: &str| Part { name: name.to_owned(), text: site.to_owned() };
        let joined = join("/", &[part("a.toml")]).unwrap();
        let stored = joined.replace("'shared:users'", &format!("\"shared:users#{}\"", "0".repeat(32)));
        assert_eq!(digest(site), digests(&stored)[CLUSTER_SOURCE]);
        assert_eq!(digests(&stored)["users"], "0".repeat(32));

        let both = join("/", &[part("a.toml"), part("b.toml")]).unwrap();
        assert_eq!(digest(&both), digest(&site.repeat(2)));
        assert_ne!(digest(&both), digest(site));
    }
}

//! Hides the secrets in a cluster file, for differences, reports and callers who may only read.
//!
//! A masked value is still valid for its key, so that a masked text can be parsed and compared.

use toml::Value;
use toml::de::{DeTable, DeValue};

use crate::keys::{
    ACME, AUTH_KEY, CHECK, CONDITIONS, Edits, HOOK, HTTP, Key, LOCAL_CHECK, Mask, PAGE, POLICY, RULE, VIP,
};
use crate::text::bounded;
use crate::text::encoding::lossy_text_of;

/// The first line of a text whose secrets were replaced.
const NOTICE: &str = "# Secrets are hidden in this copy, so it cannot be applied.";

/// A cluster file with its secrets replaced, and a first line that says so. A file without secrets is returned as it is.
#[must_use]
pub fn without_secrets(text: &str) -> String {
    // A text from the API may begin with a byte-order mark, which is an error after the notice.
    let text = &lossy_text_of(text.as_bytes());
    let Some(document) = bounded::parse(text) else { return format!("{NOTICE}\n") };
    let mut edits = Edits::new();
    collect("", &document, &mut edits);
    if edits.is_empty() {
        return text.to_owned();
    }
    edits.sort_by_key(|(span, _)| span.start);
    let (mut masked, mut done) = (format!("{NOTICE}\n"), 0);
    for (span, replacement) in edits {
        masked.push_str(&text[done..span.start]);
        masked.push_str(&Value::String(replacement).to_string());
        done = span.end;
    }
    masked + &text[done..]
}

/// Whether a text comes from [`without_secrets`], and has lost secrets there.
#[must_use]
pub fn lacks_secrets(text: &str) -> bool {
    text.lines().any(|line| line == NOTICE)
}

/// Collects the replacements for the table called `name`, and for those below it.
fn collect(name: &str, table: &DeTable<'_>, edits: &mut Edits) {
    fn of<M>(keys: &[Key<M>], name: &str) -> Option<Mask> {
        keys.iter().find(|key| key.name == name)?.mask
    }
    for (key, value) in table {
        let key: &str = key.get_ref();
        let mask = match name {
            "vip" => of(VIP, key),
            "keys" => of(AUTH_KEY, key),
            "check" => of(CHECK, key).or_else(|| of(LOCAL_CHECK, key)),
            "acme" => of(ACME, key),
            "hook" => of(HOOK, key),
            "http" => of(HTTP, key),
            "page" => of(PAGE, key),
            "policy" => of(CONDITIONS, key).or_else(|| of(POLICY, key)),
            "rule" => of(CONDITIONS, key).or_else(|| of(RULE, key)),
            _ => None,
        };
        match (mask, value.get_ref()) {
            (Some(mask), _) => mask.edits(0, value, edits),
            (None, DeValue::Table(inner)) => collect(key, inner, edits),
            (None, DeValue::Array(all)) => {
                all.iter()
                    .filter_map(|one| one.get_ref().as_table())
                    .for_each(|inner| collect(key, inner, edits));
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::diff::diff;
    use crate::keys::HIDDEN;
    use crate::model::ClusterConfig;
    use crate::parse_cluster;

    const TEXT: &str = r#"# A comment
[[vip]]
name = "a"
address = "192.0.2.1"
protocol = "vrrp2"
id = 1
mode = "hold"
password = 's3cret'
check = { address = "127.0.0.1:1", send = "AUTH s3cret", steps = [{ send = "s3cret" }] }

[[vip]]
name = "b"
address = "192.0.2.2"
protocol = "vrrp3"
id = 2
mode = "hold"
auth.keys = [{ id = 1, key = "s3cret-s3cret-s3cret-s3cret-s3cret" }]

[[service]]
name = "web"
listen = ["192.0.2.1:80"]
server = [{ name = "s1", address = "10.0.0.1:80" }]
[service.check]
type = "http"
path = "/health?token=s3cret"
headers = ["Authorization: Bearer s3cret"]

[[hook]]
name = "mail"
events = ["alert"]
command = ["/usr/bin/curl", """--user=a:s3cret"""]

[[hook]]
name = "chat"
events = ["alert"]
url = "https://chat.test/s3cret"
"#;

    fn difference(old: &ClusterConfig, new: &str) -> String {
        diff(old, &parse_cluster(new, "c").unwrap()).iter().map(|change| change.to_string() + "\n").collect()
    }

    #[test]
    fn a_masked_text_has_no_secret_and_is_still_valid() {
        let masked = without_secrets(TEXT);
        assert!(!masked.contains("s3cret") && masked.contains("# A comment"), "{masked}");
        assert!(lacks_secrets(&masked) && !lacks_secrets(TEXT));
        assert_eq!(parse_cluster(&masked, "c").unwrap().hooks[0].command, ["/usr/bin/curl", HIDDEN]);
        let plain = include_str!("../../../../examples/pair/cluster.toml");
        assert_eq!(without_secrets(plain), plain);
    }

    #[test]
    fn a_difference_says_that_a_secret_has_changed_without_showing_it() {
        let added = difference(&ClusterConfig::default(), TEXT);
        assert!(!added.contains("s3cret") && added.contains("Authorization: (hidden)"), "{added}");
        let changed = difference(&parse_cluster(TEXT, "c").unwrap(), &TEXT.replace("s3cret", "s3creT"));
        assert!(!changed.contains("s3cre") && changed.contains("/health?(hidden) (another)"), "{changed}");
    }
}

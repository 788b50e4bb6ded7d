//! Describes the change of each kept version, for `cygnet config history`.
//!
//! That takes the models of a version and of the one before it, and a large configuration takes seconds to parse. The list
//! is needed for a rollback, and must not wait for all of them. So a request parses only so much, newest first. A version
//! never changes, so later requests continue where it has stopped.

use std::collections::HashMap;
use std::sync::Arc;

use cygnet_config::diff::{ChangeSize, changed_files, diff};
use cygnet_config::model::ClusterConfig;
use parking_lot::Mutex;

use crate::shared::parsed;
use crate::types::configuration::{ConfigEntry, ConfigVersion};

/// After it has parsed this many bytes, a request begins no further comparison. The whole history of a usual
/// configuration is far shorter.
const PARSED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The number and the time of a version. After a recovery, a number alone may be given again.
type Key = (u64, u64);

#[derive(Clone, Default)]
struct Change {
    /// `None` if this node cannot parse one of the two versions.
    size: Option<ChangeSize>,
    files: Vec<String>,
}

/// The changes that have been worked out. Locked during a request, so that concurrent ones share the work.
#[derive(Default)]
pub(super) struct Changes(Mutex<HashMap<Key, Change>>);

impl Changes {
    /// The entries of the kept `versions`, which are newest first.
    pub(super) fn describe(&self, versions: Vec<ConfigVersion>) -> Vec<ConfigEntry> {
        self.describe_with(versions, parsed::peek)
    }

    fn describe_with(
        &self,
        versions: Vec<ConfigVersion>,
        mut parse: impl FnMut(&str) -> Option<Arc<ClusterConfig>>,
    ) -> Vec<ConfigEntry> {
        let mut known = self.0.lock();
        known.retain(|known, _| versions.iter().any(|version| key(version) == *known));
        let mut parsed_bytes = 0;
        // The older model of the last comparison, with its position. So only two models exist at a time.
        let mut last = None;
        for (position, version) in versions.iter().enumerate() {
            let before = match versions.get(position + 1) {
                Some(older) => older.text.as_str(),
                // The very first version is compared with an empty configuration.
                None if version.entry.version == 1 => "",
                None => break,
            };
            if known.contains_key(&key(version)) {
                continue;
            }
            if parsed_bytes >= PARSED_BYTES_MAX {
                break;
            }
            let new = match last.take() {
                Some((at, model)) if at == position => model,
                _ => parse(&version.text),
            };
            let old = if before.is_empty() { Some(Arc::default()) } else { parse(before) };
            parsed_bytes += before.len();
            known.insert(key(version), compare(old.as_deref(), new.as_deref()));
            last = Some((position + 1, old));
        }
        let entry = |version: ConfigVersion| {
            let Change { size, files } = known.get(&key(&version)).cloned().unwrap_or_default();
            ConfigEntry { change: size, files, ..version.entry }
        };
        versions.into_iter().map(entry).collect()
    }
}

fn key(version: &ConfigVersion) -> Key {
    (version.entry.version, version.entry.unix_ms)
}

fn compare(old: Option<&ClusterConfig>, new: Option<&ClusterConfig>) -> Change {
    let Some((old, new)) = old.zip(new) else { return Change::default() };
    Change { size: Some(ChangeSize::of(&diff(old, new))), files: changed_files(old, new) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Versions from `newest` down to 1, each with another server and a comment of this length.
    fn versions(newest: u64, comment_bytes: usize) -> Vec<ConfigVersion> {
        let version = |version: u64| ConfigVersion {
            entry: ConfigEntry { version, ..ConfigEntry::default() },
            text: format!(
                "[[service]]\nname = 'web'\nlisten = ['192.0.2.1:80']\nservers = ['10.0.0.{version}:80']\n#{}",
                " ".repeat(comment_bytes)
            ),
        };
        (1..=newest).rev().map(version).collect()
    }

    /// The number of texts that a request parses, and of the changes that it describes.
    fn request(changes: &Changes, versions: Vec<ConfigVersion>) -> (usize, usize) {
        let mut parses = 0;
        let entries = changes.describe_with(versions, |text| {
            parses += 1;
            cygnet_config::parse_cluster(text.trim_end(), "").ok().map(Arc::new)
        });
        (parses, entries.iter().take_while(|entry| entry.change.is_some()).count())
    }

    #[test]
    fn a_change_is_worked_out_once() {
        let changes = Changes::default();
        assert_eq!(request(&changes, versions(31, 0)), (31, 31));
        assert_eq!(request(&changes, versions(31, 0)), (0, 31));
        assert_eq!(request(&changes, versions(32, 0)), (2, 32));
    }

    #[test]
    fn large_versions_are_worked_out_over_several_requests_and_the_newest_first() {
        let changes = Changes::default();
        let requests = [(); 3].map(|()| request(&changes, versions(5, PARSED_BYTES_MAX / 2)));
        assert_eq!(requests, [(3, 2), (3, 4), (1, 5)]);
    }
}

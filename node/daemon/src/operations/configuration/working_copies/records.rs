//! Finds the base of a source by the source's place. Pure.
//!
//! A place is a file name in a directory. A directory that was created anew at the same path is another one, and one that
//! was renamed is the same. Only where the file system does not tell that, or in a record stored by 0.5, the path decides.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::types::configuration::{BaseRecord, SourceFile};

/// Maximum number of records: four times the files of one version. The oldest are forgotten.
const RECORDS_MAX: usize = 4 * cygnet_config::shared_files::FILES_MAX;
/// A record with longer texts is not kept, bytes.
const RECORD_BYTES_MAX: usize = 2048;
/// A directory shares its base with its file of this name, because people apply now the one and now the other.
const MAIN_FILE: &str = "cluster.toml";

/// The most recently changed record is the last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Records(Vec<BaseRecord>);

impl Records {
    /// Returns whether anything has changed.
    pub(super) fn add(&mut self, mut new: Vec<BaseRecord>) -> bool {
        // The node may see that its files are in step after the command has recorded that with its author.
        let repeats = |record: &BaseRecord, old: &BaseRecord| {
            record == old
                || (record.author.is_empty() && record.digest == old.digest && has_same_place(record, old))
        };
        new.retain(|record| {
            size(record) <= RECORD_BYTES_MAX && !self.0.iter().any(|old| repeats(record, old))
        });
        new.truncate(RECORDS_MAX);
        if new.is_empty() {
            return false;
        }
        self.0.retain(|old| !new.iter().any(|record| has_same_place(old, record)));
        self.0.extend(new);
        self.0.drain(..self.0.len().saturating_sub(RECORDS_MAX));
        true
    }

    pub(super) fn find(&self, remote: Option<&str>, source: &SourceFile) -> Option<&BaseRecord> {
        let wanted = of(source, remote, "");
        self.0.iter().rfind(|record| has_same_place(record, &wanted))
    }

    /// The digests of a caller's bases.
    pub(super) fn by_path(self, remote: Option<&str>) -> BTreeMap<String, String> {
        let own = self.0.into_iter().filter(|record| record.remote.as_deref() == remote);
        own.map(|record| (record.path, record.digest)).collect()
    }

    /// The record of the directory of which `source` is a cluster file.
    pub(super) fn find_directory(&self, remote: Option<&str>, source: &SourceFile) -> Option<&BaseRecord> {
        self.0.iter().rfind(|record| record.remote.as_deref() == remote && includes(record, source))
    }

    /// The author's records that have an `undone` content, with the `restored` one in its place.
    pub(super) fn taken_back(
        &self,
        remote: Option<&str>,
        author: &str,
        undone: &BTreeMap<String, String>,
        restored: &BTreeMap<String, String>,
    ) -> Vec<BaseRecord> {
        let successors: BTreeMap<&String, &String> =
            undone.iter().filter_map(|(name, digest)| Some((digest, restored.get(name)?))).collect();
        let own =
            self.0.iter().filter(|record| record.remote.as_deref() == remote && record.author == author);
        own.filter_map(|record| {
            let digest = successors.get(&record.digest)?;
            Some(BaseRecord { digest: (*digest).clone(), ..record.clone() })
        })
        .collect()
    }
}

/// The record that makes the content of `source` its base.
pub(super) fn of(source: &SourceFile, remote: Option<&str>, author: &str) -> BaseRecord {
    let main_file = if source.path.ends_with('/') { MAIN_FILE } else { "" };
    BaseRecord {
        remote: remote.map(str::to_owned),
        path: format!("{}{main_file}", source.path),
        directory: source.directory.clone(),
        digest: source.digest.clone(),
        author: author.to_owned(),
    }
}

pub(super) fn is_of(record: &BaseRecord, source: &SourceFile) -> bool {
    has_same_place(record, &of(source, record.remote.as_deref(), ""))
}

/// Whether `record` is that of a directory, and `source` is one of its cluster files.
pub(super) fn includes(record: &BaseRecord, source: &SourceFile) -> bool {
    let file = Path::new(&source.path);
    let path = file.with_file_name(MAIN_FILE).display().to_string();
    file.extension().is_some_and(|it| it == "toml") && is_of(record, &SourceFile { path, ..source.clone() })
}

fn has_same_place(one: &BaseRecord, other: &BaseRecord) -> bool {
    if one.remote != other.remote {
        return false;
    }
    match (&one.directory, &other.directory) {
        (Some(a), Some(b)) => {
            a == b && Path::new(&one.path).file_name() == Path::new(&other.path).file_name()
        }
        _ => one.path == other.path,
    }
}

fn size(BaseRecord { remote, path, directory, digest, author }: &BaseRecord) -> usize {
    [path, digest, author].into_iter().chain(remote).chain(directory).map(String::len).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(path: &str, directory: &str, digest: &str) -> SourceFile {
        let directory = Some(directory.to_owned());
        SourceFile { path: path.to_owned(), directory, digest: digest.to_owned(), ..SourceFile::default() }
    }

    fn base(records: &Records, remote: Option<&str>, path: &str, directory: &str) -> Option<String> {
        records.find(remote, &source(path, directory, "")).map(|record| record.digest.clone())
    }

    #[test]
    fn a_base_stays_with_its_directory_and_its_caller() {
        let mut records = Records::default();
        assert!(records.add(vec![of(&source("/job/", "7", "a"), None, "anna")]));
        assert!(!records.add(vec![of(&source("/job/", "7", "a"), None, "anna")]));
        assert_eq!(base(&records, None, "/job/cluster.toml", "7").unwrap(), "a");
        assert_eq!(base(&records, None, "/renamed/", "7").unwrap(), "a");
        assert_eq!(base(&records, None, "/job/", "8"), None, "it was created anew");
        assert_eq!(base(&records, None, "/job/other.toml", "7"), None);
        assert_eq!(base(&records, Some("anna"), "/job/", "7"), None);
        assert!(records.find_directory(None, &source("/job/other.toml", "7", "")).is_some());
        assert!(records.find_directory(None, &source("/job/copy", "7", "")).is_none());
    }

    #[test]
    fn records_stored_by_0_5_are_found_and_replaced_by_their_paths() {
        let stored =
            r#"[{"path":"/etc/cygnet/users","digest":"a"},{"remote":"ci","path":"/ci/users","digest":"b"}]"#;
        let mut records: Records = serde_json::from_str(stored).unwrap();
        assert_eq!(serde_json::to_string(&records).unwrap(), stored);
        assert_eq!(base(&records, None, "/etc/cygnet/users", "7").unwrap(), "a");
        assert_eq!(base(&records, Some("ci"), "/ci/users", "8").unwrap(), "b");
        records.add(vec![of(&source("/etc/cygnet/users", "7", "c"), None, "anna")]);
        assert_eq!(base(&records, None, "/etc/cygnet/users", "7").unwrap(), "c");
        assert_eq!(records.0.len(), 2);
    }

    #[test]
    fn the_oldest_records_are_forgotten() {
        let mut records = Records::default();
        let record = |run: usize| of(&source("/job/", &run.to_string(), "a"), None, "");
        records.add((0..RECORDS_MAX).map(record).collect());
        records.add(vec![record(RECORDS_MAX)]);
        assert_eq!(base(&records, None, "/job/", "0"), None);
        assert!(base(&records, None, "/job/", "1").is_some());
    }
}

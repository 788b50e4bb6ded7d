//! The small files that belong to a version of the configuration. Its text names each by the digest of its content.

use std::collections::BTreeMap;

use prost::Message;
use serde::{Deserialize, Serialize};

/// The decrypted contents of files, by their digests.
pub type FileContents = BTreeMap<String, Vec<u8>>;

/// A file as the log stores it.
#[derive(Clone, PartialEq, Eq, Message, Serialize, Deserialize)]
pub struct StoredFile {
    /// The digest by which the text names the file.
    #[prost(string, tag = "1")]
    pub digest: String,
    /// The content.
    #[prost(bytes = "vec", tag = "2")]
    pub bytes: Vec<u8>,
    /// Whether `bytes` is encrypted. Only nodes with plain links have no key for that.
    #[prost(bool, tag = "3")]
    pub is_encrypted: bool,
    /// The contents that this one has replaced, and when.
    #[prost(message, optional, tag = "4")]
    #[serde(default)]
    pub lineage: Option<Lineage>,
}

/// The past of a file. It identifies an outdated source even after the history has dropped that version.
#[derive(Clone, PartialEq, Eq, Message, Serialize, Deserialize)]
pub struct Lineage {
    /// When the content was applied from its source, by the proposer's clock; ms since 1970. Only version 0.4.0 reads it.
    #[prost(uint64, tag = "1")]
    pub applied_ms: u64,
    /// The digests of the last contents before it, the newest first.
    #[prost(string, repeated, tag = "2")]
    pub replaced: Vec<String>,
    /// The host name of the machine that had the source. Only version 0.4.0 decides by it.
    #[prost(string, tag = "3")]
    #[serde(default)]
    pub machine: String,
}

/// The bytes that these files take in an entry or a snapshot.
pub(super) fn size(files: &[StoredFile]) -> usize {
    prost::encoding::message::encoded_len_repeated(1, files)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::command::CONFIG_TEXT_MAX;
    use crate::state::{Command, Kind, PutConfig, ReturnConfig, State};

    fn put(bytes: Vec<u8>, confirm_within_ms: Option<u64>) -> Command {
        let lineage = Some(Lineage { applied_ms: 7, replaced: vec!["c".into()], machine: "lb1".into() });
        let files = vec![StoredFile { digest: "d".into(), bytes, is_encrypted: true, lineage }];
        Command::new(Kind::PutConfig(PutConfig { files, confirm_within_ms, ..PutConfig::default() }))
    }

    #[test]
    fn files_survive_a_snapshot_and_return_with_their_version() {
        let mut state = State::default();
        state.apply(1, &put(vec![1], None)).unwrap();
        state.apply(2, &put(vec![2], Some(1000))).unwrap();

        let mut restored = State::restore(&state.snapshot()).unwrap();
        assert_eq!(restored, state);
        let back = ReturnConfig { version: 2, ..ReturnConfig::default() };
        restored.apply(3, &Command::new(Kind::ReturnConfig(back))).unwrap();
        assert_eq!(restored.configuration().current().unwrap().files[0].bytes, [1]);
    }

    #[test]
    fn files_count_towards_the_limits_of_an_entry_and_of_the_history() {
        assert!(put(vec![0; CONFIG_TEXT_MAX], None).check().is_err());
        let mut state = State::default();
        for index in 1..=6 {
            state.apply(index, &put(vec![0; CONFIG_TEXT_MAX - 100], None)).unwrap();
        }
        assert_eq!(state.configuration().history().count(), 4);
    }
}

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
    // Tag 4 is reserved: files stored by 0.4 and 0.5 have the digests of their former contents there.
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
        let files = vec![StoredFile { digest: "d".into(), bytes, is_encrypted: true }];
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
    fn a_file_stored_by_0_5_keeps_its_content() {
        let stored = b"\x0a\x01d\x12\x01x\x18\x01\x22\x0a\x08\x07\x12\x01c\x1a\x03lb1";
        let expected = StoredFile { digest: "d".into(), bytes: b"x".to_vec(), is_encrypted: true };
        assert_eq!(StoredFile::decode(&stored[..]).unwrap(), expected);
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

//! The content of a backup. It is stored data: later releases read it, so a field never changes its name or its meaning.

use std::collections::BTreeMap;
use std::path::PathBuf;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// `POST /v1/backup`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TakeBackup {
    pub author: String,
}

/// The response to [`TakeBackup`].
#[derive(Serialize, Deserialize)]
pub struct BackupTaken {
    pub backup: Backup,
    /// The parts that the backup lacks.
    pub warnings: Vec<String>,
    /// The programs and directories that the configuration needs, and that no backup has.
    pub not_included: Vec<PathBuf>,
}

/// All that a cluster needs. It has secrets, and therefore no `Debug`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// The version of the program that has taken it.
    pub program: String,
    /// When it was taken, ms since 1970.
    pub unix_ms: u64,
    pub cluster: String,
    /// The node on which it was taken.
    pub node: String,
    /// The version of the configuration.
    pub version: u64,
    /// A snapshot of the replicated state.
    pub state: Base64,
    /// `None` in a cluster with plain links.
    pub authority: Option<AuthorityPem>,
    /// The writes that wait for a quorum, by their files in the state directory.
    pub pending: BTreeMap<String, Base64>,
    pub state_dir: PathBuf,
    pub api: PathBuf,
    /// The path of the node file. A standalone node has none there.
    pub node_file: PathBuf,
    /// The node files with which the members run, by their names. Empty for a standalone node.
    pub node_files: BTreeMap<String, Base64>,
    /// The cluster files and the local files, by their paths.
    pub files: BTreeMap<PathBuf, Base64>,
}

/// The cluster's CA.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorityPem {
    pub certificate: Base64,
    pub key: Base64,
}

/// Bytes, which JSON has in base64.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Base64(pub Vec<u8>);

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64_STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BASE64_STANDARD.decode(String::deserialize(deserializer)?).map(Self).map_err(D::Error::custom)
    }
}

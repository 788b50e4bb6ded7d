//! The part of a node's report about the files that each node reads from its own disk.

use serde::{Deserialize, Serialize};

/// The local files that the running configuration names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalFilesReport {
    /// The digests, in an order that follows from the configuration; empty while they are unknown.
    pub digests: Vec<u32>,
    /// The lasting differences from other nodes, at most one of each kind.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differences: Vec<FileDifference>,
}

impl LocalFilesReport {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.digests.is_empty() && self.differences.is_empty()
    }
}

/// Files whose content on another node differs from that on the reporting one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileDifference {
    /// The other node.
    pub node: String,
    pub kind: LocalFileKind,
    /// The first of the files.
    pub path: String,
    /// The number of further files.
    pub more: usize,
    /// False if the files share digests, so that only some of them may differ.
    pub is_exact: bool,
}

/// The use of a file, which decides how much a difference matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LocalFileKind {
    /// The body of a response, which may name its node on purpose.
    Page,
    /// A directory with CAs, which cannot be shared.
    Directory,
    /// Passwords, a list, CAs or revocation lists. Also stands for the kinds of newer versions.
    #[serde(other)]
    Access,
}

//! The inputs and outputs of the core.

use cygnet_base::limits::LogLimits;
use raft::eraftpb::Message;

use super::lineage::TERM_STEPS;
use crate::consensus::store::StoreError;
use crate::state::{ApplyError, EntryEffect, Origin, PutConfig, SnapshotError, State};

/// How to create the log if there is none.
#[derive(Clone, Debug, Default)]
pub enum Begin {
    /// With the voters of the settings; every one of them writes the same.
    #[default]
    Voters,
    /// As the first node of a cluster, with this state and its members.
    State(Box<State>),
    /// From the leader. An earlier log may have been lost, so the node must not vote before it has caught up.
    Fetch,
}

/// The entries that a node discarded when it followed another epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Discarded {
    /// Entries that only this node had, or that were never committed.
    pub entries: u64,
    /// The configurations among the entries; of those removed by compaction, the last one.
    pub configurations: Vec<PutConfig>,
    /// The number of other changes by operators, as far as the log goes back.
    pub changes: u64,
}

/// The settings of a core.
#[derive(Clone, Debug)]
pub struct CoreSettings {
    /// This node.
    pub id: u64,
    /// The voters as far as they are known before the log is read, this node included.
    pub voters: Vec<u64>,
    /// The voters that carry no traffic.
    pub witnesses: Vec<u64>,
    /// How to create the log if there is none.
    pub begin: Begin,
    /// The limits for compaction.
    pub limits: LogLimits,
    /// Draws the election timeouts from this number instead of the system's randomness, so that a simulation
    /// can be repeated.
    pub seed: Option<u64>,
    /// The bound of the random step between two terms, so that a restored log does not reuse a term. With 1,
    /// candidates meet in one term, as simulations need.
    pub term_steps: u64,
}

/// The core cannot start or go on.
#[derive(Debug, thiserror::Error)]
pub enum CoreError {
    /// The store has failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// An entry that this version does not understand.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// The snapshot on disk or from the leader is invalid.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// Raft refuses.
    #[error("raft: {0}")]
    Raft(#[from] raft::Error),
    /// The cluster has removed this node.
    #[error(
        "this node was removed from the cluster; to bring it back, stop it, clear its state directory and join it again"
    )]
    Removed,
    /// The configured members are not those of the log.
    #[error("the log was begun with the members {stored:?}, and {configured:?} are configured")]
    Members {
        /// The members in the log.
        stored: Vec<u64>,
        /// The members in the configuration.
        configured: Vec<u64>,
    },
}

/// Why a proposal was not taken. It has no effect; try again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotProposed {
    /// Only the leader proposes.
    #[error("this node does not lead")]
    NotLeader,
    /// A leadership transfer is in progress, or too many entries are uncommitted.
    #[error("the leader is busy")]
    Busy,
}

/// An entry that was applied.
#[derive(Clone, Debug, PartialEq)]
pub struct AppliedEntry {
    /// The entry's index in the log.
    pub index: u64,
    /// The proposer.
    pub origin: Option<Origin>,
    /// The effect of the entry.
    pub outcome: EntryEffect,
}

/// The result of [`super::Core::advance`].
#[derive(Debug, Default)]
pub struct Output {
    /// Messages to send; losing them is harmless.
    pub messages: Vec<Message>,
    /// The applied entries, in the order of the log.
    pub applied: Vec<AppliedEntry>,
    /// The state was replaced by the leader's snapshot, before `applied`.
    pub restored: bool,
    /// The indices that reads must wait for.
    pub reads: Vec<ReadPoint>,
}

/// The response to [`super::Core::request_read_index`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadPoint {
    /// The number of the request.
    pub number: u64,
    /// The leader's commit index when the request arrived.
    pub index: u64,
}

/// A node's Raft role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RaftRole {
    /// Appends entries and replicates them.
    Leader,
    /// Follows, or looks for a leader.
    #[default]
    Follower,
    /// Requests votes.
    Candidate,
}

impl CoreSettings {
    /// Settings with the usual limits.
    #[must_use]
    pub fn new(id: u64, voters: Vec<u64>, witnesses: Vec<u64>) -> Self {
        Self {
            id,
            voters,
            witnesses,
            begin: Begin::default(),
            limits: LogLimits::default(),
            seed: None,
            term_steps: TERM_STEPS,
        }
    }
}

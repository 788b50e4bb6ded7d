//! A node's view of the cluster. It has ages instead of times, which mean the same wherever they are read.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::core::RaftRole;
use super::countdown::{Confirmation, Countdown};
use super::limits::STUCK_AFTER;
use super::rotation::Rotation;
use super::soft::SoftFigures;
use super::tickets::TicketStatus;
use crate::state::Standing;

/// The reason for refusing changes while another process of this node has the log.
pub(super) const UPGRADE_REASON: &str =
    "a new process of this node is taking the log over; try again in a moment";

/// The cluster, as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// This node.
    pub id: u64,
    /// This node's Raft role, which is unrelated to holding addresses.
    pub role: RaftRole,
    /// The current term.
    pub term: u64,
    /// The leader, if one is known.
    pub leader: Option<u64>,
    /// The last entry known to be committed.
    pub commit: u64,
    /// The last entry that was applied here.
    pub applied: u64,
    /// Version of the configuration here; 0 before the first.
    pub version: u64,
    /// That version waits for its confirmation.
    pub confirmation: Option<Confirmation>,
    /// The state of the session ticket keys, without their secrets.
    pub tickets: TicketStatus,
    /// Whether changes can be made: a leader is known.
    pub quorum: bool,
    /// Nodes that can be reached, this one included.
    pub reachable: usize,
    /// How many of them a change needs.
    pub needed: usize,
    /// Why this node takes part no more, if so. Its traffic goes on with the last state.
    pub stopped: Option<String>,
    /// This process has closed its log and its links for the new process of an upgrade.
    #[serde(skip)]
    pub is_suspended: bool,
    /// The only reason is a raft thread that is stuck. The node takes part again when that goes on.
    #[serde(skip)]
    pub is_stalled: bool,
    /// Sticky clients in the replicated table.
    pub clients: usize,
    /// Counters of this node's sticky clients on their way into the log.
    pub soft: SoftFigures,
    /// Raft messages that made no sense and were dropped, since the start.
    pub rejected: u64,
    /// The epoch of this node's log: the number of recoveries by an operator.
    pub epoch: u64,
    /// Whether the links between the nodes are encrypted and both sides prove who they are.
    pub secure: bool,
    /// This node is new, has lost its log, or follows a recovered node, and fetches everything.
    pub fetching: bool,
    /// The cluster has removed this node.
    pub removed: bool,
    /// All nodes, this one included.
    pub members: Vec<MemberStatus>,
    /// Logs that contradict each other, this node's first. While there is one, equal numbers of versions say nothing.
    #[serde(default)]
    pub contradictions: Vec<Contradiction>,
    /// Nodes whose messages are dropped repeatedly.
    #[serde(default)]
    pub unusable: Vec<Unusable>,
}

impl Status {
    /// The member to which this node transfers leadership before it closes its log; `None` if it does not lead.
    #[must_use]
    pub fn next_leader(&self) -> Option<u64> {
        let can_lead = |member: &&MemberStatus| {
            member.id != self.id && member.connected && !member.witness && member.matched == Some(self.commit)
        };
        self.members.iter().find(can_lead).filter(|_| self.leader == Some(self.id)).map(|member| member.id)
    }
}

/// Two nodes have different committed entries at one index. At least one log has gone back in time, most likely with
/// a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contradiction {
    /// The node whose log contradicts the leader's.
    pub node: u64,
    /// That node's name.
    pub name: String,
    /// The leader.
    pub other: u64,
    /// The leader's name.
    pub other_name: String,
    /// The first entry that is known to differ.
    pub index: u64,
}

impl Contradiction {
    /// Describes the problem, for `status` and events.
    #[must_use]
    pub fn what(&self) -> String {
        format!(
            "the logs of {} and {} contradict each other from entry {} on: one of them was restored from a backup, and their \
             configurations may differ",
            self.name, self.other_name, self.index
        )
    }

    /// The remedy, for `status` and events.
    #[must_use]
    pub fn remedy(&self) -> String {
        "compare `cygnet config history` on both, then run `cygnet cluster recover` on the node whose log is to be kept: the others \
         follow it, and say what they give up"
            .to_owned()
    }
}

/// A node sends messages of the log that this node has to drop, time and again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unusable {
    /// The sender's node ID.
    pub node: u64,
    /// The sender's name.
    pub name: String,
    /// Why the last message was dropped.
    pub reason: String,
    /// The number of consecutive dropped messages.
    pub times: u64,
}

impl Unusable {
    /// Describes the problem, for `status` and events.
    #[must_use]
    pub fn what(&self) -> String {
        format!("what {} says of the log cannot be used here: {}", self.name, self.reason)
    }
}

/// A node, as seen from another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// The node ID.
    pub id: u64,
    /// The node's name.
    pub name: String,
    /// The node's listening address.
    pub address: SocketAddr,
    /// The node's further addresses, on other links.
    #[serde(default)]
    pub more: Vec<SocketAddr>,
    /// The address that this node's connection uses; `None`: not connected, or this node.
    #[serde(default)]
    pub via: Option<SocketAddr>,
    /// Carries no traffic.
    pub witness: bool,
    /// Votes.
    pub voter: bool,
    /// The member's voting status; `None` while the list is still in the nodes' files.
    pub standing: Option<Standing>,
    /// Can be reached now; true for this node.
    pub connected: bool,
    /// At least one direction of the link works. Unlike `one_way`, this does not wait for a diagnosis.
    #[serde(skip)]
    pub has_contact: bool,
    /// The member's pings say that it takes no part in the log; false for this node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_stopped_log: bool,
    /// Time since the member's last frame, ms; 0 for this node.
    pub last_heard_ms: Option<u64>,
    /// The last entry that it has; only the leader knows.
    pub matched: Option<u64>,
    /// Frames to it that were dropped, since the start.
    pub dropped: u64,
    /// Why there is no connection, if one of the two nodes refuses it: the reason, a semicolon, and the remedy.
    #[serde(default)]
    pub refusal: Option<String>,
    /// The direction that fails, if the other one works.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub one_way: Option<OneWay>,
}

/// Each node sends over a connection that it has opened itself, so a firewall can block one direction alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "fails", rename_all = "lowercase")]
pub enum OneWay {
    /// The member's frames arrive, but this node cannot connect to it.
    Outgoing {
        /// The result of the last attempt.
        error: String,
    },
    /// The member's machine acknowledges what this node sends, but no frames arrive from it.
    Incoming,
}

impl MemberStatus {
    /// All addresses of the node, the preferred one first.
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        std::iter::once(self.address).chain(self.more.iter().copied())
    }
}

/// The state that the raft thread publishes.
#[derive(Clone, Debug, Default)]
#[allow(missing_docs, reason = "`Status` describes the fields")]
pub struct CoreView {
    pub role: RaftRole,
    pub term: u64,
    pub leader: Option<u64>,
    pub commit: u64,
    pub applied: u64,
    pub version: u64,
    pub(super) countdown: Countdown,
    pub(super) rotation: Rotation,
    pub clients: usize,
    pub rejected: u64,
    pub soft: SoftFigures,
    pub voters: Vec<u64>,
    pub matched: BTreeMap<u64, u64>,
    pub stopped: Option<String>,
    /// The reason is an upgrade.
    pub is_suspended: bool,
    pub fetching: bool,
    pub removed: bool,
    pub last: u64,
    pub contradictions: Vec<Contradiction>,
    pub unusable: Vec<Unusable>,
}

impl CoreView {
    /// Why node `own` takes no part in consensus, if so. `idle`: the time since its raft thread finished a turn.
    #[must_use]
    pub fn inactive_reason(&self, own: u64, idle: Duration) -> Option<Inactive> {
        if let Some(reason) = &self.stopped {
            return Some(Inactive::Stopped(reason.clone()));
        }
        // The node acknowledges nothing until an operator has decided.
        if let Some(own) = self.contradictions.iter().find(|found| found.node == own) {
            return Some(Inactive::Stopped(own.what()));
        }
        (idle >= STUCK_AFTER).then_some(Inactive::Stalled(idle))
    }
}

/// Why a node takes no part in consensus.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Inactive {
    /// It has left, for this reason.
    Stopped(String),
    /// Its raft thread has finished no turn for this long.
    Stalled(Duration),
}

impl fmt::Display for Inactive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stopped(reason) => f.write_str(reason),
            Self::Stalled(idle) => write!(f, "the raft thread is stuck for {} s", idle.as_secs()),
        }
    }
}

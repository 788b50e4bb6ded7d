//! Ranks the nodes for one address or sync group; pure.
//!
//! The [`fitness`] of a node has the results of its checks. [`rank`] compares the faults of the nodes, and the [`Damper`] delays its result. Only differences count, so a
//! fault that all nodes share moves nothing, and the last node never withdraws.

mod damper;
pub mod fitness;
#[cfg(test)]
mod tests;

use std::cmp::{Ordering, Reverse};

use serde::{Deserialize, Serialize};

pub use damper::{BETTER_FOR, Cause, Contact, Damper, RANK_LOW, WORSE_FOR};

use super::takeover::Shortfall;
use fitness::CheckResult;

/// Maximum lost services that a status message names.
pub const LOST_MAX: usize = 64;

/// The kind of the event in which a holder says why it moves an address.
pub const MOVE_EVENT: &str = "hand-over";

/// The faults of a node. The fields are compared in their order, and less is better.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Faults {
    /// The number of the address's services that the node cannot serve.
    pub lost: usize,
    /// How far it is behind the log.
    pub backlog: Backlog,
    /// The addresses or routes that the node cannot add.
    pub shortfall: Shortfall,
}

/// A node that could hold the address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// The node's faults.
    pub faults: Faults,
    /// Its priority, which decides between nodes with equal faults.
    pub priority: u8,
}

/// This node among its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ranking {
    /// This node.
    pub own: Standing,
    /// The peers with their IDs, the best first.
    pub peers: Vec<(u64, Standing)>,
}

/// Ranks the nodes. `peers`: those that are connected and ready, and take part in the election.
#[must_use]
pub fn rank(own: Standing, mut peers: Vec<(u64, Standing)>) -> Ranking {
    peers.sort_by_key(|(id, peer)| (peer.faults, Reverse(peer.priority), Reverse(*id)));
    Ranking { own, peers }
}

impl Ranking {
    /// The peers that would serve better, the best first.
    pub fn better(&self) -> impl Iterator<Item = &(u64, Standing)> {
        self.peers.iter().take_while(|(_, peer)| self.compare(peer) == Comparison::Better)
    }

    /// The peers that would serve no worse, and have a higher priority.
    pub fn preferred(&self) -> impl Iterator<Item = u64> {
        let no_worse = self.peers.iter().take_while(|(_, peer)| self.compare(peer) != Comparison::Worse);
        no_worse.filter(|(_, peer)| peer.priority > self.own.priority).map(|(id, _)| *id)
    }

    /// How a peer would serve, compared with this node.
    #[must_use]
    pub fn compare(&self, peer: &Standing) -> Comparison {
        match peer.faults.cmp(&self.own.faults) {
            Ordering::Less => Comparison::Better,
            Ordering::Equal => Comparison::Equal,
            Ordering::Greater => Comparison::Worse,
        }
    }
}

impl Faults {
    /// Describes the first field in which these faults exceed `other`; `None` if they are no worse.
    #[must_use]
    pub fn beyond(&self, other: &Self) -> Option<&'static str> {
        if self <= other {
            None
        } else if self.lost > other.lost {
            Some("it can serve fewer services")
        } else if self.backlog.is_stopped && self.backlog > other.backlog {
            Some("its log has stopped")
        } else if self.backlog > other.backlog {
            Some("its configuration is outdated")
        } else {
            Some("it cannot set up all addresses and routes")
        }
    }
}

/// How a peer would serve, compared with this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Comparison {
    /// It has fewer faults.
    Better,
    /// Only the priorities may differ.
    Equal,
    /// It has more faults.
    Worse,
}

/// How far a node is behind the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Backlog {
    /// The number of versions of the configuration that it lacks.
    pub versions: u64,
    /// It takes no part in the log any more.
    pub is_stopped: bool,
}

/// The ranking for an address, for the commands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RankingView {
    /// The other nodes that could hold the address, the best first.
    pub peers: Vec<RankedPeer>,
    /// Why this node should not hold the address; `None` if it may.
    pub objection: Option<String>,
    /// The check for which this node waits before it takes the address from a working node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait: Option<CheckResult>,
}

/// Another node in a [`RankingView`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RankedPeer {
    /// Its name.
    pub node: String,
    /// How it would serve, compared with this node.
    pub comparison: Comparison,
    /// The fault of the worse one of the two.
    pub why: Option<String>,
    /// Why a move between the two would reset the connections.
    pub no_path: Option<String>,
    /// Whether the tunnel for moves is open, and reaches that node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_tunnel: bool,
    /// Whether the result of one of its checks is still to come.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_pending_check: bool,
}

impl RankingView {
    /// Whether this node is alone, and may hold the address.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// How a node would serve; `None` if it could not hold the address.
    #[must_use]
    pub fn comparison(&self, node: &str) -> Option<Comparison> {
        self.peers.iter().find(|peer| peer.node == node).map(|peer| peer.comparison)
    }
}

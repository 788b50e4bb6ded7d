//! The operator's view of a spread or routed address.

use cygnet_base::vip::spread::SpreadHash;
use serde::{Deserialize, Serialize};

/// The nodes that serve an address, as one node sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpreadView {
    /// `None`: only the holder gets new connections, because the address is only routed, or `spread` was switched off
    /// and other nodes still have connections.
    pub hash: Option<SpreadHash>,
    /// A routing daemon announces the address.
    #[serde(default)]
    pub routed: bool,
    /// Packets go to the other nodes through the tunnel.
    #[serde(default)]
    pub tunnel: bool,
    /// All nodes with traffic: this one, then the others.
    pub nodes: Vec<NodeShare>,
    /// This node's only fault is that it has no cluster link to the holder. It could be the holder itself.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_holder: bool,
    /// The nodes whose tables have differed from ours for seconds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differing: Vec<String>,
    /// The last change of the nodes that serve, and its cause.
    #[serde(default)]
    pub last_change: String,
    /// The time since then, ms.
    #[serde(default)]
    pub last_change_ms: u64,
    /// A reload of the firewall cannot delete the rules (Linux 5.13 and newer).
    #[serde(default)]
    pub protected: bool,
    /// This node's counts since it installed its rules.
    #[serde(default)]
    pub packets: PacketCounts,
    /// While this node offers the route: the time since a router last sent it a packet, ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route_unused_ms: Option<u64>,
}

impl SpreadView {
    /// The node that has made this view.
    #[must_use]
    pub fn here(&self) -> Option<&NodeShare> {
        self.nodes.first()
    }

    /// The nodes that get new connections.
    pub fn serving(&self) -> impl Iterator<Item = &NodeShare> {
        self.nodes.iter().filter(|node| node.role == SpreadRole::Serving)
    }

    /// Whether this node gets new connections.
    #[must_use]
    pub fn serves_here(&self) -> bool {
        self.here().is_some_and(|node| node.role == SpreadRole::Serving)
    }

    /// Whether `spread` was switched off, and only remaining connections keep the rules in place.
    #[must_use]
    pub fn is_ending(&self) -> bool {
        self.hash.is_none() && !self.routed
    }
}

/// One node's part in an address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeShare {
    /// The node's name.
    pub node: String,
    /// The node's ID.
    pub id: u64,
    /// The node's role for the address.
    pub role: SpreadRole,
    /// Why the node does not serve; empty if it does, or only stands by.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// `reason` is a fault of the node's kernel, or of the link to it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub broken: bool,
    /// The node's weight while it serves, else 0.
    pub weight: u16,
    /// The number of its buckets.
    pub buckets: usize,
    /// Its part of all buckets, in whole percent.
    pub share: usize,
    /// Its remaining connections while it does not serve; `None` if they are not counted.
    pub connections: Option<u64>,
    /// The node offers the route to its routing daemon.
    #[serde(default)]
    pub route: bool,
}

/// The role of a node for a spread address, in descending order of activity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SpreadRole {
    /// The node owns buckets, and gets new connections.
    Serving,
    /// The node has no buckets, but still has connections.
    Draining,
    /// The node has neither buckets nor connections.
    Standby,
    /// The node gets no packets.
    Down,
}

impl SpreadRole {
    /// The role's stable name.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Serving => "serving",
            Self::Draining => "draining",
            Self::Standby => "standby",
            Self::Down => "down",
        }
    }
}

/// The packets for the proxied ports of an address on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PacketCounts {
    /// Packets that came from the network, rather than from another node.
    pub received: u64,
    /// Those of them that were sent to the owner of their bucket.
    pub forwarded: u64,
    /// Packets that had no socket here, and were passed to the next node.
    pub walked: u64,
    /// Packets that had no socket on any node, including SYNs just after a change.
    pub unknown: u64,
}

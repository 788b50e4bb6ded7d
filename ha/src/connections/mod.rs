//! Replicates the connections that the kernel forwards, so that another node can continue them when this one dies.
//!
//! ```text
//!   kernel ── begun, ended ──> own list ──> frames ──> lists of the other nodes ──> their kernels
//!                                 └── compared by digests, an eighth every few seconds ──┘
//! ```
//! A node *claims* the connections that its own kernel has seen (`own`), and keeps a copy of each peer's list. On a
//! standby, the kernel gets the peers' connections. On the holder, it has only its own and those that it takes over:
//!
//! - A node that gains an address claims all connections of that address that it has received.
//! - A node that loses an address claims its connections until the new holder has them all.
//! - A connection that ends on one node is never deleted from the kernel of another that also holds the address.
//! - A connection that no node claims is deleted only when a second dump has it too.
//!
//! The module is pure: inputs and `now` go in, frames and changes for the kernel come out. Nothing blocks. A change
//! that is dropped or lost leaves a difference between two lists, which the next comparison finds.

mod counts;
mod endpoints;
mod incoming;
mod kernel;
mod machine;
mod outgoing;
mod received;
mod table;
#[cfg(test)]
mod tests;
mod wire;

use cygnet_netlink::netfilter::conntrack::Connection;
use serde::{Deserialize, Serialize};

pub use machine::Connections;

/// Maximum number of own connections, and of the peers' connections, at some 30 bytes each. The kernel tracks as many
/// by default.
pub const CONNECTIONS_MAX: usize = 262_144;

/// A change to the kernel's table. Steps must be applied in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Insert these connections.
    Insert(Vec<Connection>),
    /// Delete these connections.
    Delete(Vec<Connection>),
}

/// The work for the driver.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Output {
    /// Frames by recipient. A frame that cannot be sent is dropped.
    pub frames: Vec<(u64, Vec<u8>)>,
    /// Changes for this node's kernel.
    pub steps: Vec<Step>,
}

/// The state of the replication, in both directions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Figures {
    /// Connections that this node claims.
    pub own: u64,
    /// Connections received from the peers.
    pub told: u64,
    /// Connections dropped because this table or the kernel's was full, since the start.
    pub refused: u64,
    /// Connections of other nodes that this node's kernel refuses at present.
    #[serde(default)]
    pub missing: u64,
    /// The other nodes.
    pub nodes: Vec<NodeFigures>,
}

/// The state of the replication with one peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFigures {
    /// The peer's node ID.
    pub node: u64,
    /// The peer is reachable.
    pub connected: bool,
    /// The peer has responded. Until then it is sent no connections.
    pub answers: bool,
    /// How many of this node's connections the peer has.
    pub knows: u64,
    /// The peer has them all, except perhaps the latest changes (`behind_ms`).
    pub knows_all: bool,
    /// The peer's kernel refuses some of them, for example because its table is full.
    #[serde(default)]
    pub kernel_refuses: bool,
    /// Age of the oldest change that the peer has not acknowledged, ms.
    pub behind_ms: u64,
    /// Frames to the peer that were lost; their contents were sent again.
    pub lost: u64,
    /// Connections that the peer dropped because its table was full.
    pub refused: u64,
    /// Connections received from the peer.
    pub told: u64,
    /// All of the peer's connections were received, except perhaps the latest changes.
    pub told_all: bool,
}

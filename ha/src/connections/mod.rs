//! Each node tells the others which connections its kernel leads to servers, so that they can go on with them when it dies.
//!
//! ```text
//!   kernel ── begun, ended ──> own list ──> frames ──> lists of the other nodes ──> their kernels
//!                                 └── compared by digests, an eighth every few seconds ──┘
//! ```
//! A node vouches for what its own kernel has seen (`own`), and keeps a copy of what each other node vouches for. The kernel of a node
//! that does not hold an address has what the others say; that of the holder only what it has itself, and what it takes over:
//!
//! - Who gets an address vouches from then on for all that it was told of it.
//! - Who has lost one vouches for its connections until the new holder has them all.
//! - What ends on one node is never taken from the kernel of another that holds the address, too.
//!
//! All this is pure: inputs and `now` go in, frames and changes for the kernel come out. Nothing is waited for; what does not fit or is
//! lost makes a difference between two lists, which the next comparison finds.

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

use cygnet_netlink::conntrack::Connection;
use serde::{Deserialize, Serialize};

pub use machine::Connections;

/// Connections that a node vouches for, and that it is told by others: so many each, some 30 bytes for one. As many as a kernel
/// tracks by default.
pub const CONNECTIONS_MAX: usize = 262_144;

/// What has to be done to the kernel's table, one after the other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// These are to be in it.
    Insert(Vec<Connection>),
    /// These are not.
    Delete(Vec<Connection>),
}

/// What has to be done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Output {
    /// Bytes for nodes. What cannot be sent is dropped.
    pub frames: Vec<(u64, Vec<u8>)>,
    /// For this node's kernel.
    pub steps: Vec<Step>,
}

/// What this node knows of connections, and what the others know of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Figures {
    /// Connections that this node vouches for.
    pub own: u64,
    /// Connections that the others have told.
    pub told: u64,
    /// Connections for which there was no room, here or in the kernel, since the start.
    pub refused: u64,
    /// Connections of other nodes that this node's kernel refuses at present.
    #[serde(default)]
    pub missing: u64,
    /// The other nodes.
    pub nodes: Vec<NodeFigures>,
}

/// The same of another node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFigures {
    /// Its number.
    pub node: u64,
    /// It can be reached.
    pub connected: bool,
    /// It has answered. An older version never does, and is told nothing.
    pub answers: bool,
    /// How many of this node's connections it knows.
    pub knows: u64,
    /// It knows them all, but perhaps for what has changed in the last moments (`behind_ms`).
    pub knows_all: bool,
    /// Its kernel refuses some of them, for example because its table is full.
    #[serde(default)]
    pub kernel_refuses: bool,
    /// For how long the oldest change has been on its way to it, ms.
    pub behind_ms: u64,
    /// Frames to it that were lost; what was in them was sent again.
    pub lost: u64,
    /// Connections for which it had no room.
    pub refused: u64,
    /// How many connections it has told.
    pub told: u64,
    /// It has told them all, but for the same.
    pub told_all: bool,
}

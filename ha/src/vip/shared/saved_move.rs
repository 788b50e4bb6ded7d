//! The moves that an upgrade passes on to the new process. Later versions read this form, so fields are only added, and
//! keep their names.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The moves of one virtual router.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedMove {
    /// The router's addresses. They identify it, because it may be renamed during the upgrade.
    pub addresses: Vec<IpAddr>,
    pub(crate) has_loopback: bool,
    #[serde(rename = "source")]
    pub(crate) outgoing: Option<SavedSide<SavedOldHolder>>,
    #[serde(rename = "target")]
    pub(crate) incoming: Option<SavedSide<SavedNewHolder>>,
    /// The router's priority, if it has moved its address away. It preempts again only with another one.
    #[serde(default)]
    pub(crate) yielded_priority: Option<u8>,
}

impl SavedMove {
    /// Whether the kernel has rules for this move.
    #[must_use]
    pub fn has_rules(&self) -> bool {
        self.outgoing.is_some() || self.incoming.is_some()
    }
}

/// This node's side of one move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedSide<S> {
    pub(crate) id: u64,
    pub(crate) peer: u64,
    pub(crate) age: Duration,
    pub(crate) neighbour: Option<(IpAddr, [u8; 6])>,
    pub(crate) hops: Vec<(IpAddr, IpAddr, [u8; 6])>,
    pub(crate) is_tunnelled: bool,
    pub(crate) state: S,
}

/// The old holder of a move that is complete or aborted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedOldHolder {
    pub(crate) outcome: MoveEnd,
    pub(crate) is_external: bool,
    pub(crate) hands_over: bool,
    /// The client and the service of each connection.
    pub(crate) flows: Vec<(SocketAddr, SocketAddr)>,
    #[serde(default)]
    pub(crate) udp_flows: Vec<(SocketAddr, SocketAddr)>,
    /// The new holder forwards UDP flows.
    #[serde(default)]
    pub(crate) keeps_udp: bool,
    pub(crate) moved: usize,
    pub(crate) closed: usize,
    pub(crate) is_overdue: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum MoveEnd {
    Moved { age: Duration },
    Returned,
    Aborted,
}

/// The new holder of a move that is complete or aborted. Its flows stay in the kernel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedNewHolder {
    pub(crate) is_aborted: bool,
    pub(crate) is_external: bool,
    pub(crate) flows: usize,
    #[serde(default)]
    pub(crate) udp_flows: usize,
}

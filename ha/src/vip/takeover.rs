//! What stands between this node and holding a virtual router's addresses alone, as plain data.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// A step of the takeover that fails on this node, according to a rehearsal or a real attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocker {
    /// The address that cannot be held; `None` if only a route cannot be added, or a hook would fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// The address or route, and the cause.
    pub what: String,
    /// The remedy, on the node that has the blocker.
    pub remedy: String,
}

impl Blocker {
    /// How much the node lacks because of this.
    #[must_use]
    pub fn shortfall(&self) -> Shortfall {
        if self.address.is_some() { Shortfall::Addresses } else { Shortfall::Routes }
    }
}

/// What a node would lack as the holder; less is better. The numbers are sent to the peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shortfall {
    /// The node can set everything up.
    #[default]
    Nothing = 0,
    /// The node can hold all addresses, but lacks a route.
    Routes = 1,
    /// The node cannot hold all addresses.
    Addresses = 2,
}

impl Shortfall {
    /// Reads a peer's number.
    pub(super) fn from_number(number: u32) -> Self {
        match number {
            0 => Self::Nothing,
            1 => Self::Routes,
            _ => Self::Addresses,
        }
    }
}

/// Another machine that responds for an address that this node holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conflict {
    /// The virtual address.
    pub address: IpAddr,
    /// The interface on which the machine responds.
    pub interface: String,
    /// The machine's MAC.
    pub mac: String,
    /// The machine's name, if it is a node of this cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// The results of the rehearsal and of the conflict probes for one virtual router. Its size is bounded, so that it
/// fits into a node's report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakeoverView {
    /// The worst blocker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocker: Option<Blocker>,
    /// The first few addresses that this node lacks although it is the holder.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unheld: Vec<IpAddr>,
    /// The first few conflicts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conflicts: Vec<Conflict>,
}

impl TakeoverView {
    /// Maximum length of each list.
    pub(super) const LISTED_MAX: usize = 3;

    /// Whether there is nothing to report.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The blocker, if it makes this node a worse holder than the one with the view `other`.
    #[must_use]
    pub fn blocker_beyond(&self, other: &Self) -> Option<&Blocker> {
        let other = other.blocker.as_ref().map(Blocker::shortfall);
        self.blocker.as_ref().filter(|blocker| Some(blocker.shortfall()) > other)
    }
}

//! Virtual addresses on this node that this program has not put there: of a daemon that was killed, or from the network's settings.
//!
//! They answer for the address beside whoever holds it. What carries our mark is removed, and what is there as /32 or /128 when this node
//! becomes active is adopted; everything else may be somebody's own, and is told.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{Action, Holder, event};
use crate::events::Severity;
use crate::vip::speaker::vrrp::PRIORITY_OWNER;
use crate::vip::{Mode, Role};

/// A virtual address where the kernel has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stray {
    /// The address.
    pub address: IpAddr,
    /// Length of its prefix, bits.
    pub prefix: u8,
    /// The interface that it is on.
    pub interface: String,
}

impl Stray {
    /// What removes it.
    #[must_use]
    pub fn removal(&self) -> String {
        format!("ip address del {}/{} dev {}", self.address, self.prefix, self.interface)
    }
}

impl Holder {
    /// Where on this node the addresses are without the mark of this program; to be called before [`Holder::presence_seen`], with the same
    /// picture. Tells of those that are new.
    pub fn found(&mut self, found: Vec<Stray>) -> Vec<Action> {
        let before = std::mem::replace(&mut self.found, found);
        let owner = self.settings.priority == PRIORITY_OWNER;
        if self.settings.mode == Mode::Watch || owner || self.succeeds {
            return Vec::new();
        }
        let news = self.strays().into_iter().filter(|stray| !before.contains(stray));
        let tell = |stray: Stray| {
            let what = format!("{}/{} is on {} already", stray.address, stray.prefix, stray.interface);
            let harm = match self.role {
                Role::Active => "it stays when the address moves, and two nodes answer for it then",
                _ => "two nodes answer for it while another one holds it",
            };
            let why =
                format!("this program has not added it, and it is left alone; {harm}: {}", stray.removal());
            event(Severity::Warning, what, why)
        };
        news.map(tell).collect()
    }

    /// The addresses that are on this node without this program, which does not remove them. While another node holds the address both answer
    /// for it; where this node holds it they stay behind when it moves.
    #[must_use]
    pub fn strays(&self) -> Vec<Stray> {
        if self.settings.mode == Mode::Watch || self.settings.priority == PRIORITY_OWNER {
            return Vec::new();
        }
        let is_adopted = |stray: &&Stray| {
            let host = if stray.address.is_ipv4() { 32 } else { 128 };
            stray.prefix == host && stray.interface == self.settings.interface && self.holds(stray.address)
        };
        self.found.iter().filter(|stray| !is_adopted(stray)).cloned().collect()
    }

    /// The interfaces on which the kernel last reported the addresses.
    pub(super) fn interfaces_found(&self) -> String {
        let mut names: Vec<&str> = self.found.iter().map(|found| found.interface.as_str()).collect();
        names.sort_unstable();
        names.dedup();
        if names.is_empty() { self.settings.interface.clone() } else { names.join(", ") }
    }
}

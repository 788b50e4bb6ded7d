//! Virtual addresses on this node that this program has not put there: of a daemon that was killed, or from the network's settings.
//!
//! The kernel answers ARP or NDP for them beside the real holder. One with our mark is removed, and a /32 or /128 is
//! adopted when this node becomes active. Any other may belong to another program, and is only reported.

use std::net::IpAddr;

use cygnet_base::events::Severity;
use cygnet_base::vip::{Mode, PRIORITY_OWNER};
use serde::{Deserialize, Serialize};

use super::{Action, Holder, event};
use crate::vip::Role;

/// A virtual address where the kernel has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stray {
    /// The address.
    pub address: IpAddr,
    /// The prefix length, bits.
    pub prefix: u8,
    /// The interface that has the address.
    pub interface: String,
}

impl Stray {
    /// The command that removes the address.
    #[must_use]
    pub fn removal(&self) -> String {
        format!("ip address del {}/{} dev {}", self.address, self.prefix, self.interface)
    }
}

impl Holder {
    /// Sets the addresses on this node that lack this program's mark, and reports new ones. Call it before
    /// [`Holder::presence_seen`], with the same snapshot.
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

    /// The addresses that are on this node without this program, which does not remove them. While another node holds
    /// the address both answer ARP or NDP for it; where this node holds it they stay behind when it moves.
    #[must_use]
    pub fn strays(&self) -> Vec<Stray> {
        if self.settings.mode == Mode::Watch || self.settings.priority == PRIORITY_OWNER {
            return Vec::new();
        }
        let is_adopted = |stray: &&Stray| {
            let host = if stray.address.is_ipv4() { 32 } else { 128 };
            stray.prefix == host
                && stray.interface == self.settings.interface_of(stray.address)
                && self.holds(stray.address)
        };
        self.found.iter().filter(|stray| !is_adopted(stray)).cloned().collect()
    }

    /// The interfaces on which the kernel last reported the addresses.
    pub(super) fn interfaces_found(&self) -> String {
        let mut names: Vec<&str> = self.found.iter().map(|found| found.interface.as_str()).collect();
        names.sort_unstable();
        names.dedup();
        if names.is_empty() { self.shown_interfaces(self.settings.all_addresses()) } else { names.join(", ") }
    }
}

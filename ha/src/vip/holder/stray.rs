//! Virtual addresses on this node that this program has not put there: of a daemon that was killed, or from the network's settings.
//!
//! The kernel answers ARP or NDP for them beside the real holder. One with our mark is removed, and a /32 or /128 is
//! adopted when this node becomes active. Any other may belong to another program, and is only reported.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cygnet_base::events::Severity;
use cygnet_base::vip::{Mode, PRIORITY_OWNER, VipSettings};
use serde::{Deserialize, Serialize};

use super::Action;
use super::addresses::{Addresses, shown_interfaces};
use crate::vip::role::Role;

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

/// The addresses of a router that are on this node without this program's mark, as of the last snapshot.
#[derive(Clone, Debug, Default)]
pub(super) struct Unmarked(Vec<Stray>);

impl Unmarked {
    /// Takes a new snapshot, and returns the previous one.
    pub(super) fn replace(&mut self, found: Vec<Stray>) -> Vec<Stray> {
        std::mem::replace(&mut self.0, found)
    }

    /// Those that this program has not adopted. In watch mode and on the owner, all are in their place.
    pub(super) fn strays(&self, settings: &VipSettings, addresses: &Addresses) -> Vec<Stray> {
        if settings.mode == Mode::Watch || settings.priority == PRIORITY_OWNER {
            return Vec::new();
        }
        let is_adopted = |stray: &&Stray| {
            let host = if stray.address.is_ipv4() { 32 } else { 128 };
            stray.prefix == host
                && stray.interface == settings.interface_of(stray.address)
                && addresses.holds(stray.address)
        };
        self.0.iter().filter(|stray| !is_adopted(stray)).cloned().collect()
    }

    /// Their interfaces, or else the configured ones, for a line of text.
    pub(super) fn interfaces(&self, settings: &VipSettings) -> String {
        let names: BTreeSet<&str> = self.0.iter().map(|found| found.interface.as_str()).collect();
        if names.is_empty() {
            shown_interfaces(settings, settings.all_addresses())
        } else {
            Vec::from_iter(names).join(", ")
        }
    }
}

/// The event about a new stray address on a node in this role.
pub(super) fn report(stray: &Stray, role: Role) -> Action {
    let what = format!("{}/{} is on {} already", stray.address, stray.prefix, stray.interface);
    let harm = match role {
        Role::Active => "it stays when the address moves, and two nodes answer for it then",
        Role::Standby | Role::Down => "two nodes answer for it while another one holds it",
    };
    let why = format!("this program has not added it, and it is left alone; {harm}: {}", stray.removal());
    Action::event(Severity::Warning, what, why)
}

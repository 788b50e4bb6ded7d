//! Finds the addresses that an earlier process of Cygnet has left where no holder looks for them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cygnet_netlink::netfilter::spread::ROUTED_LINK;
use cygnet_netlink::network::kernel::{LOOPBACK, Snapshot};

use super::context::Context;
use super::kernel_state;
use crate::vip::shared::RouterId;

/// An address to remove, with the event that reports its removal.
#[derive(Debug)]
pub(super) struct Leftover {
    pub(super) interface: u32,
    pub(super) address: IpAddr,
    pub(super) subject: String,
    pub(super) what: String,
    pub(super) why: &'static str,
}

/// The addresses on the loopback and on the routed link that no move and no spread address needs.
pub(super) fn on_loopback(snapshot: &Snapshot, is_changing_rules: bool, context: &Context) -> Vec<Leftover> {
    if context.core.has_predecessor() {
        // The predecessor process has its spread addresses there.
        return Vec::new();
    }
    let spread: BTreeSet<IpAddr> = context.core.spread_addresses().collect();
    let routed_link = snapshot.link(ROUTED_LINK).map(|link| link.index);
    let is_needed = |address| {
        context
            .core
            .routers()
            .iter()
            .any(|router| router.settings().has_address(address) && router.has_loopback())
    };
    let mut leftovers = Vec::new();
    for entry in snapshot.addresses.iter().filter(|entry| entry.ours && !spread.contains(&entry.address)) {
        let link = match entry.interface {
            // The running job may be removing an address that has just left the settings.
            LOOPBACK if is_changing_rules && context.guardian.has_loopback(entry.address) => continue,
            LOOPBACK if !is_needed(entry.address) => "the loopback",
            index if Some(index) == routed_link => ROUTED_LINK,
            _ => continue,
        };
        leftovers.push(Leftover {
            interface: entry.interface,
            address: entry.address,
            subject: "vip".to_owned(),
            what: format!("this node removes {} from {link}", entry.address),
            why: "an earlier process of Cygnet left it there",
        });
    }
    leftovers
}

/// The addresses of a router with a virtual MAC that are on the interface itself.
pub(super) fn beside_virtual_mac(id: RouterId, snapshot: &Snapshot, context: &Context) -> Vec<Leftover> {
    let Some((router, interface)) = context.core.router(id).zip(context.interface_index(id)) else {
        return Vec::new();
    };
    let settings = router.settings();
    if !settings.virtual_mac || context.core.has_predecessor() {
        return Vec::new();
    }
    let is_held = |address| {
        context.core.routers().iter().any(|router| router.is_leaving() && router.holder().holds(address))
    };
    let is_left = |address: &IpAddr| {
        settings.mac_of(*address).is_some()
            && kernel_state::presence(snapshot, Some(interface), *address).marked
            && !is_held(*address)
    };
    let leftover = |address| Leftover {
        interface,
        address,
        subject: format!("vip {}", settings.name),
        what: format!("this node removes {address} from {}", settings.interface),
        why: "it has a virtual MAC now",
    };
    settings.all_addresses().filter(is_left).map(leftover).collect()
}

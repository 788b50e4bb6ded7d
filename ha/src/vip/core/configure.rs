//! New settings: which elections go on, end and begin.

use std::net::IpAddr;

use cygnet_base::time::Time;
use cygnet_base::vip::VipSettings;

use crate::vip::holder::Holder;
use crate::vip::router::{Routers, VirtualRouter, preemption_grace};
use crate::vip::shared::{Node, extra_move_time};

/// The reasons for ending an election.
const NOT_CONFIGURED: &str = "it is not configured any more";
const OTHER_SETTINGS: &str = "its settings have changed; a new election begins";

/// Gives the node one virtual router for each of the `wanted` settings.
pub(super) fn configure(now: Time, wanted: &[VipSettings], routers: &mut Routers, node: &mut Node) {
    node.extra_time = extra_move_time(wanted.iter().map(|settings| settings.all_addresses().count()).sum());
    for router in routers.staying_mut() {
        if let Some(settings) = wanted.iter().find(|settings| router.settings().can_change_to(settings)) {
            router.reconfigure(now, settings, node);
            if !node.peers.is_empty() {
                router.holder_mut().set_grace(preemption_grace(node));
            }
        } else if wanted.iter().any(|settings| settings.name == router.name()) {
            router.leave(now, OTHER_SETTINGS, node);
        } else {
            router.leave(now, NOT_CONFIGURED, node);
        }
    }
    for settings in wanted {
        if routers.staying().any(|router| router.settings().can_change_to(settings)) {
            continue;
        }
        for leaving in routers.iter_mut().filter(|router| router.is_leaving()) {
            cede_addresses(leaving, settings);
        }
        routers.push(create(now, settings, node));
    }
    routers.remove_ended();
}

/// A router that has failed to remove an address must not take it from the new router, which sees the mark and handles it.
fn cede_addresses(leaving: &mut VirtualRouter, new: &VipSettings) {
    let old = leaving.settings();
    if old.virtual_mac == new.virtual_mac && old.routed == new.routed {
        let in_place =
            new.all_addresses().filter(|address| old.interface_of(*address) == new.interface_of(*address));
        let in_place: Vec<IpAddr> = in_place.collect();
        leaving.holder_mut().cede(&in_place);
    }
}

/// The new router begins as Active if the predecessor process holds its addresses.
fn create(now: Time, settings: &VipSettings, node: &mut Node) -> VirtualRouter {
    let id = node.random();
    let mut holder = Holder::new(now, settings.clone(), node.random());
    if !node.peers.is_empty() {
        holder.set_grace(preemption_grace(node));
    }
    if node.upgrade.has_predecessor() || node.upgrade.is_under_way() {
        holder.begin_upgrade();
    }
    if node.upgrade.inherits(&settings.name) {
        holder.inherit();
    }
    VirtualRouter::new(id, holder, node)
}

//! Predicts how this node would run a virtual router, for the checks before a change.

use std::net::IpAddr;

use cygnet_base::vip::{VipSettings, VirtualRoute};
use cygnet_netlink::network::kernel::Snapshot;
use cygnet_netlink::network::routes::Route;

use super::kernel_state::{self, Seen, Sources};
use super::route_plan::plan;

/// The routes of the holder, as they are shown and as the kernel gets them.
#[must_use]
pub fn routes(settings: &VipSettings, snapshot: &Snapshot) -> Vec<(VirtualRoute, Route)> {
    plan(settings, snapshot, None).into_iter().map(|planned| (planned.shown, planned.route)).collect()
}

/// The source of the advertisements to the router's unicast peers. `all`: the routers of the configuration.
#[must_use]
pub fn unicast_source(settings: &VipSettings, all: &[VipSettings], snapshot: &Snapshot) -> Option<IpAddr> {
    let virtual_addresses = all.iter().flat_map(VipSettings::all_addresses).collect();
    let sources = Sources { virtual_addresses, ..Sources::default() };
    let seen = kernel_state::interface(snapshot, &settings.interface, &Seen::default(), &sources);
    seen.own.towards(&settings.peers, settings.peers.first()?.is_ipv4())
}

//! Which addresses get probes for conflicts (`vip/router/conflicts.rs`).

use std::collections::BTreeSet;
use std::net::IpAddr;

use cygnet_base::vip::{Mode, VipSettings};
use cygnet_netlink::network::kernel::{Link, Snapshot};
use cygnet_netlink::wire::Mac;

use super::route_plan::own_addresses_in;

/// Whether the node has an address of its own on the link whose network includes `address`.
pub(super) fn has_own_network(address: IpAddr, link: &Link, snapshot: &Snapshot) -> bool {
    own_addresses_in(snapshot, link.index, address.into()).next().is_some()
}

/// Whether neighbours find an address by ARP or NDP. An IPv4 address in no known network may be reached by a route
/// alone. Servers then need not hide it from ARP, although they have it for direct server return.
pub(super) fn uses_neighbour_discovery(
    settings: &VipSettings,
    address: IpAddr,
    link: &Link,
    snapshot: &Snapshot,
) -> bool {
    let is_in_network = || {
        has_own_network(address, link, snapshot)
            || settings.prefixes.get(&address).is_some_and(|length| *length < 32)
    };
    link.is_ethernet && !link.has_no_arp && !settings.routed && (address.is_ipv6() || is_in_network())
}

/// The addresses of a router for which the holder sends probes.
pub(super) fn probed(settings: &VipSettings, snapshot: &Snapshot) -> BTreeSet<IpAddr> {
    let is_probed = |address: &IpAddr| {
        let link = snapshot.link(settings.interface_of(*address));
        link.is_some_and(|link| uses_neighbour_discovery(settings, *address, link, snapshot))
    };
    settings
        .all_addresses()
        .filter(|_| settings.mode == Mode::Hold && settings.probes)
        .filter(is_probed)
        .collect()
}

/// The MACs of this host's links. Linux responds to ARP on each link that the request reaches, for all its addresses.
pub(super) fn own_macs(snapshot: &Snapshot) -> Vec<Mac> {
    snapshot.links.iter().filter(|link| link.is_ethernet && link.enabled).map(|link| link.mac).collect()
}

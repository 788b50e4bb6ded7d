//! Where this node takes the packets of a spread address from the other nodes; pure.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cygnet_base::vip::VipSettings;
use cygnet_netlink::netfilter::spread::TUNNEL;
use cygnet_netlink::network::kernel::Snapshot;
use ipnet::IpNet;

use super::kernel_state::is_link_local;
use crate::spread::Location;

/// This node's location for a virtual router, and the own address that it lacks, if any. `source`: that of its
/// advertisements. `own`: its address on the link of a virtual address.
pub(super) fn locate(
    settings: &VipSettings,
    source: Option<IpAddr>,
    own: impl Fn(IpAddr) -> Option<IpAddr>,
    snapshot: &Snapshot,
) -> (Location, Option<String>) {
    let index = snapshot.link(&settings.interface).map(|link| link.index);
    let networks = snapshot.addresses.iter().filter(|entry| Some(entry.interface) == index && !entry.ours);
    let networks: Vec<IpNet> =
        networks.filter_map(|entry| IpNet::new(entry.address, entry.prefix).ok()).collect();
    let is_on_link =
        |peer: &IpAddr| is_link_local(*peer) || networks.iter().any(|network| network.contains(peer));
    let is_tunnelled = settings.routed && !settings.peers.iter().all(is_on_link);
    let (mut links, mut hops, mut missing) = (BTreeSet::new(), Vec::new(), None);
    for address in settings.all_addresses() {
        let interface = settings.interface_of(address);
        match own(address) {
            _ if !links.insert((interface, address.is_ipv4())) => {}
            Some(own) => hops.push((address, own)),
            None if is_tunnelled && source.is_some() => {}
            None => {
                let family = if address.is_ipv4() { "IPv4" } else { "link-local IPv6" };
                missing = Some(format!("{interface} has no {family} address of its own"));
            }
        }
    }
    let link = snapshot.link(if is_tunnelled { TUNNEL } else { &settings.interface });
    let mac = link.filter(|link| link.is_ethernet).map(|link| link.mac);
    (Location { source, hops, is_tunnelled, mac }, missing)
}

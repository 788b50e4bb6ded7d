//! Chooses the link over which the packets of a virtual address reach the other node of a move; pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use cygnet_base::vip::VipSettings;
use cygnet_netlink::netfilter::steer::Neighbour;
use cygnet_netlink::netfilter::tunnel::{MOVES, Member, Tunnel};
use cygnet_netlink::network::kernel::Snapshot;
use cygnet_netlink::network::local_clients::Redirect;
use cygnet_netlink::wire::Mac;

use super::Cluster;
use super::context::Context;
use super::route_plan::own_addresses_in;
use crate::spread::TUNNEL_PORT;
use crate::vip::core;
use crate::vip::peers::move_message::Hop;
use crate::vip::router::VirtualRouter;
use crate::vip::shared::RulesUpdate;

/// The next hop, or why there is none.
pub(super) type NextHop = Result<Neighbour, &'static str>;

/// The addresses and next hops that the rules of one virtual address use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Path {
    /// The sender of our ARP requests, in place of the virtual address.
    pub(super) own: Option<IpAddr>,
    /// The old holder.
    pub(super) old_holder: NextHop,
    /// The new holder.
    pub(super) new_holder: NextHop,
}

/// The other node on the link of an address, where the packets pass its reverse path filter. If it has no address
/// there, the link of the adverts is used. `interfaces`: the indices of these two links.
pub(super) fn next_hop(
    settings: &VipSettings,
    address: IpAddr,
    node: Option<&core::Neighbour>,
    (interface, of_adverts): (Option<u32>, Option<u32>),
) -> NextHop {
    const GONE: &str = "the interface is gone";
    let node = node.ok_or("the other node has not reported its address")?;
    let link = |address: IpAddr| (settings.interface_of(address), address.is_ipv4());
    let is_on_link = |hop: &&Hop| settings.has_address(hop.serves) && link(hop.serves) == link(address);
    if let Some(hop) = node.hops.iter().find(is_on_link) {
        return Ok(Neighbour { address: hop.address, mac: hop.mac, interface: interface.ok_or(GONE)? });
    }
    let mut sources = std::iter::once(node.address).chain(node.second);
    let source = sources.find(|source| source.is_ipv4() == address.is_ipv4());
    let source =
        source.ok_or("the other node has no address of its own in the family of a virtual address")?;
    Ok(Neighbour { address: source, mac: node.mac, interface: of_adverts.ok_or(GONE)? })
}

/// The tunnel of moves, between the nodes' cluster addresses. Over IPv6 the kernel would drop a client's full-sized packets
/// instead of fragmenting them.
pub(super) fn tunnel(cluster: &Cluster) -> Option<Tunnel> {
    let member = |id, address: SocketAddr| Member { number: Member::number_of(id), address: address.ip() };
    let others = cluster.others.iter().map(|(node, address)| member(node.id, *address)).collect();
    cluster.own.is_ipv4().then(|| Tunnel { own: member(cluster.id, cluster.own), port: TUNNEL_PORT, others })
}

/// The sender of our ARP requests while an address is on the loopback. Hosts may ignore a sender from a foreign network,
/// so without an address in that network the request is a probe (RFC 5227 section 2.1.1), to which all hosts reply.
/// `source`: that of our adverts.
pub(super) fn arp_source(
    settings: &VipSettings,
    address: IpAddr,
    source: Option<IpAddr>,
    snapshot: &Snapshot,
    interface: u32,
) -> Option<IpAddr> {
    if settings.shares_advert_link(address) && !settings.prefixes.contains_key(&address) {
        return source;
    }
    let own = own_addresses_in(snapshot, interface, address.into()).find(|own| !settings.has_address(*own));
    Some(own.unwrap_or(Ipv4Addr::UNSPECIFIED.into()))
}

/// The paths to the other nodes of a move, for each address of a router. An address that one of the nodes cannot
/// have is left out, so that the connections of the others still survive.
pub(super) fn of_move(
    router: &VirtualRouter,
    rules: &RulesUpdate,
    context: &Context,
) -> BTreeMap<IpAddr, Path> {
    let settings = router.settings();
    let path = |address: IpAddr| {
        let index = context.interfaces.of_address(settings, address).and_then(|seen| seen.index);
        let to = |node: Option<&core::Neighbour>| match node {
            Some(node) if node.is_tunnelled => {
                let link = context.snapshot().and_then(|snapshot| snapshot.link(MOVES.name));
                Ok(Neighbour::in_tunnel(
                    Member::number_of(node.id),
                    address,
                    link.ok_or("the tunnel is not open")?.index,
                ))
            }
            _ => next_hop(settings, address, node, (index, context.interface_index(router.id()))),
        };
        let own = match context.snapshot().zip(index) {
            Some((snapshot, index)) => arp_source(settings, address, rules.own, snapshot, index),
            None => rules.own,
        };
        let mut others = rules.old_holder.iter().chain(&rules.new_holder);
        let is_lacking = others.any(|node| node.lacks_addresses && to(Some(node)).is_err())
            || (rules.old_holder.is_none() && router.holder().cannot_add(address));
        let path = Path {
            own,
            old_holder: to(rules.old_holder.as_ref()),
            new_holder: to(rules.new_holder.as_ref()),
        };
        (!is_lacking).then_some((address, path))
    };
    settings.all_addresses().filter_map(path).collect()
}

/// The ways from the programs on this node to the new holder, over the links even where forwarded packets take the tunnel.
pub(super) fn redirects(router: &VirtualRouter, rules: &RulesUpdate, context: &Context) -> Vec<Redirect> {
    let settings = router.settings();
    let Some(snapshot) = context.snapshot() else { return Vec::new() };
    let local: BTreeSet<IpAddr> = snapshot.addresses.iter().map(|entry| entry.address).collect();
    let own: Vec<_> = snapshot
        .addresses
        .iter()
        .filter(|entry| !entry.ours && !settings.has_address(entry.address))
        .collect();
    let from_here: Vec<_> = rules.staying.iter().filter(|flow| local.contains(&flow.client.ip())).collect();
    let redirect = |address: IpAddr| {
        let index = context.interfaces.of_address(settings, address).and_then(|seen| seen.index);
        let links = (index, context.interface_index(router.id()));
        let hop = next_hop(settings, address, rules.new_holder.as_ref(), links).ok()?;
        let on_link = own.iter().filter(|entry| entry.interface == hop.interface).map(|entry| entry.address);
        let is_link_local = |own: &IpAddr| matches!(own, IpAddr::V6(own) if own.is_unicast_link_local());
        let source = on_link.filter(|own| own.is_ipv4() == address.is_ipv4()).min_by_key(is_link_local)?;
        let connected = from_here.iter().filter(|flow| flow.service.ip() == address);
        let connected_from = connected.map(|flow| flow.client.ip()).collect();
        Some(Redirect { address, holder: hop.address, interface: hop.interface, source, connected_from })
    };
    settings.all_addresses().filter_map(redirect).collect()
}

/// The other node of a move on each link that has a virtual address. The servers' gateway is on one of them.
pub(super) fn peer_links(
    rules: &RulesUpdate,
    paths: &BTreeMap<IpAddr, Path>,
    context: &Context,
) -> Vec<Neighbour> {
    let Some(peer) = rules.old_holder.as_ref().or(rules.new_holder.as_ref()) else { return Vec::new() };
    let own = paths.values().filter_map(|path| path.old_holder.or(path.new_holder).ok());
    let others = context.core.routers().iter().filter_map(|router| {
        let address = context.core.peers().source(peer.id, &router.settings().name)?;
        let interface = context.interface_index(router.id())?;
        (!peer.is_tunnelled).then_some(Neighbour { address, mac: Mac::default(), interface })
    });
    let mut seen = BTreeSet::new();
    own.chain(others).filter(|hop| seen.insert((hop.interface, hop.address.is_ipv4()))).collect()
}

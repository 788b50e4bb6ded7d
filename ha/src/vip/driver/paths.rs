//! Chooses the link over which the packets of a virtual address reach the other node of a move; pure.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use cygnet_base::vip::VipSettings;
use cygnet_netlink::netfilter::steer::Neighbour;
use cygnet_netlink::netfilter::tunnel::{Member, Tunnel};
use cygnet_netlink::network::kernel::Snapshot;

use super::Cluster;
use super::route_plan::own_addresses_in;
use crate::spread::TUNNEL_PORT;
use crate::vip::core;
use crate::vip::peers::move_message::Hop;

/// The next hop, or why there is none.
pub(super) type NextHop = Result<Neighbour, &'static str>;

/// The addresses and next hops that the rules of one virtual address use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Path {
    /// The sender of our ARP requests, in place of the virtual address.
    pub(super) own: Option<IpAddr>,
    /// The old holder.
    pub(super) giver: NextHop,
    /// The new holder.
    pub(super) taker: NextHop,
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

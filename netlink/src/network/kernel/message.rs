//! Converts between netlink messages and the types of this crate.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use netlink_packet_route::address::{
    AddressAttribute, AddressFlags, AddressMessage, AddressProtocol, AddressScope, CacheInfo,
};
use netlink_packet_route::link::{
    AfSpecInet, AfSpecUnspec, InfoKind, LinkAttribute, LinkFlags, LinkInfo, LinkLayerType, LinkMessage, Prop,
};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteNextHop, RouteNextHopFlags,
    RouteType, RouteVia,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::packet_core::{NetlinkMessage, NetlinkPayload};

use super::{Address, Arp, Link, Route, RouteKind};
use crate::wire::Mac;

/// Marks an address as added by Cygnet, for `ip address show` and for ourselves (IFA_PROTO). The kernel
/// reserves 0 to 3; daemons may use any other number, and this one is not in iproute2's list.
pub(crate) const ADDED_BY_CYGNET: u8 = 199;

/// The mark of our addresses on kernels before 5.18, which ignore IFA_PROTO: the metric of the address's prefix route
/// (IFA_RT_PRIORITY, since 4.18). Our addresses are /32 and /128 and have no prefix route, so the metric has no other
/// effect. It is VRRP's protocol number and the number above.
const METRIC_OF_CYGNET: u32 = 112_199;

/// Infinity as an address lifetime.
pub(super) const FOREVER: u32 = u32::MAX;

/// The prefix length of a single address: 32 or 128.
pub(crate) fn host_prefix(address: IpAddr) -> u8 {
    match address {
        IpAddr::V4(_) => 32,
        IpAddr::V6(_) => 128,
    }
}

/// The message to remove an address: the kernel compares address and prefix.
pub(crate) fn exact_address(interface: u32, address: IpAddr) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = match address {
        IpAddr::V4(_) => AddressFamily::Inet,
        IpAddr::V6(_) => AddressFamily::Inet6,
    };
    message.header.prefix_len = host_prefix(address);
    message.header.index = interface;
    message.attributes = vec![AddressAttribute::Local(address), AddressAttribute::Address(address)];
    message
}

/// The message to add an address, or to renew its lifetime, which is in seconds.
pub(super) fn own_address(interface: u32, address: IpAddr, valid: u32) -> AddressMessage {
    let mut message = exact_address(interface, address);
    message.attributes.push(AddressAttribute::Protocol(AddressProtocol::Other(ADDED_BY_CYGNET)));
    message.attributes.push(AddressAttribute::RoutePriority(METRIC_OF_CYGNET));
    if address.is_ipv6() {
        // No prefix route for it either: it would only clutter the main table.
        message.attributes.push(AddressAttribute::Flags(AddressFlags::Nodad | AddressFlags::Noprefixroute));
    }
    let mut lifetime = CacheInfo::default();
    (lifetime.ifa_preferred, lifetime.ifa_valid) = (if address.is_ipv6() { 0 } else { valid }, valid);
    message.attributes.push(AddressAttribute::CacheInfo(lifetime));
    message
}

/// Whether a notification only reports that one of our addresses has got a new lifetime. They are added without one.
pub(super) fn is_renewal(datagram: &[u8]) -> bool {
    let is_finite =
        |it: &AddressAttribute| matches!(it, AddressAttribute::CacheInfo(it) if it.ifa_valid != FOREVER);
    if datagram.get(4..6) != Some(&libc::RTM_NEWADDR.to_ne_bytes()) {
        return false;
    }
    match NetlinkMessage::deserialize(datagram).map(|message| message.payload) {
        Ok(NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewAddress(message))) => {
            address(&message).is_some_and(|it| it.ours) && message.attributes.iter().any(is_finite)
        }
        _ => false,
    }
}

pub(crate) fn link(message: &LinkMessage) -> Option<Link> {
    let flags = message.header.flags;
    let mut link = Link {
        index: message.header.index,
        up: flags.contains(LinkFlags::Up | LinkFlags::LowerUp),
        enabled: flags.contains(LinkFlags::Up),
        has_no_arp: flags.contains(LinkFlags::Noarp),
        is_ethernet: message.header.link_layer_type == LinkLayerType::Ether,
        ..Link::default()
    };
    let mut name = None;
    for attribute in &message.attributes {
        match attribute {
            LinkAttribute::IfName(value) => name = Some(value.clone()),
            LinkAttribute::Address(bytes) => {
                link.mac = bytes.as_slice().try_into().map(Mac).unwrap_or_default();
            }
            LinkAttribute::Mtu(bytes) => link.mtu = *bytes,
            LinkAttribute::Link(index) => link.parent = Some(*index),
            LinkAttribute::LinkInfo(infos) => {
                link.is_macvlan = infos.contains(&LinkInfo::Kind(InfoKind::MacVlan));
            }
            LinkAttribute::Stats64(stats) => {
                link.received = stats.rx_packets.saturating_sub(stats.multicast);
            }
            LinkAttribute::IfAlias(alias) => link.alias.clone_from(alias),
            LinkAttribute::PropList(properties) => link.other_names = other_names(properties),
            LinkAttribute::AfSpecUnspec(families) => link.arp = arp(families).unwrap_or_default(),
            _ => {}
        }
    }
    Some(Link { name: name?, ..link })
}

fn other_names(properties: &[Prop]) -> Vec<String> {
    let name = |property: &Prop| match property {
        Prop::AltIfName(name) => Some(name.clone()),
        _ => None,
    };
    properties.iter().filter_map(name).collect()
}

fn arp(families: &[AfSpecUnspec]) -> Option<Arp> {
    let inet = families.iter().find_map(|family| match family {
        AfSpecUnspec::Inet(inet) => Some(inet),
        _ => None,
    })?;
    let conf = inet.iter().find_map(|one| match one {
        AfSpecInet::DevConf(conf) => Some(conf),
        _ => None,
    })?;
    let value = |value: i32| u32::try_from(value).unwrap_or_default();
    Some(Arp { ignore: value(conf.arp_ignore), announce: value(conf.arp_announce) })
}

pub(super) fn address(message: &AddressMessage) -> Option<Address> {
    let (mut local, mut remote) = (None, None);
    let mut flags = AddressFlags::from_bits_retain(u32::from(message.header.flags.bits()));
    let mut ours = false;
    for attribute in &message.attributes {
        match attribute {
            AddressAttribute::Local(value) => local = Some(*value),
            AddressAttribute::Address(value) => remote = Some(*value),
            AddressAttribute::Flags(value) => flags = *value,
            AddressAttribute::Protocol(by) => ours |= u8::from(*by) == ADDED_BY_CYGNET,
            AddressAttribute::RoutePriority(metric) => ours |= *metric == METRIC_OF_CYGNET,
            _ => {}
        }
    }
    let address = local.or(remote)?;
    let waits = flags.contains(AddressFlags::Tentative) && !flags.contains(AddressFlags::Optimistic);
    Some(Address {
        interface: message.header.index,
        address,
        prefix: message.header.prefix_len,
        peer: remote.filter(|remote| *remote != address),
        tentative: waits || flags.contains(AddressFlags::Dadfailed),
        deprecated: flags.contains(AddressFlags::Deprecated),
        // The flag has two meanings: a second address in the subnet for IPv4, a temporary address for IPv6.
        temporary: address.is_ipv6() && flags.contains(AddressFlags::Secondary),
        global: matches!(message.header.scope, AddressScope::Universe | AddressScope::Site),
        ours,
    })
}

/// Appends the routes of one message: none if it is of another table or type, several if it has several next
/// hops.
pub(super) fn routes(message: RouteMessage, into: &mut Vec<Route>) {
    let header = &message.header;
    let kind = match header.kind {
        RouteType::Unicast => RouteKind::Unicast,
        RouteType::BlackHole | RouteType::Unreachable | RouteType::Prohibit => RouteKind::Reject,
        _ => return,
    };
    // Cached routes are look-up results, and dead ones are not used.
    if header.flags.intersects(RouteFlags::Cloned | RouteFlags::Dead) {
        return;
    }
    let any = match header.address_family {
        AddressFamily::Inet => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        AddressFamily::Inet6 => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        _ => return,
    };
    let mut route = Route {
        destination: any,
        prefix: header.destination_prefix_length,
        gateway: None,
        interface: 0,
        preferred_source: None,
        metric: 0,
        kind,
    };
    let mut table = u32::from(header.table);
    let mut hops: &[RouteNextHop] = &[];
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Table(value) => table = *value,
            RouteAttribute::Destination(value) => route.destination = ip(value).unwrap_or(any),
            RouteAttribute::PrefSource(value) => route.preferred_source = ip(value),
            RouteAttribute::Priority(value) => route.metric = *value,
            RouteAttribute::MultiPath(values) => hops = values,
            other => next_hop(other, &mut route),
        }
    }
    if table != u32::from(RouteHeader::RT_TABLE_MAIN) {
        return;
    }
    if hops.is_empty() {
        return into.push(route);
    }
    for hop in hops.iter().filter(|hop| !hop.flags.contains(RouteNextHopFlags::Dead)) {
        let mut route = Route { interface: hop.interface_index, ..route.clone() };
        hop.attributes.iter().for_each(|attribute| next_hop(attribute, &mut route));
        into.push(route);
    }
}

fn next_hop(attribute: &RouteAttribute, route: &mut Route) {
    match attribute {
        RouteAttribute::Oif(index) => route.interface = *index,
        RouteAttribute::Gateway(address) => route.gateway = ip(address),
        RouteAttribute::Via(RouteVia::Inet(address)) => route.gateway = Some((*address).into()),
        RouteAttribute::Via(RouteVia::Inet6(address)) => route.gateway = Some((*address).into()),
        _ => {}
    }
}

pub(crate) fn ip(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(address) => Some((*address).into()),
        RouteAddress::Inet6(address) => Some((*address).into()),
        _ => None,
    }
}

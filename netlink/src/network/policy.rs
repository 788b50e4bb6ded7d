//! Our routing rules (`ip rule`). Each leads to a table of ours, which has only a default route.

use std::io;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use netlink_packet_route::route::{
    RouteAttribute, RouteFlags, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_EXCL};

use super::kernel::LOOPBACK;
use super::kernel::blocking::Rtnetlink;

/// After the table `local`, and before the rules that `ip rule add` numbers by itself.
const PRIORITY: u32 = 199;
/// The table for local delivery. Those of the tunnel's members follow it.
const LOCAL_TABLE: u32 = 1_990_000;
const TABLES: RangeInclusive<u32> = LOCAL_TABLE..=LOCAL_TABLE + u16::MAX as u32;

/// Delivers the packets with this mark to local sockets, whatever their destination, in the family of `like`.
pub(crate) fn deliver_marked(like: IpAddr, mark: u32) -> io::Result<()> {
    add(local_route(like), rule(like, LOCAL_TABLE, RuleAttribute::FwMark(mark)))
}

/// Undoes [`deliver_marked`] in both families.
pub(crate) fn stop_delivering() -> io::Result<()> {
    remove_rules(|attribute| matches!(attribute, RuleAttribute::FwMark(_)))?;
    for like in [IpAddr::from([0; 4]), IpAddr::from([0; 16])] {
        // It may not exist, and has no effect without its rule.
        let _ = Rtnetlink::open()?.request(RouteNetlinkMessage::DelRoute(local_route(like)), 0);
    }
    Ok(())
}

/// Sends the packets from `source` to the tunnel's member with this number. The route ends with the interface.
pub(crate) fn divert(source: IpAddr, member: u16, hop: IpAddr, interface: u32) -> io::Result<()> {
    let table = LOCAL_TABLE + u32::from(member);
    let mut route = default_route(source, table, interface);
    route.header.flags = RouteFlags::Onlink;
    route.attributes.push(RouteAttribute::Gateway(hop.into()));
    let mut rule = rule(source, table, RuleAttribute::Source(source));
    rule.header.src_len = if source.is_ipv4() { 32 } else { 128 };
    add(route, rule)
}

/// Undoes [`divert`] for the selected sources.
pub(crate) fn stop_diverting(selects: impl Fn(&IpAddr) -> bool) -> io::Result<()> {
    remove_rules(|attribute| matches!(attribute, RuleAttribute::Source(source) if selects(source)))
}

pub(crate) fn is_ours(rule: &RuleMessage) -> bool {
    rule.attributes.contains(&RuleAttribute::Priority(PRIORITY))
        && rule
            .attributes
            .iter()
            .any(|it| matches!(it, RuleAttribute::Table(table) if TABLES.contains(table)))
}

fn add(route: RouteMessage, rule: RuleMessage) -> io::Result<()> {
    let kernel = Rtnetlink::open()?;
    for request in [RouteNetlinkMessage::NewRoute(route), RouteNetlinkMessage::NewRule(rule)] {
        match kernel.request(request, NLM_F_CREATE | NLM_F_EXCL) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

fn remove_rules(selects: impl Fn(&RuleAttribute) -> bool) -> io::Result<()> {
    let kernel = Rtnetlink::open()?;
    let mut found = Vec::new();
    kernel.dump(RouteNetlinkMessage::GetRule(RuleMessage::default()), |response| match response {
        RouteNetlinkMessage::NewRule(rule) if is_ours(&rule) && rule.attributes.iter().any(&selects) => {
            found.push(rule);
        }
        _ => {}
    })?;
    found.into_iter().try_for_each(|rule| kernel.request(RouteNetlinkMessage::DelRule(rule), 0))
}

pub(super) fn family(like: IpAddr) -> AddressFamily {
    if like.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 }
}

fn rule(like: IpAddr, table: u32, selector: RuleAttribute) -> RuleMessage {
    let mut rule = RuleMessage::default();
    rule.header.family = family(like);
    rule.header.action = RuleAction::ToTable;
    rule.attributes = vec![RuleAttribute::Priority(PRIORITY), RuleAttribute::Table(table), selector];
    rule
}

fn default_route(like: IpAddr, table: u32, interface: u32) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header.address_family = family(like);
    route.header.protocol = RouteProtocol::Static;
    route.header.kind = RouteType::Unicast;
    route.attributes = vec![RouteAttribute::Table(table), RouteAttribute::Oif(interface)];
    route
}

fn local_route(like: IpAddr) -> RouteMessage {
    let mut route = default_route(like, LOCAL_TABLE, LOOPBACK);
    route.header.kind = RouteType::Local;
    route.header.scope = RouteScope::Host;
    route
}

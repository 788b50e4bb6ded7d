//! Finds the hosts that our routes would take away from the host's own routes, and exempts some of them.

use std::cmp::Reverse;
use std::io;
use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::route::{RouteAttribute, RouteFlags, RouteMessage, RouteType};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleFlags, RuleMessage};

use super::{MAIN_TABLE, Route, family, kept};
use crate::network::kernel::blocking::Rtnetlink;
use crate::network::kernel::message::ADDED_BY_CYGNET;
use crate::network::local_clients;
use crate::network::source::resolve_route;

/// A host that one of our routes would send over another gateway or interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Diversion {
    /// The host.
    pub target: IpAddr,
    /// Our route.
    pub by: Route,
    /// A route to the host alone over its former next hop; `None` if a [`Route`] cannot express that hop.
    pub exemption: Option<Route>,
}

/// A route of the kernel or of another program.
struct Foreign {
    route: Route,
    is_unicast: bool,
    /// The gateway and the interface describe the whole next hop.
    is_plain: bool,
}

/// The `targets` that `wanted` would divert. Our installed routes do not count, so a holder and a standby get the same
/// result. A target without a route has nothing to lose.
///
/// # Errors
/// The routing tables cannot be read.
pub fn find(wanted: &[Route], targets: &[IpAddr]) -> io::Result<Vec<Diversion>> {
    let is_covered =
        |target: &&IpAddr| wanted.iter().any(|it| it.table != kept::TABLE && it.to.contains(*target));
    let covered: Vec<IpAddr> = targets.iter().filter(is_covered).copied().collect();
    if covered.is_empty() {
        return Ok(Vec::new());
    }
    let kernel = Rtnetlink::open()?;
    let rules = rules(&kernel)?;
    let at_risk: Vec<(IpAddr, Vec<u32>)> = covered
        .into_iter()
        .filter_map(|target| Some((target, tables_if_at_risk(target, wanted, &rules)?)))
        .collect();
    let foreign = foreign_routes(&kernel, &at_risk.iter().map(|(target, _)| *target).collect::<Vec<_>>())?;
    Ok(at_risk.iter().filter_map(|(target, tables)| diversion(*target, tables, wanted, &foreign)).collect())
}

/// Changes `wanted` so that `hosts` keep their next hops. Returns the routes that it has removed, because they lead only
/// to such a host.
///
/// # Errors
/// As in [`find`].
pub fn exempt(wanted: &mut Vec<Route>, hosts: &[IpAddr]) -> io::Result<Vec<Route>> {
    let mut removed = Vec::new();
    loop {
        let diversions = find(wanted, hosts)?;
        let Some(exact) = diversions.iter().find(|it| it.by.to == IpNet::from(it.target)) else {
            // The exemptions come first, so that they are in the kernel before the routes.
            wanted.splice(..0, diversions.iter().filter_map(|it| it.exemption));
            return Ok(removed);
        };
        wanted.retain(|route| *route != exact.by);
        removed.push(exact.by);
    }
}

fn diversion(target: IpAddr, tables: &[u32], wanted: &[Route], foreign: &[Foreign]) -> Option<Diversion> {
    let rank = |route: &Route| {
        let table = tables.iter().position(|table| *table == route.table)?;
        route.to.contains(&target).then_some((table, Reverse(route.to.prefix_len()), route.metric))
    };
    let by = *wanted.iter().filter(|it| rank(it).is_some()).min_by_key(|it| rank(it))?;
    let former = foreign.iter().filter(|it| rank(&it.route).is_some()).min_by_key(|it| rank(&it.route))?;
    let route = former.route;
    // Of two equal routes, ours goes first in IPv4, and is refused in IPv6.
    let wins = rank(&by) < rank(&route) || (target.is_ipv4() && rank(&by) == rank(&route));
    let is_same_hop = by.via == route.via && by.interface.or(route.interface) == route.interface;
    let exemption = former.is_plain.then_some(Route { to: target.into(), table: by.table, ..route });
    (former.is_unicast && wins && !is_same_hop).then_some(Diversion { target, by, exemption })
}

/// The tables for this host's packets to `target`, in their order. `None` if a look-up shows that no wanted route can win,
/// which saves reading a large table.
fn tables_if_at_risk(target: IpAddr, wanted: &[Route], rules: &[RuleMessage]) -> Option<Vec<u32>> {
    let current = resolve_route(target).ok();
    let source = current.and_then(|it| it.source);
    let selected = rules.iter().filter_map(|rule| selected_table(rule, source, target));
    let tables: Vec<u32> = selected.chain([MAIN_TABLE]).collect();
    let on_link = current.and_then(|it| it.subnet).map(|(_, length)| length);
    // A route to the target alone may be its exemption.
    let on_link = on_link.filter(|length| *length < IpNet::from(target).prefix_len());
    let may_win = |route: &Route| match route.table {
        MAIN_TABLE => on_link.is_none_or(|length| route.to.prefix_len() >= length),
        table => tables.contains(&table),
    };
    wanted.iter().any(|route| route.to.contains(&target) && may_win(route)).then_some(tables)
}

/// The table of a rule that selects all packets between these addresses.
fn selected_table(rule: &RuleMessage, source: Option<IpAddr>, target: IpAddr) -> Option<u32> {
    let header = &rule.header;
    let contains =
        |network, length, address: IpAddr| IpNet::new(network, length).is_ok_and(|it| it.contains(&address));
    let mut table = None;
    for attribute in &rule.attributes {
        match *attribute {
            RuleAttribute::Table(number) => table = Some(number),
            RuleAttribute::Source(network) if contains(network, header.src_len, source?) => {}
            RuleAttribute::Destination(network) if contains(network, header.dst_len, target) => {}
            RuleAttribute::Priority(_)
            | RuleAttribute::Protocol(_)
            | RuleAttribute::SuppressPrefixLen(u32::MAX) => {}
            _ => return None,
        }
    }
    let is_plain =
        header.action == RuleAction::ToTable && header.tos == 0 && !header.flags.contains(RuleFlags::Invert);
    table.filter(|_| is_plain && header.family == family(target))
}

fn rules(kernel: &Rtnetlink) -> io::Result<Vec<RuleMessage>> {
    Ok(kept::all_rules(kernel)?
        .into_iter()
        .filter(|rule| !kept::is_ours(rule) && !local_clients::is_ours(rule))
        .collect())
}

/// The routes to `targets` that are not ours, in all tables.
fn foreign_routes(kernel: &Rtnetlink, targets: &[IpAddr]) -> io::Result<Vec<Foreign>> {
    let mut found = Vec::new();
    for is_ipv4 in [true, false] {
        let Some(first) = targets.iter().find(|it| it.is_ipv4() == is_ipv4) else { continue };
        let mut request = RouteMessage::default();
        request.header.address_family = family(*first);
        kernel.dump(RouteNetlinkMessage::GetRoute(request), |response| {
            if let RouteNetlinkMessage::NewRoute(message) = response
                && u8::from(message.header.protocol) != ADDED_BY_CYGNET
                && !message.header.flags.intersects(RouteFlags::Cloned | RouteFlags::Dead)
                && let Some(route) = Route::parse_any(&message)
                && targets.iter().any(|target| route.to.contains(target))
            {
                let is_plain = has_plain_hop(&message, &route);
                found.push(Foreign {
                    route,
                    is_unicast: message.header.kind == RouteType::Unicast,
                    is_plain,
                });
            }
        })?;
    }
    Ok(found)
}

fn has_plain_hop(message: &RouteMessage, route: &Route) -> bool {
    let is_on_link = |via| resolve_route(via).is_ok_and(|it| it.gateway.is_none());
    let needs_flag = message.header.flags.contains(RouteFlags::Onlink) && !route.via.is_some_and(is_on_link);
    route.interface.is_some() && !needs_flag && !message.attributes.iter().any(is_special_hop)
}

fn is_special_hop(attribute: &RouteAttribute) -> bool {
    matches!(attribute, RouteAttribute::Via(_) | RouteAttribute::Encap(_) | RouteAttribute::MultiPath(_))
}

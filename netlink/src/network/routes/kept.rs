//! The routes of addresses that a move keeps on the loopback. They are in a table of their own, which only packets from
//! those addresses use, so the node's other connections are routed as on any standby.
//!
//! Rules merge that table with the main one. For each prefix length in it, the longest first:
//!
//! ```text
//! from ADDRESS lookup main suppress_prefixlength LENGTH       a more specific route of the host wins
//! from ADDRESS lookup KEPT suppress_prefixlength LENGTH - 1
//! ```
//!
//! The kernel does not suppress an `unreachable`, `blackhole` or `prohibit` route. So if one covers a kept route, rules
//! with a destination come first: one for that route, and one for each route of the host within it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use ipnet::IpNet;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::route::{RouteMessage, RouteProtocol, RouteType};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use parking_lot::Mutex;
use rtnetlink::packet_core::NLM_F_CREATE;

use super::rehearsal::related;
use super::{MAIN_TABLE, Route, family};
use crate::network::kernel::blocking::Rtnetlink;
use crate::network::kernel::message::ADDED_BY_CYGNET;

/// The table of the kept routes.
pub const TABLE: u32 = 1_989_999;

/// Just before the main table, for which the rules stand in. Rules of one priority apply in the order of their creation.
const PRIORITY: u32 = 32_765;

/// Keeps two threads from mixing up that order.
static CHANGING: Mutex<()> = Mutex::new(());

/// Maximum number of the host's routes that get a rule, because each packet passes all rules.
const HOST_ROUTES_MAX: usize = 256;

/// A rule without its source.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Lookup {
    to: Option<IpNet>,
    table: u32,
    /// The prefix length up to which the table's routes are ignored.
    suppressed: Option<u32>,
}

/// Makes the packets from `sources`, and no others, use those of `routes` that are in [`TABLE`].
///
/// # Errors
/// The kernel's, such as when it is built without policy routing.
pub fn select(sources: &[IpAddr], routes: &[Route]) -> io::Result<()> {
    let _changing = CHANGING.lock();
    let kernel = Rtnetlink::open()?;
    let routes: Vec<Route> = routes.iter().filter(|it| it.table == TABLE).copied().collect();
    let destinations = destinations(&routes)?;
    let mut missing: BTreeMap<IpAddr, Vec<Lookup>> =
        sources.iter().map(|source| (*source, lookups(*source, &routes, &destinations))).collect();
    for (source, installed) in list(&kernel)? {
        if missing.get(&source) == Some(&installed) {
            missing.remove(&source);
            continue;
        }
        for lookup in installed {
            kernel.request(RouteNetlinkMessage::DelRule(rule(source, lookup)), 0)?;
        }
    }
    for (source, lookups) in missing {
        for lookup in lookups {
            kernel.request(RouteNetlinkMessage::NewRule(rule(source, lookup)), NLM_F_CREATE)?;
        }
    }
    Ok(())
}

/// Leaves out the kept routes that would lose in the main table, to a route with the same destination and a lower metric.
///
/// # Errors
/// The routing tables cannot be read.
pub fn without_overridden(mut routes: Vec<Route>) -> io::Result<Vec<Route>> {
    let candidates: Vec<Route> =
        routes.iter().filter(|it| it.table == TABLE && it.metric > 0).copied().collect();
    let better = related(&candidates, is_overridden_by)?;
    routes.retain(|route| !better.iter().any(|(other, is_ours)| !is_ours && is_overridden_by(route, other)));
    Ok(routes)
}

fn is_overridden_by(route: &Route, other: &Route) -> bool {
    route.table == TABLE && other.table == MAIN_TABLE && other.to == route.to && other.metric < route.metric
}

/// Whether a rule is one of [`select`].
pub(crate) fn is_ours(rule: &RuleMessage) -> bool {
    rule.attributes.contains(&RuleAttribute::Priority(PRIORITY))
        && rule.attributes.contains(&RuleAttribute::Protocol(RouteProtocol::Other(ADDED_BY_CYGNET)))
}

/// The destinations that need a rule of their own, each with its table, the longest first.
fn destinations(routes: &[Route]) -> io::Result<Vec<(IpNet, u32)>> {
    let covered = covered_by_rejects(routes)?;
    let within = related(&covered, |route, other| {
        other.table == MAIN_TABLE && other.to != route.to && route.to.contains(&other.to)
    })?;
    if within.len() > HOST_ROUTES_MAX {
        return Ok(Vec::new());
    }
    let all = covered.iter().chain(within.iter().map(|(route, _)| route));
    let mut all: Vec<(IpNet, u32)> = all.map(|route| (route.to, route.table)).collect();
    all.sort_by_key(|(to, table)| (Reverse(to.prefix_len()), *table == MAIN_TABLE, *to));
    all.dedup();
    Ok(all)
}

/// Those of `routes` that lie within a rejecting route of the main table.
fn covered_by_rejects(routes: &[Route]) -> io::Result<Vec<Route>> {
    let kernel = Rtnetlink::open()?;
    kernel.filter_dumps();
    let mut covered = BTreeSet::<Route>::new();
    for is_ipv4 in [true, false] {
        let Some(first) = routes.iter().find(|it| it.to.addr().is_ipv4() == is_ipv4) else { continue };
        for kind in [RouteType::Unreachable, RouteType::BlackHole, RouteType::Prohibit] {
            let mut request = RouteMessage::default();
            request.header.address_family = family(first.to.addr());
            request.header.kind = kind;
            kernel.dump(RouteNetlinkMessage::GetRoute(request), |response| {
                if let RouteNetlinkMessage::NewRoute(message) = response
                    && message.header.kind == kind
                    && let Some(reject) = Route::parse_any(&message).filter(|it| it.table == MAIN_TABLE)
                {
                    covered.extend(routes.iter().filter(|route| reject.to.contains(&route.to)));
                }
            })?;
        }
    }
    Ok(covered.into_iter().collect())
}

fn lookups(source: IpAddr, routes: &[Route], destinations: &[(IpNet, u32)]) -> Vec<Lookup> {
    let is_usable = |to: IpNet| to.addr().is_ipv4() == source.is_ipv4();
    let by_destination = destinations.iter().filter(|(to, _)| is_usable(*to)).map(|&(to, table)| Lookup {
        to: (to.prefix_len() > 0).then_some(to),
        table,
        suppressed: u32::from(to.prefix_len()).checked_sub(1),
    });
    let lengths: BTreeSet<u32> =
        routes.iter().filter(|it| is_usable(it.to)).map(|it| it.to.prefix_len().into()).collect();
    let by_length = lengths
        .into_iter()
        .rev()
        .flat_map(|length| [(MAIN_TABLE, Some(length)), (TABLE, length.checked_sub(1))])
        .map(|(table, suppressed)| Lookup { to: None, table, suppressed });
    by_destination.chain(by_length).collect()
}

/// Our rules by their source, in the kernel's order.
fn list(kernel: &Rtnetlink) -> io::Result<BTreeMap<IpAddr, Vec<Lookup>>> {
    let mut found: BTreeMap<IpAddr, Vec<Lookup>> = BTreeMap::new();
    for (source, lookup) in all_rules(kernel)?.iter().filter(|rule| is_ours(rule)).filter_map(parse) {
        found.entry(source).or_default().push(lookup);
    }
    Ok(found)
}

/// The rules of all programs, in the kernel's order.
pub(super) fn all_rules(kernel: &Rtnetlink) -> io::Result<Vec<RuleMessage>> {
    let mut found = Vec::new();
    let result = kernel.dump(RouteNetlinkMessage::GetRule(RuleMessage::default()), |response| {
        if let RouteNetlinkMessage::NewRule(rule) = response {
            found.push(rule);
        }
    });
    match result {
        // A kernel without policy routing has no rules.
        Err(error) if error.raw_os_error() != Some(libc::EOPNOTSUPP) => Err(error),
        _ => Ok(found),
    }
}

fn parse(rule: &RuleMessage) -> Option<(IpAddr, Lookup)> {
    let mut source = None;
    let mut to = None;
    let mut table = None;
    let mut suppressed = None;
    for attribute in &rule.attributes {
        match *attribute {
            RuleAttribute::Source(address) => source = Some(address),
            RuleAttribute::Destination(address) => to = IpNet::new(address, rule.header.dst_len).ok(),
            RuleAttribute::Table(number) => table = Some(number),
            RuleAttribute::SuppressPrefixLen(length) if length != u32::MAX => suppressed = Some(length),
            _ => {}
        }
    }
    Some((source?, Lookup { to, table: table?, suppressed }))
}

fn rule(source: IpAddr, Lookup { to, table, suppressed }: Lookup) -> RuleMessage {
    let mut rule = RuleMessage::default();
    rule.header.family = family(source);
    rule.header.action = RuleAction::ToTable;
    rule.header.src_len = if source.is_ipv4() { 32 } else { 128 };
    rule.header.dst_len = to.map_or(0, |to| to.prefix_len());
    rule.attributes = vec![
        RuleAttribute::Priority(PRIORITY),
        RuleAttribute::Protocol(RouteProtocol::Other(ADDED_BY_CYGNET)),
        RuleAttribute::Source(source),
        RuleAttribute::Table(table),
    ];
    rule.attributes.extend(to.map(|to| RuleAttribute::Destination(to.addr())));
    rule.attributes.extend(suppressed.map(RuleAttribute::SuppressPrefixLen));
    rule
}

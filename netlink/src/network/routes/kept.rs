//! The routes of addresses that a move keeps on the loopback. They are in a table of their own, which only packets from
//! those addresses use, so the node's other connections are routed as on any standby.
//!
//! Rules merge that table with the main one. For each prefix length in it, the longest first:
//!
//! ```text
//! from ADDRESS lookup main suppress_prefixlength LENGTH       a more specific route of the host wins
//! from ADDRESS lookup KEPT suppress_prefixlength LENGTH - 1
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};

use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::route::RouteProtocol;
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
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

/// A table, and the prefix length up to which its routes are ignored.
type Lookup = (u32, Option<u32>);

/// Makes the packets from `sources`, and no others, use those of `routes` that are in [`TABLE`].
///
/// # Errors
/// The kernel's, such as when it is built without policy routing.
pub fn select(sources: &[IpAddr], routes: &[Route]) -> io::Result<()> {
    let _changing = CHANGING.lock().unwrap_or_else(PoisonError::into_inner);
    let kernel = Rtnetlink::open()?;
    let mut missing: BTreeMap<IpAddr, Vec<Lookup>> =
        sources.iter().map(|source| (*source, lookups(*source, routes))).collect();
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

fn lookups(source: IpAddr, routes: &[Route]) -> Vec<Lookup> {
    let usable = routes.iter().filter(|it| it.table == TABLE && it.to.addr().is_ipv4() == source.is_ipv4());
    let lengths: BTreeSet<u32> = usable.map(|route| route.to.prefix_len().into()).collect();
    lengths
        .into_iter()
        .rev()
        .flat_map(|length| [(MAIN_TABLE, Some(length)), (TABLE, length.checked_sub(1))])
        .collect()
}

/// Our rules by their source, in the kernel's order.
fn list(kernel: &Rtnetlink) -> io::Result<BTreeMap<IpAddr, Vec<Lookup>>> {
    let mut found: BTreeMap<IpAddr, Vec<Lookup>> = BTreeMap::new();
    let result = kernel.dump(RouteNetlinkMessage::GetRule(RuleMessage::default()), |response| {
        if let RouteNetlinkMessage::NewRule(rule) = response
            && is_ours(&rule)
            && let Some((source, lookup)) = parse(&rule)
        {
            found.entry(source).or_default().push(lookup);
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
    let mut table = None;
    let mut suppressed = None;
    for attribute in &rule.attributes {
        match *attribute {
            RuleAttribute::Source(address) => source = Some(address),
            RuleAttribute::Table(number) => table = Some(number),
            RuleAttribute::SuppressPrefixLen(length) if length != u32::MAX => suppressed = Some(length),
            _ => {}
        }
    }
    Some((source?, (table?, suppressed)))
}

fn rule(source: IpAddr, (table, suppressed): Lookup) -> RuleMessage {
    let mut rule = RuleMessage::default();
    rule.header.family = family(source);
    rule.header.action = RuleAction::ToTable;
    rule.header.src_len = if source.is_ipv4() { 32 } else { 128 };
    rule.attributes = vec![
        RuleAttribute::Priority(PRIORITY),
        RuleAttribute::Protocol(RouteProtocol::Other(ADDED_BY_CYGNET)),
        RuleAttribute::Source(source),
        RuleAttribute::Table(table),
    ];
    rule.attributes.extend(suppressed.map(RuleAttribute::SuppressPrefixLen));
    rule
}

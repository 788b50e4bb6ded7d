//! Finds out whether the kernel would accept routes, without adding them.

use std::io;
use std::net::IpAddr;

use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::route::RouteMessage;

use super::{MAIN_TABLE, Route, family};
use crate::network::kernel::blocking::Rtnetlink;
use crate::network::kernel::message::ADDED_BY_CYGNET;
use crate::network::rehearsal::Fault;
use crate::network::source::{RouteError, resolve_route};

/// The routes of `wanted` that the kernel would refuse once the virtual addresses are there. `is_local`: whether this
/// host has an address by then. The routing tables are read only for IPv6 routes, and for gateways that seem out of
/// reach.
///
/// # Errors
/// The routing tables cannot be read.
pub fn rehearse(wanted: &[Route], is_local: impl Fn(IpAddr) -> bool) -> io::Result<Vec<(Route, Fault)>> {
    let is_doubtful = |route: &Route| route.via.is_some_and(|via| !is_on_link(route, via, wanted));
    let needs_table = |route: &&Route| route.to.addr().is_ipv6() || is_doubtful(route);
    let installed =
        related(&wanted.iter().filter(needs_table).copied().collect::<Vec<_>>(), |route, other| {
            collides(route, other) || leads_to_gateway(other, route)
        })?;
    let fault = |route: &Route| {
        if let Some(source) = route.source.filter(|source| !is_local(*source)) {
            return Some(Fault::new(
                format!("{source} is no address of this node"),
                "add it, or correct `source`",
            ));
        }
        let same: Vec<bool> = installed
            .iter()
            .filter(|(other, _)| collides(route, other))
            .map(|(_, is_ours)| *is_ours)
            .collect();
        if same.contains(&true) {
            return None;
        }
        if route.to.addr().is_ipv6() && !same.is_empty() {
            let cause = "another route has the same destination and metric";
            return Some(Fault::new(cause, "remove that route, or set another `metric`"));
        }
        let via = route.via.filter(|_| is_doubtful(route))?;
        (!installed.iter().any(|(other, _)| leads_to_gateway(other, route))).then(|| {
            Fault::new(
                format!("the gateway {via} is in no network of this node"),
                "restore this node's address there",
            )
        })
    };
    Ok(wanted.iter().filter_map(|route| Some((*route, fault(route)?))).collect())
}

/// Whether the gateway is reached directly, now or over one of the `wanted` routes.
fn is_on_link(route: &Route, via: IpAddr, wanted: &[Route]) -> bool {
    if matches!(via, IpAddr::V6(via) if via.is_unicast_link_local())
        || wanted.iter().any(|other| leads_to_gateway(other, route))
    {
        return true;
    }
    match resolve_route(via) {
        Ok(found) => found.gateway.is_none() && route.interface.is_none_or(|index| index == found.interface),
        Err(error) => matches!(error, RouteError::Unknown(_)),
    }
}

fn leads_to_gateway(other: &Route, route: &Route) -> bool {
    other.via.is_none()
        && route.via.is_some_and(|via| other.to.contains(&via))
        && [route.table, MAIN_TABLE].contains(&other.table)
        && route.interface.is_none_or(|index| other.interface == Some(index))
}

fn collides(route: &Route, other: &Route) -> bool {
    (route.to, route.metric, route.table) == (other.to, other.metric, other.table)
}

/// The kernel's routes that are related to one of `routes`, each with whether it is ours.
pub(super) fn related(
    routes: &[Route],
    is_related: fn(&Route, &Route) -> bool,
) -> io::Result<Vec<(Route, bool)>> {
    let mut found = Vec::new();
    for is_ipv4 in [true, false] {
        let Some(first) = routes.iter().find(|route| route.to.addr().is_ipv4() == is_ipv4) else { continue };
        let mut request = RouteMessage::default();
        request.header.address_family = family(first.to.addr());
        Rtnetlink::open()?.dump(RouteNetlinkMessage::GetRoute(request), |response| {
            if let RouteNetlinkMessage::NewRoute(message) = response
                && let Some(other) = Route::parse_any(&message)
                && routes.iter().any(|route| is_related(route, &other))
            {
                found.push((other, u8::from(message.header.protocol) == ADDED_BY_CYGNET));
            }
        })?;
    }
    Ok(found)
}

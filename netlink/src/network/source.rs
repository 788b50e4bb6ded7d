//! Chooses the source address for connections to a server: the kernel's choice, but never a virtual address.
//!
//! On its own, the kernel picks the virtual address in several everyday situations: it was added first; the
//! real address was removed and added again; only the virtual one is in the server's subnet; almost always in
//! IPv6. Such a connection breaks when the address moves.

use std::cmp::Reverse;
use std::net::IpAddr;

use thiserror::Error;

use crate::network::kernel::{Address, Snapshot};

mod route;

pub use route::{ResolvedRoute, RouteError, resolve_route, resolve_routes};

/// Maximum number of addresses in an error message.
const LISTED_MAX: usize = 3;

/// The reason why there is no source address for a target. The text ends with a remedy.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum NoSource {
    /// The target is not the address of a single host.
    #[error("{target} is not the address of a host; set the server's address to one")]
    NotUnicast {
        /// The server.
        target: IpAddr,
    },
    /// There is no route to the target.
    #[error("there is no route to {target}; add one, or set source = \"ADDRESS\"")]
    NoRoute {
        /// The server.
        target: IpAddr,
    },
    /// The best route refuses packets.
    #[error("the route to {target} is \"unreachable\"; change it, or set source = \"ADDRESS\"")]
    Rejected {
        /// The server.
        target: IpAddr,
    },
    /// The kernel did not respond to the route look-up.
    #[error("cannot query the kernel's route to {target} ({reason}); set source = \"ADDRESS\"")]
    Unknown {
        /// The server.
        target: IpAddr,
        /// The error.
        reason: String,
    },
    /// The route leads through an interface that is down.
    #[error(
        "the route to {target} uses the interface {interface}, which is down; check that interface, its cable and its switch port"
    )]
    InterfaceDown {
        /// The server.
        target: IpAddr,
        /// The interface of the route.
        interface: String,
    },
    /// All addresses of the interface are virtual.
    #[error(
        "every address of {interface} that could reach {target} is virtual ({}); \
         give the node an address of its own there, or set source = \"ADDRESS\"", list(.addresses)
    )]
    OnlyVirtual {
        /// The server.
        target: IpAddr,
        /// The interface of the route.
        interface: String,
        /// The virtual addresses on the interface.
        addresses: Vec<IpAddr>,
    },
    /// No address has the right family and scope.
    #[error(
        "neither {interface} nor another interface has an address that can reach {target}; \
         give the node one, or set source = \"ADDRESS\""
    )]
    NoAddress {
        /// The server.
        target: IpAddr,
        /// The interface of the route.
        interface: String,
    },
    /// The snapshot is incomplete, so that a choice might be wrong.
    #[error("too many addresses to choose a source for {target}; set source = \"ADDRESS\"")]
    Truncated {
        /// The server.
        target: IpAddr,
    },
}

fn list(addresses: &[IpAddr]) -> String {
    let mut text: Vec<String> = addresses.iter().take(LISTED_MAX).map(ToString::to_string).collect();
    if addresses.len() > LISTED_MAX {
        text.push(format!("and {} more", addresses.len() - LISTED_MAX));
    }
    text.join(", ")
}

/// Chooses the address of this node from which to connect to `target`. `route` looks up the kernel's route to
/// it.
///
/// This is the address that the kernel would choose with all its rules, tables and preferred sources, because
/// the servers know it from every other program. If that one is virtual, tentative, deprecated or temporary,
/// it is the first other address that is
/// 1. on the route's interface, in the subnet of the target or of the gateway,
/// 2. on the route's interface,
/// 3. global, on another interface.
///
/// For a target on this node or its loopback, the source is the target itself.
pub fn choose(
    target: IpAddr,
    route: impl FnOnce(IpAddr) -> Result<ResolvedRoute, RouteError>,
    snapshot: &Snapshot,
    is_virtual: &dyn Fn(IpAddr) -> bool,
) -> Result<IpAddr, NoSource> {
    let target = target.to_canonical();
    if !is_host(target) {
        return Err(NoSource::NotUnicast { target });
    }
    if target.is_loopback() {
        return loopback(target, is_virtual);
    }
    if snapshot.truncated {
        return Err(NoSource::Truncated { target });
    }
    let route = match snapshot.addresses.iter().find(|own| own.address == target) {
        Some(own) if !own.tentative && !is_virtual(target) => return Ok(target),
        // The virtual address, which this node holds itself.
        Some(own) => ResolvedRoute { interface: own.interface, gateway: None, source: None, subnet: None },
        None => through(target, route(target), snapshot)?,
    };
    let fitting = snapshot.addresses.iter().filter(|own| fits(own, target, snapshot));
    let candidates = || fitting.clone().filter(|own| !is_virtual(own.address.to_canonical()));
    let kernels = candidates().find(|own| Some(own.address) == route.source && !own.temporary);
    if let Some(own) = kernels {
        return Ok(own.address);
    }
    let best = candidates()
        .filter_map(|own| Some((rank(own, target, &route)?, own.address)))
        .min_by_key(|(rank, _)| *rank);
    best.map(|(_, address)| address)
        .ok_or_else(|| no_source_error(target, route.interface, snapshot, is_virtual))
}

/// Checks that the route's interface is up.
fn through(
    target: IpAddr,
    route: Result<ResolvedRoute, RouteError>,
    snapshot: &Snapshot,
) -> Result<ResolvedRoute, NoSource> {
    let route = route.map_err(|none| match none {
        RouteError::NoRoute => NoSource::NoRoute { target },
        RouteError::Rejected => NoSource::Rejected { target },
        RouteError::Unknown(reason) => NoSource::Unknown { target, reason },
    })?;
    if snapshot.link_at(route.interface).is_some_and(|link| link.up) {
        return Ok(route);
    }
    Err(NoSource::InterfaceDown { target, interface: name(route.interface, snapshot) })
}

fn is_host(target: IpAddr) -> bool {
    let broadcast = matches!(target, IpAddr::V4(v4) if v4.is_broadcast());
    !target.is_unspecified() && !target.is_multicast() && !broadcast
}

fn loopback(target: IpAddr, is_virtual: &dyn Fn(IpAddr) -> bool) -> Result<IpAddr, NoSource> {
    let source = match target {
        IpAddr::V4(_) => IpAddr::from([127, 0, 0, 1]),
        IpAddr::V6(_) => target,
    };
    if is_virtual(source) {
        let interface = "lo".to_owned();
        return Err(NoSource::OnlyVirtual { target, interface, addresses: vec![source] });
    }
    Ok(source)
}

/// Whether the address can be the source of a connection to the target at all.
fn fits(own: &Address, target: IpAddr, snapshot: &Snapshot) -> bool {
    let address = own.address;
    address.is_ipv4() == target.is_ipv4()
        && is_host(address)
        && !address.is_loopback()
        && (!is_link_local(address) || is_link_local(target))
        && !own.tentative
        && !own.deprecated
        && snapshot.link_at(own.interface).is_some_and(|link| link.up)
}

/// Ranks an address, smaller is better. `None`: unusable from another interface.
fn rank(own: &Address, target: IpAddr, route: &ResolvedRoute) -> Option<impl Ord + Copy + use<>> {
    let here = own.interface == route.interface;
    let far = is_link_local(own.address) || !own.global;
    let neighbour = route.gateway.unwrap_or(target);
    let subnet_of_own = contains(own.peer.unwrap_or(own.address), own.prefix, neighbour);
    let subnet_of_route = route.subnet.is_some_and(|(net, len)| len > 0 && contains(net, len, own.address));
    let place = match here {
        true if subnet_of_own => 0,
        true if subnet_of_route => 1,
        true => 2,
        false if far => return None,
        false => 3,
    };
    // Within a rank, addresses of the same scope and type are preferred (RFC 6724 rules 2 and 6), then
    // permanent addresses over privacy addresses, because the servers' access lists know the former, then the
    // narrower subnet.
    let unlike = (
        is_link_local(own.address) != is_link_local(target),
        is_private_v6(own.address) != is_private_v6(target),
    );
    Some((place, unlike, own.temporary, Reverse(own.prefix)))
}

fn no_source_error(
    target: IpAddr,
    interface: u32,
    snapshot: &Snapshot,
    is_virtual: &dyn Fn(IpAddr) -> bool,
) -> NoSource {
    let here = snapshot.addresses.iter().filter(|own| own.interface == interface);
    let here = here.map(|own| own.address).filter(|own| own.is_ipv4() == target.is_ipv4());
    let addresses: Vec<IpAddr> = here.filter(|own| is_virtual(own.to_canonical())).collect();
    let interface = name(interface, snapshot);
    if addresses.is_empty() {
        NoSource::NoAddress { target, interface }
    } else {
        NoSource::OnlyVirtual { target, interface, addresses }
    }
}

fn name(interface: u32, snapshot: &Snapshot) -> String {
    snapshot.link_at(interface).map_or_else(|| format!("interface {interface}"), |link| link.name.clone())
}

fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    }
}

/// Unique local addresses (RFC 4193), which should connect to each other.
fn is_private_v6(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(v6) if v6.is_unique_local())
}

/// Whether the subnet `net/len` contains the address. A length beyond the family's maximum means a single
/// host.
fn contains(net: IpAddr, len: u8, address: IpAddr) -> bool {
    let (differing, bits) = match (net, address) {
        (IpAddr::V4(a), IpAddr::V4(b)) => (u128::from(a.to_bits() ^ b.to_bits()) << 96, 32),
        (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits(), 128),
        _ => return false,
    };
    differing.leading_zeros() >= u32::from(len).min(bits) || differing == 0
}

#[cfg(test)]
mod tests;

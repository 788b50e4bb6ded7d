//! Tests whether a host on the link is alive, by the kernel's own ARP or neighbour discovery.

use std::net::IpAddr;

use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_REPLACE};

use super::kernel::blocking::Rtnetlink;
use super::source::resolve_route;

/// A host to which the kernel has sent a solicitation.
#[derive(Debug)]
pub struct Neighbour {
    key: NeighbourMessage,
}

impl Neighbour {
    /// Has the kernel solicit `host` now. By itself it would trust its entry for half a minute. Traffic is not held back.
    ///
    /// `None` if the host cannot be tested: it is not on the link, its entry is static, or CAP_NET_ADMIN is missing.
    #[must_use]
    pub fn solicit(host: IpAddr) -> Option<Self> {
        let route = resolve_route(host).ok()?;
        if route.gateway.is_some() || route.is_local() {
            return None;
        }
        let (family, address) = match host {
            IpAddr::V4(host) => (AddressFamily::Inet, NeighbourAddress::Inet(host)),
            IpAddr::V6(host) => (AddressFamily::Inet6, NeighbourAddress::Inet6(host)),
        };
        let mut key = NeighbourMessage::default();
        key.header.family = family;
        key.header.ifindex = route.interface;
        key.attributes.push(NeighbourAttribute::Destination(address));

        let kernel = Rtnetlink::open().ok()?;
        let known = match kernel.get(RouteNetlinkMessage::GetNeighbour(key.clone())) {
            Ok(Some(RouteNetlinkMessage::NewNeighbour(entry))) => entry.header,
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => key.header.clone(),
            _ => return None,
        };
        let mut request = key.clone();
        match known.state {
            _ if known.flags.contains(NeighbourFlags::ExtLearned) => return None,
            NeighbourState::Reachable | NeighbourState::Stale | NeighbourState::Delay => {
                request.header.state = NeighbourState::Probe;
                request.header.flags = known.flags & NeighbourFlags::Router;
            }
            NeighbourState::None
            | NeighbourState::Incomplete
            | NeighbourState::Probe
            | NeighbourState::Failed => {
                request.header.flags = NeighbourFlags::Use;
            }
            _ => return None,
        }
        kernel.request(RouteNetlinkMessage::NewNeighbour(request), NLM_F_CREATE | NLM_F_REPLACE).ok()?;
        Some(Self { key })
    }

    /// Whether the host has responded by now; `None` if its entry does not show that.
    #[must_use]
    pub fn has_responded(&self) -> Option<bool> {
        let found = Rtnetlink::open().ok()?.get(RouteNetlinkMessage::GetNeighbour(self.key.clone()));
        let Ok(Some(RouteNetlinkMessage::NewNeighbour(entry))) = found else { return None };
        match entry.header.state {
            NeighbourState::Reachable | NeighbourState::Stale | NeighbourState::Delay => Some(true),
            NeighbourState::Incomplete | NeighbourState::Probe | NeighbourState::Failed => Some(false),
            _ => None,
        }
    }
}

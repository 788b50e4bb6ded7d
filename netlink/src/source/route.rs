//! Queries the kernel for its route to a target, as `ip route get` does (RTM_GETROUTE; linux/rtnetlink.h). This takes
//! routing rules, all tables and preferred sources into account.

use std::io;
use std::net::IpAddr;

use rtnetlink::sys::protocols::NETLINK_ROUTE;
use rtnetlink::sys::{Socket, SocketAddr};

use crate::dump::{self, HEADER};

const GET_ROUTE: u16 = 26;
/// NLM_F_REQUEST.
const REQUEST: u16 = 1;
/// `rtmsg`, bytes.
const MESSAGE: usize = 12;
/// RTM_F_FIB_MATCH: returns the matching route itself instead of the resolved one. Kernels before 4.13 do not
/// know it.
const ROUTE_ITSELF: u32 = 0x2000;
/// Attributes (`rtattr_type_t`).
const DESTINATION: u16 = 1;
const INTERFACE: u16 = 4;
const GATEWAY: u16 = 5;
const SOURCE: u16 = 7;
/// RTA_VIA: a gateway of another family than the target.
const VIA: u16 = 18;
/// RTN_BLACKHOLE, RTN_UNREACHABLE, RTN_PROHIBIT.
const REJECTS: [u8; 3] = [6, 7, 8];
/// Buffer for a response, bytes. Only a route with very many next hops may be longer, and it leads to gateways.
const RESPONSE_BUFFER: usize = 8 * 1024;

/// The kernel's route to a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResolvedRoute {
    /// The interface's index.
    pub interface: u32,
    /// The gateway; `None` if the target is on the link.
    pub gateway: Option<IpAddr>,
    /// The source address of a connection that does not choose its own.
    pub source: Option<IpAddr>,
    /// The destination network of the route if the target is on the link.
    pub subnet: Option<(IpAddr, u8)>,
}

impl ResolvedRoute {
    /// Whether the target is an address of this host.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.interface == crate::guard::LOOPBACK
    }
}

/// The reason why there is no route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RouteError {
    /// No rule leads to a route to the target.
    NoRoute,
    /// A route or a rule rejects packets to the target.
    Rejected,
    /// The query has failed.
    Unknown(String),
}

impl From<io::Error> for RouteError {
    fn from(error: io::Error) -> Self {
        match error.raw_os_error() {
            Some(libc::ENETUNREACH | libc::ESRCH) => Self::NoRoute,
            Some(libc::EHOSTUNREACH | libc::EACCES | libc::EINVAL) => Self::Rejected,
            _ => Self::Unknown(error.to_string()),
        }
    }
}

/// Looks up the kernel's route to `target`. Needs no privilege and does not block.
///
/// # Errors
/// There is no route, or the query has failed.
pub fn resolve_route(target: IpAddr) -> Result<ResolvedRoute, RouteError> {
    let socket = Socket::new(NETLINK_ROUTE)?;
    // The response is queued before `send` returns. Nonblocking, so that a read cannot wait in any case.
    socket.set_non_blocking(true)?;
    socket.connect(&SocketAddr::new(0, 0))?;
    let mut route = query_route(&socket, target, 0)?;
    // Without this response, addresses are judged by their own subnets alone.
    let subnet = || query_route(&socket, target, ROUTE_ITSELF).ok()?.subnet;
    route.subnet = if route.gateway.is_none() { subnet() } else { None };
    Ok(route)
}

fn query_route(socket: &Socket, target: IpAddr, flags: u32) -> Result<ResolvedRoute, RouteError> {
    socket.send(&request(target, flags), 0)?;
    let mut answer = Vec::with_capacity(RESPONSE_BUFFER);
    socket.recv(&mut answer, 0)?;
    let mut found = Err(RouteError::Unknown("malformed response from the kernel".to_owned()));
    dump::messages(&answer, &mut |_, body| {
        if let Some(understood) = understood(target, body) {
            found = understood;
        }
    })?;
    found
}

fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// Builds the request: `nlmsghdr`, `rtmsg`, and the target.
fn request(target: IpAddr, flags: u32) -> Vec<u8> {
    let family = if target.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 } as u8;
    let octets = octets(target);
    let attribute = 4 + octets.len();
    let length = HEADER + MESSAGE + attribute;
    let mut bytes = Vec::with_capacity(length);
    bytes.extend(u32::try_from(length).unwrap_or(0).to_ne_bytes());
    bytes.extend(GET_ROUTE.to_ne_bytes());
    bytes.extend(REQUEST.to_ne_bytes());
    bytes.extend([0; 8]);
    bytes.extend([family, u8::try_from(octets.len() * 8).unwrap_or(0), 0, 0, 0, 0, 0, 0]);
    bytes.extend(flags.to_ne_bytes());
    bytes.extend(u16::try_from(attribute).unwrap_or(0).to_ne_bytes());
    bytes.extend(DESTINATION.to_ne_bytes());
    bytes.extend(octets);
    bytes
}

/// Parses `rtmsg` with its attributes. `None`: it is too short.
fn understood(target: IpAddr, body: &[u8]) -> Option<Result<ResolvedRoute, RouteError>> {
    let (header, attributes) = body.split_at_checked(MESSAGE)?;
    if REJECTS.contains(&header[7]) {
        return Some(Err(RouteError::Rejected));
    }
    let mut route = ResolvedRoute { interface: 0, gateway: None, source: None, subnet: None };
    let mut destination = None;
    for (kind, value) in dump::attributes(attributes) {
        match kind {
            DESTINATION => destination = address(value),
            INTERFACE => route.interface = value.first_chunk().map_or(0, |index| u32::from_ne_bytes(*index)),
            GATEWAY => route.gateway = address(value),
            // The address follows the family, which takes two bytes.
            VIA => route.gateway = value.get(2..).and_then(address),
            SOURCE => route.source = address(value),
            _ => {}
        }
    }
    let prefix = header[1];
    route.subnet = destination.filter(|to| to.is_ipv4() == target.is_ipv4()).map(|to| (to, prefix));
    Some(Ok(route))
}

fn address(value: &[u8]) -> Option<IpAddr> {
    match value.len() {
        4 => <[u8; 4]>::try_from(value).ok().map(IpAddr::from),
        _ => <[u8; 16]>::try_from(value).ok().map(IpAddr::from),
    }
}

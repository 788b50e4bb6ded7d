//! Lists and closes the TCP connections of an address through the kernel (sock_diag; linux/inet_diag.h).
//!
//! The proxy's own list would not do: the kernel's also has connections that are half open, wait to be
//! accepted or are closing, and those of other programs that serve the address.

mod closing;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::ops::Range;

use rtnetlink::sys::{Socket, SocketAddr as PortAddress};

use crate::base::dump::{self, REQUEST_DUMP};
use closing::{close_matching, is_orphan};

/// NETLINK_SOCK_DIAG.
const SOCK_DIAG: isize = 4;
/// SOCK_DIAG_BY_FAMILY.
const BY_FAMILY: u16 = 20;
/// INET_DIAG_REQ_BYTECODE: a filter program.
const BYTECODE: u16 = 1;
/// INET_DIAG_BC_S_COND: compares the local address.
const LOCAL_ADDRESS: u8 = 7;
/// All TCP states, as bits, except LISTEN (10) and TIME-WAIT (6).
const STATES: u32 = 0xfff & !(1 << 10 | 1 << 6 | 1);
const AF_INET: u8 = libc::AF_INET as u8;
const AF_INET6: u8 = libc::AF_INET6 as u8;
/// INET_DIAG_INFO: an attribute of the response, and the bit that requests it.
const INFO: u16 = 2;
const WANT_INFO: u8 = 1 << (INFO - 1);
/// Offsets in `tcp_info` of the times since data was last sent and last received, ms (linux/tcp.h).
const LAST_SENT: usize = 44;
const LAST_RECEIVED: usize = 52;
/// Length of `inet_diag_msg`, bytes, and within it `inet_diag_sockid`: both endpoints, the interface and the
/// cookie. The last four bytes are the socket's inode, which is 0 if no process has the socket open.
pub(crate) const MESSAGE: usize = 72;
const MESSAGE_ID: Range<usize> = 4..52;
/// Size of the buffer for responses, bytes.
const READ: usize = 64 * 1024;

/// Up to this many addresses are compared by the kernel, in one dump for each. A dump walks all of the kernel's buckets,
/// so for more addresses one dump without a filter is faster.
const FILTERED_MAX: usize = 2;

/// A connection or a UDP flow, from the view of its packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Flow {
    /// The client.
    pub client: SocketAddr,
    /// The local endpoint.
    pub service: SocketAddr,
    /// Whether it is a connection.
    pub kind: FlowKind,
}

/// How the packets of a [`Flow`] belong together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FlowKind {
    /// A connection of TCP, or one of QUIC, whose packets the nodes pass to each other by its ID.
    Connection,
    /// The datagrams between two UDP ports. No packet marks their start or their end.
    Udp,
}

impl Flow {
    /// A connection of TCP or QUIC.
    #[must_use]
    pub fn connection(client: SocketAddr, service: SocketAddr) -> Self {
        Self { client, service, kind: FlowKind::Connection }
    }

    /// A UDP flow.
    #[must_use]
    pub fn udp(client: SocketAddr, service: SocketAddr) -> Self {
        Self { client, service, kind: FlowKind::Udp }
    }

    /// Whether it is a UDP flow.
    #[must_use]
    pub fn is_udp(&self) -> bool {
        self.kind == FlowKind::Udp
    }
}

/// A connection, with its idle time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Idle {
    /// The connection.
    pub flow: Flow,
    /// Time since the last data in either direction, ms. `None`: this kernel does not report it.
    pub idle_ms: Option<u32>,
}

/// Lists the connections of these addresses, sorted, at most `limit`, and counts those beyond the limit. Blocks for
/// the kernel's response: about a millisecond for a thousand connections.
///
/// # Errors
/// The kernel's, such as when it is built without sock_diag.
pub fn of(addresses: &[IpAddr], limit: usize) -> io::Result<(Vec<Flow>, usize)> {
    let (mut found, mut beyond) = (BTreeSet::new(), 0);
    list(addresses, 0, |body| {
        let Some(flow) = flow(body) else { return };
        if found.len() < limit {
            found.insert(flow);
        } else if !found.contains(&flow) {
            beyond += 1;
        }
    })?;
    Ok((found.into_iter().collect(), beyond))
}

/// Returns those connections of the addresses that are in `wanted`, which must be sorted, with their idle
/// times. Works like [`of`], but takes about three times as long.
///
/// # Errors
/// The kernel's.
pub fn idle(addresses: &[IpAddr], wanted: &[Flow]) -> io::Result<Vec<Idle>> {
    let mut found = Vec::with_capacity(wanted.len());
    list(addresses, WANT_INFO, |body| {
        let flow = flow(body).filter(|flow| wanted.binary_search(flow).is_ok());
        found.extend(flow.map(|flow| Idle { flow, idle_ms: idle_of(body) }));
    })?;
    Ok(found)
}

/// Closes connections with a reset, no matter which process has them, and returns how many were closed.
/// `flows` must be sorted. Blocks for some microseconds per connection. A connection that has ended already
/// is not an error. Orphaned connections are left out on kernels that would keep them for ever.
///
/// # Errors
/// The kernel's: no CAP_NET_ADMIN, or built without INET_DIAG_DESTROY (`EOPNOTSUPP`). Some connections may be
/// closed by then.
pub fn close(flows: &[Flow]) -> io::Result<usize> {
    let addresses: BTreeSet<IpAddr> = flows.iter().map(|flow| flow.service.ip()).collect();
    let addresses: Vec<IpAddr> = addresses.into_iter().collect();
    close_matching(&addresses, |body| flow(body).is_some_and(|flow| flows.binary_search(&flow).is_ok()))
}

/// Closes the orphaned connections of these addresses, and returns how many there were: a process closed them
/// before it ended, and their clients have not confirmed it. Once the address has moved away, they never
/// will. As with [`close`], some may be left out.
///
/// # Errors
/// As [`close`].
pub fn close_orphans(addresses: &[IpAddr]) -> io::Result<usize> {
    close_matching(addresses, is_orphan)
}

fn connect() -> io::Result<Socket> {
    let mut socket = Socket::new(SOCK_DIAG)?;
    socket.bind_auto()?;
    socket.connect(&PortAddress::new(0, 0))?;
    Ok(socket)
}

/// Passes each connection of the addresses to `each`. `extensions` selects additional attributes.
fn list(addresses: &[IpAddr], extensions: u8, mut each: impl FnMut(&[u8])) -> io::Result<()> {
    if addresses.len() > FILTERED_MAX {
        let addresses: BTreeSet<&IpAddr> = addresses.iter().collect();
        return dump_all(libc::IPPROTO_TCP as u8, extensions, STATES, |body| {
            if flow(body).is_some_and(|flow| addresses.contains(&flow.service.ip())) {
                each(body);
            }
        });
    }
    let socket = connect()?;
    for &address in addresses {
        // A listener on [::] accepts IPv4 clients too; the kernel lists their connections as IPv6.
        let families: &[u8] = if address.is_ipv4() { &[AF_INET, AF_INET6] } else { &[AF_INET6] };
        for family in families {
            socket.send(&request(*family, extensions, address), 0)?;
            read(&socket, &mut each)?;
        }
    }
    Ok(())
}

/// Passes each socket of a protocol that is in one of these states, given as bits, to `each`.
pub(crate) fn list_all(protocol: u8, states: u32, each: impl FnMut(&[u8])) -> io::Result<()> {
    dump_all(protocol, 0, states, each)
}

fn dump_all(protocol: u8, extensions: u8, states: u32, mut each: impl FnMut(&[u8])) -> io::Result<()> {
    let socket = connect()?;
    for family in [AF_INET, AF_INET6] {
        socket.send(&question(family, protocol, extensions, states, &[]), 0)?;
        read(&socket, &mut each)?;
    }
    Ok(())
}

/// Builds the request for connections, with a filter program of one condition.
fn request(family: u8, extensions: u8, local: IpAddr) -> Vec<u8> {
    let (octets, kind) = match local {
        IpAddr::V4(address) => (address.octets().to_vec(), AF_INET),
        IpAddr::V6(address) => (address.octets().to_vec(), AF_INET6),
    };
    // The condition and its address are the whole program; on a mismatch the jump leads beyond its end.
    let program = u8::try_from(4 + 8 + octets.len()).unwrap_or(0);
    let mut code = vec![LOCAL_ADDRESS, program];
    code.extend(u16::from(program + 4).to_ne_bytes());
    code.extend([kind, u8::try_from(octets.len() * 8).unwrap_or(0), 0, 0]);
    code.extend((-1_i32).to_ne_bytes());
    code.extend(octets);
    let mut filter = Vec::with_capacity(4 + code.len());
    filter.extend(u16::try_from(4 + code.len()).unwrap_or(0).to_ne_bytes());
    filter.extend(BYTECODE.to_ne_bytes());
    filter.extend(code);
    question(family, libc::IPPROTO_TCP as u8, extensions, STATES, &filter)
}

/// Builds a request: `nlmsghdr`, `inet_diag_req_v2`, and attributes.
fn question(family: u8, protocol: u8, extensions: u8, states: u32, attributes: &[u8]) -> Vec<u8> {
    let length = 16 + 56 + attributes.len();
    let mut bytes = Vec::with_capacity(length);
    bytes.extend(u32::try_from(length).unwrap_or(0).to_ne_bytes());
    bytes.extend(BY_FAMILY.to_ne_bytes());
    bytes.extend(REQUEST_DUMP.to_ne_bytes());
    bytes.extend([0; 8]);
    bytes.extend([family, protocol, extensions, 0]);
    bytes.extend(states.to_ne_bytes());
    bytes.extend([0; 48]);
    bytes.extend(attributes);
    bytes
}

/// Reads responses until the kernel marks the end of the list.
fn read(socket: &Socket, mut each: impl FnMut(&[u8])) -> io::Result<()> {
    let mut buffer: Vec<u8> = Vec::with_capacity(READ);
    loop {
        buffer.clear();
        let length = socket.recv(&mut buffer, 0)?;
        if length > buffer.len() {
            return Err(io::Error::other("a response of sock_diag is longer than expected"));
        }
        if dump::messages(&buffer, &mut |_, body| each(body))? {
            return Ok(());
        }
    }
}

/// Reads `inet_diag_msg`: family, state, timer, retransmissions; then both ports, both addresses.
pub(crate) fn flow(body: &[u8]) -> Option<Flow> {
    let port = |at: usize| Some(u16::from_be_bytes([*body.get(at)?, *body.get(at + 1)?]));
    let v6 = *body.first()? == AF_INET6;
    let address = |at: usize| -> Option<IpAddr> {
        if v6 {
            let octets: [u8; 16] = body.get(at..at + 16)?.try_into().ok()?;
            let address = Ipv6Addr::from(octets);
            return Some(address.to_ipv4_mapped().map_or(IpAddr::V6(address), IpAddr::V4));
        }
        let octets: [u8; 4] = body.get(at..at + 4)?.try_into().ok()?;
        Some(IpAddr::from(octets))
    };
    let service = SocketAddr::new(address(8)?, port(4)?);
    let client = SocketAddr::new(address(24)?, port(6)?);
    Some(Flow::connection(client, service))
}

/// Reads the idle time from the `tcp_info` attribute after `inet_diag_msg`.
fn idle_of(body: &[u8]) -> Option<u32> {
    let info = dump::attribute(body.get(MESSAGE..)?, INFO)?;
    let word = |at: usize| info.get(at..)?.first_chunk().map(|word| u32::from_ne_bytes(*word));
    Some(word(LAST_SENT)?.min(word(LAST_RECEIVED)?))
}

/// Parses one datagram of sock_diag as a list of connections. For fuzzing, which has no kernel.
#[must_use]
pub fn understood(bytes: &[u8]) -> Vec<Idle> {
    let mut found = Vec::new();
    let each =
        &mut |_, body: &[u8]| found.extend(flow(body).map(|flow| Idle { flow, idle_ms: idle_of(body) }));
    // A malformed message ends the list.
    let _ = dump::messages(bytes, each);
    found
}

#[cfg(test)]
mod tests;

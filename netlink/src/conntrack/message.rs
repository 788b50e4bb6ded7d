//! Writes and reads entries of the table of connections (linux/netfilter/nfnetlink_conntrack.h).

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::{Connection, Counted, Event, Transport};
use crate::dump::{self, attribute};
use crate::netfilter::{Attributes, CREATE, HEADER, Header, REQUEST, append};

/// NFNL_SUBSYS_CTNETLINK.
const SUBSYSTEM: u16 = 1;
/// IPCTNL_MSG_CT_NEW, _GET, _DELETE.
pub(super) const NEW: u16 = SUBSYSTEM << 8;
const GET: u16 = SUBSYSTEM << 8 | 1;
pub(super) const DELETE: u16 = SUBSYSTEM << 8 | 2;

/// Attributes of an entry (CTA).
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
pub(super) const STATUS: u16 = 3;
const PROTOCOL_STATE: u16 = 4;
const NEW_SOURCE: u16 = 6;
const TIMEOUT: u16 = 7;
const COUNTED_UP: u16 = 9;
const COUNTED_DOWN: u16 = 10;
const NEW_DESTINATION: u16 = 13;
const TIMES: u16 = 20;
const STATUS_MASK: u16 = 26;

/// Bits of the status (IPS).
pub(super) const SEEN_REPLY: u32 = 1 << 1;
const ASSURED: u32 = 1 << 2;
const CONFIRMED: u32 = 1 << 3;
pub(super) const TRANSLATED: u32 = 1 << 5;

/// States of a TCP connection (TCP_CONNTRACK): both ends may speak, or one of them still does.
const ESTABLISHED: u8 = 3;
const LAST_ACK: u8 = 6;
/// ... both have closed it, or one has reset it.
const TIME_WAIT: u8 = 7;
const CLOSE: u8 = 8;

/// How long an inserted entry stays without a packet, seconds. It gets none as long as another node has the
/// address; the first one sets what the host has configured. The kernel tells of the end of a TCP connection
/// two minutes late, so some that have ended are inserted: they must not stay for days.
const TCP_TIMEOUT: u32 = 43_200;
const UDP_TIMEOUT: u32 = 600;

/// What an entry says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) connection: Connection,
    /// Both ends have spoken.
    pub(super) answered: bool,
    /// The same; and a TCP connection was established.
    pub(super) begun: bool,
    /// A TCP connection is established, and has not ended. Only a list tells.
    pub(super) lives: bool,
    /// The state of a TCP connection, if the message has it.
    state: Option<u8>,
}

impl Entry {
    /// Turns an update of this entry into an event.
    pub(super) fn change(&self) -> Option<Event> {
        match self.state {
            None | Some(ESTABLISHED) => self.begun.then_some(Event::Begun(self.connection)),
            Some(state @ (TIME_WAIT | CLOSE)) => {
                Some(Event::Closed { connection: self.connection, reset: state == CLOSE })
            }
            Some(_) => None,
        }
    }
}

/// Appends the request for all entries whose status has these values under this mask. Kernels before 6.0 list
/// all.
pub(super) fn list(bytes: &mut Vec<u8>, status: u32, mask: u32) {
    let header = Header { kind: GET, flags: dump::REQUEST_DUMP, sequence: 1, family: 0, resource: 0 };
    append(bytes, header, |it| {
        it.number(STATUS, status);
        it.number(STATUS_MASK, mask);
    });
}

/// Appends the message that inserts a connection.
pub(super) fn insert(bytes: &mut Vec<u8>, sequence: u32, connection: &Connection) {
    let Connection { transport, client, service, server, source } = *connection;
    message(bytes, (NEW, CREATE), sequence, connection, |it| {
        tuple(it, ORIGINAL, transport, client, service);
        // The answer's addresses without any translation. The kernel works them out from what follows.
        tuple(it, REPLY, transport, service, client);
        // Not ASSURED, which the first packet sets: until then the entry can go when the table is full.
        it.number(STATUS, SEEN_REPLY | CONFIRMED);
        timeout(it, transport);
        if transport == Transport::Tcp {
            it.nest(PROTOCOL_STATE, |state| state.nest(1, established));
        }
        if server != service {
            translation(it, NEW_DESTINATION, server);
        }
        if source != client {
            translation(it, NEW_SOURCE, source);
        }
    });
}

/// Appends the message that keeps a connection for as long as a new one.
pub(super) fn prolong(bytes: &mut Vec<u8>, sequence: u32, connection: &Connection) {
    message(bytes, (NEW, 0), sequence, connection, |it| {
        answer(it, connection);
        timeout(it, connection.transport);
    });
}

/// Appends the request for one entry.
pub(super) fn get(bytes: &mut Vec<u8>, connection: &Connection) {
    message(bytes, (GET, 0), 0, connection, |it| answer(it, connection));
}

/// Appends the message that deletes a connection.
pub(super) fn delete(bytes: &mut Vec<u8>, sequence: u32, connection: &Connection) {
    message(bytes, (DELETE, 0), sequence, connection, |it| answer(it, connection));
}

/// Appends the message that deletes whatever connection of this client has the same ports, to any server.
pub(super) fn delete_any(bytes: &mut Vec<u8>, sequence: u32, connection: &Connection) {
    let Connection { transport, client, service, .. } = *connection;
    message(bytes, (DELETE, 0), sequence, connection, |it| tuple(it, ORIGINAL, transport, client, service));
}

fn message(
    bytes: &mut Vec<u8>,
    (kind, flags): (u16, u16),
    sequence: u32,
    connection: &Connection,
    fill: impl FnOnce(&mut Attributes<'_>),
) {
    let family = if connection.client.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 } as u8;
    append(bytes, Header { kind, flags: REQUEST | flags, sequence, family, resource: 0 }, fill);
}

/// Names the entry by its answers, which only this connection has: the client may already have another one
/// with the same ports, to another server.
fn answer(it: &mut Attributes<'_>, connection: &Connection) {
    tuple(it, REPLY, connection.transport, connection.server, connection.source);
}

fn timeout(it: &mut Attributes<'_>, transport: Transport) {
    it.number(TIMEOUT, if transport == Transport::Tcp { TCP_TIMEOUT } else { UDP_TIMEOUT });
}

fn tuple(it: &mut Attributes<'_>, kind: u16, transport: Transport, from: SocketAddr, to: SocketAddr) {
    it.nest(kind, |it| {
        it.nest(1, |it| {
            // CTA_IP_V4_SRC, _V4_DST, _V6_SRC, _V6_DST.
            let first = if from.is_ipv4() { 1 } else { 3 };
            address(it, first, from.ip());
            address(it, first + 1, to.ip());
        });
        it.nest(2, |it| {
            it.bytes(1, &[number(transport)]);
            it.bytes(2, &from.port().to_be_bytes());
            it.bytes(3, &to.port().to_be_bytes());
        });
    });
}

fn address(it: &mut Attributes<'_>, kind: u16, address: IpAddr) {
    match address {
        IpAddr::V4(address) => it.bytes(kind, &address.octets()),
        IpAddr::V6(address) => it.bytes(kind, &address.octets()),
    }
}

fn number(transport: Transport) -> u8 {
    match transport {
        Transport::Tcp => 6,
        Transport::Udp => 17,
    }
}

/// This node has not seen the connection's sequence numbers, so they must not be checked.
fn established(it: &mut Attributes<'_>) {
    /// IP_CT_TCP_FLAG_SACK_PERM and _BE_LIBERAL, as value and mask.
    const FLAGS: u8 = 0x02 | 0x08;
    it.bytes(1, &[ESTABLISHED]);
    it.bytes(4, &[FLAGS; 2]);
    it.bytes(5, &[FLAGS; 2]);
}

/// The address and port that replace others.
fn translation(it: &mut Attributes<'_>, kind: u16, to: SocketAddr) {
    it.nest(kind, |it| {
        // CTA_NAT_V4_MINIP, _V4_MAXIP, _V6_MINIP, _V6_MAXIP.
        let first = if to.is_ipv4() { 1 } else { 4 };
        address(it, first, to.ip());
        address(it, first + 1, to.ip());
        it.nest(3, |it| {
            it.bytes(1, &to.port().to_be_bytes());
            it.bytes(2, &to.port().to_be_bytes());
        });
    });
}

/// Reads the body of a message. `None`: malformed, not TCP or UDP, or its destination is not translated.
pub(super) fn entry(body: &[u8]) -> Option<Entry> {
    read(body, TRANSLATED)
}

/// The same for an entry whose destination is not translated.
pub(super) fn untranslated(body: &[u8]) -> Option<Connection> {
    read(body, 0).map(|entry| entry.connection)
}

fn read(body: &[u8], translated: u32) -> Option<Entry> {
    let attributes = body.get(HEADER - dump::HEADER..)?;
    let status = u32::from_be_bytes(*attribute(attributes, STATUS)?.first_chunk()?);
    if status & TRANSLATED != translated {
        return None;
    }
    let (transport, client, service) = read_tuple(attribute(attributes, ORIGINAL)?)?;
    let (_, server, source) = read_tuple(attribute(attributes, REPLY)?)?;
    let (answered, state) = (status & SEEN_REPLY != 0, state(attributes));
    let (begun, lives) = match transport {
        Transport::Udp => (answered, answered),
        Transport::Tcp => {
            let is_open = state.is_some_and(|state| (ESTABLISHED..=LAST_ACK).contains(&state));
            (status & ASSURED != 0, answered && is_open)
        }
    };
    let connection = Connection { transport, client, service, server, source };
    Some(Entry { connection, answered, begun, lives, state })
}

/// Reads what the kernel has counted for an entry.
pub(super) fn counted(body: &[u8], connection: Connection) -> Counted {
    let attributes = body.get(HEADER - dump::HEADER..).unwrap_or_default();
    let number = |kind, part| {
        let value = attribute(attribute(attributes, kind)?, part)?;
        Some(u64::from_be_bytes(*value.first_chunk()?))
    };
    // CTA_COUNTERS_BYTES and CTA_TIMESTAMP_START.
    let bytes = number(COUNTED_UP, 2).zip(number(COUNTED_DOWN, 2));
    Counted {
        connection,
        bytes: bytes.map(|(up, down)| [up, down]),
        begun: number(TIMES, 1).map(Duration::from_nanos),
    }
}

/// The state of a TCP connection, if the message has it.
fn state(attributes: &[u8]) -> Option<u8> {
    attribute(attribute(attribute(attributes, PROTOCOL_STATE)?, 1)?, 1)?.first().copied()
}

fn read_tuple(tuple: &[u8]) -> Option<(Transport, SocketAddr, SocketAddr)> {
    let (addresses, ports) = (attribute(tuple, 1)?, attribute(tuple, 2)?);
    let transport = match attribute(ports, 1)? {
        [6, ..] => Transport::Tcp,
        [17, ..] => Transport::Udp,
        _ => return None,
    };
    let address = |v4: u16| -> Option<IpAddr> {
        match attribute(addresses, v4) {
            Some(octets) => Some(IpAddr::from(<[u8; 4]>::try_from(octets).ok()?)),
            None => Some(IpAddr::from(<[u8; 16]>::try_from(attribute(addresses, v4 + 2)?).ok()?)),
        }
    };
    let port = |kind| Some(u16::from_be_bytes(*attribute(ports, kind)?.first_chunk()?));
    Some((transport, SocketAddr::new(address(1)?, port(2)?), SocketAddr::new(address(2)?, port(3)?)))
}

/// Parses one datagram of events, as a list of connections. For fuzzing, which has no kernel.
#[must_use]
pub fn understood(bytes: &[u8]) -> Vec<Connection> {
    let mut events = Vec::new();
    super::events::read(bytes, &mut events);
    let connection = |event| match event {
        Event::Begun(connection) | Event::Closed { connection, .. } => Some(connection),
        Event::Ended(counted) | Event::Unanswered(counted) => Some(counted.connection),
        Event::Lost => None,
    };
    events.into_iter().filter_map(connection).collect()
}

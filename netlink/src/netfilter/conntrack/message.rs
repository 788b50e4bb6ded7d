//! Encodes and parses the messages of ctnetlink (linux/netfilter/nfnetlink_conntrack.h).

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::entry::{
    FIN_LABELS, IP_CT_TCP_FLAG_BE_LIBERAL, IP_CT_TCP_FLAG_DATA_UNACKNOWLEDGED, IP_CT_TCP_FLAG_MAXACK_SET,
    IP_CT_TCP_FLAG_SACK_PERM, IP_CT_TCP_FLAG_WINDOW_SCALE, TCP_CONNTRACK_ESTABLISHED,
};
use super::{Connection, Counted, Entry, Tcp, Transport};
use crate::base::dump::{self, attribute};
use crate::netfilter::nfnetlink::{Attributes, CREATE, HEADER, Header, REQUEST, append};

const NFNL_SUBSYS_CTNETLINK: u16 = 1;
pub(super) const IPCTNL_MSG_CT_NEW: u16 = NFNL_SUBSYS_CTNETLINK << 8;
const IPCTNL_MSG_CT_GET: u16 = NFNL_SUBSYS_CTNETLINK << 8 | 1;
pub(super) const IPCTNL_MSG_CT_DELETE: u16 = NFNL_SUBSYS_CTNETLINK << 8 | 2;
const IPCTNL_MSG_CT_GET_STATS_CPU: u16 = NFNL_SUBSYS_CTNETLINK << 8 | 4;

const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
pub(super) const CTA_STATUS: u16 = 3;
pub(super) const CTA_PROTOINFO: u16 = 4;
const CTA_NAT_SRC: u16 = 6;
const CTA_TIMEOUT: u16 = 7;
const CTA_COUNTERS_ORIG: u16 = 9;
const CTA_COUNTERS_REPLY: u16 = 10;
const CTA_NAT_DST: u16 = 13;
const CTA_TIMESTAMP: u16 = 20;
const CTA_LABELS: u16 = 22;
const CTA_STATUS_MASK: u16 = 26;
const CTA_COUNTERS_BYTES: u16 = 2;
const CTA_TIMESTAMP_START: u16 = 1;
const CTA_STATS_DROP: u16 = 10;

pub(super) const CTA_PROTOINFO_TCP: u16 = 1;
pub(super) const CTA_PROTOINFO_TCP_STATE: u16 = 1;
/// Each for the original direction and for the reply direction.
const CTA_PROTOINFO_TCP_WSCALE: [u16; 2] = [2, 3];
const CTA_PROTOINFO_TCP_FLAGS: [u16; 2] = [4, 5];

const IPS_SEEN_REPLY: u32 = 1 << 1;
const IPS_ASSURED: u32 = 1 << 2;
const IPS_CONFIRMED: u32 = 1 << 3;
pub(super) const IPS_DST_NAT: u32 = 1 << 5;

/// RFC 7323 section 2.3.
const TCP_MAX_WSCALE: u8 = 14;

/// Appends the request for all entries whose destination is translated, or is not. Kernels before 6.0 send all entries.
pub(super) fn list(bytes: &mut Vec<u8>, is_translated: bool) {
    append(bytes, dump_header(IPCTNL_MSG_CT_GET), |it| {
        it.number(CTA_STATUS, if is_translated { IPS_DST_NAT } else { 0 });
        it.number(CTA_STATUS_MASK, IPS_DST_NAT);
    });
}

/// Appends the request for the statistics of each CPU.
pub(super) fn statistics(bytes: &mut Vec<u8>) {
    append(bytes, dump_header(IPCTNL_MSG_CT_GET_STATS_CPU), |_| {});
}

fn dump_header(kind: u16) -> Header {
    Header { kind, flags: dump::REQUEST_DUMP, sequence: 1, family: 0, resource: 0 }
}

/// Appends the message that inserts a connection.
pub(super) fn insert(bytes: &mut Vec<u8>, sequence: u32, connection: &Connection, timeout: Duration) {
    let Connection { transport, client, service, server, source } = *connection;
    message(bytes, (IPCTNL_MSG_CT_NEW, CREATE), sequence, connection, |it| {
        tuple(it, CTA_TUPLE_ORIG, transport, client, service);
        // The kernel applies the translations below to this tuple.
        tuple(it, CTA_TUPLE_REPLY, transport, service, client);
        // A full table evicts entries that are not assured, which an idle connection would never become.
        let assured = if transport == Transport::Tcp { IPS_ASSURED } else { 0 };
        it.number(CTA_STATUS, IPS_SEEN_REPLY | IPS_CONFIRMED | assured);
        tracking(it, transport, timeout, Some(TCP_CONNTRACK_ESTABLISHED));
        if server != service {
            translation(it, CTA_NAT_DST, server);
        }
        if source != client {
            translation(it, CTA_NAT_SRC, source);
        }
    });
}

/// Appends the message that sets an entry's timeout, and discards the kernel's conclusions from sequence numbers.
/// `state`: the new state of a TCP connection.
pub(super) fn renew(
    bytes: &mut Vec<u8>,
    sequence: u32,
    connection: &Connection,
    timeout: Duration,
    state: Option<u8>,
) {
    message(bytes, (IPCTNL_MSG_CT_NEW, 0), sequence, connection, |it| {
        reply_tuple(it, connection);
        tracking(it, connection.transport, timeout, state);
    });
}

/// Appends the request for one entry.
pub(super) fn get(bytes: &mut Vec<u8>, connection: &Connection) {
    message(bytes, (IPCTNL_MSG_CT_GET, 0), 0, connection, |it| reply_tuple(it, connection));
}

/// Appends the request for the entry of a datagram. The kernel finds a tuple in either direction.
pub(super) fn get_flow(bytes: &mut Vec<u8>, from: SocketAddr, to: SocketAddr) {
    let header =
        Header { kind: IPCTNL_MSG_CT_GET, flags: REQUEST, sequence: 0, family: family(from), resource: 0 };
    append(bytes, header, |it| tuple(it, CTA_TUPLE_ORIG, Transport::Udp, from, to));
}

/// Appends the message that deletes a connection.
pub(super) fn delete(bytes: &mut Vec<u8>, sequence: u32, connection: &Connection) {
    message(bytes, (IPCTNL_MSG_CT_DELETE, 0), sequence, connection, |it| reply_tuple(it, connection));
}

/// Appends the message that deletes the entry with this client and service, whatever its server is.
pub(super) fn delete_by_client(bytes: &mut Vec<u8>, sequence: u32, connection: &Connection) {
    let Connection { transport, client, service, .. } = *connection;
    message(bytes, (IPCTNL_MSG_CT_DELETE, 0), sequence, connection, |it| {
        tuple(it, CTA_TUPLE_ORIG, transport, client, service);
    });
}

fn message(
    bytes: &mut Vec<u8>,
    (kind, flags): (u16, u16),
    sequence: u32,
    connection: &Connection,
    fill: impl FnOnce(&mut Attributes<'_>),
) {
    let family = family(connection.client);
    append(bytes, Header { kind, flags: REQUEST | flags, sequence, family, resource: 0 }, fill);
}

fn family(address: SocketAddr) -> u8 {
    if address.is_ipv4() { libc::AF_INET as u8 } else { libc::AF_INET6 as u8 }
}

/// Identifies an entry by its reply tuple. The original tuple may belong to a newer connection to another server.
fn reply_tuple(it: &mut Attributes<'_>, connection: &Connection) {
    tuple(it, CTA_TUPLE_REPLY, connection.transport, connection.server, connection.source);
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
            // CTA_PROTO_NUM, _SRC_PORT, _DST_PORT.
            it.bytes(
                1,
                &[if transport == Transport::Tcp { libc::IPPROTO_TCP } else { libc::IPPROTO_UDP } as u8],
            );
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

/// Writes the timeout, and the TCP state of a connection whose handshake this kernel may have missed.
///
/// The window scale is unknown, so the largest is assumed. With none, most of a burst would lie outside the window. The
/// kernel passes such segments (`BE_LIBERAL`) but stops following the sequence numbers, takes the data for
/// unacknowledged for ever, and expires the entry after five minutes of silence.
fn tracking(it: &mut Attributes<'_>, transport: Transport, timeout: Duration, state: Option<u8>) {
    const SET: u8 = IP_CT_TCP_FLAG_WINDOW_SCALE | IP_CT_TCP_FLAG_SACK_PERM | IP_CT_TCP_FLAG_BE_LIBERAL;
    const CLEAR: u8 = IP_CT_TCP_FLAG_DATA_UNACKNOWLEDGED | IP_CT_TCP_FLAG_MAXACK_SET;
    it.number(CTA_TIMEOUT, u32::try_from(timeout.as_secs()).unwrap_or(u32::MAX));
    if transport != Transport::Tcp {
        return;
    }
    it.nest(CTA_PROTOINFO, |it| {
        it.nest(CTA_PROTOINFO_TCP, |it| {
            state.into_iter().for_each(|state| it.bytes(CTA_PROTOINFO_TCP_STATE, &[state]));
            CTA_PROTOINFO_TCP_WSCALE.into_iter().for_each(|kind| it.bytes(kind, &[TCP_MAX_WSCALE]));
            CTA_PROTOINFO_TCP_FLAGS.into_iter().for_each(|kind| it.bytes(kind, &[SET, SET | CLEAR]));
        });
    });
}

/// Writes a NAT range of one address and one port.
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

/// Parses the body of a message. `None`: malformed, neither TCP nor UDP, or its destination is not translated.
pub(super) fn entry(body: &[u8]) -> Option<Entry> {
    parse(body, IPS_DST_NAT)
}

/// Parses an entry whose destination is not translated.
pub(super) fn untranslated(body: &[u8]) -> Option<Entry> {
    parse(body, 0)
}

fn attributes(body: &[u8]) -> &[u8] {
    body.get(HEADER - dump::HEADER..).unwrap_or_default()
}

fn number(attributes: &[u8], kind: u16) -> Option<u32> {
    Some(u32::from_be_bytes(*attribute(attributes, kind)?.first_chunk()?))
}

fn parse(body: &[u8], translated: u32) -> Option<Entry> {
    let attributes = attributes(body);
    let status = number(attributes, CTA_STATUS).filter(|status| status & IPS_DST_NAT == translated)?;
    let (transport, client, service) = parse_tuple(attribute(attributes, CTA_TUPLE_ORIG)?)?;
    let (_, server, source) = parse_tuple(attribute(attributes, CTA_TUPLE_REPLY)?)?;
    Some(Entry {
        connection: Connection { transport, client, service, server, source },
        replied: status & IPS_SEEN_REPLY != 0,
        assured: status & IPS_ASSURED != 0,
        timeout: Duration::from_secs(number(attributes, CTA_TIMEOUT).unwrap_or(0).into()),
        tcp: parse_tcp(attributes),
    })
}

fn parse_tcp(attributes: &[u8]) -> Option<Tcp> {
    let tcp = attribute(attribute(attributes, CTA_PROTOINFO)?, CTA_PROTOINFO_TCP)?;
    let byte = |kind| attribute(tcp, kind)?.first().copied();
    let flags = CTA_PROTOINFO_TCP_FLAGS.map(|kind| byte(kind).unwrap_or(0));
    let labels = attribute(attributes, CTA_LABELS).and_then(<[u8]>::first_chunk).copied();
    let [client, server] = FIN_LABELS.map(|label| labels.map_or(0, u128::from_ne_bytes) & label != 0);
    Some(Tcp { state: byte(CTA_PROTOINFO_TCP_STATE)?, flags, has_one_fin: client != server })
}

fn parse_tuple(tuple: &[u8]) -> Option<(Transport, SocketAddr, SocketAddr)> {
    let (addresses, ports) = (attribute(tuple, 1)?, attribute(tuple, 2)?);
    let transport = match i32::from(*attribute(ports, 1)?.first()?) {
        libc::IPPROTO_TCP => Transport::Tcp,
        libc::IPPROTO_UDP => Transport::Udp,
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

/// Parses the counters of an entry.
pub(super) fn counted(body: &[u8], connection: Connection) -> Counted {
    let number = |kind, part| {
        let value = attribute(attribute(attributes(body), kind)?, part)?;
        Some(u64::from_be_bytes(*value.first_chunk()?))
    };
    let bytes =
        number(CTA_COUNTERS_ORIG, CTA_COUNTERS_BYTES).zip(number(CTA_COUNTERS_REPLY, CTA_COUNTERS_BYTES));
    let begun = number(CTA_TIMESTAMP, CTA_TIMESTAMP_START).map(Duration::from_nanos);
    Counted { connection, bytes: bytes.map(Into::into), begun }
}

/// Parses the number of packets that one CPU has dropped.
pub(super) fn drops(body: &[u8]) -> Option<u32> {
    number(attributes(body), CTA_STATS_DROP)
}

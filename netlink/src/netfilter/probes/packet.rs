//! The probe: a TCP segment or a datagram whose payload has the inputs of the rules.
//!
//! ```text
//! 0                     24      32     34   36     40
//! | header of TCP or UDP | token | kind | id | port | client | route_as | deliver_as |
//! ```

use std::net::{IpAddr, SocketAddr};

use pnet_packet::tcp::TcpOption;

use crate::netfilter::conntrack::Transport;
use crate::netfilter::nft::rule::octets;
use crate::wire::transit::{TCP, UDP};
use crate::wire::{ip, tcp, udp};

/// The source port. It is outside the ephemeral ranges of common systems.
pub(super) const SOURCE_PORT: u16 = 7302;
/// The token of beacons, which every node must recognize.
pub(super) const BEACON_TOKEN: u64 = u64::from_be_bytes(*b"CygnetRt");

/// Offsets from the transport header.
pub(super) const TOKEN_AT: u32 = 24;
pub(super) const KIND_AT: u32 = 32;
const ID_AT: usize = 34;
pub(super) const PORT_AT: u32 = 36;
const ADDRESSES_AT: u32 = 40;

/// The number of different ids.
pub const IDS: u16 = 512;
/// The id is also in the sequence number, for the response. The bits below it leave room for the payload's length.
const ID_SHIFT: u32 = 7;

/// The rules of `spread` leave a packet with this TTL where it is. Those of a move do so if it also has the source port.
pub(super) const TTL: u8 = 20;

/// What the receiver does with a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Leads it towards the proxy.
    Proxied,
    /// Translates it to a server, and leads it through the forward chains.
    Forwarded,
    /// Sends it to a neighbour, as the walk does.
    Walk,
    /// Drops it at once.
    Hop,
    /// Drops it at once too. Over TCP it is no SYN, but a segment of an established connection.
    Segment,
}

/// An address in the payload.
#[derive(Clone, Copy)]
pub(super) enum Slot {
    Client,
    RouteAs,
    DeliverAs,
}

impl Slot {
    /// The offset from the transport header, for addresses of this length.
    pub(super) fn at(self, length: u32) -> u32 {
        ADDRESSES_AT + self as u32 * length
    }
}

/// A probe. All its addresses are of one family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packet {
    /// The receiver's [`super::Monitor::token`].
    pub token: u64,
    /// Identifies the probe in observations; below [`IDS`].
    pub id: u16,
    /// What the receiver does with it.
    pub kind: Kind,
    /// TCP or UDP.
    pub transport: Transport,
    /// The source on the wire.
    pub source: IpAddr,
    /// The virtual address with the service's port.
    pub destination: SocketAddr,
    /// The source that the receiver's firewall sees.
    pub client: IpAddr,
    /// The destination by which the receiver routes it: an address that it has, the server, or the neighbour.
    pub route_as: SocketAddr,
    /// The destination that the input chains see.
    pub deliver_as: IpAddr,
    /// The packet is padded to this length, with its IP header.
    pub length: u16,
}

impl Packet {
    /// Encodes the IP packet; `None` if the families of source and destination differ.
    pub(super) fn encode(&self) -> Option<Vec<u8>> {
        let (source, destination) = (self.source, self.destination.ip());
        let mut bytes = vec![0; TOKEN_AT as usize];
        bytes.extend(self.token.to_be_bytes());
        bytes.extend([self.kind as u8, 0]);
        bytes.extend(self.id.to_be_bytes());
        bytes.extend(self.route_as.port().to_be_bytes());
        bytes.extend([0, 0]);
        bytes.extend([self.client, self.route_as.ip(), self.deliver_as].into_iter().flat_map(octets));
        let ip_header = if source.is_ipv4() { ip::V4_HEADER } else { ip::V6_HEADER };
        bytes.resize(bytes.len().max(usize::from(self.length).saturating_sub(ip_header)), 0);
        let protocol = match self.transport {
            Transport::Tcp => {
                self.write_tcp_header(&mut bytes);
                TCP
            }
            Transport::Udp => {
                udp::emit(SocketAddr::new(source, SOURCE_PORT), self.destination, &mut bytes)?;
                UDP
            }
        };
        ip::Packet { source, destination, hop_limit: TTL, protocol, payload: &bytes }.to_vec().ok()
    }

    fn write_tcp_header(&self, bytes: &mut [u8]) {
        let mut header = tcp::Header {
            source: SOURCE_PORT,
            destination: self.destination.port(),
            sequence: (u32::from(sequence_prefix(self.token)) << 16) | (u32::from(self.id % IDS) << ID_SHIFT),
            acknowledgment: 0,
            flags: tcp::flag::SYN,
            window: 64_240,
        };
        if self.kind == Kind::Segment {
            header.flags = tcp::flag::ACK;
            header.acknowledgment = 1;
            header.emit(self.source, self.destination.ip(), &[], bytes);
            return;
        }
        // Some firewalls drop a SYN without a usual MSS.
        header.emit(self.source, self.destination.ip(), &[TcpOption::mss(1440)], bytes);
    }
}

/// The upper half of the sequence numbers, by which the rules recognize a response.
pub(super) fn sequence_prefix(token: u64) -> u16 {
    (token >> 48) as u16
}

/// The id of a probe, from its transport header on.
pub(super) fn id_of_probe(transport: &[u8]) -> Option<u16> {
    transport.get(ID_AT..)?.first_chunk().copied().map(u16::from_be_bytes)
}

/// The id of the probe that a segment acknowledges.
pub(super) fn id_of_response(header: &tcp::Header) -> u16 {
    (header.acknowledgment >> ID_SHIFT) as u16 % IDS
}

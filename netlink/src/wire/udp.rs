//! UDP headers (RFC 768).

use std::net::SocketAddr;

use pnet_packet::Packet as _;
use pnet_packet::udp::{MutableUdpPacket, UdpPacket};

use super::{checksum, padded, transit};

const HEADER: usize = UdpPacket::minimum_packet_size();

/// The source and destination port of UDP or TCP, whose headers begin alike. The rest of the header may be missing.
pub(crate) fn ports(header: &[u8]) -> Option<(u16, u16)> {
    let header = padded::<HEADER>(header.get(..2 * size_of::<u16>())?);
    let view = UdpPacket::new(&header)?;
    Some((view.get_source(), view.get_destination()))
}

/// Writes the header with its checksum to the beginning of a datagram; `None` if that is too short or too long.
pub(crate) fn emit(from: SocketAddr, to: SocketAddr, datagram: &mut [u8]) -> Option<()> {
    let length = u16::try_from(datagram.len()).ok()?;
    let mut view = MutableUdpPacket::new(datagram)?;
    view.set_source(from.port());
    view.set_destination(to.port());
    view.set_length(length);
    view.set_checksum(0);
    let sum = checksum::with_pseudo_header(from.ip(), to.ip(), transit::UDP, view.packet());
    // UDP reserves 0 for "no checksum".
    view.set_checksum(if sum == 0 { u16::MAX } else { sum });
    Some(())
}

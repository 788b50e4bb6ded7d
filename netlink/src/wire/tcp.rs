//! TCP headers (RFC 9293 section 3.1), as far as they are needed to respond to the first segment of a connection.

use std::net::{IpAddr, Ipv4Addr};

use pnet_packet::Packet as _;
pub use pnet_packet::tcp::TcpFlags as flag;
use pnet_packet::tcp::{MutableTcpPacket, TcpOption, TcpPacket};

use super::{Error, checksum, ip, transit};

/// Length of a header without options, bytes.
pub const HEADER: usize = TcpPacket::minimum_packet_size();
/// Length of an IPv4 packet that only has a TCP header, bytes.
pub const PACKET: usize = ip::V4_HEADER + HEADER;
/// The usual hop limit.
const HOP_LIMIT: u8 = 64;

/// The length of a header with these options, bytes.
pub(crate) fn header_length(options: &[TcpOption]) -> usize {
    let length: usize = options.iter().map(|option| 1 + option.length.len() + option.data.len()).sum();
    HEADER + length.next_multiple_of(4)
}

/// A header, without its options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Source port.
    pub source: u16,
    /// Destination port.
    pub destination: u16,
    /// The sequence number of the first byte.
    pub sequence: u32,
    /// The sequence number of the next expected byte.
    pub acknowledgment: u32,
    /// The flags; see [`flag`].
    pub flags: u8,
    /// The receive window, bytes, unscaled.
    pub window: u16,
}

impl Header {
    /// Parses the header at the beginning of an IP payload. The checksum is not verified: packets of the same
    /// machine do not have one yet.
    ///
    /// # Errors
    /// [`Error::Truncated`].
    pub fn parse(bytes: &[u8]) -> Result<Self, Error> {
        let view = TcpPacket::new(bytes).ok_or(Error::Truncated)?;
        Ok(Self {
            source: view.get_source(),
            destination: view.get_destination(),
            sequence: view.get_sequence(),
            acknowledgment: view.get_acknowledgement(),
            flags: view.get_flags(),
            window: view.get_window(),
        })
    }

    /// Writes this header with its checksum. `segment` has [`header_length`] bytes of room, followed by the data.
    pub(crate) fn emit(&self, from: IpAddr, to: IpAddr, options: &[TcpOption], segment: &mut [u8]) {
        let length = header_length(options);
        segment[..length].fill(0);
        let mut view = MutableTcpPacket::new(segment).expect("room for the header");
        view.set_source(self.source);
        view.set_destination(self.destination);
        view.set_sequence(self.sequence);
        view.set_acknowledgement(self.acknowledgment);
        view.set_data_offset((length / 4) as u8);
        view.set_flags(self.flags);
        view.set_window(self.window);
        view.set_options(options);
        view.set_checksum(checksum::with_pseudo_header(from, to, transit::TCP, view.packet()));
    }

    /// The IPv4 packet with this header and no data, with both checksums.
    #[must_use]
    pub fn packet(&self, from: Ipv4Addr, to: Ipv4Addr) -> [u8; PACKET] {
        let mut bytes = [0; HEADER];
        self.emit(from.into(), to.into(), &[], &mut bytes);
        let packet = ip::Packet {
            source: from.into(),
            destination: to.into(),
            hop_limit: HOP_LIMIT,
            protocol: transit::TCP,
            payload: &bytes,
        };
        let mut buffer = [0; PACKET];
        // The constants make it fit. After an error, every receiver would refuse the packet.
        let _ = packet.emit(0, &mut buffer);
        buffer
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn header_round_trips_and_verifies(
            from: Ipv4Addr, to: Ipv4Addr, numbers: (u16, u16, u32, u32), flags: u8, window: u16,
        ) {
            let (source, destination, sequence, acknowledgment) = numbers;
            let header = Header { source, destination, sequence, acknowledgment, flags, window };
            let packet = header.packet(from, to);
            let read = ip::parse(&packet).expect("an IP packet with a right checksum");
            prop_assert_eq!((read.source, read.destination, read.protocol), (from.into(), to.into(), 6));
            prop_assert_eq!(Header::parse(read.payload), Ok(header));
            let sum = checksum::with_pseudo_header(from.into(), to.into(), 6, read.payload);
            prop_assert_eq!(sum, 0);
        }
    }

    #[test]
    fn options_lie_between_the_header_and_the_data() {
        let host = IpAddr::from([192, 0, 2, 1]);
        let options = [TcpOption::mss(1440), TcpOption::nop(), TcpOption::nop(), TcpOption::timestamp(1, 0)];
        let mut segment = [0xa5; HEADER + 17];
        Header::parse(&segment).expect("a header").emit(host, host, &options, &mut segment);
        assert_eq!(segment[12], 9 << 4, "the data offset");
        assert_eq!(segment[HEADER..], [2, 4, 5, 0xa0, 1, 1, 8, 10, 0, 0, 0, 1, 0, 0, 0, 0, 0xa5]);
        assert_eq!(checksum::with_pseudo_header(host, host, 6, &segment), 0);
    }

    #[test]
    fn truncated_header_is_rejected() {
        assert_eq!(Header::parse(&[0; HEADER - 1]), Err(Error::Truncated));
    }
}

//! TCP headers (RFC 9293 section 3.1), as far as they are needed to respond to the first segment of a connection.

use std::net::{IpAddr, Ipv4Addr};

use super::checksum::Sum;
use super::{Error, ip, transit};

/// Length of a header without options, bytes.
pub const HEADER: usize = 20;
/// Length of an IPv4 packet that only has a TCP header, bytes.
pub const PACKET: usize = 20 + HEADER;
/// The usual hop limit.
const HOP_LIMIT: u8 = 64;

mod field {
    use std::ops::Range;

    pub(super) const SOURCE: Range<usize> = 0..2;
    pub(super) const DESTINATION: Range<usize> = 2..4;
    pub(super) const SEQUENCE: Range<usize> = 4..8;
    pub(super) const ACKNOWLEDGMENT: Range<usize> = 8..12;
    pub(super) const OFFSET: usize = 12;
    pub(super) const FLAGS: usize = 13;
    pub(super) const WINDOW: Range<usize> = 14..16;
    pub(super) const CHECKSUM: Range<usize> = 16..18;
}

/// TCP flags.
pub mod flag {
    /// The sender has no more data.
    pub const FIN: u8 = 1;
    /// The first segment of each direction.
    pub const SYN: u8 = 2;
    /// The connection is reset.
    pub const RST: u8 = 4;
    /// The acknowledgment number is valid.
    pub const ACK: u8 = 16;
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
        let bytes: &[u8; HEADER] = bytes.first_chunk().ok_or(Error::Truncated)?;
        let word = |at: usize| u16::from_be_bytes([bytes[at], bytes[at + 1]]);
        let long = |at: usize| u32::from(word(at)) << 16 | u32::from(word(at + 2));
        Ok(Self {
            source: word(field::SOURCE.start),
            destination: word(field::DESTINATION.start),
            sequence: long(field::SEQUENCE.start),
            acknowledgment: long(field::ACKNOWLEDGMENT.start),
            flags: bytes[field::FLAGS],
            window: word(field::WINDOW.start),
        })
    }

    /// Writes this header to the start of `segment`, whose other bytes are its options, and computes the checksum.
    pub(crate) fn emit(&self, from: IpAddr, to: IpAddr, segment: &mut [u8]) {
        segment[field::SOURCE].copy_from_slice(&self.source.to_be_bytes());
        segment[field::DESTINATION].copy_from_slice(&self.destination.to_be_bytes());
        segment[field::SEQUENCE].copy_from_slice(&self.sequence.to_be_bytes());
        segment[field::ACKNOWLEDGMENT].copy_from_slice(&self.acknowledgment.to_be_bytes());
        segment[field::OFFSET] = (segment.len() as u8 / 4) << 4;
        segment[field::FLAGS] = self.flags;
        segment[field::WINDOW].copy_from_slice(&self.window.to_be_bytes());
        segment[field::CHECKSUM.start..HEADER].fill(0);
        let checksum =
            Sum::default().pseudo_header(from, to, transit::TCP, segment.len()).bytes(segment).finish();
        segment[field::CHECKSUM].copy_from_slice(&checksum.to_be_bytes());
    }

    /// The IPv4 packet with this header and no data, with both checksums.
    #[must_use]
    pub fn packet(&self, from: Ipv4Addr, to: Ipv4Addr) -> [u8; PACKET] {
        let mut bytes = [0; HEADER];
        self.emit(from.into(), to.into(), &mut bytes);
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
            let sum = Sum::default().pseudo_header(from.into(), to.into(), 6, HEADER).bytes(read.payload);
            prop_assert!(sum.verifies());
        }
    }

    #[test]
    fn truncated_header_is_rejected() {
        assert_eq!(Header::parse(&[0; HEADER - 1]), Err(Error::Truncated));
    }
}

//! Parses IPv4 packets (RFC 791) for forwarding: addresses, protocol, ports. It leaves all checks to the
//! receiver.

use std::net::Ipv4Addr;

use pnet_packet::ip::IpNextHeaderProtocols;
use pnet_packet::ipv4::Ipv4Packet;

use super::{Error, ip, udp};

/// The protocol number of TCP.
pub const TCP: u8 = IpNextHeaderProtocols::Tcp.0;
/// The protocol number of UDP.
pub const UDP: u8 = IpNextHeaderProtocols::Udp.0;

/// A packet that is being forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packet<'a> {
    /// The source address.
    pub source: Ipv4Addr,
    /// The destination address.
    pub destination: Ipv4Addr,
    /// The protocol number, such as TCP or UDP.
    pub protocol: u8,
    /// Whether this is a fragment. Only the first one has ports.
    pub is_fragment: bool,
    /// Source and destination port of TCP and UDP.
    pub ports: Option<(u16, u16)>,
    /// The payload without padding. Shorter than announced if the frame was truncated.
    pub payload: &'a [u8],
}

/// Parses the packet that follows an Ethernet header.
///
/// # Errors
/// [`Error::IpTruncated`], [`Error::IpVersion`], [`Error::IpHeader`], [`Error::IpLength`] (shorter than the
/// header).
pub fn parse(bytes: &[u8]) -> Result<Packet<'_>, Error> {
    let view = Ipv4Packet::new(bytes).ok_or(Error::IpTruncated)?;
    if view.get_version() != 4 {
        return Err(Error::IpVersion);
    }
    let end = match view.get_total_length() {
        // A segment of more than 64 KiB on its way through the kernel has length 0 (BIG TCP).
        0 => bytes.len(),
        total => bytes.len().min(total.into()),
    };
    let payload = bytes.get(ip::header_length(&view)?..end).ok_or(Error::IpLength)?;
    let protocol = view.get_next_level_protocol().0;
    let has_ports = matches!(protocol, TCP | UDP) && view.get_fragment_offset() == 0;
    Ok(Packet {
        source: view.get_source(),
        destination: view.get_destination(),
        protocol,
        is_fragment: ip::is_fragment(&view),
        ports: if has_ports { udp::ports(payload) } else { None },
        payload,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A UDP packet with options in its header, and padding behind it.
    fn packet(flags: u16) -> Vec<u8> {
        let mut bytes =
            vec![0x46, 0, 0, 34, 0, 0, 0, 0, 64, UDP, 0, 0, 192, 0, 2, 1, 192, 0, 2, 9, 1, 1, 1, 0];
        bytes[6..8].copy_from_slice(&flags.to_be_bytes());
        bytes.extend([0x12, 0x34, 0, 53, 0, 10, 0, 0, 7, 7]);
        bytes.extend([0; 12]);
        bytes
    }

    #[test]
    fn ports_are_found_after_ip_options() {
        let bytes = packet(0x4000);
        let packet = parse(&bytes).expect("a packet");
        assert_eq!((packet.source, packet.destination), ([192, 0, 2, 1].into(), [192, 0, 2, 9].into()));
        assert_eq!((packet.ports, packet.is_fragment), (Some((0x1234, 53)), false));
        assert_eq!(packet.payload.len(), 10, "without the padding");
    }

    #[test]
    fn only_the_first_fragment_has_ports() {
        let (first, later) = (packet(0x2000), packet(0x0007));
        let first = parse(&first).expect("a packet");
        let later = parse(&later).expect("a packet");
        assert_eq!((first.is_fragment, first.ports.is_some()), (true, true));
        assert_eq!((later.is_fragment, later.ports), (true, None));
    }

    #[test]
    fn invalid_packet_is_refused() {
        let good = packet(0);
        let with = |at: usize, value: u8| {
            let mut bytes = good.clone();
            bytes[at] = value;
            parse(&bytes).map(|_| ())
        };
        assert_eq!(with(0, 0x66), Err(Error::IpVersion));
        assert_eq!(with(0, 0x44), Err(Error::IpHeader));
        assert_eq!(with(0, 0x4f), Err(Error::IpLength));
        assert_eq!(with(3, 23), Err(Error::IpLength));
        assert_eq!(parse(&good[..19]), Err(Error::IpTruncated));
        assert_eq!(parse(&good[..24]).expect("cut after the header").ports, None);
    }
}

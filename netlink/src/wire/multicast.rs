//! Builds whole Ethernet frames for advertisements to the multicast group. They are needed if the sender's
//! MAC is not that of the interface (RFC 9568 section 7.3), because the kernel cannot send these.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::checksum::Sum;
use super::{HOP_LIMIT, Mac, PROTOCOL_VRRP, ethernet};

/// The group of VRRP over IPv4 (RFC 9568 section 5.1.1.2).
pub const GROUP: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 18);
/// The group of VRRP over IPv6 (RFC 9568 section 5.1.2.2).
pub const GROUP_V6: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0x12);

/// The MACs of the groups (RFC 1112 section 6.4, RFC 2464 section 7).
const GROUP_MAC: Mac = Mac([0x01, 0, 0x5e, 0, 0, 0x12]);
const GROUP_V6_MAC: Mac = Mac([0x33, 0x33, 0, 0, 0, 0x12]);

/// Internetwork control (precedence 6), which keepalived uses too.
pub(crate) const TOS: u8 = 0xc0;

/// The EtherType of IPv6.
const IPV6: u16 = 0x86dd;

/// Builds the frame of an advertisement from `mac` and `source` to the group. `payload` starts with the VRRP
/// or CARP header. The frame does not exceed the MTU, because an advertisement does not.
#[must_use]
pub fn advertisement(mac: Mac, source: IpAddr, payload: &[u8]) -> Vec<u8> {
    let (destination, ethertype) = match source {
        IpAddr::V4(_) => (GROUP_MAC, ethernet::IPV4),
        IpAddr::V6(_) => (GROUP_V6_MAC, IPV6),
    };
    let mut frame = vec![0; ethernet::HEADER];
    // The frame is long enough for the header.
    let _ = ethernet::Header { destination, source: mac, ethertype }.write(&mut frame);
    match source {
        IpAddr::V4(source) => frame.extend_from_slice(&ipv4(source, payload.len())),
        IpAddr::V6(source) => {
            // RFC 8200 section 3.
            frame.extend_from_slice(&(0x6000_0000 | u32::from(TOS) << 20).to_be_bytes());
            frame.extend_from_slice(&length(payload.len()));
            frame.extend_from_slice(&[PROTOCOL_VRRP, HOP_LIMIT]);
            frame.extend_from_slice(&source.octets());
            frame.extend_from_slice(&GROUP_V6.octets());
        }
    }
    frame.extend_from_slice(payload);
    frame
}

fn length(bytes: usize) -> [u8; 2] {
    u16::try_from(bytes).unwrap_or(u16::MAX).to_be_bytes()
}

/// RFC 791 section 3.1. The packet is not fragmented, so its identification may be 0 (RFC 6864 section 4.1).
fn ipv4(source: Ipv4Addr, payload: usize) -> [u8; 20] {
    let mut header = [0; 20];
    header[..2].copy_from_slice(&[0x45, TOS]);
    header[2..4].copy_from_slice(&length(20 + payload));
    header[6..8].copy_from_slice(&[0x40, 0]);
    header[8..10].copy_from_slice(&[HOP_LIMIT, PROTOCOL_VRRP]);
    header[12..16].copy_from_slice(&source.octets());
    header[16..].copy_from_slice(&GROUP.octets());
    let checksum = Sum::default().bytes(&header).finish();
    header[10..12].copy_from_slice(&checksum.to_be_bytes());
    header
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::ip;

    #[test]
    fn frame_carries_payload_source_and_hop_limit() {
        let mac = Mac([0, 0, 0x5e, 0, 1, 51]);
        for (source, group, group_mac) in [
            ("192.0.2.1", IpAddr::V4(GROUP), [0x01, 0, 0x5e, 0, 0, 0x12]),
            ("fe80::1", IpAddr::V6(GROUP_V6), [0x33, 0x33, 0, 0, 0, 0x12]),
        ] {
            let source: IpAddr = source.parse().expect("an address");
            let frame = advertisement(mac, source, &[0xa5; 12]);
            let (header, rest) = ethernet::Header::parse(&frame).expect("a frame");
            assert_eq!((header.source, header.destination), (mac, Mac(group_mac)));
            let packet = ip::parse(rest).expect("a packet with a good checksum");
            assert_eq!((packet.source, packet.destination), (source, group));
            assert_eq!((packet.hop_limit, packet.protocol, packet.payload), (255, 112, &[0xa5; 12][..]));
        }
    }
}

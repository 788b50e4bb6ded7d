//! Builds whole Ethernet frames for advertisements to the multicast group. They are needed if the sender's
//! MAC is not that of the interface (RFC 9568 section 7.3), because the kernel cannot send these.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use pnet_packet::ipv4::Ipv4Flags;

use super::{Error, HOP_LIMIT, Mac, PROTOCOL_VRRP, ethernet, ip};

/// The group of VRRP over IPv4 (RFC 9568 section 5.1.1.2).
pub const GROUP: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 18);
/// The group of VRRP over IPv6 (RFC 9568 section 5.1.2.2).
pub const GROUP_V6: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0x12);

/// The MACs of the groups (RFC 1112 section 6.4, RFC 2464 section 7).
const GROUP_MAC: Mac = Mac([0x01, 0, 0x5e, 0, 0, 0x12]);
const GROUP_V6_MAC: Mac = Mac([0x33, 0x33, 0, 0, 0, 0x12]);

/// Internetwork control (precedence 6), which keepalived uses too.
pub(crate) const TOS: u8 = 0xc0;

/// Builds the frame of an advertisement from `mac` and `source` to the group. `payload` starts with the VRRP
/// or CARP header. The frame does not exceed the MTU, because an advertisement does not.
///
/// # Errors
/// [`Error::IpLength`]: the payload does not fit into an IP packet.
pub fn advertisement(mac: Mac, source: IpAddr, payload: &[u8]) -> Result<Vec<u8>, Error> {
    let (destination, group_mac, ethertype) = match source {
        IpAddr::V4(_) => (GROUP.into(), GROUP_MAC, ethernet::IPV4),
        IpAddr::V6(_) => (GROUP_V6.into(), GROUP_V6_MAC, ethernet::IPV6),
    };
    let packet = ip::Packet { source, destination, hop_limit: HOP_LIMIT, protocol: PROTOCOL_VRRP, payload };
    let mut buffer = vec![0; packet.buffer_len()];
    // Only a packet that is never fragmented may have the identification 0 (RFC 6864 section 4.1).
    let bytes = packet.emit_with_flags(TOS, Ipv4Flags::DontFragment, &mut buffer)?;
    Ok(ethernet::Header { destination: group_mac, source: mac, ethertype }.frame(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_carries_payload_source_and_hop_limit() {
        let mac = Mac([0, 0, 0x5e, 0, 1, 51]);
        for (source, group, group_mac) in [
            ("192.0.2.1", IpAddr::V4(GROUP), [0x01, 0, 0x5e, 0, 0, 0x12]),
            ("fe80::1", IpAddr::V6(GROUP_V6), [0x33, 0x33, 0, 0, 0, 0x12]),
        ] {
            let source: IpAddr = source.parse().expect("an address");
            let frame = advertisement(mac, source, &[0xa5; 12]).expect("it fits");
            let (header, rest) = ethernet::Header::parse(&frame).expect("a frame");
            assert_eq!((header.source, header.destination), (mac, Mac(group_mac)));
            let packet = ip::parse(rest).expect("a packet with a good checksum");
            assert_eq!((packet.source, packet.destination), (source, group));
            assert_eq!((packet.hop_limit, packet.protocol, packet.payload), (255, 112, &[0xa5; 12][..]));
        }
    }
}

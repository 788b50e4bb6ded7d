//! What a fuzz target does with its input. The same functions run under proptest in `netlink/tests/suite/any_bytes.rs`, so
//! that they are exercised where no nightly compiler is at hand.

use std::net::{IpAddr, SocketAddr};

use cygnet_netlink::wire::icmp::RefusedDatagram;
use cygnet_netlink::wire::{
    Message, arp, carp, ethernet, filter, ip, ndp, parse_advertisement, pcap, tcp, trailer, transit, vrrp,
};

/// Any bytes as an IP packet with an advertisement. What is accepted must survive being written and read again.
pub fn advertisement(bytes: &[u8]) {
    let Ok(packet) = ip::parse(bytes) else { return };
    let Ok(message) = parse_advertisement(&packet) else { return };
    let payload = match &message {
        Message::Vrrp(advertisement) => advertisement.emit(packet.source, packet.destination),
        Message::Carp(advertisement) => advertisement.emit().to_vec(),
    };
    let again = parse_advertisement(&ip::Packet { payload: &payload, ..packet });
    // Version 2 with an interval of 0 seconds is written as 1 second.
    let interval_changes = matches!(&message, Message::Vrrp(advertisement)
        if advertisement.version == vrrp::Version::V2 && advertisement.interval_cs == 0);
    if !interval_changes {
        assert_eq!(again, Ok(message));
    }
}

/// Any bytes as an ARP packet.
pub fn arp(bytes: &[u8]) {
    if let Ok(packet) = arp::Packet::parse(bytes) {
        assert_eq!(packet.emit(), bytes[..28]);
    }
}

/// Any bytes as an IPv6 packet with a neighbour advertisement.
pub fn ndp(bytes: &[u8]) {
    if let Ok(packet) = ip::parse(bytes) {
        let _ = ndp::Advertisement::parse(&packet);
    }
}

/// Any bytes as an ICMP error. The parser agrees with the offsets in the RFCs, and believes only the quoted destination.
pub fn icmp(bytes: &[u8]) {
    let quoted = bytes.get(8..).unwrap_or_default();
    let senders = [address_at::<4>(quoted, 16), address_at::<16>(quoted, 24), Some([192, 0, 2, 1].into())];
    for sender in senders.into_iter().flatten() {
        let expected = datagram_by_offsets(quoted).filter(|datagram| datagram.destination.ip() == sender);
        assert_eq!(RefusedDatagram::parse(bytes, sender), expected);
    }
}

fn datagram_by_offsets(packet: &[u8]) -> Option<RefusedDatagram> {
    let (protocol_at, source, destination, ports_at) = match *packet.first()? {
        first @ 0x45..=0x4f => {
            (9, address_at::<4>(packet, 12)?, address_at::<4>(packet, 16)?, usize::from(first & 0xf) * 4)
        }
        0x40..=0x44 => return None,
        // The parser takes every other version for 6.
        _ => (6, address_at::<16>(packet, 8)?, address_at::<16>(packet, 24)?, 40),
    };
    if packet[protocol_at] != 17 {
        return None;
    }
    let ports = packet.get(ports_at..ports_at + 4)?;
    Some(RefusedDatagram {
        source: SocketAddr::new(source, u16::from_be_bytes([ports[0], ports[1]])),
        destination: SocketAddr::new(destination, u16::from_be_bytes([ports[2], ports[3]])),
    })
}

fn address_at<const N: usize>(packet: &[u8], offset: usize) -> Option<IpAddr>
where
    IpAddr: From<[u8; N]>,
{
    packet.get(offset..)?.first_chunk::<N>().copied().map(IpAddr::from)
}

/// Any bytes as a CARP payload.
pub fn carp(bytes: &[u8]) {
    let _ = carp::looks_like(bytes);
    if let Ok(advertisement) = carp::Advertisement::parse(bytes) {
        assert_eq!(advertisement.emit(), bytes[..carp::LENGTH]);
    }
}

/// Any bytes as an Ethernet frame with an IPv4 packet and a TCP header in it, as direct server return reads them.
pub fn frame(bytes: &[u8]) {
    if let Some((_, _, packet)) = filter::classify(bytes, &[[192, 0, 2, 100].into()]) {
        assert!(bytes.ends_with(packet));
    }
    let Ok((header, payload)) = ethernet::Header::parse(bytes) else { return };
    let mut again = bytes.to_vec();
    assert!(header.write(&mut again).is_some());
    assert_eq!(again, bytes);
    let Ok(packet) = transit::parse(payload) else { return };
    assert!(packet.payload.len() + 20 <= payload.len());
    // Whatever the stricter parser takes means the same here.
    if let Ok(strict) = ip::parse(payload)
        && strict.source.is_ipv4()
    {
        assert_eq!((strict.source, strict.payload), (packet.source.into(), packet.payload));
    }
    if let Ok(header) = tcp::Header::parse(packet.payload) {
        let answer = header.packet(packet.source, packet.destination);
        let written = transit::parse(&answer).map(|packet| tcp::Header::parse(packet.payload));
        assert_eq!(written, Ok(Ok(header)));
    }
}

/// Any bytes as an IP packet. What is accepted must survive being written and read again.
pub fn ip(bytes: &[u8]) {
    let Ok(packet) = ip::parse(bytes) else { return };
    let mut buffer = vec![0xa5; packet.buffer_len()];
    if let Ok(written) = packet.emit(0, &mut buffer) {
        assert_eq!(ip::parse(written), Ok(packet));
    }
}

/// Any bytes as a capture: reading ends.
pub fn pcap(bytes: &[u8]) {
    if let Ok(reader) = pcap::Reader::new(bytes) {
        assert!(reader.count() <= bytes.len());
    }
}

/// Any bytes as a VRRP payload, over IPv4 and IPv6. Authentication is left to `advertisement`.
pub fn vrrp(bytes: &[u8]) {
    let v4 = ([192, 0, 2, 1].into(), [224, 0, 0, 18].into());
    let v6 = ([0xfe; 16].into(), [0xff; 16].into());
    for (source, destination) in [v4, v6] {
        if let Ok(advertisement) = vrrp::Advertisement::parse(bytes, source, destination) {
            assert!(!advertisement.addresses.is_empty());
            assert!(advertisement.addresses.iter().all(|address| address.is_ipv4() == source.is_ipv4()));
        }
    }
}

/// Any bytes as a VRRP payload with an authentication trailer, over IPv4 and IPv6. None is genuine; one that we put behind the
/// same message is.
pub fn trailer(bytes: &[u8]) {
    let Ok(key) = trailer::Key::new(1, &[0x5a; 32]) else { return };
    for source in [[192, 0, 2, 1].into(), [0xfe; 16].into()] {
        let (message, found) = vrrp::signed(bytes, source);
        if let Some(found) = found {
            assert_eq!(message.len() + found.len(), bytes.len());
            if let Some(trailer) = trailer::Trailer::parse(found) {
                assert_eq!(trailer.emit(), *found);
                assert!(!trailer.verify(&key, source, message), "a forged trailer has passed");
            }
        }
        let stamp = trailer::Stamp(bytes.len() as u64);
        let own =
            trailer::Trailer::sign(&key, stamp, source, message).map(|own| own.verify(&key, source, message));
        assert!(matches!(own, Ok(true)));
    }
}

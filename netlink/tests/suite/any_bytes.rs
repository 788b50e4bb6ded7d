//! No input causes a panic, and accepted input survives a round trip. The bodies are those of the fuzz targets.

#[path = "../../../cluster-tests/fuzz/bodies/wire.rs"]
#[allow(unreachable_pub, reason = "shared with the fuzz targets, where it is a module of a binary")]
mod wire;

#[path = "../../../cluster-tests/fuzz/bodies/flows.rs"]
#[allow(unreachable_pub, reason = "shared with the fuzz target, where it is a module of a binary")]
mod flows;

use cygnet_netlink::wire::checksum;
use proptest::collection::vec;
use proptest::prelude::*;

/// An IPv4 packet of protocol 112 with TTL 255 and right checksums round a damaged payload: random bytes alone would
/// hardly ever pass the IP header.
fn wrap(mut payload: Vec<u8>) -> Vec<u8> {
    if payload.len() >= 8 {
        payload[6..8].fill(0);
        let checksum = checksum::of(&payload);
        payload[6..8].copy_from_slice(&checksum.to_be_bytes());
    }
    let mut packet = vec![0x45, 0, 0, 0, 0, 0, 0, 0, 255, 112, 0, 0, 192, 0, 2, 1, 224, 0, 0, 18];
    let length = (packet.len() + payload.len()) as u16;
    packet[2..4].copy_from_slice(&length.to_be_bytes());
    let checksum = checksum::of(&packet);
    packet[10..12].copy_from_slice(&checksum.to_be_bytes());
    packet.append(&mut payload);
    packet
}

prop_compose! {
    /// A payload whose first bytes are likely to be meant.
    fn plausible()(
        first in prop_oneof![Just(0x21u8), Just(0x31), Just(0x22), any::<u8>()],
        count in prop_oneof![0u8..9, any::<u8>()],
        length in prop_oneof![(0usize..9).prop_map(|n| 8 + 4 * n), (0usize..9).prop_map(|n| 16 + 4 * n), 0usize..120],
        mut bytes in vec(any::<u8>(), 120),
    ) -> Vec<u8> {
        bytes[0] = first;
        bytes[3] = count;
        bytes.truncate(length);
        bytes
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn any_bytes_are_a_list_of_connections_or_end_it(bytes in vec(any::<u8>(), 0..300)) {
        flows::flows(&bytes);
    }

    #[test]
    fn any_bytes_never_panic(bytes in vec(any::<u8>(), 0..200)) {
        for body in [wire::advertisement, wire::arp, wire::carp, wire::frame, wire::icmp, wire::ip, wire::ndp, wire::pcap, wire::trailer, wire::vrrp] {
            body(&bytes);
        }
    }

    #[test]
    fn plausible_payloads_never_panic(payload in plausible()) {
        wire::carp(&payload);
        wire::vrrp(&payload);
        let packet = wrap(payload);
        wire::ip(&packet);
        wire::advertisement(&packet);
    }

    #[test]
    fn random_trailers_never_pass(mut payload in plausible(), mut bytes in vec(any::<u8>(), 28), reserved: bool) {
        bytes[0] = 1;
        if !reserved {
            bytes[1..4].copy_from_slice(&[1, 0, 0]);
        }
        payload.append(&mut bytes);
        wire::trailer(&payload);
        wire::advertisement(&wrap(payload));
    }

    #[test]
    fn damaged_captures_never_panic(at: prop::sample::Index, value: u8, cut: prop::sample::Index) {
        let mut file = include_bytes!("../../fixtures/captures/vrrp2-malformed.pcap").to_vec();
        let at = at.index(file.len());
        file[at] = value;
        file.truncate(cut.index(file.len()));
        wire::pcap(&file);
    }

    #[test]
    fn damaged_frames_never_panic(
        length: u8, protocol in prop_oneof![Just(6u8), Just(17), any::<u8>()], words: u8, fragment: u16,
        mut bytes in vec(any::<u8>(), 34..200),
    ) {
        bytes[12..14].copy_from_slice(&[8, 0]);
        bytes[14] = 0x40 | words & 0xf;
        bytes[16..18].copy_from_slice(&[0, length]);
        bytes[20..22].copy_from_slice(&fragment.to_be_bytes());
        bytes[23] = protocol;
        wire::frame(&bytes);
    }

    #[test]
    fn damaged_icmp_errors_name_the_quoted_datagram_or_none(
        first in prop_oneof![0x40u8..0x50, Just(0x60)], length in 0usize..100, mut bytes in vec(any::<u8>(), 100),
    ) {
        let quoted = &mut bytes[8..];
        let protocol_at = if first == 0x60 { 6 } else { 9 };
        quoted[0] = first;
        quoted[protocol_at] = 17;
        wire::icmp(&bytes[..length]);
    }

    #[test]
    fn damaged_arp_never_panics(mut bytes in vec(any::<u8>(), 28..40)) {
        bytes[..6].copy_from_slice(&[0, 1, 8, 0, 6, 4]);
        wire::arp(&bytes);
    }
}

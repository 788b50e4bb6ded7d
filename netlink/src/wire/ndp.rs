//! Neighbor solicitations and advertisements (RFC 4861 sections 4.3 and 4.4). An unsolicited advertisement (section
//! 7.2.6) does for IPv6 what gratuitous ARP does for IPv4.

use std::net::Ipv6Addr;

use pnet_packet::icmpv6::ndp::{
    Icmpv6Codes, MutableNeighborAdvertPacket, MutableNeighborSolicitPacket, NdpOption, NdpOptionPacket,
    NdpOptionType, NdpOptionTypes, NeighborAdvertFlags, NeighborAdvertPacket,
};
use pnet_packet::icmpv6::{self, Icmpv6Types, MutableIcmpv6Packet};
use pnet_packet::ip::IpNextHeaderProtocols;

use super::{Error, Mac, checksum, ethernet, ip};

const ICMPV6: u8 = IpNextHeaderProtocols::Icmpv6.0;
/// RFC 4861 section 7.1.2: receivers discard anything else.
const HOP_LIMIT: u8 = 255;
/// The length of either message before its options, bytes.
const FIXED: usize = NeighborAdvertPacket::minimum_packet_size();
/// The unit of an option's length, bytes. An option with a MAC has one.
const OPTION_UNIT: usize = 8;
/// The address of all nodes on the link (RFC 4291 section 2.7.1).
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// A frame that tells all nodes on the link to replace their entry for `address` by `mac`. It is sent from
/// the address itself, which the announcing node has. `is_router`: the node forwards packets.
#[must_use]
pub fn unsolicited_advertisement(mac: Mac, address: Ipv6Addr, is_router: bool) -> Vec<u8> {
    let mut flags = NeighborAdvertFlags::Override;
    if is_router {
        // Without this flag, hosts remove the sender from their default routers (RFC 4861 section 7.2.5).
        flags |= NeighborAdvertFlags::Router;
    }
    let mut message = [0; FIXED + OPTION_UNIT];
    let mut view = MutableNeighborAdvertPacket::new(&mut message).expect("room for the message");
    view.set_icmpv6_type(Icmpv6Types::NeighborAdvert);
    view.set_flags(flags);
    view.set_target_addr(address);
    view.set_options(&[mac_option(NdpOptionTypes::TargetLLAddr, mac)]);
    multicast_frame(mac, address, ALL_NODES, message)
}

/// A frame that requests the MAC of `target`.
pub(super) fn solicitation(mac: Mac, source: Ipv6Addr, target: Ipv6Addr) -> Vec<u8> {
    let mut message = [0; FIXED + OPTION_UNIT];
    let mut view = MutableNeighborSolicitPacket::new(&mut message).expect("room for the message");
    view.set_icmpv6_type(Icmpv6Types::NeighborSolicit);
    view.set_target_addr(target);
    view.set_options(&[mac_option(NdpOptionTypes::SourceLLAddr, mac)]);
    // The solicited-node address (RFC 4291 section 2.7.1).
    let [.., x, y, z] = target.octets();
    let group = Ipv6Addr::from([0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, x, y, z]);
    multicast_frame(mac, source, group, message)
}

fn mac_option(option_type: NdpOptionType, mac: Mac) -> NdpOption {
    NdpOption { option_type, length: 1, data: mac.0.to_vec() }
}

/// Adds the checksum, and the headers of IPv6 and Ethernet.
fn multicast_frame(
    mac: Mac,
    source: Ipv6Addr,
    group: Ipv6Addr,
    mut message: [u8; FIXED + OPTION_UNIT],
) -> Vec<u8> {
    let mut view = MutableIcmpv6Packet::new(&mut message).expect("room for the header");
    view.set_checksum(icmpv6::checksum(&view.to_immutable(), &source, &group));
    let packet = ip::Packet {
        source: source.into(),
        destination: group.into(),
        hop_limit: HOP_LIMIT,
        protocol: ICMPV6,
        payload: &message,
    };
    let packet = packet.to_vec().expect("a short packet of one family");
    // The MAC of a group (RFC 2464 section 7).
    let [.., w, x, y, z] = group.octets();
    let destination = Mac([0x33, 0x33, w, x, y, z]);
    ethernet::Header { destination, source: mac, ethertype: ethernet::IPV6 }.frame(&packet)
}

/// The claim that an address is at a MAC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Advertisement {
    /// The address.
    pub target: Ipv6Addr,
    /// The MAC in the option; `None`: the MAC that sent the frame.
    pub mac: Option<Mac>,
}

impl Advertisement {
    /// Parses a neighbor advertisement that directly follows the IPv6 header, and checks it as RFC 4861
    /// section 7.1.2 demands.
    ///
    /// # Errors
    /// The first reason for which a receiver must discard it: [`Error::Protocol`], [`Error::HopLimit`],
    /// [`Error::Truncated`], [`Error::Type`], [`Error::Checksum`], [`Error::Length`].
    pub fn parse(packet: &ip::Packet<'_>) -> Result<Self, Error> {
        if packet.protocol != ICMPV6 {
            return Err(Error::Protocol);
        }
        if packet.hop_limit != HOP_LIMIT {
            return Err(Error::HopLimit);
        }
        let view = NeighborAdvertPacket::new(packet.payload).ok_or(Error::Truncated)?;
        if view.get_icmpv6_type() != Icmpv6Types::NeighborAdvert
            || view.get_icmpv6_code() != Icmpv6Codes::NoCode
        {
            return Err(Error::Type);
        }
        if checksum::with_pseudo_header(packet.source, packet.destination, ICMPV6, packet.payload) != 0 {
            return Err(Error::Checksum);
        }
        Ok(Self { target: view.get_target_addr(), mac: target_mac(&packet.payload[FIXED..])? })
    }
}

/// Finds the MAC among the options. The iterator of `pnet` accepts the length 0, and overflows from 32 units on.
fn target_mac(mut options: &[u8]) -> Result<Option<Mac>, Error> {
    let mut mac = None;
    while let Some(view) = NdpOptionPacket::new(options) {
        let length = usize::from(view.get_length()) * OPTION_UNIT;
        if length == 0 {
            return Err(Error::Length);
        }
        let (option, rest) = options.split_at_checked(length).ok_or(Error::Length)?;
        if view.get_option_type() == NdpOptionTypes::TargetLLAddr && length == OPTION_UNIT {
            mac = option.last_chunk().copied().map(Mac);
        }
        options = rest;
    }
    Ok(mac)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address() -> Ipv6Addr {
        "2001:db8::100".parse().expect("an address")
    }

    #[test]
    fn advertisement_round_trips() {
        let mac = Mac([2, 0, 0, 0, 0, 0xaa]);
        let frame = unsolicited_advertisement(mac, address(), true);
        let packet = ip::parse(&frame[ethernet::HEADER..]).expect("an IPv6 packet");
        let read = Advertisement::parse(&packet);
        assert_eq!(read, Ok(Advertisement { target: address(), mac: Some(mac) }));
    }

    #[test]
    fn invalid_advertisement_is_rejected_with_its_reason() {
        let frame = unsolicited_advertisement(Mac::default(), address(), false);
        let good = ip::parse(&frame[ethernet::HEADER..]).expect("an IPv6 packet");
        let of = |payload: &[u8]| Advertisement::parse(&ip::Packet { payload, ..good });
        let changed = |at: usize, value: u8| {
            let mut payload = good.payload.to_vec();
            payload[at] = value;
            payload
        };
        assert_eq!(of(&good.payload[..23]), Err(Error::Truncated));
        assert_eq!(of(&changed(0, 135)), Err(Error::Type));
        assert_eq!(of(&changed(20, 9)), Err(Error::Checksum));
        let hopped = ip::Packet { hop_limit: 64, ..good };
        assert_eq!(Advertisement::parse(&hopped), Err(Error::HopLimit));
        let other = ip::Packet { protocol: 112, ..good };
        assert_eq!(Advertisement::parse(&other), Err(Error::Protocol));
        for units in [0, 2, 32, 255] {
            let mut payload = changed(25, units);
            payload[2..4].fill(0);
            let sum = checksum::with_pseudo_header(good.source, good.destination, 58, &payload);
            let checksum = sum.to_be_bytes();
            payload[2..4].copy_from_slice(&checksum);
            assert_eq!(of(&payload), Err(Error::Length), "an option of {units} units");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_bytes_make_the_reader_panic(payload in proptest::collection::vec(proptest::num::u8::ANY, 0..64)) {
            let (source, destination) = (address().into(), address().into());
            let packet = ip::Packet { source, destination, hop_limit: 255, protocol: 58, payload: &payload };
            let _ = Advertisement::parse(&packet);
        }
    }

    #[test]
    fn announcement_has_the_layout_of_the_rfcs() {
        let address: Ipv6Addr = "2001:db8::100".parse().expect("an address");
        let frame = unsolicited_advertisement(Mac([2, 0, 0, 0, 0, 0xaa]), address, false);
        let expected: Vec<u8> = [
            &[0x33, 0x33, 0, 0, 0, 1, 2, 0, 0, 0, 0, 0xaa, 0x86, 0xdd][..],
            &[0x60, 0, 0, 0, 0, 32, 58, 255],
            &address.octets(),
            &[0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1],
            &[136, 0, frame[56], frame[57], 0x20, 0, 0, 0],
            &address.octets(),
            &[2, 1, 2, 0, 0, 0, 0, 0xaa],
        ]
        .concat();
        assert_eq!(frame[..], expected);
        assert_eq!(checksum::with_pseudo_header(address.into(), ALL_NODES.into(), 58, &frame[54..]), 0);
    }

    #[test]
    fn solicitation_has_the_layout_of_the_rfcs() {
        let source: Ipv6Addr = "fe80::1".parse().expect("an address");
        let group: Ipv6Addr = "ff02::1:ff00:100".parse().expect("an address");
        let frame = solicitation(Mac([2, 0, 0, 0, 0, 0xaa]), source, address());
        let expected = [
            &[0x33, 0x33, 0xff, 0, 1, 0, 2, 0, 0, 0, 0, 0xaa, 0x86, 0xdd][..],
            &[0x60, 0, 0, 0, 0, 32, 58, 255],
            &source.octets(),
            &group.octets(),
            &[135, 0, frame[56], frame[57], 0, 0, 0, 0],
            &address().octets(),
            &[1, 1, 2, 0, 0, 0, 0, 0xaa],
        ];
        assert_eq!(frame, expected.concat());
        assert_eq!(checksum::with_pseudo_header(source.into(), group.into(), 58, &frame[54..]), 0);
    }
}

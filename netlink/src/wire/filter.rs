//! Sorts packets as the kernel's capture filter does. Damaged ones pass too, so that their parser can name the fault.

use std::net::IpAddr;

use pnet_packet::arp::ArpPacket;
use pnet_packet::ethernet::{EtherType, EtherTypes};
use pnet_packet::icmpv6::Icmpv6Types;
use pnet_packet::icmpv6::ndp::NeighborAdvertPacket;
use pnet_packet::ip::{IpNextHeaderProtocol, IpNextHeaderProtocols};
use pnet_packet::ipv4::Ipv4Packet;
use pnet_packet::ipv6::Ipv6Packet;
use pnet_packet::vlan::VlanPacket;

use super::{Mac, arp, ethernet, ip, padded};

/// IEEE 802.1ad allows two VLAN tags.
const TAGS_MAX: usize = 2;

/// The type of a frame that passes a node's capture filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameKind {
    /// A packet of protocol 112.
    Advertisement,
    /// An ARP packet or neighbour advertisement that claims one of the addresses.
    Neighbour,
}

/// The sender's MAC and the packet of an Ethernet frame, if a node that watches `addresses` would receive it.
#[must_use]
pub fn classify<'f>(frame: &'f [u8], addresses: &[IpAddr]) -> Option<(FrameKind, Mac, &'f [u8])> {
    let (header, mut packet) = ethernet::Header::parse(frame).ok()?;
    let mut ethertype = EtherType(header.ethertype);
    for _ in 0..TAGS_MAX {
        if matches!(ethertype, EtherTypes::Vlan | EtherTypes::PBridge | EtherTypes::QinQ) {
            ethertype = VlanPacket::new(packet)?.get_ethertype();
            packet = packet.get(VlanPacket::minimum_packet_size()..)?;
        }
    }
    let claimed: IpAddr = match (ethertype, protocol(ethertype, packet)) {
        (_, Some(IpNextHeaderProtocols::Vrrp)) => {
            return Some((FrameKind::Advertisement, header.source, packet));
        }
        (EtherTypes::Ipv6, Some(IpNextHeaderProtocols::Icmpv6)) => {
            let view = NeighborAdvertPacket::new(packet.get(ip::V6_HEADER..)?)?;
            if view.get_icmpv6_type() != Icmpv6Types::NeighborAdvert {
                return None;
            }
            view.get_target_addr().into()
        }
        (EtherTypes::Arp, _) => {
            ArpPacket::new(&padded::<{ arp::LENGTH }>(packet))?.get_sender_proto_addr().into()
        }
        _ => return None,
    };
    addresses.contains(&claimed).then_some((FrameKind::Neighbour, header.source, packet))
}

/// Whether a packet that has passed the filter is about neighbours: ARP, whose first byte is 0, or ICMPv6.
#[must_use]
pub fn is_neighbour_packet(packet: &[u8]) -> bool {
    match ip::version(packet) {
        Some(6) => protocol(EtherTypes::Ipv6, packet) == Some(IpNextHeaderProtocols::Icmpv6),
        _ => packet.first() == Some(&0),
    }
}

fn protocol(ethertype: EtherType, packet: &[u8]) -> Option<IpNextHeaderProtocol> {
    let header = padded::<{ ip::V6_HEADER }>(packet);
    match ethertype {
        EtherTypes::Ipv4 => Some(Ipv4Packet::new(&header)?.get_next_level_protocol()),
        EtherTypes::Ipv6 => Some(Ipv6Packet::new(&header)?.get_next_header()),
        _ => None,
    }
}

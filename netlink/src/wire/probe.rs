//! Probes that find another machine with one of our addresses, and their responses.
//!
//! No probe and no response changes a third host's cache. So IPv6 uses an ordinary solicitation, and not that of
//! duplicate address detection (RFC 4862 section 5.4.2), whose response would direct all hosts to the duplicate.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::checksum::Sum;
use super::{Mac, arp, ethernet, ip};

const ETHERTYPE_IPV6: u16 = 0x86dd;
const ICMPV6: u8 = 58;
const NEIGHBOR_SOLICITATION: u8 = 135;
/// The option Source Link-layer Address, one unit of 8 bytes.
const OPTION_SOURCE_MAC: [u8; 2] = [1, 1];
/// The flags of a neighbor advertisement (RFC 4861 section 4.4), and their offset.
const FLAGS_AT: usize = 4;
const FLAG_SOLICITED: u8 = 0x40;
const FLAG_OVERRIDE: u8 = 0x20;

/// The frame of an ARP probe (RFC 5227 section 2.1.1).
#[must_use]
pub fn arp_probe(mac: Mac, target_ip: Ipv4Addr) -> Vec<u8> {
    let packet = arp::Packet {
        operation: arp::Operation::Request,
        sender_mac: mac,
        sender_ip: Ipv4Addr::UNSPECIFIED,
        target_mac: Mac::default(),
        target_ip,
    };
    [&Mac::BROADCAST.0[..], &mac.0, &ethernet::ARP.to_be_bytes(), &packet.emit()].concat()
}

/// The frame of a neighbor solicitation (RFC 4861 section 4.3). Without a `source`, it has the link-local address
/// that follows from the MAC.
#[must_use]
pub fn solicitation(mac: Mac, source: Option<Ipv6Addr>, target: Ipv6Addr) -> Vec<u8> {
    let source = source.unwrap_or_else(|| link_local(mac));
    // The solicited-node address (RFC 4291 section 2.7.1), and its MAC (RFC 2464 section 7).
    let [.., x, y, z] = target.octets();
    let group = Ipv6Addr::from([0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, x, y, z]);
    let group_mac = [0x33, 0x33, 0xff, x, y, z];
    let head = [NEIGHBOR_SOLICITATION, 0, 0, 0, 0, 0, 0, 0];
    let mut message = [&head[..], &target.octets(), &OPTION_SOURCE_MAC, &mac.0].concat();
    let sum = Sum::default().pseudo_header(IpAddr::V6(source), IpAddr::V6(group), ICMPV6, message.len());
    let checksum = sum.bytes(&message).finish();
    message[2..4].copy_from_slice(&checksum.to_be_bytes());
    let header = [6 << 4, 0, 0, 0, 0, message.len() as u8, ICMPV6, super::HOP_LIMIT];
    let ethertype = ETHERTYPE_IPV6.to_be_bytes();
    [&group_mac[..], &mac.0, &ethertype, &header, &source.octets(), &group.octets(), &message].concat()
}

/// RFC 4291 appendix A.
fn link_local(Mac([a, b, c, d, e, f]): Mac) -> Ipv6Addr {
    Ipv6Addr::from([0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f])
}

/// Why a host has sent a packet that claims an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimKind {
    /// The packet responds to no probe, and may have changed the caches of other hosts.
    Unsolicited,
    /// The packet responds to a probe.
    Response,
    /// An IPv6 proxy responds for the address (RFC 4861 section 7.2.8). The real holder's response overrides that.
    ProxyResponse,
}

impl ClaimKind {
    /// Classifies a valid ARP packet or neighbor advertisement. `bytes` begin with the ARP or the IPv6 header.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        if let Ok(packet) = arp::Packet::parse(bytes) {
            let responds = packet.operation == arp::Operation::Reply && packet.target_ip.is_unspecified();
            return if responds { Self::Response } else { Self::Unsolicited };
        }
        let flags =
            ip::parse(bytes).ok().and_then(|packet| packet.payload.get(FLAGS_AT).copied()).unwrap_or(0);
        match (flags & FLAG_SOLICITED != 0, flags & FLAG_OVERRIDE != 0) {
            (false, _) => Self::Unsolicited,
            (true, true) => Self::Response,
            (true, false) => Self::ProxyResponse,
        }
    }
}

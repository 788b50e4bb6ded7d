//! Probes that find another machine with one of our addresses, and their responses.
//!
//! No probe and no response changes a third host's cache. So IPv6 uses an ordinary solicitation, and not that of
//! duplicate address detection (RFC 4862 section 5.4.2), whose response would direct all hosts to the duplicate.

use std::net::{Ipv4Addr, Ipv6Addr};

use pnet_packet::icmpv6::ndp::{NeighborAdvertFlags, NeighborAdvertPacket};

use super::{Mac, arp, ip, ndp};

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
    packet.frame(Mac::BROADCAST).to_vec()
}

/// The frame of a neighbor solicitation (RFC 4861 section 4.3). Without a `source`, it has the link-local address
/// that follows from the MAC.
#[must_use]
pub fn solicitation(mac: Mac, source: Option<Ipv6Addr>, target: Ipv6Addr) -> Vec<u8> {
    ndp::solicitation(mac, source.unwrap_or_else(|| link_local(mac)), target)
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
        let view = ip::parse(bytes).ok().and_then(|packet| NeighborAdvertPacket::new(packet.payload));
        let flags = view.map_or(0, |view| view.get_flags());
        match (flags & NeighborAdvertFlags::Solicited != 0, flags & NeighborAdvertFlags::Override != 0) {
            (false, _) => Self::Unsolicited,
            (true, true) => Self::Response,
            (true, false) => Self::ProxyResponse,
        }
    }
}

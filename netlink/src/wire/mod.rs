//! Packets on the wire: bytes to types and back, without any I/O.
//!
//! [`ip::parse`] parses the packets that a packet socket delivers, and [`parse_advertisement`] their payload.
//! Nothing here panics, whatever the bytes: a packet is either understood in full or refused with an
//! [`Error`] that names the reason.
//!
//! `pnet_packet` reads and writes the standard headers. Its views check only a minimum length, so the validation is
//! here. Payloads and options are sliced here too: its accessors hide a wrong length or overflow on it, and some allocate.
//!
//! `pnet_datalink` is not used: its receiver blocks, offers tokio no descriptor, and takes no kernel filter. So
//! `socket2` opens the sockets.

pub mod arp;
pub mod carp;
pub mod checksum;
mod error;
pub mod ethernet;
pub mod filter;
pub mod icmp;
pub mod ip;
pub mod multicast;
pub mod ndp;
pub mod pcap;
mod port_range;
pub mod probe;
pub mod tcp;
pub mod trailer;
pub mod transit;
pub(crate) mod udp;
pub mod vrrp;

use std::fmt;

pub use error::Error;
pub use port_range::{ParseRangeError, PortRange};

/// The IP protocol number of VRRP, which CARP uses as well.
pub const PROTOCOL_VRRP: u8 = 112;
/// Advertisements are sent with this TTL or hop limit. Those to the group are refused with any other, because
/// this one proves that they did not cross a router (RFC 9568 sections 5.1.1.3 and 5.1.2.3).
pub const HOP_LIMIT: u8 = 255;

/// A link-layer address (Ethernet).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Mac(pub [u8; 6]);

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

impl fmt::Debug for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// An advertisement of either protocol that shares IP protocol 112.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// VRRP version 2 or 3.
    Vrrp(vrrp::Advertisement),
    /// CARP version 2.
    Carp(carp::Advertisement),
}

impl From<vrrp::Advertisement> for Message {
    fn from(advert: vrrp::Advertisement) -> Self {
        Self::Vrrp(advert)
    }
}

impl From<carp::Advertisement> for Message {
    fn from(advert: carp::Advertisement) -> Self {
        Self::Carp(advert)
    }
}

impl Message {
    /// The VRID or vhid.
    #[must_use]
    pub fn id(&self) -> u8 {
        match self {
            Self::Vrrp(advertisement) => advertisement.vrid,
            Self::Carp(advertisement) => advertisement.vhid,
        }
    }
}

/// Parses the advertisement in `packet`, and checks the protocol, the TTL, and everything else that does not
/// depend on the virtual router (RFC 9568 section 7.1, RFC 3768 section 7.1). The HMAC of CARP needs
/// [`carp::Advertisement::verify`]. The TTL of an advertisement to a unicast address is the caller's to
/// check: unicast peers may be beyond a router.
///
/// # Errors
/// The first reason for which a receiver must discard the packet.
pub fn parse_advertisement(packet: &ip::Packet<'_>) -> Result<Message, Error> {
    if packet.protocol != PROTOCOL_VRRP {
        return Err(Error::Protocol);
    }
    if packet.hop_limit != HOP_LIMIT && packet.destination.is_multicast() {
        return Err(Error::HopLimit);
    }
    if carp::looks_like(packet.payload) {
        return carp::Advertisement::parse(packet.payload).map(Message::Carp);
    }
    vrrp::Advertisement::parse(packet.payload, packet.source, packet.destination).map(Message::Vrrp)
}

/// The first `N` bytes, filled up with zeros: `pnet` has no view of a truncated header.
fn padded<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let mut header = [0; N];
    let length = bytes.len().min(N);
    header[..length].copy_from_slice(&bytes[..length]);
    header
}

#[cfg(test)]
mod tests;

//! The datagram that an ICMP or ICMPv6 error quotes (RFC 792, RFC 4443 section 3.1).

use std::net::{IpAddr, SocketAddr};

use super::transit::UDP;
use super::{ip, udp};

/// The bytes before the quoted packet, in both families.
const HEADER: usize = 8;

/// A UDP datagram that its destination has refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RefusedDatagram {
    /// The sender of the datagram, who receives the error.
    pub source: SocketAddr,
    /// The closed port.
    pub destination: SocketAddr,
}

impl RefusedDatagram {
    /// Reads an error from `sender`, which may end after the quoted ports. The caller has checked its type and code.
    ///
    /// Returns `None` for an error from another host, such as a firewall, which says nothing about the destination.
    #[must_use]
    pub fn parse(message: &[u8], sender: IpAddr) -> Option<Self> {
        let quoted = ip::parse_truncated(message.get(HEADER..)?)?;
        if quoted.protocol != UDP || quoted.destination != sender {
            return None;
        }
        let (source_port, destination_port) = udp::ports(quoted.payload)?;
        Some(Self {
            source: SocketAddr::new(quoted.source, source_port),
            destination: SocketAddr::new(quoted.destination, destination_port),
        })
    }
}

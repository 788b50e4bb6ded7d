//! Sends probes for other nodes, and beacons for routed addresses.

use std::io;
use std::net::{IpAddr, SocketAddr};

use socket2::{Domain, Protocol, Socket, Type};

use super::packet::BEACON_TOKEN;
use super::{Kind, Packet};
use crate::base::sys;
use crate::netfilter::conntrack::Transport;
use crate::network::kernel::Link;
use crate::process::descriptors;
use crate::wire::{Mac, ethernet};

/// A packet socket that receives nothing. Its frames bypass this node's routing and its IP firewall, so their faults do
/// not look like those of the receiver.
#[derive(Debug)]
pub struct Sender {
    socket: Socket,
}

impl Sender {
    /// Opens the socket.
    ///
    /// # Errors
    /// The process lacks `CAP_NET_RAW`.
    pub fn open() -> io::Result<Self> {
        let socket = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), None)?;
        Ok(Self { socket: descriptors::close_last(socket.into()).into() })
    }

    /// Sends a probe to a MAC on this link. Never waits.
    ///
    /// # Errors
    /// The kernel's, or `InvalidInput` for addresses of different families.
    pub fn send(&mut self, link: &Link, to: Mac, packet: &Packet) -> io::Result<()> {
        let ethertype = if packet.source.is_ipv4() { ethernet::IPV4 } else { ethernet::IPV6 };
        let payload = packet.encode().ok_or(io::ErrorKind::InvalidInput)?;
        let frame = ethernet::Header { destination: to, source: link.mac, ethertype }.frame(&payload);
        sys::bind_packet(&self.socket, link.index, 0)?;
        self.socket.send(&frame).map(drop)
    }

    /// Sends a packet for a routed address to the router on this link, although this node has the address itself. The
    /// node to which the router delivers it drops it. Never waits.
    ///
    /// # Errors
    /// The kernel's.
    pub fn send_beacon(link: &Link, source: IpAddr, port: (Transport, SocketAddr)) -> io::Result<()> {
        let (transport, destination) = port;
        let packet = Packet {
            token: BEACON_TOKEN,
            id: 0,
            kind: Kind::Hop,
            transport,
            source,
            destination,
            client: source,
            route_as: destination,
            deliver_as: destination.ip(),
            length: 0,
        };
        let bytes = packet.encode().ok_or(io::ErrorKind::InvalidInput)?;
        // With this protocol the packet includes its IP header.
        let protocol = Some(Protocol::from(libc::IPPROTO_RAW));
        let socket = Socket::new(Domain::for_address(destination), Type::RAW.nonblocking(), protocol)?;
        socket.bind_device(Some(link.name.as_bytes()))?;
        socket.send_to(&bytes, &SocketAddr::new(destination.ip(), 0).into()).map(drop)
    }
}

//! Sends advertisements through a raw socket of IP protocol 112 on one interface, to the multicast group or
//! to unicast peers.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};

use socket2::{Domain, Protocol, SockAddr, SockFilter, Socket, Type};

use crate::wire::multicast;

pub use crate::wire::multicast::{GROUP, GROUP_V6};

/// IP protocol number of VRRP (RFC 9568 section 5.1.1.4).
const PROTOCOL_VRRP: i32 = 112;
/// Receivers discard any other TTL (RFC 9568 sections 5.1.1.3 and 5.1.2.3).
const TTL: u32 = 255;
/// The kernel derives the queueing priority from the type of service.
const TOS: u32 = multicast::TOS as u32;

/// Sends VRRP messages from one address through one interface, to 224.0.0.18, ff02::12 or a peer. Receives
/// nothing.
///
/// While the socket is open, the kernel does not respond to unicast advertisements to its address with "protocol
/// unreachable".
#[derive(Debug)]
pub struct AdvertSocket {
    socket: Socket,
    interface: u32,
}

impl AdvertSocket {
    /// Opens the socket. `source` is a real address of this node, not the virtual one; for the IPv6 group it
    /// is the link-local address of the interface. Needs CAP_NET_RAW.
    ///
    /// Errors: the interface does not exist (`ENODEV`), the address is not on this node (`EADDRNOTAVAIL`), no
    /// permission.
    pub fn open(interface: &str, source: IpAddr) -> io::Result<Self> {
        // The look-up also rejects names that are too long, which the option below would truncate silently.
        let index = crate::base::sys::interface_index(interface)?;
        let kind = Type::RAW.nonblocking();
        let socket = Socket::new(
            Domain::for_address(SocketAddr::new(source, 0)),
            kind,
            Some(Protocol::from(PROTOCOL_VRRP)),
        )?;
        // Without a filter, the kernel would queue here every advertisement that this host receives, and they would
        // never be read.
        socket.attach_filter(&[SockFilter::new((libc::BPF_RET | libc::BPF_K) as u16, 0, 0, 0)])?;
        socket.bind_device(Some(interface.as_bytes()))?;
        match source {
            IpAddr::V4(source) => {
                socket.bind(&SocketAddrV4::new(source, 0).into())?;
                socket.set_multicast_ttl_v4(TTL)?;
                socket.set_ttl_v4(TTL)?;
                socket.set_multicast_loop_v4(false)?;
                socket.set_tos_v4(TOS)?;
            }
            IpAddr::V6(source) => {
                socket.bind(&scoped(source, index))?;
                socket.set_multicast_if_v6(index)?;
                socket.set_multicast_hops_v6(TTL)?;
                socket.set_unicast_hops_v6(TTL)?;
                socket.set_multicast_loop_v6(false)?;
                socket.set_tclass_v6(TOS)?;
            }
        }
        Ok(Self { socket, interface: index })
    }

    /// Sends one VRRP message to the group ([`group_of`]) or to a peer of the same family as the source.
    /// `payload` starts with the VRRP header and has its checksum; the kernel adds the IP header. Never
    /// blocks.
    ///
    /// Errors: the interface is down or has no route to the peer (`ENETDOWN`, `ENETUNREACH`); the interface
    /// is gone (`ENODEV`, `ENXIO`: open a new socket); its queue is full (`WouldBlock`, `ENOBUFS`).
    pub fn send(&self, destination: IpAddr, payload: &[u8]) -> io::Result<()> {
        let destination = match destination {
            IpAddr::V4(address) => SocketAddrV4::new(address, 0).into(),
            IpAddr::V6(address) => scoped(address, self.interface),
        };
        let sent = self.socket.send_to(payload, &destination)?;
        if sent == payload.len() { Ok(()) } else { Err(io::ErrorKind::WriteZero.into()) }
    }
}

/// Only link-local and multicast addresses have a scope, which is their interface (RFC 4007 section 4).
fn scoped(address: Ipv6Addr, interface: u32) -> SockAddr {
    let scope = if address.is_unicast_link_local() || address.is_multicast() { interface } else { 0 };
    SocketAddrV6::new(address, 0, 0, scope).into()
}

/// The multicast group for advertisements from this address.
#[must_use]
pub fn group_of(source: IpAddr) -> IpAddr {
    match source {
        IpAddr::V4(_) => IpAddr::V4(GROUP),
        IpAddr::V6(_) => IpAddr::V6(GROUP_V6),
    }
}

#[cfg(test)]
mod tests;

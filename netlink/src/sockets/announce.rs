//! Announces the new MAC of an address: gratuitous ARP for IPv4, unsolicited neighbor advertisements for IPv6.
//!
//! One call sends one frame. The caller decides how often to repeat it.

use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::path::{Path, PathBuf};

use socket2::{Domain, Socket, Type};

use crate::base::sys;
use crate::process::descriptors;
use crate::wire::{Mac, arp, multicast, ndp, probe};

/// Sends announcements on one interface. Receives nothing.
#[derive(Debug)]
pub struct Announcer {
    socket: Socket,
    /// The sysctl file that says whether the interface forwards IPv6.
    forwarding: PathBuf,
}

impl Announcer {
    /// Opens a packet socket on the interface. Needs CAP_NET_RAW.
    ///
    /// Errors: the interface does not exist (`ENODEV`), no permission, `Unsupported` for a link that is not
    /// Ethernet and so has no ARP.
    pub fn open(interface: &str) -> io::Result<Self> {
        let index = sys::interface_index(interface)?;
        let kind = Type::RAW.nonblocking();
        let socket = Socket::new(Domain::PACKET, kind, None)?;
        sys::bind_packet(&socket, index, 0)?;
        if has_arp(sys::hardware_type(&socket)?) {
            let forwarding = Path::new("/proc/sys/net/ipv6/conf").join(interface).join("forwarding");
            return Ok(Self { socket: descriptors::close_last(socket.into()).into(), forwarding });
        }
        let why = format!("{interface} is no Ethernet link: there is no ARP on it");
        Err(io::Error::new(io::ErrorKind::Unsupported, why))
    }

    /// Announces to the whole link that `address` is at `mac`. IPv4: one gratuitous ARP request (RFC 5227 section 3,
    /// RFC 9568 section 6.4.2). IPv6: one unsolicited neighbor advertisement (RFC 4861 section 7.2.6), with the
    /// router flag if the interface forwards, as in the kernel's own replies. Never blocks.
    ///
    /// Errors: the interface is down (`ENETDOWN`) or gone (`ENXIO`: open a new socket), or its queue is full
    /// (`WouldBlock`, `ENOBUFS`).
    pub fn announce(&self, mac: Mac, address: IpAddr) -> io::Result<()> {
        match address {
            IpAddr::V4(address) => self.send(&arp::gratuitous_request(mac, address)),
            IpAddr::V6(address) => self.send(&ndp::unsolicited_advertisement(mac, address, self.is_router())),
        }
    }

    /// Requests a response from every machine on the link that has `address` ([`probe`]). `mac` and `link_local` are
    /// those of the interface. Never blocks.
    ///
    /// Errors: as in [`Announcer::announce`].
    pub fn probe(&self, mac: Mac, link_local: Option<Ipv6Addr>, address: IpAddr) -> io::Result<()> {
        match address {
            IpAddr::V4(address) => self.send(&probe::arp_probe(mac, address)),
            IpAddr::V6(address) => self.send(&probe::solicitation(mac, link_local, address)),
        }
    }

    /// Read each time, because the setting may change at any moment and announcements are rare.
    fn is_router(&self) -> bool {
        std::fs::read_to_string(&self.forwarding).is_ok_and(|forwarding| forwarding.trim() != "0")
    }

    /// Sends an advertisement from `mac` and `source` to the group. `payload` starts with the VRRP or CARP
    /// header. Never blocks.
    ///
    /// Errors: as in [`Announcer::announce`].
    pub fn advertise(&self, mac: Mac, source: IpAddr, payload: &[u8]) -> io::Result<()> {
        self.send(&multicast::advertisement(mac, source, payload).map_err(io::Error::other)?)
    }

    fn send(&self, frame: &[u8]) -> io::Result<()> {
        let sent = self.socket.send(frame)?;
        if sent == frame.len() { Ok(()) } else { Err(io::ErrorKind::WriteZero.into()) }
    }
}

/// Ethernet links have ARP. Loopback counts as one: it has an Ethernet header too, but no neighbours.
pub(crate) fn has_arp(hardware: u16) -> bool {
    matches!(hardware, libc::ARPHRD_ETHER | libc::ARPHRD_LOOPBACK)
}

#[cfg(test)]
mod tests;

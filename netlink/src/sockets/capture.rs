//! Receives VRRP and CARP packets from an interface, filtered in the kernel; on request also the ARP packets
//! and neighbour advertisements that claim certain addresses.
//!
//! This is a packet socket rather than a raw IP socket, because it also shows packets that the IP layer drops
//! silently (wrong checksum, wrong TTL), and the MAC of the sender, which tells two speakers with one address
//! apart.

mod filter;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::OwnedFd;

use socket2::{Domain, InterfaceIndexOrAddress, SockFilter, SockRef, Socket, Type};
use tokio::io::unix::AsyncFd;

use crate::base::sys;
use crate::process::descriptors;
use crate::wire::Mac;

pub use filter::NEIGHBOURS_MAX;

/// A buffer of this size holds every advertisement: 255 IPv4 addresses of VRRPv2 with all IP options are
/// 1,108 bytes, and an Ethernet frame ends at 1,500. Longer packets (jumbo frames) are truncated and fail the
/// parser's length check.
pub const FRAME_MAX: usize = 2048;

/// The groups to which advertisements are sent. They are joined so that network cards and snooping switches
/// forward them.
const GROUP_V4: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 18);
const GROUP_V6: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0x12);

/// PACKET_OUTGOING of linux/if_packet.h. This value and all above it mark packets that this host sent.
pub(crate) const PACKET_OUTGOING: u32 = 4;
/// The VLAN number within a VLAN tag. Tag 0 means "no VLAN, only a priority".
pub(crate) const VLAN_ID: u32 = 0x0fff;
/// Return value of the filter that accepts a whole packet.
pub(crate) const TAKE: u32 = 0x0004_0000;
/// PACKET_IGNORE_OUTGOING of linux/if_packet.h (Linux 4.20).
pub(crate) const PACKET_IGNORE_OUTGOING: libc::c_int = 23;

/// One packet, from the header of its network layer on: IP, or ARP (whose first byte is 0).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// The MAC of the sender; zero on links that have none.
    pub source_mac: Mac,
    /// The packet from its IP or ARP header on. It may end with the padding of a short Ethernet frame.
    pub bytes: &'a [u8],
}

/// A packet socket on one interface that receives packets of IP protocol 112 (IPv4 and IPv6) from other
/// hosts.
///
/// A capture does not see packets that this host sends, nor those of a VLAN on top of the interface: open the VLAN's
/// own interface for these.
#[derive(Debug)]
pub struct Capture {
    socket: AsyncFd<OwnedFd>,
    interface: u32,
    // Open only for their group memberships. They have no port, so they never receive anything.
    _members: Vec<Socket>,
}

impl Capture {
    /// Starts to capture on an interface. Needs a tokio runtime with I/O, and CAP_NET_RAW.
    ///
    /// Errors: the interface does not exist (`ENODEV`), no permission, no runtime.
    pub fn open(interface: &str) -> io::Result<Self> {
        let index = sys::interface_index(interface)?;
        // A socket with protocol 0 receives nothing until `bind`, so no packet arrives before the filter is
        // set.
        let kind = Type::DGRAM.nonblocking();
        let socket = Socket::new(Domain::PACKET, kind, None)?;
        socket.attach_filter(&filter::program(&[]))?;
        // Without this option the kernel clones every packet that the balancer sends, only for the filter to
        // drop the clone. On kernels without the option the filter alone must do.
        if let Err(error) = sys::set_option(&socket, libc::SOL_PACKET, PACKET_IGNORE_OUTGOING, 1) {
            tracing::debug!(%error, interface, "the kernel cannot leave out sent packets; the filter does");
        }
        sys::bind_packet(&socket, index, libc::ETH_P_ALL as u16)?;
        Ok(Self {
            socket: sys::register(descriptors::close_last(socket.into()))?,
            interface: index,
            _members: join_groups(interface, index),
        })
    }

    /// From now on also receives packets that claim one of `addresses` for some MAC: ARP with the address as
    /// sender (replies, gratuitous requests, and any request of its holder), and neighbour advertisements
    /// with it as target. Only packets that reach this interface are seen: a switch shows broadcasts and
    /// multicasts to a third port, but not unicast replies.
    ///
    /// Only the first [`NEIGHBOURS_MAX`] addresses are watched.
    ///
    /// Errors: the kernel refuses the filter (`ENOMEM`); the previous filter stays.
    pub fn watch_neighbours(&self, addresses: &[IpAddr]) -> io::Result<()> {
        SockRef::from(self.socket.get_ref()).attach_filter(&filter::program(addresses))
    }

    /// The interface's index.
    pub fn interface(&self) -> u32 {
        self.interface
    }

    /// Waits for the next packet and copies it into `buffer` (see [`FRAME_MAX`]). Cancel-safe.
    ///
    /// Errors: `ENETDOWN` once when the interface goes down or is deleted. After going down and up again, the
    /// capture continues by itself; after a deletion, open a new one.
    pub async fn next<'b>(&self, buffer: &'b mut [u8]) -> io::Result<Frame<'b>> {
        loop {
            let mut ready = self.socket.ready(sys::INPUT).await?;
            match ready.try_io(|socket| sys::receive_packet(socket, buffer)) {
                Ok(Ok((len, address, address_len))) => {
                    let source_mac = source_mac(address, address_len);
                    return Ok(Frame { source_mac, bytes: buffer.get(..len).unwrap_or_default() });
                }
                Ok(Err(error)) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(Err(error)) => return Err(error),
                Err(_would_block) => {}
            }
        }
    }
}

fn source_mac(address: [u8; 8], len: usize) -> Mac {
    let [a, b, c, d, e, f, ..] = address;
    if len == 6 { Mac([a, b, c, d, e, f]) } else { Mac::default() }
}

/// Joins the advertisement groups. A family that the interface does not have is skipped, as there is nothing
/// to receive.
fn join_groups(name: &str, index: u32) -> Vec<Socket> {
    let v4 = || {
        let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
        socket.join_multicast_v4_n(&GROUP_V4, &InterfaceIndexOrAddress::Index(index))?;
        Ok(socket)
    };
    let v6 = || {
        let socket = Socket::new(Domain::IPV6, Type::DGRAM, None)?;
        socket.join_multicast_v6(&GROUP_V6, index)?;
        Ok(socket)
    };
    let members: [(&str, io::Result<Socket>); 2] = [("IPv4", v4()), ("IPv6", v6())];
    let joined = members.into_iter().filter_map(|(family, member)| match member {
        Ok(socket) => Some(socket),
        Err(error) => {
            tracing::debug!(%error, family, interface = name, "the advertisement group was not joined");
            None
        }
    });
    joined.collect()
}

/// The BPF offset of a value that the kernel keeps beside the packet (ancillary data).
pub(crate) fn ancillary(field: libc::c_int) -> u32 {
    (libc::SKF_AD_OFF + field).cast_unsigned()
}

pub(crate) fn op(code: u32, yes: u8, no: u8, k: u32) -> SockFilter {
    SockFilter::new(code as u16, yes, no, k)
}

#[cfg(test)]
mod tests;

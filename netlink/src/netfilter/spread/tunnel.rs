//! The VXLAN link between nodes in different subnets. One link carries both families, and its UDP source ports spread
//! over a receiver's queues.
//!
//! A member's MAC and next hops on the link derive from its number. The entries are static, so the link learns nothing
//! and floods nothing.

use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use netlink_packet_route::address::AddressScope;
use netlink_packet_route::link::{InfoData, InfoKind, InfoVxlan, LinkAttribute, LinkInfo, LinkMessage};
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};

use crate::base::sys;
use crate::network::kernel::blocking::Rtnetlink;
use crate::network::kernel::message::exact_address;

/// The name of the link.
pub const TUNNEL: &str = "cygnet-vx";

/// The VXLAN network identifier.
const VNI: u32 = 199;
/// The link takes a client's packet of any size. The kernel fragments an outer IPv4 packet that is too big, but drops an
/// outer IPv6 packet.
const MTU: u32 = 9216;
/// The UDP, VXLAN and inner Ethernet headers, bytes.
const OVERHEAD: u32 = 30;
/// How often the entries are written again: the kernel deletes them when an operator brings the link down.
const REFRESH: Duration = Duration::from_secs(2);

/// An end of the tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    /// Unique in the cluster, and the same on all nodes.
    pub number: u16,
    /// The address between which the outer packets travel.
    pub address: IpAddr,
}

/// The tunnel from this node to all others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tunnel {
    /// This node.
    pub own: Member,
    /// The UDP port, the same on all nodes.
    pub port: u16,
    /// The other nodes. Packets from any other source are dropped.
    pub others: Vec<Member>,
}

/// The next hop to a member, in the family of `like`. It is in no packet, and only selects a neighbour entry. The IPv4
/// address is from the reserved 240.0.0.0/4, so that it hides no real host.
#[must_use]
pub fn tunnel_hop(number: u16, like: IpAddr) -> IpAddr {
    let [high, low] = number.to_be_bytes();
    match like {
        IpAddr::V4(_) => [240, 199, high, low].into(),
        IpAddr::V6(_) => Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0xc7, number).into(),
    }
}

impl Member {
    pub(super) fn mac(self) -> [u8; 6] {
        let [high, low] = self.number.to_be_bytes();
        [0x02, 0xc7, 0, 0, high, low]
    }
}

impl Tunnel {
    /// The other members with an address of our own family.
    pub(super) fn reachable(&self) -> impl Iterator<Item = &Member> {
        self.others.iter().filter(|other| other.address.is_ipv4() == self.own.address.is_ipv4())
    }

    /// The MSS with which the segments to `address` fit into one outer packet of this MTU.
    pub(super) fn mss(&self, address: IpAddr, mtu: u32) -> u16 {
        const TCP_HEADER: u32 = 20;
        let header = |address: IpAddr| if address.is_ipv4() { 20 } else { 40 };
        let headers = header(self.own.address) + OVERHEAD + header(address) + TCP_HEADER;
        u16::try_from(mtu.saturating_sub(headers)).unwrap_or(u16::MAX)
    }

    /// Describes the settings that cannot change without a new link.
    fn alias(&self) -> String {
        format!("cygnet: tunnel of member {} from {} port {}", self.own.number, self.own.address, self.port)
    }
}

/// Keeps the link in the kernel.
#[derive(Debug)]
pub(super) struct TunnelLink {
    kernel: Rtnetlink,
    state: State,
}

#[derive(Debug)]
enum State {
    /// An earlier process may have left a link.
    Unknown,
    Absent,
    Present {
        tunnel: Tunnel,
        index: u32,
        activated: Option<Instant>,
    },
}

impl TunnelLink {
    pub(super) fn open() -> io::Result<Self> {
        Ok(Self { kernel: Rtnetlink::open()?, state: State::Unknown })
    }

    /// Creates or deletes the link. A new link is down, so its port is closed. A matching one of an earlier process stays.
    pub(super) fn prepare(&mut self, wanted: Option<&Tunnel>) -> io::Result<()> {
        match (&self.state, wanted) {
            (State::Absent, None) => return Ok(()),
            (State::Present { tunnel, index, .. }, Some(wanted))
                if tunnel == wanted && sys::interface_index(TUNNEL).ok() == Some(*index) =>
            {
                return Ok(());
            }
            _ => self.state = State::Unknown,
        }
        let Some(tunnel) = wanted else {
            delete_link()?;
            self.state = State::Absent;
            return Ok(());
        };
        let found =
            self.kernel.links()?.into_iter().find(|link| link.name == TUNNEL && link.alias == tunnel.alias());
        let index = match found {
            Some(link) => link.index,
            None => delete_link().and_then(|()| self.create(tunnel)).map_err(|error| {
                let what = format!("the link {TUNNEL} cannot be created ({error}). Try `modprobe vxlan`");
                io::Error::new(error.kind(), what)
            })?,
        };
        self.state = State::Present { tunnel: tunnel.clone(), index, activated: None };
        Ok(())
    }

    fn create(&mut self, tunnel: &Tunnel) -> io::Result<u32> {
        let local = match tunnel.own.address {
            IpAddr::V4(address) => InfoVxlan::Local(address),
            IpAddr::V6(address) => InfoVxlan::Local6(address),
        };
        let settings =
            vec![InfoVxlan::Id(VNI), local, InfoVxlan::Port(tunnel.port), InfoVxlan::Learning(false)];
        let mut message = LinkMessage::default();
        message.attributes = vec![
            LinkAttribute::IfName(TUNNEL.to_owned()),
            LinkAttribute::Address(tunnel.own.mac().into()),
            LinkAttribute::Mtu(MTU),
            LinkAttribute::LinkInfo(vec![
                LinkInfo::Kind(InfoKind::Vxlan),
                LinkInfo::Data(InfoData::Vxlan(settings)),
            ]),
        ];
        self.kernel.request(RouteNetlinkMessage::NewLink(message), NLM_F_CREATE | NLM_F_EXCL)?;
        let index = sys::interface_index(TUNNEL)?;
        // Even a loose reverse-path check drops all IPv4 packets on a link without an address, and `dup` ignores a next
        // hop to which there is no route.
        let mut address = exact_address(index, tunnel_hop(tunnel.own.number, [0; 4].into()));
        (address.header.prefix_len, address.header.scope) = (16, AddressScope::Host);
        self.kernel.request(RouteNetlinkMessage::NewAddress(address), NLM_F_CREATE)?;
        // The alias comes last, because it marks the link as complete.
        self.kernel.prepare_tunnel(index, tunnel.alias())?;
        Ok(index)
    }

    /// Brings the prepared link up, and writes the entries of the other members.
    pub(super) fn activate(&mut self) -> io::Result<()> {
        let State::Present { tunnel, index, activated } = &mut self.state else { return Ok(()) };
        if activated.is_some_and(|at| at.elapsed() < REFRESH) {
            return Ok(());
        }
        self.kernel.switch(*index, true).map_err(|error| {
            let what = format!("the tunnel cannot open UDP port {}: {error}", tunnel.port);
            io::Error::new(error.kind(), what)
        })?;
        for other in tunnel.reachable() {
            let entries = [
                (AddressFamily::Bridge, other.address),
                (AddressFamily::Inet, tunnel_hop(other.number, [0; 4].into())),
                (AddressFamily::Inet6, tunnel_hop(other.number, [0; 16].into())),
            ];
            for (family, address) in entries {
                let entry =
                    RouteNetlinkMessage::NewNeighbour(neighbour(*index, family, address, other.mac().into()));
                match self.kernel.request(entry, NLM_F_CREATE | NLM_F_REPLACE) {
                    // This host has no IPv6.
                    Err(_) if family == AddressFamily::Inet6 && !has_ipv6() => {}
                    done => done?,
                }
            }
        }
        *activated = Some(Instant::now());
        Ok(())
    }
}

fn has_ipv6() -> bool {
    std::path::Path::new("/proc/net/if_inet6").exists()
}

/// A permanent neighbour entry, or with the family `Bridge` an entry of the link's forwarding database.
fn neighbour(index: u32, family: AddressFamily, address: IpAddr, mac: Vec<u8>) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = family;
    message.header.ifindex = index;
    message.header.state = NeighbourState::Permanent;
    if family == AddressFamily::Bridge {
        message.header.flags = NeighbourFlags::Own;
    }
    let address = match address {
        IpAddr::V4(address) => NeighbourAddress::Inet(address),
        IpAddr::V6(address) => NeighbourAddress::Inet6(address),
    };
    message.attributes =
        vec![NeighbourAttribute::Destination(address), NeighbourAttribute::LinkLayerAddress(mac)];
    message
}

/// Deletes the link, if there is one.
pub(super) fn delete_link() -> io::Result<()> {
    sys::interface_index(TUNNEL).map_or(Ok(()), |index| Rtnetlink::open()?.delete(index))
}

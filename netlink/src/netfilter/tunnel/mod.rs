//! The VXLAN link between nodes whose network does not carry the clients' packets from one to the other. One link carries
//! both families, and its UDP source ports spread over a receiver's queues.
//!
//! A member's MAC and next hops on the link derive from its number. The entries are static, so the link learns nothing
//! and floods nothing.

mod probe;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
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
use crate::wire::Mac;
pub use probe::TunnelProbe;

/// One of the tunnels. They share the UDP port, and differ in their ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overlay {
    /// The name of the link.
    pub name: &'static str,
    /// The VXLAN network identifier.
    pub(super) vni: u8,
}

/// The tunnel of spread addresses, between nodes in different subnets.
pub const SPREAD: Overlay = Overlay { name: "cygnet-vx", vni: 199 };
/// The tunnel of planned moves, behind switch ports that filter source addresses.
pub const MOVES: Overlay = Overlay { name: "cygnet-mv", vni: 198 };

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

impl Overlay {
    /// The next hop to a member, in the family of `like`. It is in no packet, and only selects a neighbour entry. The IPv4
    /// address is from the reserved 240.0.0.0/4, so that it hides no real host.
    #[must_use]
    pub fn hop(self, number: u16, like: IpAddr) -> IpAddr {
        match like {
            IpAddr::V4(_) => self.ipv4_hop(number).into(),
            IpAddr::V6(_) => Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, self.vni.into(), number).into(),
        }
    }

    fn ipv4_hop(self, number: u16) -> Ipv4Addr {
        let [high, low] = number.to_be_bytes();
        Ipv4Addr::new(240, self.vni, high, low)
    }

    /// A member's MAC on the link.
    pub(super) fn mac(self, number: u16) -> Mac {
        let [high, low] = number.to_be_bytes();
        Mac([0x02, self.vni, 0, 0, high, low])
    }

    /// Deletes the link, if there is one.
    pub(super) fn delete_link(self) -> io::Result<()> {
        sys::interface_index(self.name).map_or(Ok(()), |index| Rtnetlink::open()?.delete(index))
    }
}

impl Member {
    /// The number of the node with this ID. IDs count up from 1, so two members do not have the same one.
    #[must_use]
    pub fn number_of(node: u64) -> u16 {
        u16::try_from(node.saturating_sub(1) % 65_000).map_or(1, |number| number + 1)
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
    overlay: Overlay,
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
    pub(super) fn open(overlay: Overlay) -> io::Result<Self> {
        Ok(Self { overlay, kernel: Rtnetlink::open()?, state: State::Unknown })
    }

    /// Creates or deletes the link. A new link is down, so its port is closed. A matching one of an earlier process stays.
    pub(super) fn prepare(&mut self, wanted: Option<&Tunnel>) -> io::Result<()> {
        match (&self.state, wanted) {
            (State::Absent, None) => return Ok(()),
            (State::Present { tunnel, index, .. }, Some(wanted))
                if tunnel == wanted && sys::interface_index(self.overlay.name).ok() == Some(*index) =>
            {
                return Ok(());
            }
            _ => self.state = State::Unknown,
        }
        let Some(tunnel) = wanted else {
            self.overlay.delete_link()?;
            self.state = State::Absent;
            return Ok(());
        };
        let found = self
            .kernel
            .links()?
            .into_iter()
            .find(|link| link.name == self.overlay.name && link.alias == tunnel.alias());
        let index = match found {
            Some(link) => link.index,
            None => self.overlay.delete_link().and_then(|()| self.create(tunnel)).map_err(|error| {
                let name = self.overlay.name;
                let what = format!("the link {name} cannot be created ({error}). Try `modprobe vxlan`");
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
        let settings = vec![
            InfoVxlan::Id(self.overlay.vni.into()),
            local,
            InfoVxlan::Port(tunnel.port),
            InfoVxlan::Learning(false),
        ];
        let mut message = LinkMessage::default();
        message.attributes = vec![
            LinkAttribute::IfName(self.overlay.name.to_owned()),
            LinkAttribute::Address(self.overlay.mac(tunnel.own.number).0.into()),
            LinkAttribute::Mtu(MTU),
            LinkAttribute::LinkInfo(vec![
                LinkInfo::Kind(InfoKind::Vxlan),
                LinkInfo::Data(InfoData::Vxlan(settings)),
            ]),
        ];
        self.kernel.request(RouteNetlinkMessage::NewLink(message), NLM_F_CREATE | NLM_F_EXCL)?;
        let index = sys::interface_index(self.overlay.name)?;
        // Even a loose reverse-path check drops all IPv4 packets on a link without an address, and `dup` ignores a next
        // hop to which there is no route.
        let mut address = exact_address(index, self.overlay.hop(tunnel.own.number, [0; 4].into()));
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
                (AddressFamily::Inet, self.overlay.hop(other.number, [0; 4].into())),
                (AddressFamily::Inet6, self.overlay.hop(other.number, [0; 16].into())),
            ];
            for (family, address) in entries {
                let entry = RouteNetlinkMessage::NewNeighbour(neighbour(
                    *index,
                    family,
                    address,
                    self.overlay.mac(other.number).0.into(),
                ));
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

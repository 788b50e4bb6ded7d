//! A snapshot of the kernel's network configuration, as plain data.

use std::net::IpAddr;

use crate::wire::Mac;

/// Links, addresses and routes at one moment, in the kernel's order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// All interfaces.
    pub links: Vec<Link>,
    /// All addresses of these interfaces.
    pub addresses: Vec<Address>,
    /// The routes of the main table; a route over several next hops appears once for each.
    pub routes: Vec<Route>,
    /// Some entries were left out ([`super::ROUTES_MAX`], [`super::LINKS_MAX`]).
    pub truncated: bool,
}

/// A network interface.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Link {
    /// The interface's index; a deleted and recreated interface gets a new one.
    pub index: u32,
    /// The interface's name.
    pub name: String,
    /// Alternative names (`altname` in `ip link`).
    pub other_names: Vec<String>,
    /// The MAC; zero if it has none.
    pub mac: Mac,
    /// Administratively up, and with a carrier.
    pub up: bool,
    /// Administratively up.
    pub enabled: bool,
    /// The MTU, bytes.
    pub mtu: u32,
    /// An Ethernet link, which has MACs and ARP.
    pub is_ethernet: bool,
    /// The interface does not use ARP (IFF_NOARP), like a dummy.
    pub has_no_arp: bool,
    /// The index of the interface below.
    pub parent: Option<u32>,
    /// The interface is a macvlan.
    pub is_macvlan: bool,
    /// The alias that its owner gave it (IFLA_IFALIAS); mostly empty.
    pub alias: String,
    /// The ARP settings.
    pub arp: Arp,
    /// Packets that have come to it, without those that the driver counts as multicast.
    pub received: u64,
}

/// An address of an interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// The interface's index.
    pub interface: u32,
    /// The address of this host.
    pub address: IpAddr,
    /// The length of the prefix, bits.
    pub prefix: u8,
    /// The remote end of a point-to-point address, to which the prefix then applies.
    pub peer: Option<IpAddr>,
    /// The kernel does not use the address yet, or never will: duplicate detection runs or has found a
    /// duplicate.
    pub tentative: bool,
    /// Not for new connections, because its preferred lifetime is over.
    pub deprecated: bool,
    /// An IPv6 privacy address, which is replaced after some time. Never true for IPv4.
    pub temporary: bool,
    /// Valid beyond this link and this host, according to its scope.
    pub global: bool,
    /// Added by Cygnet.
    pub ours: bool,
}

/// The action of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteKind {
    /// Forwards the packet.
    Unicast,
    /// Refuses or drops it (`unreachable`, `blackhole`, `prohibit`).
    Reject,
}

/// A route of the main table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The destination network.
    pub destination: IpAddr,
    /// Length of the destination's prefix, bits; 0 is the default route.
    pub prefix: u8,
    /// The next router; `None` if the destination is on the link.
    pub gateway: Option<IpAddr>,
    /// The interface's index; 0 for [`RouteKind::Reject`].
    pub interface: u32,
    /// The route's preferred source address.
    pub preferred_source: Option<IpAddr>,
    /// Of routes with equal prefixes the lowest metric wins.
    pub metric: u32,
    /// The effect on packets.
    pub kind: RouteKind,
}

/// How the kernel treats ARP on an interface (Documentation/networking/ip-sysctl.rst).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Arp {
    /// `arp_ignore`: the addresses for which the interface answers ARP.
    pub ignore: u32,
    /// `arp_announce`: the source address of its requests.
    pub announce: u32,
}

impl Link {
    /// Whether this is one of the interface's names.
    pub fn is_called(&self, name: &str) -> bool {
        self.name == name || self.other_names.iter().any(|other| other == name)
    }
}

impl Snapshot {
    /// The interface with this name, which may be an alternative one.
    pub fn link(&self, name: &str) -> Option<&Link> {
        self.links.iter().find(|link| link.is_called(name))
    }

    /// The interface with this index.
    pub fn link_at(&self, index: u32) -> Option<&Link> {
        self.links.iter().find(|link| link.index == index)
    }
}

//! The settings of a virtual router. The configuration produces them, and the elections and `spread` act on them.

pub mod auth;
mod changes;
mod drain;
mod route;
pub mod spread;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use cygnet_netlink::network::virtual_mac;
use cygnet_netlink::wire::Mac;
use cygnet_netlink::wire::vrrp::ChecksumForm;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use auth::AuthSettings;
pub use drain::{AtDeadline, DrainPolicy, LeftView};
pub use route::{RouteView, VirtualRoute};
use spread::{Ports, SpreadSettings};

/// Priority of the address owner (RFC 9568 section 6.1); it preempts always.
pub const PRIORITY_OWNER: u8 = 255;
/// The largest advskew of CARP that is not a bow-out.
pub const ADVSKEW_MAX: u8 = 254;
/// Addresses of one virtual router (RFC 9568 section 5.2.5), if the interface takes packets that are long enough.
pub const ADDRESSES_MAX: usize = 255;
/// The default priority (RFC 9568 section 5.2.4).
pub const DEFAULT_PRIORITY: u8 = 100;
/// The default advertisement interval (RFC 9568 section 6.1).
pub const DEFAULT_INTERVAL: Duration = Duration::from_secs(1);
/// The default interval of announcements in normal operation. It bounds how long a host can keep a wrong MAC.
pub const DEFAULT_ANNOUNCE_INTERVAL: Duration = Duration::from_secs(60);
/// Unicast peers may be beyond routers, as keepalived has it.
pub const MIN_TTL: u8 = 1;
/// Maximum addresses listed in a line of text.
const SHOWN_MAX: usize = 3;

/// Another node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerNode {
    /// The node ID.
    pub id: u64,
    /// The node's name.
    pub name: String,
}

/// The protocol that decides who holds the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// VRRP version 2 (RFC 3768).
    Vrrp2,
    /// VRRP version 3 (RFC 9568).
    Vrrp3,
    /// CARP version 2 (OpenBSD, FreeBSD, ucarp).
    Carp,
}

/// Which program moves the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Cygnet takes part in the election and adds and removes the address.
    Hold,
    /// Another daemon (keepalived, ucarp) does; Cygnet watches and never touches the address.
    Watch,
}

/// One virtual router (VRRP) or virtual host (CARP) as this node is to treat it: addresses that move together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VipSettings {
    /// The name in the configuration.
    pub name: String,
    /// The virtual addresses, in the order in which they are advertised; at least one, and of one family but with CARP. Held as /32
    /// or /128, so that the kernel never picks one as a source.
    pub addresses: Vec<IpAddr>,
    /// Further addresses, of either family, that move with these and are in no advertisement.
    pub unadvertised: Vec<IpAddr>,
    /// The prefix lengths of the addresses that have one. The holder has a route to each of these networks.
    pub prefixes: BTreeMap<IpAddr, u8>,
    /// The routes that the holder has.
    pub routes: Vec<VirtualRoute>,
    /// The interface of the advertisements on this node, and of the addresses unless `interfaces` names another.
    pub interface: String,
    /// The interfaces of single addresses, and of the routes to a destination. Entries may be unused.
    pub interfaces: BTreeMap<IpNet, String>,
    /// Further interfaces that must be up for this node to hold the addresses.
    pub track_interfaces: Vec<String>,
    /// The interval at which the holder repeats its announcements.
    pub announce_interval: Duration,
    /// Whether the holder probes for other machines that have the addresses.
    pub probes: bool,
    /// VRID or vhid, 1..=255.
    pub id: u8,
    /// The protocol.
    pub protocol: Protocol,
    /// Hold or watch.
    pub mode: Mode,
    /// Priority of this node, 1..=254 (255 = owner). Higher is preferred.
    pub priority: u8,
    /// Advertisement interval; VRRPv3 counts in centiseconds, 10 ms ..= 40.95 s.
    pub interval: Duration,
    /// Whether this node takes the address from a living node of lower priority.
    pub preempt: bool,
    /// How long such a node must advertise before it is preempted.
    pub preempt_delay: Duration,
    /// CARP: the key that signs the adverts; needed to hold. VRRPv2: sent and expected in plain text. VRRPv3 has
    /// none.
    pub password: Option<String>,
    /// VRRP: the signing of adverts. With `None` ours are unsigned, and received signatures are ignored.
    pub auth: Option<AuthSettings>,
    /// VRRPv3 over IPv4: the checksum form to send; `None`: that of the last received advert. Both forms are
    /// accepted.
    pub checksum: Option<ChecksumForm>,
    /// The unicast peers; empty for multicast. Adverts go to each that is not this node, and only theirs are
    /// accepted. One that is an address of this node is the source.
    pub peers: Vec<IpAddr>,
    /// Adverts of a peer with a lower TTL or hop limit are discarded; 1: none.
    pub min_ttl: u8,
    /// How long connections may go on through this node after the address was moved.
    pub drain_policy: DrainPolicy,
    /// The sync group, whose members always have the same role on a node; `None`: the router moves alone.
    pub sync_group: Option<String>,
    /// Whether to use the virtual router's MAC (RFC 9568 section 7.3), on a link of its own, instead of the
    /// interface's.
    pub virtual_mac: bool,
    /// Set with `spread` or `routed`: every node has the addresses, on its loopback or its routed link.
    pub spread: Option<SpreadSettings>,
    /// A routing daemon announces the addresses, and they are never on `interface`.
    pub routed: bool,
    /// The ports of the services. Also set without `spread`, whose connections go on after it is switched off.
    pub ports: Ports,
}

impl VipSettings {
    /// With the defaults of the configuration: held, priority 100, an advert every second, preempting, no password.
    pub fn new(
        name: impl Into<String>,
        interface: impl Into<String>,
        protocol: Protocol,
        id: u8,
        addresses: Vec<IpAddr>,
    ) -> Self {
        Self {
            name: name.into(),
            addresses,
            unadvertised: Vec::new(),
            prefixes: BTreeMap::new(),
            routes: Vec::new(),
            interface: interface.into(),
            interfaces: BTreeMap::new(),
            track_interfaces: Vec::new(),
            announce_interval: DEFAULT_ANNOUNCE_INTERVAL,
            probes: true,
            id,
            protocol,
            mode: Mode::Hold,
            priority: DEFAULT_PRIORITY,
            interval: DEFAULT_INTERVAL,
            preempt: true,
            preempt_delay: Duration::ZERO,
            password: None,
            auth: None,
            checksum: None,
            peers: Vec::new(),
            min_ttl: MIN_TTL,
            drain_policy: DrainPolicy::default(),
            sync_group: None,
            virtual_mac: false,
            spread: None,
            routed: false,
            ports: Ports::default(),
        }
    }

    /// The advertised addresses, followed by the others.
    pub fn all_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses.iter().chain(&self.unadvertised).copied()
    }

    /// Whether this is one of the router's addresses, advertised or not.
    #[must_use]
    pub fn has_address(&self, address: IpAddr) -> bool {
        self.addresses.contains(&address) || self.unadvertised.contains(&address)
    }

    /// The interface on which this node holds an address.
    #[must_use]
    pub fn interface_of(&self, address: IpAddr) -> &str {
        self.interfaces.get(&address.into()).unwrap_or(&self.interface)
    }

    /// The addresses that are on another interface than the advertisements, with that interface.
    #[must_use]
    pub fn addresses_elsewhere(&self) -> BTreeMap<IpAddr, String> {
        let placed = self.all_addresses().map(|address| (address, self.interface_of(address)));
        placed
            .filter(|(_, name)| *name != self.interface)
            .map(|(address, name)| (address, name.to_owned()))
            .collect()
    }

    /// The interfaces that the holder needs besides that of the advertisements: those of addresses and routes, and the
    /// tracked ones.
    #[must_use]
    pub fn other_interfaces(&self) -> BTreeSet<&str> {
        let used = self.all_addresses().map(IpNet::from).chain(self.routes.iter().map(|route| route.to));
        let named = used.filter_map(|key| self.interfaces.get(&key)).chain(&self.track_interfaces);
        named.filter(|name| **name != self.interface).map(String::as_str).collect()
    }

    /// The networks of the addresses that have a prefix length, each with its address.
    pub fn networks(&self) -> impl Iterator<Item = IpNet> {
        self.all_addresses().filter_map(|address| IpNet::new(address, *self.prefixes.get(&address)?).ok())
    }

    /// Whether an address is on the interface of the advertisements, and in a family that they are sent over.
    #[must_use]
    pub fn shares_advert_link(&self, address: IpAddr) -> bool {
        self.interface_of(address) == self.interface
            && families(&self.addresses).any(|is_ipv4| is_ipv4 == address.is_ipv4())
    }

    /// Whether both routers would receive each other's advertisements as their own. An ID is valid within one network
    /// and one family (RFC 9568 section 1.2).
    #[must_use]
    pub fn shares_id_with(&self, other: &Self) -> bool {
        let identity = |vip: &Self| (vip.id, vip.protocol == Protocol::Carp);
        identity(self) == identity(other)
            && self.interface == other.interface
            && families(&self.addresses).any(|family| families(&other.addresses).any(|other| other == family))
    }

    /// Whether the router advertises over IPv4. With both families (CARP), the IPv4 source identifies a host.
    #[must_use]
    pub fn is_ipv4(&self) -> bool {
        families(&self.addresses).next().unwrap_or(true)
    }

    /// The MAC of the virtual router, if it has one of its own.
    #[must_use]
    pub fn mac(&self) -> Option<Mac> {
        self.virtual_mac.then(|| virtual_mac::mac_of(self.id, self.is_ipv4()))
    }

    /// The virtual MAC of one address. It serves one family on one link; other addresses have the MAC of their interface.
    #[must_use]
    pub fn mac_of(&self, address: IpAddr) -> Option<Mac> {
        self.mac().filter(|_| self.shares_advert_link(address))
    }

    /// Whether the router has addresses of both families, and advertises over both.
    #[must_use]
    pub fn has_both_families(&self) -> bool {
        families(&self.addresses).count() > 1
    }
}

/// The families over which a virtual router with these addresses is advertised: true for IPv4, which comes first.
/// OpenBSD and FreeBSD expect adverts over each family of a vhid, and take silence over one for a dead holder.
pub fn families(addresses: &[IpAddr]) -> impl Iterator<Item = bool> {
    let has = |is_ipv4: &bool| addresses.iter().any(|address| address.is_ipv4() == *is_ipv4);
    [true, false].into_iter().filter(has)
}

/// Several addresses in a line of text: the first few, and how many more.
#[must_use]
pub fn shown(addresses: &[IpAddr]) -> String {
    let (first, more) = addresses.split_at(addresses.len().min(SHOWN_MAX));
    let first: Vec<String> = first.iter().map(IpAddr::to_string).collect();
    let first = first.join(", ");
    if more.is_empty() { first } else { format!("{first} and {} more", more.len()) }
}

//! Virtual addresses: the election ([`speaker`]), the observer ([`watch`]), the role of this node ([`holder`]), and the
//! [`driver`] that owns sockets and clock.
//!
//! Settings go in, [`VipView`]s come out; both are plain data.
//!
//! An advertisement takes this path:
//!
//! 1. `cygnet_netlink::sockets::capture` receives protocol 112, and the ARP and neighbour advertisements that claim one of the addresses.
//! 2. [`watch`] verifies the signature, tracks the holder, and names rivals, replays and junk. Only a packet that passes every
//!    check reaches an election or moves a timer; the others are counted.
//! 3. [`speaker`] runs the election of RFC 9568 section 6.4, or of CARP.
//! 4. [`holder`] derives the node's role from it, from readiness and from the link. `group` gives a sync group one role.
//! 5. `station` turns the roles of all routers into orders. It never waits: the result of a change in the kernel is an input.
//! 6. [`driver`] carries the orders out. It changes addresses on a second thread, and notifies the guard before it adds one.
//!
//! Over their own links (`peers`) the nodes of a cluster also hand addresses over, and yield to a node that can serve more
//! ([`ranking`]). Without those links the protocol decides alone.

mod assignment;
pub mod auth;
pub mod driver;
pub mod group;
pub mod holder;
pub mod peers;
pub mod ranking;
mod route;
pub mod speaker;
pub mod station;
mod takeover;
pub mod transfer;
pub mod watch;
mod wire_view;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use cygnet_netlink::wire::vrrp::ChecksumForm;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::spread::{Ports, SpreadSettings, SpreadView};
pub use assignment::{Assignment, Delivery};
use auth::AuthSettings;
use ranking::RankingView;
pub use route::{RouteView, VirtualRoute};
pub use takeover::{Blocker, Conflict, Shortfall, TakeoverView};
use transfer::{AtDeadline, DrainPolicy};
pub use wire_view::{AnomalyView, ClaimantView, WireView};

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

/// The role of this node for one virtual address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Not taking part: starting, stopped, interface missing or down (RFC 9568 "Initialize").
    Down,
    /// Ready to take over (RFC 9568 "Backup").
    Standby,
    /// Holding the address (RFC 9568 "Active").
    Active,
}

impl Role {
    /// The role's stable name.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Standby => "standby",
            Self::Active => "active",
        }
    }

    /// The end of a sentence about a node in this role.
    const fn describe(self) -> &'static str {
        match self {
            Self::Down => "is out of the election",
            Self::Standby => "is a standby",
            Self::Active => "is active",
        }
    }
}

/// This node's view of one virtual address, for status, CLI and tests. Times are ages in milliseconds, so that the
/// view means the same wherever it is read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VipView {
    /// The name in the configuration.
    pub name: String,
    /// The virtual address; of several, the first.
    pub address: IpAddr,
    /// All of them in the order of the configuration, the unadvertised ones last.
    #[serde(default)]
    pub addresses: Vec<IpAddr>,
    /// The interface of the advertisements, and of the addresses that are not in `interfaces`.
    pub interface: String,
    /// The addresses that are on another interface, with that interface.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub interfaces: BTreeMap<IpAddr, String>,
    /// The routes that this node needs for the addresses now.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<RouteView>,
    /// Protocol, mode and identifier.
    pub protocol: Protocol,
    /// Hold or watch.
    pub mode: Mode,
    /// VRID or vhid.
    pub id: u8,
    /// The MAC of the virtual router, where it has one of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub virtual_mac: Option<String>,
    /// The router's sync group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sync_group: Option<String>,
    /// This node's role. In watch mode: `Active` when the address is on our interface, else `Standby`.
    pub role: Role,
    /// The reason for the role, in one line.
    pub reason: String,
    /// Time since the role began, ms.
    pub role_age_ms: u64,
    /// This node's priority.
    pub priority: u8,
    /// The source address of the active router, which may be our own; `None` if no router advertises.
    pub holder: Option<IpAddr>,
    /// The holder's priority (VRRP) or advskew (CARP).
    pub holder_priority: Option<u8>,
    /// Age of the holder's last valid advertisement, ms.
    pub holder_heard_ms: Option<u64>,
    /// The sources of the routers that claim the address at the same time, if there are several.
    pub rivals: Vec<IpAddr>,
    /// Whether the kernel has all addresses on the interface, apart from [`TakeoverView::unheld`].
    pub address_present: bool,
    /// Valid advertisements received since start.
    pub adverts_heard: u64,
    /// Advertisements sent since start.
    pub adverts_sent: u64,
    /// Discarded packets, by reason, in alphabetical order.
    pub discarded: Vec<(String, u64)>,
    /// Further observations of the watcher.
    #[serde(default)]
    pub wire: WireView,
    /// The connections and rules that remain after moves.
    #[serde(default)]
    pub moved: MovedView,
    /// Virtual addresses that are on this node without having been put there by this program, which does not remove
    /// them. While another node holds the address both answer ARP or NDP for it; on the active node they stay behind
    /// when the address moves.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub strays: Vec<holder::Stray>,
    /// The results of the rehearsal, and the other machines that respond for the addresses.
    #[serde(default, skip_serializing_if = "TakeoverView::is_empty")]
    pub takeover: TakeoverView,
    /// The nodes that serve a spread or routed address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spread: Option<SpreadView>,
    /// How this node compares with the others.
    #[serde(default, skip_serializing_if = "RankingView::is_empty")]
    pub ranking: RankingView,
    /// Not part of the API.
    #[serde(skip)]
    pub peer_terms: PeerTerms,
    /// The signs of the end of a split: see [`driver::VipHandle::delay_reclaim`]. Not part of the API.
    #[serde(skip)]
    pub split_ends: u32,
}

/// The times in which other nodes hold an address, and so may reset the clients of this one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerTerms {
    /// Grows whenever such a time has ended, or may have.
    pub ended: u32,
    /// Another node reports that it holds the address now.
    pub is_current: bool,
}

impl VipView {
    /// The parts that tasks wait for.
    fn progress(&self) -> impl PartialEq {
        (&self.name, self.role, self.address_present, self.split_ends, &self.moved, &self.spread)
    }

    /// Whether this node gets new clients of the address.
    #[must_use]
    pub fn gets_clients(&self) -> bool {
        self.role == Role::Active || self.spread.as_ref().is_some_and(SpreadView::serves_here)
    }

    /// The interface of the advertisements, followed by the other interfaces that have addresses.
    #[must_use]
    pub fn all_interfaces(&self) -> Vec<String> {
        let others: BTreeSet<&String> = self.interfaces.values().collect();
        std::iter::once(&self.interface).chain(others).cloned().collect()
    }
}

/// Connections of a virtual address that a move has left on another node than the address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedView {
    /// The address has moved unplanned, and the list of our connections is still being sent to the new holder.
    #[serde(default)]
    pub under_way: bool,
    /// The connections that continue here although the address has moved.
    pub left: Option<LeftView>,
    /// The connections of another node whose packets this one forwards.
    pub sends_on: Option<SendsOnView>,
    /// The router's chains in nf_tables, as nft names them: family, table, chain.
    pub rules: Vec<String>,
}

impl MovedView {
    /// The number of connections that would be lost without this node; `None` if all moves are complete. A move
    /// without connections is complete when no neighbour can have the old holder's MAC cached.
    #[must_use]
    pub fn connections(&self) -> Option<usize> {
        let left = self.left.as_ref().map(|left| left.left);
        let sends_on = self.sends_on.as_ref().map(|sends_on| sends_on.connections);
        left.into_iter().chain(sends_on).reduce(|left, sends_on| left + sends_on)
    }
}

/// Connections that go on here although the address has moved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftView {
    /// The node that has the address, and forwards their packets.
    pub through: String,
    /// Since the move, ms.
    pub since_ms: u64,
    /// The number of connections at the move.
    pub of: usize,
    /// The number of remaining connections, updated every second.
    pub left: usize,
    /// Until the deadline, ms; 0: it is over; `None`: there is none.
    pub deadline_ms: Option<u64>,
    /// The action at the deadline.
    pub at_deadline: AtDeadline,
    /// The number of connections closed at the deadline.
    pub closed: usize,
}

/// Connections of another node whose packets this one forwards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendsOnView {
    /// The node that serves the connections.
    pub to: String,
    /// The number of connections that it reports.
    pub connections: usize,
    /// Since the move was begun, ms.
    pub since_ms: u64,
}

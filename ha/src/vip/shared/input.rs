//! The inputs of the core.

#![allow(missing_docs, reason = "the names of most fields say it all")]

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::vip::{PeerNode, VipSettings};
use cygnet_netlink::guard::NoticeHash;
use cygnet_netlink::sockets::flows::Flow;
use cygnet_netlink::wire::{Mac, Message};

use super::planned_moves::MoveRequest;
use super::saved_move::SavedMove;
use crate::spread::Location;
use crate::spread::report::Report;
use crate::vip::assignment::Assignment;
use crate::vip::holder::{AdvertInterface, Link, Presence, Stray};
use crate::vip::peers::message::PeerMessage;
use crate::vip::peers::move_message::Hop;
use crate::vip::ranking::fitness::Fitness;
use crate::vip::takeover::Blocker;
use crate::vip::watch::WatchEvent;

/// Identifies a virtual router within this process. A later router of the same name gets a new ID.
pub type RouterId = u64;

/// Whether this node can serve, and why not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readiness {
    pub ready: bool,
    pub reason: String,
    /// See [`crate::vip::driver::VipHandle::delay_reclaim`].
    pub delays_reclaim: bool,
    /// See [`crate::vip::driver::VipHandle::set_filtered`].
    pub filtered: BTreeSet<String>,
    /// The addresses that hooks assign, by name.
    pub assignments: BTreeMap<String, Assignment>,
    /// The peers whose link works in one direction only. Their status may arrive, but no planned move with them succeeds.
    pub one_way_peers: BTreeSet<u64>,
}

/// The state of a virtual router's interface.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InterfaceState {
    pub adverts: AdvertInterface,
    /// This node's address on the interface in the other family, if the router has addresses of both: the source of
    /// its adverts over IPv6, and the next hop of a move for an interface without an address of this node.
    pub second_source: Option<IpAddr>,
    /// The MAC of the interface.
    pub mac: Mac,
    /// The MACs of the other interfaces that the router needs.
    pub other_macs: Vec<Mac>,
    /// The addresses for which the holder looks for conflicts.
    pub probed: BTreeSet<IpAddr>,
    /// The state of the other interfaces that the router needs.
    pub other_links: Vec<(String, Link)>,
    /// This node on the links of the addresses that do not share the link of the adverts.
    pub hops: Vec<Hop>,
    /// Where this node takes the packets of a spread address from the other nodes.
    pub location: Location,
    /// The own address that this node lacks for that.
    pub missing_hop: Option<String>,
}

/// Connections of a virtual router.
#[derive(Clone, Debug)]
pub struct Listed {
    /// The sorted flows, and the number beyond the list's limit.
    pub list: Result<(Vec<Flow>, usize), String>,
    /// How many were closed before, if any were to be.
    pub closed: Option<Result<usize, String>>,
    /// The traffic of each UDP flow in the list.
    pub udp: BTreeMap<Flow, UdpTraffic>,
}

impl Listed {
    /// A list of connections, or the reason why there is none.
    #[must_use]
    pub fn of(list: Result<(Vec<Flow>, usize), String>) -> Self {
        Self { list, closed: None, udp: BTreeMap::new() }
    }
}

/// What the proxy has seen of a UDP flow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UdpTraffic {
    /// The number of datagrams from the client.
    pub requests: u32,
    /// The number of the latest response, if the kernel has refused to send it.
    pub refused_response: Option<u32>,
}

/// An input for the core. One with a router is for that router alone.
#[derive(Clone, Debug)]
pub enum Input {
    /// Runs the timers. Send it after all other pending inputs.
    Time,
    /// These virtual routers are configured, all of which the driver supports.
    Configure(Vec<VipSettings>),
    /// Whether this node can serve.
    Ready(Readiness),
    /// The other nodes of the cluster.
    Cluster(Vec<PeerNode>),
    /// Identifies the death notice that this node's guard will send.
    NoticeHash(Vec<u8>),
    /// The results of this node's checks.
    Fitness(Fitness),
    /// The peers that the tunnel of moves reaches.
    Tunnel(BTreeSet<u64>),
    /// Whether the interfaces of all cluster links are down.
    CutOff(bool),
    /// Why connections cannot survive a move; empty if they can.
    CanKeepConnections { why_not: String },
    /// Some neighbours may have missed the announcements of the held addresses.
    Announce,
    /// An operator has closed UDP flows.
    FlowsClosed,
    /// The time of day was set.
    ClockSet,
    /// This process did not run for this long, and its guard has taken the addresses away, or may have.
    Frozen(Duration),
    /// A peer's message.
    PeerMessage { from: u64, message: Box<PeerMessage> },
    /// A message could not be queued for one peer, or for all of them.
    MessageNotSent { to: Option<u64>, message: Box<PeerMessage> },
    /// A guard has reported the death of the process that this value identifies.
    DeathNotice(NoticeHash),
    /// A request to move addresses to a peer. The reply is [`super::Order::Reply`].
    Move { ticket: u64, request: MoveRequest },
    /// The moves that the predecessor process has left. Send it just before [`Input::PredecessorEnded`].
    InheritMoves(Vec<SavedMove>),
    /// The predecessor process has released its addresses, or has died.
    PredecessorEnded,
    /// This program is being stopped.
    Stop,
    /// The result of [`super::Order::ResetConnections`].
    ConnectionsReset,
    /// The watcher of an interface has noticed something.
    Watched { interface: String, router: Option<RouterId>, event: WatchEvent },
    /// A valid advert was received.
    Advert { router: RouterId, source: IpAddr, message: Message },
    /// Another host claims an address by ARP or neighbour advertisement.
    Claimed { router: RouterId, address: IpAddr, mac: Mac },
    /// A response to [`super::Order::ProbeAddress`].
    AddressResponse { router: RouterId, address: IpAddr, mac: Mac },
    /// Another host responds to the probe for this node's own address.
    ProxyResponse(Mac),
    /// The MACs of this host's links.
    OwnMacs(Vec<Mac>),
    /// The steps of each router's takeover that would fail.
    Rehearsed(Vec<(RouterId, Vec<Blocker>)>),
    /// The current state of the interface, its addresses and its sockets.
    Interface { router: RouterId, interface: InterfaceState },
    /// The kernel's state of the addresses, in the order of the settings, and those that other programs have added.
    /// Not older than the last change. `packets`: the interface's count of received packets, without multicast.
    Addresses { router: RouterId, presences: Vec<Presence>, found: Vec<Stray>, packets: u64 },
    /// The result of [`super::Order::AddAddress`]: whether the address was new.
    Added { router: RouterId, address: IpAddr, result: Result<bool, String> },
    /// The result of [`super::Order::RemoveAddress`].
    Removed { router: RouterId, address: IpAddr, result: Result<bool, String> },
    /// An advert was sent.
    Sent(RouterId),
    /// An advert could not be sent.
    NotSent { router: RouterId, why: String },
    /// The result of this router's oldest pending [`super::Order::Rules`]: whether the new rules were added (for
    /// [`super::RuleChange::Activity`]: the flows), and the old ones removed.
    RulesChanged { router: RouterId, added: Result<Vec<Flow>, String>, removed: Result<(), String> },
    /// The result of [`super::Order::List`].
    Listed { router: RouterId, move_id: Option<u64>, listed: Listed },
    /// The result of [`super::Order::Spread`].
    SpreadApplied(Result<(), String>),
    /// The result of [`super::Order::ListSpread`].
    SpreadListed { vip: String, listed: Listed },
    /// The network has delivered packets for this spread address.
    SpreadPackets(String),
    /// A peer's report has arrived on the clients' network.
    Heartbeat { from: u64, report: Box<Report> },
    /// The rules of this peer have returned the probe of a heartbeat.
    Echo(u64),
    /// The nodes that do not respond through the tunnel.
    Unreachable(BTreeSet<u64>),
    /// Whether this process is being replaced by a new one, which interrupts the links to the other nodes.
    Upgrading(bool),
}

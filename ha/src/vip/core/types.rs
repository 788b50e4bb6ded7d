//! The inputs and orders of the core.

#![allow(missing_docs, reason = "the names of most fields say it all")]

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::vip::{PeerNode, VipSettings};
use cygnet_netlink::guard::NoticeHash;
use cygnet_netlink::sockets::flows::Flow;
use cygnet_netlink::wire::{Mac, Message};

use super::handover::{MoveReply, MoveRequest};
use super::transfer::upgrade::SavedMove;
use crate::spread::report::Report;
use crate::spread::{Heartbeat, Layout, Location, LogState};
use crate::vip::holder::{self, Presence, Stray};
use crate::vip::moves::MoveRules;
use crate::vip::peers::message::PeerMessage;
use crate::vip::peers::move_message::Hop;
use crate::vip::ranking::{Backlogs, LostServices};
use crate::vip::watch::WatchEvent;
use crate::vip::{Assignment, Blocker};

/// Identifies a virtual router within this process. A later router of the same name gets a new ID.
pub type RouterId = u64;

/// Whether this node can serve, and why not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readiness {
    pub ready: bool,
    pub reason: String,
    /// Why no address may be handed over to this node yet, although it can serve; empty if one may.
    pub not_yet: String,
    /// Forwarded connections would break in a move, so the node neither preempts nor gives way to a preferred node.
    pub defers_preemption: bool,
    /// See [`crate::vip::driver::VipHandle::delay_reclaim`].
    pub delays_reclaim: bool,
    /// See [`crate::vip::driver::VipHandle::set_filtered`].
    pub filtered: BTreeSet<String>,
    /// The addresses that hooks assign, by name.
    pub assignments: BTreeMap<String, Assignment>,
    pub backlogs: Backlogs,
    pub log: LogState,
}

impl Readiness {
    /// Whether a priority alone may move an address to this node, or away from it.
    pub(super) fn allows_preemption(&self) -> bool {
        !self.defers_preemption && !self.backlogs.is_last_resort
    }
}

/// The state of a virtual router's interface.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InterfaceState {
    pub election: holder::AdvertInterface,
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
    pub other_links: Vec<(String, holder::Link)>,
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
    /// The services that this node cannot serve.
    Lost(LostServices),
    /// The peers that the tunnel of moves reaches.
    Tunnel(BTreeSet<u64>),
    /// Whether the interfaces of all cluster links are down.
    CutOff(bool),
    /// Why connections cannot survive a move; empty if they can.
    CanKeepConnections { why_not: String },
    /// Some neighbours may have missed the announcements of the held addresses.
    Announce,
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
    /// A request to hand addresses over. The reply is [`Order::Reply`].
    Move { ticket: u64, request: MoveRequest },
    /// The moves that the predecessor process has left. Send it just before [`Input::PredecessorEnded`].
    InheritMoves(Vec<SavedMove>),
    /// The predecessor process has released its addresses, or has died.
    PredecessorEnded,
    /// This program is being stopped.
    Stop,
    /// The result of [`Order::ResetConnections`].
    ConnectionsReset,
    /// The watcher of an interface has noticed something.
    Watched { interface: String, router: Option<RouterId>, event: WatchEvent },
    /// A valid advert was received.
    Advert { router: RouterId, source: IpAddr, message: Message },
    /// Another host claims an address by ARP or neighbour advertisement.
    Claimed { router: RouterId, address: IpAddr, mac: Mac },
    /// A response to [`Order::ProbeAddress`].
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
    /// The result of [`Order::AddAddress`]: whether the address was new.
    Added { router: RouterId, address: IpAddr, answer: Result<bool, String> },
    /// The result of [`Order::RemoveAddress`].
    Removed { router: RouterId, address: IpAddr, answer: Result<bool, String> },
    /// An advert was sent.
    Sent(RouterId),
    /// An advert could not be sent.
    NotSent { router: RouterId, why: String },
    /// The result of this router's oldest pending [`Order::Rules`]: whether the new rules were added (for
    /// [`Change::Reconnected`]: the flows), and the old ones removed.
    RulesChanged { router: RouterId, done: Result<Vec<Flow>, String>, undone: Result<(), String> },
    /// The result of [`Order::List`].
    Listed { router: RouterId, transfer: u64, listed: Listed },
    /// The result of [`Order::Spread`].
    SpreadApplied(Result<(), String>),
    /// The result of [`Order::ListSpread`].
    SpreadListed { vip: String, listed: Listed },
    /// The network has delivered packets for this spread address.
    SpreadPackets(String),
    /// A peer's report has arrived on the clients' network.
    Heartbeat { from: u64, report: Box<Report> },
    /// The rules of this peer have returned the probe of a heartbeat.
    Echo(u64),
    /// The nodes that do not respond through the tunnel.
    Unreachable(BTreeSet<u64>),
    /// Whether this process is handing over to a new one, which interrupts the links to the other nodes.
    Upgrading(bool),
}

impl Input {
    /// The virtual router that the input is for, if it is for one alone.
    pub(super) fn router(&self) -> Option<RouterId> {
        match self {
            Self::Claimed { router, .. }
            | Self::AddressResponse { router, .. }
            | Self::Interface { router, .. }
            | Self::Addresses { router, .. }
            | Self::Added { router, .. }
            | Self::Removed { router, .. }
            | Self::Sent(router)
            | Self::RulesChanged { router, .. }
            | Self::Listed { router, .. } => Some(*router),
            _ => None,
        }
    }
}

/// The other node of a move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Neighbour {
    /// The node's ID.
    pub id: u64,
    /// The packets take the tunnel instead of the links.
    pub is_tunnelled: bool,
    /// The node's address on the link of the adverts.
    pub address: IpAddr,
    /// The node's IPv6 address there, if it advertises over both families.
    pub second: Option<IpAddr>,
    pub mac: Mac,
    /// The node on the other links.
    pub hops: Vec<Hop>,
    /// The node reports that it cannot hold all addresses.
    pub lacks_addresses: bool,
}

/// The rules that a move needs in the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rules {
    pub before: MoveRules,
    /// The previous state may be incomplete.
    pub unsure: bool,
    pub wanted: MoveRules,
    /// Our own address on the link.
    pub own: Option<IpAddr>,
    /// The old holder, to which the listed connections are forwarded.
    pub giver: Option<Neighbour>,
    /// The new holder, to which new connections go.
    pub taker: Option<Neighbour>,
}

/// A change of the rules for the addresses of a virtual router.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds the new rules, then removes the others.
    Update(Rules),
    /// Changes the forwarded connections. If `own` is set, this node's own connections are excluded. A failure to list
    /// them fails the change with `Some(false)`, and is ignored with `Some(true)`.
    Flows { add: Vec<Flow>, remove: Vec<Flow>, own: Option<bool> },
    /// Changes nothing, and queries the flows whose clients have reconnected here.
    Reconnected,
    /// Resets are held back, or sent again.
    Resets { withhold: bool },
}

/// An order for the driver, or for the simulator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Order {
    /// Answered by [`Input::Added`].
    AddAddress { router: RouterId, address: IpAddr },
    /// Answered by [`Input::Removed`].
    RemoveAddress { router: RouterId, address: IpAddr },
    /// No router holds the address any more, so the guard can forget it.
    Release(IpAddr),
    /// One gratuitous ARP, or neighbour advertisement, for each address.
    Announce(RouterId),
    /// Probes for other machines with the address, and with `finds_proxies` for this node's own address too. Answered
    /// by [`Input::AddressResponse`] and [`Input::ProxyResponse`], if there are any.
    ProbeAddress { router: RouterId, address: IpAddr, finds_proxies: bool },
    /// Answered by [`Input::Sent`] or [`Input::NotSent`]. `claims`: switches may learn the virtual MAC from it.
    SendAdvert { router: RouterId, advert: Message, claims: bool },
    /// Answered by [`Input::Addresses`] for each router.
    RequestSnapshot,
    /// Reopens the sockets of a router whose adverts cannot be sent.
    Reopen(RouterId),
    /// Updates the resignation that the guard sends if this process is killed.
    RegisterResignation(RouterId),
    /// Records an event for the operator. `kind`: a stable name, or empty.
    Event { severity: Severity, subject: String, kind: &'static str, what: String, why: String },
    /// Sends a message to one peer, or to all. Only a failure has a result: [`Input::MessageNotSent`].
    SendMessage { to: Option<u64>, message: Box<PeerMessage> },
    /// The reply to [`Input::Move`].
    Reply { ticket: u64, reply: MoveReply },
    /// Answered by [`Input::RulesChanged`], in order.
    Rules { router: RouterId, change: Change },
    /// Closes these connections, and lists the remaining ones as [`Input::Listed`]. With `transfer` 0 only their
    /// number is needed.
    List { router: RouterId, transfer: u64, close: Option<Vec<Flow>> },
    /// Closes connections whose clients no longer respond.
    Close(Vec<Flow>),
    /// Resets the proxy's connections to the addresses, which are about to leave at a stop. Answered by
    /// [`Input::ConnectionsReset`].
    ResetConnections,
    /// Gives the kernel these spread addresses, and no others. Answered by [`Input::SpreadApplied`]; one at a time.
    Spread(Vec<Layout>),
    /// Sends a report and a probe on the clients' network. The results are [`Input::Heartbeat`] there, and [`Input::Echo`].
    SendHeartbeat(Box<Heartbeat>),
    /// Closes these connections of a spread address, and lists the remaining ones as [`Input::SpreadListed`].
    ListSpread { vip: String, addresses: Vec<IpAddr>, close: Vec<Flow> },
}

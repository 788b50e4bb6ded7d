//! What goes into the station and what comes out.

use std::net::IpAddr;
use std::time::Duration;

use cygnet_netlink::guard::Seal;
use cygnet_netlink::steer::Flow;
use cygnet_netlink::wire::{Mac, Message};

use super::handover::{HandOver, HandOverReply};
use crate::events::Severity;
use crate::vip::VipSettings;
use crate::vip::fitness::Fitness;
use crate::vip::holder::{self, Presence, Stray};
use crate::vip::peers::PeerNode;
use crate::vip::peers::message::PeerMessage;
use crate::vip::transfer::Wanted;
use crate::vip::watch::WatchEvent;

/// Tells one virtual router from all others of this process, also from an earlier one of the same name.
pub(crate) type RouterId = u64;

/// Whether this node can serve, and why not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Readiness {
    pub ready: bool,
    pub reason: String,
    /// Why nothing may be handed over to it yet, although it can serve; empty: it may.
    pub not_yet: String,
    /// Forwarded connections would break in a move, so the node neither preempts nor gives way to a preferred node.
    pub defers_preemption: bool,
}

/// What a virtual router has beneath it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ground {
    pub election: holder::Ground,
    /// The source of its adverts over IPv6, where they go over both families.
    pub second_source: Option<IpAddr>,
    /// The MAC of the interface.
    pub mac: Mac,
}

/// Connections of a virtual router.
#[derive(Clone, Debug)]
pub(crate) struct Listed {
    /// In order, and how many there are beyond the longest list.
    pub list: Result<(Vec<Flow>, usize), String>,
    /// How many were closed before, if any were to be.
    pub closed: Option<Result<usize, String>>,
}

/// What has happened. An input with a router is for that one.
#[derive(Clone, Debug)]
pub(crate) enum Input {
    /// Time has passed. To be said after all others that are there.
    Time,
    /// These virtual routers are configured, all of which the driver supports.
    Configure(Vec<VipSettings>),
    /// Whether this node can serve.
    Ready(Readiness),
    /// The other nodes of the cluster.
    Cluster(Vec<PeerNode>),
    /// The seal of the last word that this node's guard will say.
    Seal(Vec<u8>),
    /// What this node cannot do.
    Fitness(Fitness),
    /// The kernel says that there is no way to the other nodes, or that there is one.
    CutOff(bool),
    /// Why connections cannot go on after a move; empty: they can.
    Keeps { why_not: String },
    /// Some neighbours may have missed the announcements of the held addresses.
    Announce,
    /// The time of day was set.
    ClockSet,
    /// This process did not run for so long, and its guard has taken the addresses away, or may have.
    Frozen(Duration),
    /// Another node has said this.
    PeerMessage { from: u64, message: Box<PeerMessage> },
    /// This could not be queued for one node, or for all of them.
    MessageNotSent { to: Option<u64>, message: Box<PeerMessage> },
    /// A guard has said that the process with this seal is dead.
    DeathNotice(Seal),
    /// Addresses are to be handed over. Answered by [`Order::Reply`].
    HandOver { ticket: u64, what: HandOver },
    /// The process before this one has let go, or has died.
    Settled,
    /// This program is being stopped.
    Stop,
    /// The watcher of an interface has noticed something.
    Noticed { interface: String, router: Option<RouterId>, event: WatchEvent },
    /// A valid advert was heard.
    Advert { router: RouterId, source: IpAddr, message: Message },
    /// Somebody else says by ARP or neighbour advertisement that it has an address.
    Claimed { router: RouterId, address: IpAddr, mac: Mac },
    /// The interface, its addresses or its sockets are as this, or may have changed.
    Ground { router: RouterId, ground: Ground },
    /// What the kernel has of the addresses, in the order of the settings, and where they are without our doing. Not older than the last
    /// change. `packets`: so many have come to the interface, multicast aside.
    Seen { router: RouterId, presences: Vec<Presence>, found: Vec<Stray>, packets: u64 },
    /// The answer to [`Order::AddAddress`]: whether it was new.
    Added { router: RouterId, address: IpAddr, answer: Result<bool, String> },
    /// The answer to [`Order::RemoveAddress`].
    Removed { router: RouterId, address: IpAddr, answer: Result<bool, String> },
    /// An advert has left.
    Sent(RouterId),
    /// An advert could not be sent.
    NotSent { router: RouterId, why: String },
    /// The answer to the oldest [`Order::Rules`] of this router that has none: whether what is new is there (for [`Change::Reconnected`]: which flows),
    /// and what is not wanted any more is gone.
    RulesChanged { router: RouterId, done: Result<Vec<Flow>, String>, undone: Result<(), String> },
    /// The answer to [`Order::List`].
    Listed { router: RouterId, transfer: u64, listed: Listed },
}

impl Input {
    /// The virtual router that alone needs to hear of it.
    pub(super) fn router(&self) -> Option<RouterId> {
        match self {
            Self::Claimed { router, .. }
            | Self::Ground { router, .. }
            | Self::Seen { router, .. }
            | Self::Added { router, .. }
            | Self::Removed { router, .. }
            | Self::Sent(router)
            | Self::RulesChanged { router, .. }
            | Self::Listed { router, .. } => Some(*router),
            _ => None,
        }
    }
}

/// The other node of a move, on the link: its address and MAC, and its IPv6 address where it has one of each family.
pub(crate) type Neighbour = Option<(IpAddr, Mac, Option<IpAddr>)>;

/// What a move is to have in the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rules {
    pub before: Wanted,
    /// Not all of that may be there.
    pub unsure: bool,
    pub wanted: Wanted,
    /// Our own address on the link.
    pub own: Option<IpAddr>,
    /// The old holder, to which named connections are sent on.
    pub giver: Neighbour,
    /// The new holder, to which new connections go.
    pub taker: Neighbour,
}

/// A change of the rules for the addresses of a virtual router.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// First what is new, then away with the rest.
    Wanted(Rules),
    /// Other connections are to be sent on. `own`: those that are this node's own are to be taken out; `Some(true)`: as far as they are known.
    Flows { add: Vec<Flow>, remove: Vec<Flow>, own: Option<bool> },
    /// None, but a question: whose clients have begun anew here?
    Reconnected,
    /// Resets are held back, or sent again.
    Resets { withhold: bool },
}

/// What is to be done. The driver carries it out, and the simulator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// Answered by [`Input::Added`].
    AddAddress { router: RouterId, address: IpAddr },
    /// Answered by [`Input::Removed`].
    RemoveAddress { router: RouterId, address: IpAddr },
    /// No router holds it any more: the guard need not know it.
    Release(IpAddr),
    /// One gratuitous ARP, or neighbour advertisement, for each address.
    Announce(RouterId),
    /// Answered by [`Input::Sent`] or [`Input::NotSent`]. `claims`: switches may learn the virtual MAC from it.
    Send { router: RouterId, advert: Message, claims: bool },
    /// Answered by [`Input::Seen`] for each router.
    Look,
    /// Adverts of this one do not leave: other sockets may do.
    Reopen(RouterId),
    /// What the guard says of this one should this process be killed may be another thing now.
    Bequeath(RouterId),
    /// Tell the operator. `kind`: a stable word, or none.
    Event { severity: Severity, subject: String, kind: &'static str, what: String, why: String },
    /// Say something to one of the other nodes, or to all. Answered by [`Input::MessageNotSent`] only.
    SendMessage { to: Option<u64>, message: Box<PeerMessage> },
    /// The answer to [`Input::HandOver`].
    Reply { ticket: u64, reply: HandOverReply },
    /// Answered by [`Input::RulesChanged`], in order.
    Rules { router: RouterId, change: Change },
    /// Close these connections, and list those that are left. Answered by [`Input::Listed`]. `transfer` 0: it is asked how many there are.
    List { router: RouterId, transfer: u64, close: Option<Vec<Flow>> },
    /// Close connections whose clients answer them no more.
    Close(Vec<Flow>),
}

//! All virtual routers of this node, and what they do together; pure.
//!
//! ```text
//!   adverts, words, the kernel's state, time --> Input --> Station --> Order --> driver, or simulator
//!                                                  ^                     |
//!                                                  +------ answers ------+
//! ```
//!
//! Nothing blocks here. A change in the kernel is an [`Order`], and its result a later [`Input`]. Until then that
//! router holds back its following actions (`router.rs`), and all others continue.

mod assignment;
mod claims;
mod configure;
mod conflicts;
mod end;
mod groups;
mod handover;
mod left;
mod peers;
mod preferred;
mod ranker;
mod rehearsal;
mod router;
mod spread;
mod status;
#[cfg(test)]
mod tests;
mod transfer;
mod types;
mod unplanned;
mod unreached;
mod unsent;
mod views;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cygnet_base::coverage;
use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_netlink::wire::Mac;

use end::Ending;
use handover::HandOvers;
pub use handover::{MoveReply, MoveRequest, Moved, NotMoved};
pub use left::RemainingConnections;
use ranker::Ranker;
pub use router::Router;
use spread::Spreads;
use status::StatusSender;
pub use transfer::upgrade::SavedMove;
use transfer::upgrade::Upgrade;
pub use types::{Change, Input, InterfaceState, Listed, Neighbour, Order, Readiness, RouterId, Rules};
pub use views::{Sent, WireState};

use super::peers::Peers;
use super::peers::message::PeerMessage;
use super::sync_group::Group;

/// Maximum time between two updates, because the peers' status messages expire without any input.
const UPDATE_INTERVAL: Duration = Duration::from_millis(100);
/// The same on a node without a virtual router, where those messages decide nothing.
const IDLE_UPDATE_INTERVAL: Duration = Duration::from_secs(5);

/// The state that all routers of this node share.
#[derive(Default)]
struct Node {
    peers: Peers,
    /// When the list of peers was first set, even to an empty one.
    knows_peers_since: Option<Time>,
    handovers: HandOvers,
    readiness: Readiness,
    /// Identifies this process, and its guard's death notice.
    notice_hash: Vec<u8>,
    /// The peers that the tunnel of moves reaches.
    tunnel_peers: BTreeSet<u64>,
    /// The MACs of this host's links.
    own_macs: Vec<Mac>,
    /// The earliest time for the next probe for a conflict.
    next_probe: Time,
    /// Why connections cannot survive a move; empty if they can.
    why_not_kept: String,
    /// The stage of the shutdown, once it has begun.
    ending: Option<Ending>,
    /// The routers that the predecessor process still holds; `None` without one.
    succeeds: Option<BTreeSet<String>>,
    upgrade: Upgrade,
    /// The orders for the driver.
    orders: Vec<Order>,
    /// The published state of the routers (`VipView`) is out of date.
    changed: bool,
    seed: u64,
}

impl Node {
    /// Why this node may hold no address at all.
    fn why_unready(&self) -> Option<&str> {
        match self.ending {
            Some(_) => Some("it is being stopped"),
            None => (!self.readiness.ready).then_some(&self.readiness.reason),
        }
    }

    /// False during a planned move or a stop: the next holder may have announced the addresses already.
    fn may_announce(&self) -> bool {
        self.handovers.is_empty() && self.ending.is_none()
    }

    /// Whether the predecessor process still runs, and held this address when it began to hand over.
    fn inherits(&self, vip: &str) -> bool {
        self.succeeds.as_ref().is_some_and(|held| held.contains(vip))
    }

    fn order(&mut self, order: Order) {
        self.orders.push(order);
    }

    fn emit_event(
        &mut self,
        severity: Severity,
        subject: &str,
        what: impl Into<String>,
        why: impl Into<String>,
    ) {
        self.emit_event_of_kind(severity, subject, "", what, why);
    }

    fn emit_event_of_kind(
        &mut self,
        severity: Severity,
        subject: &str,
        kind: &'static str,
        what: impl Into<String>,
        why: impl Into<String>,
    ) {
        self.changed = true;
        let (subject, what, why) = (subject.to_owned(), what.into(), why.into());
        self.order(Order::Event { severity, subject, kind, what, why });
    }

    fn send_message(&mut self, to: Option<u64>, message: PeerMessage) {
        self.order(Order::SendMessage { to, message: Box::new(message) });
    }

    /// A random number (splitmix64).
    fn draw(&mut self) -> u64 {
        self.seed = self.seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.seed ^ (self.seed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

/// The virtual routers of one process.
#[derive(Default)]
pub struct VipCore {
    routers: Vec<Router>,
    groups: BTreeMap<String, Group>,
    spreads: Spreads,
    node: Node,
    ranker: Ranker,
    status: StatusSender,
    looked: Time,
}

impl VipCore {
    /// `speaks`: there may be peers. `succeeds`: the routers that the predecessor process still holds; `None` without
    /// one. `seed` is a random seed.
    pub fn new(speaks: bool, succeeds: Option<BTreeSet<String>>, seed: u64) -> Self {
        let readiness = Readiness { reason: "starting".to_owned(), ..Readiness::default() };
        let node = Node { readiness, succeeds, seed, changed: true, ..Node::default() };
        let status = StatusSender { is_enabled: speaks, ..StatusSender::default() };
        Self { status, node, ..Self::default() }
    }

    /// Handles an input. Returns the orders to execute, in order.
    pub fn input(&mut self, now: Time, input: Input) -> Vec<Order> {
        let node = &mut self.node;
        match input {
            Input::Time => self.update(now),
            Input::Configure(settings) => self.configure(now, &settings),
            Input::Ready(readiness) => self.ready(now, readiness),
            Input::Cluster(nodes) => self.set_peers(now, &nodes),
            Input::NoticeHash(notice_hash) => node.notice_hash = notice_hash,
            Input::Lost(lost) => self.set_lost(now, lost),
            Input::Tunnel(peers) => {
                node.changed |= node.tunnel_peers != peers;
                node.tunnel_peers = peers;
            }
            Input::OwnMacs(macs) => node.own_macs = macs,
            Input::Rehearsed(results) => self.on_rehearsed(now, results),
            Input::ProxyResponse(mac) => self.on_proxy_response(mac),
            Input::CutOff(is_cut_off) => self.ranker.is_cut_off = is_cut_off,
            Input::CanKeepConnections { why_not } => node.why_not_kept = why_not,
            Input::Announce if !node.may_announce() => {}
            Input::Announce => {
                self.routers.iter_mut().for_each(|router| router.reclaim_neighbours(now, node));
            }
            Input::ClockSet => self.status.due = now,
            Input::Frozen(time) => {
                for router in self.routers.iter_mut().filter(|router| router.holder.is_ours()) {
                    let actions = router.holder.frozen(now, time);
                    router.act(now, actions, node);
                }
            }
            Input::PeerMessage { from, message } => self.on_message(now, from, *message),
            Input::MessageNotSent { to, message } => self.on_message_not_sent(now, to, &message),
            Input::DeathNotice(notice_hash) => self.on_death_notice(now, &notice_hash),
            Input::Move { ticket, request: what } => self.on_hand_over_request(now, ticket, &what),
            Input::NotSent { router, why } => self.not_sent(now, router, &why),
            Input::InheritMoves(moves) => self.inherit_moves(now, moves),
            Input::PredecessorEnded => {
                node.succeeds = None;
                self.spreads.on_settled(now);
                self.routers.iter_mut().for_each(|router| router.holder.end_upgrade());
                self.ready(now, self.node.readiness.clone());
            }
            Input::SpreadApplied(result) => self.spreads.on_applied(now, &result, node),
            Input::SpreadListed { vip, listed } => self.spreads.on_listed(now, &vip, listed, node),
            Input::SpreadPackets(vip) => self.spreads.on_packets(now, &vip),
            Input::Heartbeat { from, report } => self.spreads.receive_heartbeat(now, from, &report),
            Input::Echo(node) => self.spreads.on_echo(now, node),
            Input::Unreachable(nodes) => self.spreads.unreachable = nodes,
            Input::Upgrading(is_paused) => self.pause(now, is_paused),
            Input::Stop => self.stop(now),
            Input::ConnectionsReset => self.on_connections_reset(now),
            Input::Advert { router, source, message } => self.advert(now, router, source, &message),
            Input::Watched { interface, router, event } => {
                self.on_watch_event(now, &interface, router, &event);
            }
            of_one => {
                let of = of_one.router();
                if let Some(router) = self.routers.iter_mut().find(|router| Some(router.id) == of) {
                    router.input(now, of_one, node);
                }
            }
        }
        self.take_orders()
    }

    fn take_orders(&mut self) -> Vec<Order> {
        let mut orders = std::mem::take(&mut self.node.orders);
        // The same address may be held on another interface, or by the successor of this holder.
        let is_held = |address| self.routers.iter().any(|router| router.holder.holds(address));
        orders.retain(|order| !matches!(order, Order::Release(address) if is_held(*address)));
        orders
    }

    /// Runs all timers that are due.
    fn update(&mut self, now: Time) {
        let previous = std::mem::replace(&mut self.looked, now);
        self.routers.iter_mut().for_each(|router| router.timeout(now, &mut self.node));
        self.routers.iter_mut().for_each(|router| router.report_initial_role(now, &mut self.node));
        self.rejoin_after_pause(now);
        self.check_reachability(now);
        self.probe_addresses(now);
        self.reclaim_from_peers(previous, now);
        self.routers.retain(|router| !router.is_over());
        if !self.is_releasing() {
            self.poll_groups(now);
            self.routers.iter_mut().for_each(|router| router.poll_transfers(now, &mut self.node));
            self.poll_peers(now);
        } else if !self.spreads.is_empty() {
            self.poll_spreads(now);
            self.send_status(now);
        }
        self.advance_shutdown(now);
    }

    /// When [`Input::Time`] is wanted next.
    pub fn poll_timeout(&self) -> Time {
        let routers = self.routers.iter().filter_map(Router::poll_timeout);
        let is_silent = self.node.succeeds.is_some() || self.is_releasing() && self.spreads.is_empty();
        let speaks = self.status.is_enabled && !is_silent;
        let transfers = self.routers.iter().filter_map(|router| router.transfers.poll_timeout());
        coverage::mark_if("vip: a hand-over outlasts its timeout", || {
            self.node.handovers.poll_timeout().is_some_and(|due| due <= self.looked)
        });
        // A planned move outlasts its timeout if it has succeeded, and waits for the kernel.
        let handovers = self.node.handovers.poll_timeout().filter(|due| *due > self.looked);
        let moves = transfers.chain(self.group_timeout()).chain(handovers);
        coverage::mark_if("vip: a timer of a move is due during a stop", || {
            self.is_releasing() && moves.clone().any(|due| due <= self.looked)
        });
        routers
            // `update` no longer runs these timers then, so one that is due would keep the thread busy.
            .chain(moves.filter(|_| !self.is_releasing()))
            .chain(speaks.then_some(self.status.due))
            .fold(self.looked + self.update_interval(), Ord::min)
    }

    /// The longest time between two [`Input::Time`].
    pub(crate) fn update_interval(&self) -> Duration {
        if self.routers.is_empty() && self.spreads.is_empty() {
            IDLE_UPDATE_INTERVAL
        } else {
            UPDATE_INTERVAL
        }
    }

    /// The interval at which the driver must poll while it waits for input: see [`VipCore::kept_waiting`].
    pub fn poll_interval(&self) -> Option<Duration> {
        self.routers.iter().filter_map(|router| router.holder.poll_interval()).min()
    }

    /// Handles a wake-up that was planned for `planned`. True if it was so late that this host may have caused the
    /// silence of other routers.
    pub fn kept_waiting(&mut self, now: Time, planned: Time) -> bool {
        let mut late = false;
        for router in &mut self.routers {
            if now.since(planned) > router.holder.settings().interval / 2 {
                router.holder.kept_waiting(now);
                late = true;
            }
        }
        late
    }

    /// Whether the views have changed since the last call.
    pub fn has_changed(&mut self) -> bool {
        std::mem::take(&mut self.node.changed)
    }

    /// Whether the predecessor process still holds a router that is configured here.
    pub fn has_predecessor(&self) -> bool {
        self.node.succeeds.is_some()
    }

    /// The other nodes.
    pub fn peers(&self) -> &Peers {
        &self.node.peers
    }

    /// All virtual routers, also those that are leaving.
    pub fn routers(&self) -> &[Router] {
        &self.routers
    }

    /// Looks a virtual router up by ID.
    pub fn router(&self, id: RouterId) -> Option<&Router> {
        self.routers.iter().find(|router| router.id == id)
    }

    /// A virtual router of this name that is to stay.
    pub fn named(&self, name: &str) -> Option<&Router> {
        self.routers.iter().find(|router| router.is(name))
    }

    fn named_mut(&mut self, name: &str) -> Option<(&mut Router, &mut Node)> {
        let router = self.routers.iter_mut().find(|router| router.is(name))?;
        Some((router, &mut self.node))
    }

    /// The routers that are to stay.
    fn staying(&self) -> impl Iterator<Item = &Router> {
        self.routers.iter().filter(|router| !router.leaving)
    }
}

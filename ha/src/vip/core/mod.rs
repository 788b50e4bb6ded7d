//! The pure core of this node's virtual addresses. It connects the parts, and passes each input to the one that it concerns.
//!
//! ```text
//!   adverts, messages, the kernel's state, time --> Input --> VipCore --> Order --> driver, or simulator
//!                                                     ^                                |
//!                                                     +----------- results ------------+
//! ```
//!
//! Nothing blocks here. A change in the kernel is an [`Order`], and its result is a later [`Input`]. Until then that
//! router holds back its following actions, and all others continue.
//!
//! | part | job |
//! |---|---|
//! | `configure` | creates, changes and ends the virtual routers |
//! | `ranker` | ranks this node for each address, and finds the addresses that a peer would serve better |
//! | `planned_move` | begins the planned moves, and follows them to their result |
//! | `groups` | runs the sync groups |
//! | `spread` | runs the addresses that several nodes serve |
//! | `status` | sends this node's status to its peers |
//! | `watch_events` | reports what the watchers have noticed |
//! | `stop` | takes this process through the stages of a stop |

mod configure;
mod groups;
mod planned_move;
mod ranker;
mod spread;
mod status;
mod stop;
#[cfg(test)]
mod tests;
mod watch_events;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::coverage;
use cygnet_base::events::{DETAIL, Severity};
use cygnet_base::time::Time;
use cygnet_base::vip::{PeerNode, VipSettings};
use cygnet_netlink::guard::NoticeHash;
use cygnet_netlink::wire::Message;

pub use super::moves::RemainingConnections;
pub use super::router::{Sent, VirtualRouter, WireState};
pub use super::shared::{
    FlowCounts, Input, InterfaceState, Listed, MoveReply, MoveRequest, MoveRules, Moved, Neighbour,
    NewConnections, NotMoved, NotMovedCause, Order, OwnFlows, Readiness, RouterId, RuleChange, RulesUpdate,
    SavedMove, UdpTraffic, extra_move_time,
};
use groups::SyncGroups;
use planned_move::Planner;
use ranker::Ranker;
use spread::Spreads;
use status::StatusSender;
use stop::Stop;

use super::election::{Preemption, Reason};
use super::peers::message::{PeerMessage, PeerStatus, Take};
use super::peers::{Peers, STATUS_INTERVAL};
use super::ranking::fitness::Fitness;
use super::role::Role;
use super::router::{FAILURES_MAX, PROBE_SPACING, Routers, preemption_grace};
use super::shared::{Node, Stall};
use super::takeover::Blocker;
use super::view::{MovedView, VipView};
use crate::spread::SpreadView;

/// Maximum time between two updates. Some delays, such as the expiry of a peer's status, have no timer of their own.
pub(crate) const UPDATE_INTERVAL: Duration = Duration::from_millis(100);
/// The same on a node without a virtual router, where nothing depends on them.
const IDLE_UPDATE_INTERVAL: Duration = Duration::from_secs(5);

/// All virtual routers of one process.
pub struct VipCore {
    node: Node,
    routers: Routers,
    groups: SyncGroups,
    spreads: Spreads,
    ranker: Ranker,
    status: StatusSender,
    stop: Option<Stop>,
    /// The earliest time for the next probe for a conflict.
    next_probe: Time,
    last_update: Time,
}

impl VipCore {
    /// `held_by_predecessor`: the virtual routers that the old process of an upgrade holds; `None` without such a process.
    pub fn new(may_have_peers: bool, held_by_predecessor: Option<BTreeSet<String>>, seed: u64) -> Self {
        Self {
            node: Node::new(held_by_predecessor, seed),
            routers: Routers::default(),
            groups: SyncGroups::default(),
            spreads: Spreads::default(),
            ranker: Ranker::default(),
            status: StatusSender::new(may_have_peers),
            stop: None,
            next_probe: Time::ZERO,
            last_update: Time::ZERO,
        }
    }

    /// Handles an input. Returns the orders to execute, in order.
    pub fn input(&mut self, now: Time, input: Input) -> Vec<Order> {
        let length = now.since(self.last_update);
        // The first comparison spares nearly all inputs a look at each router.
        if length > STATUS_INTERVAL && now > self.next_update() + STATUS_INTERVAL {
            self.node.last_stall = Stall { end: now, length };
        }
        let node = &mut self.node;
        match input {
            Input::Time => self.update(now),
            Input::Configure(settings) => self.configure(now, &settings),
            Input::Ready(readiness) => self.set_readiness(now, readiness),
            Input::Cluster(nodes) => self.set_peers(now, &nodes),
            Input::NoticeHash(hash) => self.status.set_notice_hash(hash),
            Input::Fitness(fitness) => self.set_fitness(fitness),
            Input::Tunnel(peers) if peers == node.tunnel_peers => {}
            Input::Tunnel(peers) => {
                node.tunnel_peers = peers;
                node.mark_changed();
            }
            Input::OwnMacs(macs) => node.own_macs = macs,
            Input::CutOff(is_cut_off) => self.ranker.set_cut_off(is_cut_off),
            Input::CanKeepConnections { why_not } => node.why_not_kept = why_not,
            Input::ClockSet => self.status.make_due(now),
            Input::Rehearsed(results) => self.on_rehearsed(now, results),
            Input::ProxyResponse(mac) => {
                self.routers.iter_mut().for_each(|router| router.on_proxy_response(mac));
            }
            Input::Announce if !node.may_announce() => {}
            Input::Announce => self.routers.iter_mut().for_each(|router| router.announce(now, node)),
            Input::FlowsClosed => self.routers.iter_mut().for_each(|router| router.list_remaining_now(now)),
            Input::Frozen(time) => self.on_frozen(now, time),
            Input::Advert { router, source, message } => self.on_advert(now, router, source, &message),
            Input::NotSent { router, why } => self.on_advert_not_sent(now, router, &why),
            Input::Watched { interface, router, event } => {
                let vip = router.and_then(|id| self.routers.by_id(id)).map(VirtualRouter::vip);
                watch_events::report(now, &interface, vip, &event, node);
            }
            Input::PeerMessage { from, message } => self.on_message(now, from, *message),
            Input::MessageNotSent { message, .. } if message.status.is_some() => self.status.on_not_sent(now),
            // Its move repeats it, or ends without it.
            Input::MessageNotSent { .. } => {}
            Input::DeathNotice(hash) => self.on_death_notice(now, &hash),
            Input::Move { ticket, request } => self.planner().on_request(now, ticket, &request),
            Input::Upgrading(true) => self.begin_upgrade(),
            Input::Upgrading(false) => self.abort_upgrade(now),
            Input::InheritMoves(moves) => self.inherit_moves(now, moves),
            Input::PredecessorEnded => self.on_predecessor_ended(now),
            Input::SpreadApplied(result) => self.spreads.on_applied(now, &result, node),
            Input::SpreadListed { vip, listed } => self.spreads.on_listed(now, &vip, listed, node),
            Input::SpreadPackets(vip) => self.spreads.on_packets(now, &vip),
            Input::Heartbeat { from, report } => self.spreads.receive_heartbeat(now, from, &report),
            Input::Echo(node) => self.spreads.on_echo(now, node),
            Input::Unreachable(nodes) => self.spreads.set_unreachable(nodes),
            Input::Stop => self.begin_stop(now),
            Input::ConnectionsReset => self.on_connections_reset(now),
            Input::Claimed { router, .. }
            | Input::AddressResponse { router, .. }
            | Input::Interface { router, .. }
            | Input::Addresses { router, .. }
            | Input::Added { router, .. }
            | Input::Removed { router, .. }
            | Input::Sent(router)
            | Input::RulesChanged { router, .. }
            | Input::Listed { router, .. } => {
                if let Some(router) = self.routers.by_id_mut(router) {
                    router.input(now, input, node);
                }
            }
        }
        self.take_orders()
    }

    fn take_orders(&mut self) -> Vec<Order> {
        let mut orders = self.node.take_orders();
        // The same address may be held on another interface, or by the router that has replaced this one.
        let is_held = |address| self.routers.iter().any(|router| router.holder().holds(address));
        orders.retain(|order| !matches!(order, Order::Release(address) if is_held(*address)));
        orders
    }

    fn planner(&mut self) -> Planner<'_> {
        Planner { routers: &mut self.routers, spreads: &self.spreads, node: &mut self.node }
    }

    fn for_each_router(&mut self, mut work: impl FnMut(&mut VirtualRouter, &mut Node)) {
        self.routers.iter_mut().for_each(|router| work(router, &mut self.node));
    }

    // Timers.

    /// Runs all timers that are due.
    fn update(&mut self, now: Time) {
        let previous = std::mem::replace(&mut self.last_update, now);
        self.for_each_router(|router, node| router.timeout(now, node));
        self.for_each_router(|router, node| router.report_first_role(now, node));
        self.rejoin_after_send_failures(now);
        self.for_each_router(|router, node| router.compare_reception(now, node));
        self.probe_for_conflicts(now);
        self.for_each_router(|router, node| router.poll_reclaim(previous, now, node));
        self.routers.remove_ended();
        if !self.is_releasing() {
            self.groups.poll(now, &mut self.routers, &mut self.node);
            self.for_each_router(|router, node| router.poll_moves(now, node));
            // Until it has ended, the predecessor process represents the node.
            if !self.has_predecessor() {
                self.plan_moves(now);
                self.poll_spreads(now);
                self.send_status(now);
            }
        } else if !self.spreads.is_empty() {
            self.poll_spreads(now);
            self.send_status(now);
        }
        if let Some(stop) = &mut self.stop {
            stop.advance(now, &mut self.routers, &mut self.spreads, &mut self.node);
        }
    }

    /// Follows the planned moves, and begins those to a better or a preferred peer.
    fn plan_moves(&mut self, now: Time) {
        self.planner().poll(now);
        for request in self.ranker.update(now, &mut self.routers, &mut self.node) {
            self.planner().begin(now, &request, None);
        }
        self.for_each_router(|router, node| router.apply_rank(now, node));
        self.limit_preemption();
        if self.node.fitness.may_give_way() {
            self.planner().move_to_preferred(now);
        }
    }

    fn poll_spreads(&mut self, now: Time) {
        if self.spreads.is_empty() || self.has_predecessor() {
            return;
        }
        let knows_members = self.node.knows_peers_since.is_some() || !self.status.may_have_peers();
        let members = knows_members.then(|| self.node.peers.nodes());
        if self.spreads.poll(now, members.as_deref(), &self.routers, &mut self.node) {
            self.repeat_readiness(now);
        }
        self.spreads.mark_routers(&mut self.routers);
        if !self.status.has_sent_reports_of(&self.spreads) {
            self.status.make_due(now);
            self.node.mark_changed();
        }
    }

    fn send_status(&mut self, now: Time) {
        self.status.send(now, &self.routers, &mut self.spreads, &mut self.node);
    }

    /// Sends the most urgent probe of all routers.
    fn probe_for_conflicts(&mut self, now: Time) {
        if now < self.next_probe {
            return;
        }
        self.next_probe = now + PROBE_SPACING;
        let due = self
            .routers
            .iter_mut()
            .filter_map(|router| Some((router.next_probe(now, &self.node.peers)?, router)));
        if let Some(((_, address), router)) = due.min_by_key(|((urgency, _), _)| *urgency) {
            router.probe(now, address, &mut self.node);
        }
    }

    /// When [`Input::Time`] is wanted next.
    pub fn poll_timeout(&self) -> Time {
        let moves = self.routers.iter().filter_map(VirtualRouter::poll_move_timeout);
        let moves = moves.chain(self.groups.poll_timeout(&self.routers)).min();
        coverage::mark_if("vip: a timer of a move is due during a stop", || {
            self.is_releasing() && moves.is_some_and(|due| due <= self.last_update)
        });
        // A timer that `update` no longer runs would keep the thread busy.
        let moves = moves.filter(|_| !self.is_releasing());
        let is_silent = self.has_predecessor() || self.is_releasing() && self.spreads.is_empty();
        let status = self.status.poll_timeout().filter(|_| !is_silent);
        let routers = self.routers.iter().filter_map(VirtualRouter::poll_timeout);
        let probe = self.routers.iter().filter_map(VirtualRouter::probe_due).min();
        let probe = probe.map(|due| due.max(self.next_probe));
        routers.chain(moves).chain(status).chain(probe).fold(self.next_update(), Ord::min)
    }

    /// When [`Input::Time`] is wanted if no timer is due before.
    fn next_update(&self) -> Time {
        if self.routers.is_empty() && self.spreads.is_empty() {
            self.last_update + IDLE_UPDATE_INTERVAL
        } else if self.is_at_rest(self.last_update) {
            // Together with the next status.
            self.last_update.beat_within(STATUS_INTERVAL)
        } else {
            self.last_update + UPDATE_INTERVAL
        }
    }

    /// Whether no delay without a timer can end within [`STATUS_INTERVAL`], unless an input starts one.
    fn is_at_rest(&self, now: Time) -> bool {
        self.stop.is_none()
            && self.spreads.is_empty()
            && self.node.planned_moves.is_empty()
            && !self.has_predecessor()
            && !self.node.upgrade.is_under_way()
            && self.node.peers.are_on_time(now)
            && self.routers.iter().all(|router| router.is_at_rest(now))
    }

    /// The interval at which the driver must poll while it waits for input: see [`VipCore::kept_waiting`].
    pub fn poll_interval(&self) -> Option<Duration> {
        self.routers.iter().filter_map(|router| router.holder().poll_interval()).min()
    }

    /// Handles a wake-up that was planned for `planned`. True if it was so late that this host may have caused the
    /// silence of other routers.
    pub fn kept_waiting(&mut self, now: Time, planned: Time) -> bool {
        let mut is_late = false;
        for router in
            self.routers.iter_mut().filter(|router| now.since(planned) > router.settings().interval / 2)
        {
            router.holder_mut().kept_waiting(now);
            is_late = true;
        }
        is_late
    }

    fn on_frozen(&mut self, now: Time, time: Duration) {
        for router in self.routers.iter_mut().filter(|router| router.holder().is_ours()) {
            router.feed(now, &mut self.node, |holder| holder.frozen(now, time));
        }
    }

    // Settings, and the ability to serve.

    fn configure(&mut self, now: Time, wanted: &[VipSettings]) {
        configure::configure(now, wanted, &mut self.routers, &mut self.node);
        self.spreads.configure(now, wanted, &mut self.routers, &self.node);
        self.repeat_readiness(now);
    }

    /// Notifies every holder whether this node can serve, and whom it may preempt.
    fn set_readiness(&mut self, now: Time, readiness: Readiness) {
        self.node.readiness.clone_from(&readiness);
        self.limit_preemption();
        for router in self.routers.iter_mut() {
            router.set_assignment(readiness.assignments.get(router.name()).cloned());
            if readiness.ready && self.spreads.is_starting(router.name()) {
                router.feed(now, &mut self.node, |holder| {
                    holder.ready(now, false, "it is joining the other nodes")
                });
            } else {
                router.feed(now, &mut self.node, |holder| {
                    holder.ready(now, readiness.ready, &readiness.reason)
                });
            }
        }
        self.node.peers.set_one_way(&readiness.one_way_peers);
        self.node.mark_changed();
    }

    /// Call it when another input of [`VipCore::set_readiness`] has changed.
    fn repeat_readiness(&mut self, now: Time) {
        self.set_readiness(now, self.node.readiness.clone());
    }

    fn set_fitness(&mut self, fitness: Fitness) {
        if self.node.fitness != fitness {
            self.node.fitness = fitness;
            self.node.mark_changed();
        }
        self.limit_preemption();
    }

    /// Lets each standby preempt, unless it waits for a check or its process is not in charge.
    fn limit_preemption(&mut self) {
        // A predecessor process that stays a standby would remove the address as stale.
        let has_predecessor = self.has_predecessor();
        for router in self.routers.iter_mut() {
            let preemption = if self.node.is_stopping {
                Preemption::Never
            } else if has_predecessor || ranker::wait(router, &self.node).is_some() {
                Preemption::Deferred
            } else {
                Preemption::Allowed
            };
            let has_declined = router.holder().declines_to_preempt();
            router.holder_mut().limit_preemption(preemption);
            if router.holder().declines_to_preempt() != has_declined {
                self.node.mark_changed();
            }
        }
    }

    /// A node that cannot set everything up preempts no holder, and yields to a peer that serves as much and lacks less.
    /// It still takes an address that has no holder.
    fn on_rehearsed(&mut self, now: Time, results: Vec<(RouterId, Vec<Blocker>)>) {
        let mut has_changed = false;
        for (id, blockers) in results {
            if let Some(router) = self.routers.by_id_mut(id) {
                has_changed |= router.on_rehearsed(now, blockers, &mut self.node);
            }
        }
        if has_changed {
            self.repeat_readiness(now);
        }
    }

    // Adverts.

    fn on_advert(&mut self, now: Time, id: RouterId, source: IpAddr, advert: &Message) {
        let lowest_priority = self.routers.lowest_priority();
        if let Some(router) = self.routers.by_id_mut(id) {
            router.on_advert(now, source, advert, lowest_priority, &mut self.node);
        }
    }

    /// Makes a holder whose adverts fail give way. If no peer could take over, it keeps the address until another
    /// router advertises it. Outside a cluster a silent backup cannot be detected, so it always gives way.
    fn on_advert_not_sent(&mut self, now: Time, id: RouterId, why: &str) {
        let Some(position) = self.routers.iter().position(|router| router.id() == id) else { return };
        if self.routers[position].on_send_failure(why, &mut self.node) != FAILURES_MAX {
            return;
        }
        self.node.order(Order::Reopen(id));
        let vip = self.routers[position].vip();
        if vip.is_active()
            && !self.node.peers.is_empty()
            && let Err(why) = self.routers.new_holder(now, vip.name(), None, &self.node.peers)
        {
            let what = "this node keeps the address although its advertisements cannot be sent";
            vip.emit(&mut self.node, Severity::Warning, what, format!("no other node can take it: {why}"));
        } else {
            self.routers[position].pause(now, &mut self.node);
        }
    }

    fn rejoin_after_send_failures(&mut self, now: Time) {
        for position in 0..self.routers.len() {
            if !self.routers[position].end_pause(now) {
                continue;
            }
            let what = "this node will not preempt the holder until it has held the address again";
            let why = "its advertisements could not be sent; `cygnet switchover` moves it back, or a restart";
            self.routers[position].vip().emit(&mut self.node, Severity::Info, what, why);
            // Otherwise the router would attract the traffic again and again, still unable to advertise.
            self.routers.stand_back(position);
            self.routers[position].update_participation(now, &mut self.node);
        }
    }

    // Peers.

    /// A worse holder among the peers gets time for a planned move before it is preempted.
    fn set_peers(&mut self, now: Time, nodes: &[PeerNode]) {
        self.node.peers.set(nodes);
        self.node.knows_peers_since.get_or_insert(now);
        let grace = if self.node.peers.is_empty() { Duration::ZERO } else { preemption_grace(&self.node) };
        self.routers.iter_mut().for_each(|router| router.holder_mut().set_grace(grace));
        self.status.make_due(now);
    }

    fn on_message(&mut self, now: Time, from: u64, message: PeerMessage) {
        if !self.node.peers.admit(from, &message) {
            return;
        }
        if let Some(status) = message.status {
            self.on_peer_status(now, from, status);
        }
        if let Some(released) = message.released
            && let Ok(source) = released.source.parse()
            && let Some(router) = self.routers.named_mut(&released.vip)
        {
            let rival = self.node.peers.rival(now, &released.vip, from);
            router.on_holder_gone(now, source, rival, Reason::Released(source), &mut self.node);
        }
        if let Some(take) = message.take
            && let Err(why) = self.on_offer(now, from, &take)
        {
            self.node.send_message(Some(from), PeerMessage::refused(&take, &why));
        }
        if let Some(wire) = &message.move_message
            && let Some(router) = self.routers.named_mut(&wire.vip)
        {
            router.on_move_message(now, from, wire, &mut self.node);
        }
        if let Some(router) = message.stand_back.and_then(|vip| self.routers.named_mut(&vip))
            && router.vip().role() == Role::Standby
        {
            router.holder_mut().stand_back();
            // The new holder would move the address on to this node before the next regular status.
            self.node.mark_changed();
        }
        if let Some(refused) = message.refused
            && let Some(router) = self.routers.named_mut(&refused.vip)
        {
            router.on_refusal(from, &refused, &mut self.node);
        }
    }

    fn on_peer_status(&mut self, now: Time, from: u64, status: PeerStatus) {
        self.for_each_router(|router, node| router.on_peer_status(now, from, &status, node));
        self.spreads.receive(now, from, &status.spread);
        // A command may be waiting for this.
        if status
            .vips
            .iter()
            .any(|it| it.has_pending_check != self.node.peers.has_pending_check(from, &it.name))
        {
            self.node.mark_changed();
        }
        if self.node.peers.receive(now, from, status) {
            // The peer's new process moves nothing here until it has our status.
            self.status.make_due(now);
        }
    }

    fn on_offer(&mut self, now: Time, from: u64, take: &Take) -> Result<(), String> {
        let source = take.source.parse().map_err(|_| "the old holder has no address there")?;
        let router = self.routers.named_mut(&take.vip).ok_or("there is no such address here")?;
        router.on_offer(now, (from, source), take, &mut self.node)
    }

    fn on_death_notice(&mut self, now: Time, hash: &NoticeHash) {
        let Some((id, orphans)) = self.node.peers.on_death_notice(now, hash) else { return };
        self.spreads.on_death(id);
        let what = format!("{} has died", self.node.peers.name(id));
        let why = "its guard reports that its process has ended, and that its addresses are gone";
        self.node.emit_event(Severity::Warning, "vip".to_owned(), DETAIL, what, why);
        for orphan in orphans {
            if let Some(router) = self.routers.named_mut(&orphan.vip) {
                router.on_holder_gone(
                    now,
                    orphan.source,
                    orphan.rival,
                    Reason::Died(orphan.source),
                    &mut self.node,
                );
            }
        }
    }

    // An upgrade, and a stop.

    /// In the old process. The new one may win an election meanwhile, and add the address.
    fn begin_upgrade(&mut self) {
        self.node.upgrade.begin();
        self.node.mark_changed();
        self.routers.iter_mut().for_each(|router| router.holder_mut().begin_upgrade());
    }

    /// In the old process, which goes on.
    fn abort_upgrade(&mut self, now: Time) {
        self.node.upgrade.end(now);
        self.node.mark_changed();
        self.routers.iter_mut().for_each(|router| router.holder_mut().end_upgrade());
        self.node.order(Order::RequestSnapshot);
    }

    /// The moves for the next process, which gets them as [`Input::InheritMoves`].
    pub fn save_moves(&self, now: Time) -> Vec<SavedMove> {
        self.routers.staying().filter_map(|router| router.save_moves(now)).collect()
    }

    fn inherit_moves(&mut self, now: Time, moves: Vec<SavedMove>) {
        self.node.upgrade.end(now);
        for saved in moves {
            let mut routers = self.routers.staying_mut();
            if let Some(router) =
                routers.find(|it| saved.addresses.iter().any(|address| it.settings().has_address(*address)))
            {
                router.inherit_moves(now, saved);
            }
        }
    }

    fn on_predecessor_ended(&mut self, now: Time) {
        self.node.upgrade.on_predecessor_ended();
        self.spreads.on_predecessor_ended(now);
        self.routers.iter_mut().for_each(|router| router.holder_mut().end_upgrade());
        self.repeat_readiness(now);
    }

    /// Whether the old process of an upgrade still runs.
    pub fn has_predecessor(&self) -> bool {
        self.node.upgrade.has_predecessor()
    }

    fn begin_stop(&mut self, now: Time) {
        self.node.is_stopping = true;
        self.stop = Some(Stop::begin(now, &self.node));
        self.routers.iter_mut().for_each(|router| router.holder_mut().limit_preemption(Preemption::Never));
        self.planner().begin(now, &MoveRequest::default(), None);
    }

    fn on_connections_reset(&mut self, now: Time) {
        if let Some(stop) = &mut self.stop {
            stop.on_connections_reset(now, &mut self.routers, &mut self.spreads, &mut self.node);
        }
    }

    fn is_releasing(&self) -> bool {
        self.stop.as_ref().is_some_and(Stop::is_releasing)
    }

    /// Whether all is done after [`Input::Stop`].
    pub fn has_ended(&self, now: Time) -> bool {
        self.stop.as_ref().is_some_and(|stop| stop.has_ended(now, &self.routers))
    }

    // Queries of the driver.

    /// Whether the views have changed since the last call.
    pub fn has_changed(&mut self) -> bool {
        self.node.take_changed()
    }

    /// The other nodes.
    pub fn peers(&self) -> &Peers {
        &self.node.peers
    }

    /// All virtual routers, also those that are leaving.
    pub fn routers(&self) -> &[VirtualRouter] {
        &self.routers
    }

    /// Looks a virtual router up by ID.
    pub fn router(&self, id: RouterId) -> Option<&VirtualRouter> {
        self.routers.by_id(id)
    }

    /// The configured virtual router of this name.
    pub fn named(&self, name: &str) -> Option<&VirtualRouter> {
        self.routers.named(name)
    }

    /// Whether moves need the tunnel, or one still uses it. Its peers are an [`Input::Tunnel`].
    pub fn needs_tunnel(&self) -> bool {
        !self.node.readiness.filtered.is_empty()
            || self.node.peers.has_filtered()
            || self.routers.iter().any(|router| router.connections().uses_tunnel())
    }

    /// The addresses whose responses must leave through both nodes of a move, each with the other node. Anti-spoofing
    /// admits them only from the assigned node, and that changes at an unknown moment while the hook runs.
    pub fn mirrored_addresses(&self) -> BTreeMap<IpAddr, u64> {
        let mut mirrored = BTreeMap::new();
        for router in self.routers.staying() {
            if let Some(peer) = router.connections().unassigned_tunnel_peer(router.vip()) {
                mirrored.extend(router.settings().all_addresses().map(|address| (address, peer)));
            }
        }
        mirrored
    }

    /// The spread and routed addresses that are in the kernel, or may be added.
    pub(crate) fn spread_addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.spreads.addresses()
    }

    /// The view of a virtual router, without its routes. `rules`: its chains in nf_tables.
    #[must_use]
    pub fn view(
        &self,
        now: Time,
        router: &VirtualRouter,
        wire: WireState,
        sent: Sent,
        rules: Vec<String>,
    ) -> VipView {
        VipView {
            spread: self.spread_view(now, router.name()),
            ranking: Ranker::view(router, &self.node),
            ..router.view(now, wire, sent, self.moved(now, router, rules), &self.node)
        }
    }

    /// The view of a router's spreading.
    pub fn spread_view(&self, now: Time, vip: &str) -> Option<SpreadView> {
        self.spreads.machine(vip).map(|machine| machine.view(now))
    }

    /// The view of the connections that a move or a drain has left behind.
    pub fn moved(&self, now: Time, router: &VirtualRouter, rules: Vec<String>) -> MovedView {
        let moved = router.connections().view(now, rules, &self.node.peers);
        let drained = self.spreads.machine(router.name()).and_then(|machine| Some(machine.left(now)?.0));
        MovedView { left: moved.left.or(drained), ..moved }
    }

    /// Lists the remaining connections of all addresses, with at most `limit` flows in total.
    pub fn remaining_connections(&self, now: Time, limit: usize) -> Vec<RemainingConnections> {
        let peers = &self.node.peers;
        let moved = self
            .routers
            .iter()
            .filter_map(|router| router.connections().remaining(now, limit, router.vip(), peers));
        let mut all = Vec::new();
        let mut room = limit;
        for mut remaining in moved.chain(self.spreads.remaining_connections(now)) {
            remaining.flows.truncate(room);
            room -= remaining.flows.len();
            all.push(remaining);
        }
        all
    }
}

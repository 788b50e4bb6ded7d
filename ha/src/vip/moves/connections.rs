//! Runs the moves of one virtual router: feeds their state machines, and turns their actions into orders.
//!
//! A node can have both sides at once. If an address comes back, the connections of the first move still run on the peer.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::{Time, milliseconds};
use cygnet_base::vip::DrainPolicy;
use cygnet_netlink::netfilter::steer::FLOWS_MAX;
use cygnet_netlink::sockets::flows::Flow;

use super::kernel_rules::{KernelRules, PendingChange};
use super::remaining::{self, RemainingConnections};
use super::resets::Resets;
use super::side::Side;
use super::takeover::request_takeover;
use super::{ClientsArrive, NewHolder, NewHolderAction, OldHolder, OldHolderAction, required_rules};
use crate::vip::assignment::Delivery;
use crate::vip::peers::Peers;
use crate::vip::peers::message::{PeerMessage, PeerStatus};
use crate::vip::peers::move_message::{FLOWS_PER_MESSAGE, MoveMessage, WireMove};
use crate::vip::role::Role;
use crate::vip::shared::{
    FlowCounts, Listed, MoveRules, Node, Order, OwnFlows, RuleChange, RulesUpdate, SavedMove, Upgrade, Vip,
};
use crate::vip::view::{ForwardingView, MovedView};

/// The most UDP flows in one report to the old holder: more than a service has by default.
const REPORTED_FLOWS_MAX: usize = 32 * FLOWS_PER_MESSAGE;

/// The steps that wait until the kernel has the required rules.
#[derive(Default)]
struct AfterRules {
    /// As the new holder: confirm that the move is prepared.
    confirms_prepare: bool,
    /// As the new holder: send this message, to this peer, about this move.
    message: Option<(u64, u64, MoveMessage)>,
    /// As the old holder: request the takeover.
    requests_takeover: bool,
}

/// The moves in which the peer takes part no more.
#[derive(Clone, Copy)]
struct Ended {
    outgoing: bool,
    incoming: bool,
}

/// The connections of one virtual router that outlast its moves.
#[derive(Default)]
pub(crate) struct KeptConnections {
    /// The move that takes the address away from this node, or has taken it.
    outgoing: Option<Side<OldHolder>>,
    /// The move that brings the address here, or has brought it.
    incoming: Option<Side<NewHolder>>,
    rules: KernelRules,
    after_rules: AfterRules,
    resets: Resets,
    drain_policy: DrainPolicy,
    is_close_failure_reported: bool,
}

impl KeptConnections {
    pub(crate) fn new(drain_policy: DrainPolicy) -> Self {
        Self { drain_policy, ..Self::default() }
    }

    /// Sets a new policy, which also applies to the connections that remain here.
    pub(crate) fn set_drain_policy(&mut self, drain_policy: DrainPolicy) {
        self.drain_policy = drain_policy;
        if let Some(side) = &mut self.outgoing {
            side.machine.set_drain_policy(drain_policy);
        }
    }

    // This node as the old holder.

    /// Begins a planned move to a peer.
    pub(crate) fn begin_planned(&mut self, now: Time, to: u64, vip: &mut Vip, node: &mut Node) {
        let failed = self.outgoing.as_ref().filter(|side| side.peer() == to && side.machine.has_failed());
        let repeats = failed.zip(node.peers.status(to)).and_then(|(side, status)| side.listed_as(status));
        let machine = if repeats.is_some() { OldHolder::begin_again(now) } else { OldHolder::begin(now) };
        self.begin(now, (to, repeats), machine, vip, node);
    }

    /// Keeps the connections of an address that has gone to another node. `advertiser`: the source of a recent advert.
    pub(crate) fn begin_unplanned(
        &mut self,
        now: Time,
        advertiser: Option<IpAddr>,
        vip: &mut Vip,
        node: &mut Node,
    ) {
        if vip.is_spread() {
            return;
        }
        if !node.can_keep_connections() {
            return remaining::report_not_kept(node.why_not_kept.clone(), vip, node);
        }
        let new_holder = node.peers.new_holder(now, vip.name(), advertiser);
        match new_holder.and_then(|peer| node.why_no_path(vip.name(), peer).map_or(Ok(peer), Err)) {
            Ok(peer) => self.begin(now, (peer, None), OldHolder::begin_unplanned(now), vip, node),
            Err(why) => remaining::report_not_kept(why, vip, node),
        }
    }

    /// `repeats`: the failed move whose connections the new holder still serves.
    fn begin(
        &mut self,
        now: Time,
        (to, repeats): (u64, Option<u64>),
        (mut machine, actions): (OldHolder, Vec<OldHolderAction>),
        vip: &mut Vip,
        node: &mut Node,
    ) {
        machine.set_drain_policy(self.drain_policy);
        machine.set_extra_time(node.extra_time);
        self.is_close_failure_reported = false;
        let id = node.random() | 1;
        self.outgoing =
            Some(Side::new(now, id, to, node.is_filtered(vip.name(), to), machine).repeating(repeats));
        self.run_outgoing(now, actions, vip, node);
        self.update(now, vip, node);
    }

    /// Lets the UDP flows of the outgoing move start again on the new holder.
    pub(crate) fn restart_udp_flows(&mut self, now: Time, why: &str, vip: &mut Vip, node: &mut Node) {
        if let Some(FlowCounts { udp: count @ 1.., .. }) = self.remaining_counts() {
            let what = format!("{count} UDP flows that went on here start again on the active node");
            vip.emit(node, Severity::Warning, what, why);
        }
        self.feed_outgoing(now, vip, node, OldHolder::restart_udp_flows);
    }

    pub(crate) fn list_remaining_now(&mut self, now: Time) {
        if let Some(side) = &mut self.outgoing {
            side.machine.list_now(now);
        }
    }

    /// Cancels a move whose address was not taken.
    pub(crate) fn abort(&mut self, now: Time, why: &str, vip: &mut Vip, node: &mut Node) {
        self.feed_outgoing(now, vip, node, |machine| machine.failed(why));
        self.update(now, vip, node);
    }

    fn feed_outgoing(
        &mut self,
        now: Time,
        vip: &mut Vip,
        node: &mut Node,
        input: impl FnOnce(&mut OldHolder) -> Vec<OldHolderAction>,
    ) {
        let Some(side) = &mut self.outgoing else { return };
        let actions = input(&mut side.machine);
        self.run_outgoing(now, actions, vip, node);
    }

    fn run_outgoing(&mut self, now: Time, actions: Vec<OldHolderAction>, vip: &mut Vip, node: &mut Node) {
        let mut actions = VecDeque::from(actions);
        while let Some(action) = actions.pop_front() {
            let Some(side) = &mut self.outgoing else { return };
            let (id, peer) = (side.id(), side.peer());
            match action {
                OldHolderAction::SendMessage(message) => self.send(peer, id, &message, vip, node),
                OldHolderAction::List => {
                    node.order(Order::List { router: vip.id, move_id: Some(id), close: None });
                }
                // The update for which it has waited has failed.
                OldHolderAction::RequestTakeover if !side.machine.is_under_way() => {}
                OldHolderAction::RequestTakeover if self.rules.is_updating() => {
                    self.after_rules.requests_takeover = true;
                }
                OldHolderAction::RequestTakeover => {
                    if let Err(why) = request_takeover(now, peer, Some(id), vip, node) {
                        actions.extend(side.machine.failed(&why));
                    }
                }
                OldHolderAction::Stays(why) => node.planned_moves.on_failed(vip.name(), &why),
                OldHolderAction::Close(flows) => {
                    node.order(Order::List { router: vip.id, move_id: Some(id), close: Some(flows) });
                }
                OldHolderAction::Drop(flows) => node.order(Order::Close(flows)),
                OldHolderAction::Report(event) => {
                    remaining::report(&event, &node.peers.name(peer), vip, node);
                }
            }
        }
    }

    // This node as the new holder.

    /// Handles `Prepare`, or `Lost` if the move `is_unplanned`. The address may then be here already.
    fn prepare(
        &mut self,
        now: Time,
        from: u64,
        wire: &WireMove,
        is_unplanned: bool,
        vip: &mut Vip,
        node: &mut Node,
    ) {
        if let Some(side) = self.incoming.as_ref().filter(|side| side.is(wire.id, from)) {
            // A repeated request. While the kernel is busy, a response is still to come.
            if let Some(resume) = side.machine.resume().filter(|_| self.rules.is_idle()) {
                self.send(from, wire.id, &resume, vip, node);
            }
            return;
        }
        if node.upgrade.is_under_way() && !is_unplanned {
            // The old holder repeats its request until the new process responds.
            return;
        }
        if !node.can_keep_connections() {
            return self.send(from, wire.id, &MoveMessage::Refuse(node.why_not_kept.clone()), vip, node);
        }
        let can_take = match vip.role() {
            Role::Standby => true,
            Role::Active => is_unplanned,
            Role::Down => false,
        };
        if !can_take || node.is_stopping || wire.own().is_none() {
            return self.send(
                from,
                wire.id,
                &MoveMessage::Refuse("it does not stand by".to_owned()),
                vip,
                node,
            );
        }
        // The rules of an earlier move in the other direction must not send the peer's packets back.
        if let Some(side) = &mut self.outgoing {
            side.machine.stop_forwarding_new();
        }
        let machine = if is_unplanned { NewHolder::begin_unplanned(now) } else { NewHolder::begin() };
        self.incoming.insert(Side::new(now, wire.id, from, wire.tunnel, machine)).learn_neighbour(wire);
        // Before the flows of an earlier move are forgotten.
        self.update_resets(now, vip, node);
        self.rules.restart_forwarding();
        self.after_rules.confirms_prepare = true;
        self.update(now, vip, node);
    }

    /// Feeds the new holder's machine, executes its actions, and updates the rules.
    fn feed_incoming(
        &mut self,
        now: Time,
        vip: &mut Vip,
        node: &mut Node,
        input: impl FnOnce(&mut NewHolder) -> Vec<NewHolderAction>,
    ) {
        if let Some(side) = &mut self.incoming {
            let actions = input(&mut side.machine);
            actions.into_iter().for_each(|action| self.run_incoming(action, vip, node));
        }
        self.update(now, vip, node);
    }

    fn run_incoming(&mut self, action: NewHolderAction, vip: &Vip, node: &mut Node) {
        let Some(side) = &self.incoming else { return };
        let move_id = side.id();
        match action {
            NewHolderAction::SendMessage(message) => self.send(side.peer(), move_id, &message, vip, node),
            NewHolderAction::List => {
                node.order(Order::List { router: vip.id, move_id: Some(move_id), close: None });
            }
            NewHolderAction::ReportActivity if self.rules.is_querying_activity() => {}
            NewHolderAction::ReportActivity => {
                self.rules.order(PendingChange::Activity { move_id }, RuleChange::Activity, vip, node);
            }
            NewHolderAction::Change(MoveMessage::Flows { number, last, add, remove }) => {
                let own = match (last, side.machine.is_unplanned()) {
                    (false, _) => OwnFlows::Unchecked,
                    (true, false) => OwnFlows::Excluded,
                    (true, true) => OwnFlows::ExcludedIfListed,
                };
                // This node may have idle flows with the same ports, from an earlier term. Its next list must not name them.
                let udp: Vec<Flow> = add.iter().copied().filter(Flow::is_udp).collect();
                if !udp.is_empty() {
                    node.order(Order::Close(udp));
                }
                let pending = PendingChange::Flows { move_id, number: Some(number) };
                self.rules.order(pending, RuleChange::Flows { add, remove, own }, vip, node);
            }
            NewHolderAction::Change(MoveMessage::Ended(remove)) => {
                let change = RuleChange::Flows { add: Vec::new(), remove, own: OwnFlows::Unchecked };
                self.rules.order(PendingChange::Flows { move_id, number: None }, change, vip, node);
            }
            NewHolderAction::Change(_) => {}
        }
    }

    /// Tells the old holder the result of [`RuleChange::Activity`].
    fn report_activity(&self, side: &Side<NewHolder>, flows: &[Flow], vip: &Vip, node: &mut Node) {
        let (mut forwarded, reconnected): (Vec<Flow>, Vec<Flow>) =
            flows.iter().partition(|flow| flow.is_udp());
        forwarded.truncate(REPORTED_FLOWS_MAX);
        let ended = reconnected.chunks(FLOWS_PER_MESSAGE).map(|some| MoveMessage::Ended(some.to_vec()));
        let active = forwarded.chunks(FLOWS_PER_MESSAGE).map(|some| MoveMessage::Forwarded(some.to_vec()));
        ended.chain(active).for_each(|message| self.send(side.peer(), side.id(), &message, vip, node));
    }

    /// A silent old holder renews no lease, even if an upgrade explains its silence. Its connections can wait longer,
    /// because their clients notice a failure.
    fn end_leases(&mut self, now: Time, vip: &Vip, node: &mut Node) {
        let Some(side) = &mut self.incoming else { return };
        if !side.is_silent(now, vip, node) || !Upgrade::is_announced(now, &node.peers, side.peer()) {
            return;
        }
        let count = side.machine.release_udp_flows();
        if count == 0 {
            return;
        }
        let peer = node.peers.name(side.peer());
        let what = format!("{count} UDP flows that went on through {peer} are broken, and start again here");
        vip.emit(node, Severity::Warning, what, "that node has fallen silent during its upgrade");
        let pending = PendingChange::Flows { move_id: side.id(), number: None };
        self.rules.order(pending, RuleChange::ReleaseUdp, vip, node);
    }

    /// Handles a peer's claim to an address that stays here. The peer will give way and list its connections, but
    /// their packets arrive earlier, as soon as the address is announced again.
    pub(crate) fn on_claim_of_peer(&mut self, now: Time, vip: &Vip, node: &mut Node) {
        if self.resets.contest(now) {
            self.update_resets(now, vip, node);
        }
    }

    fn update_resets(&mut self, now: Time, vip: &Vip, node: &mut Node) {
        let is_forced = self.is_returning_unassigned(vip);
        if let Some(withhold) = self.resets.update(now, self.incoming.as_ref(), is_forced, vip, node) {
            self.rules.order(PendingChange::Resets { withhold }, RuleChange::Resets { withhold }, vip, node);
        }
    }

    /// Whether the address is moving back before its hook has made the network follow it. The other node's clients then
    /// arrive here before it has listed them, and must get no reset.
    fn is_returning_unassigned(&self, vip: &Vip) -> bool {
        let (Some(outgoing), Some(incoming)) = (&self.outgoing, &self.incoming) else { return false };
        vip.may_be_assigned_here()
            && outgoing.machine.keeps()
            && incoming.since() > outgoing.since()
            && incoming.machine.wanted().loopback
    }

    // Inputs for either side.

    /// Handles a peer's message about a move.
    pub(crate) fn on_message(
        &mut self,
        now: Time,
        from: u64,
        wire: &WireMove,
        vip: &mut Vip,
        node: &mut Node,
    ) {
        let Some(message) = wire.to_message() else { return };
        if matches!(message, MoveMessage::Prepare | MoveMessage::Lost) {
            return self.prepare(now, from, wire, message == MoveMessage::Lost, vip, node);
        }
        if let Some(side) = self.outgoing.as_mut().filter(|side| side.is(wire.id, from)) {
            let actions = match message {
                MoveMessage::Confirm(number) => {
                    side.learn_neighbour(wire);
                    node.planned_moves.on_progress(now, vip.name());
                    side.machine.confirmed(now, number)
                }
                MoveMessage::Resume(number) => {
                    side.learn_neighbour(wire);
                    side.machine.resume(now, number)
                }
                MoveMessage::Forwarded(flows) => side.machine.forwarded(&flows),
                MoveMessage::Refuse(why) => side.machine.failed(&format!("{}: {why}", node.peers.name(from))),
                MoveMessage::Ended(flows) => side.machine.reconnected(&flows),
                _ => return,
            };
            self.run_outgoing(now, actions, vip, node);
            self.update(now, vip, node);
        } else if self.incoming.as_ref().is_some_and(|side| side.is(wire.id, from)) && !self.rules.is_full() {
            let addresses: Vec<IpAddr> = vip.settings().all_addresses().collect();
            self.feed_incoming(now, vip, node, |machine| machine.receive(now, message, &addresses));
        }
    }

    fn send(&self, to: u64, move_id: u64, message: &MoveMessage, vip: &Vip, node: &mut Node) {
        let unspecified = if vip.settings().is_ipv4() { IpAddr::from([0; 4]) } else { IpAddr::from([0; 16]) };
        let own = (vip.holder.source().unwrap_or(unspecified), vip.interface.mac);
        let mut wire = WireMove::of(vip.name(), move_id, own, message).with_hops(&vip.interface.hops);
        wire.tunnel = wire.prepare && self.outgoing.as_ref().is_some_and(Side::is_tunnelled);
        node.send_message(Some(to), PeerMessage::move_message(wire));
    }

    /// Handles the kernel's list of the address's connections.
    pub(crate) fn on_listed(
        &mut self,
        now: Time,
        move_id: u64,
        listed: Listed,
        vip: &mut Vip,
        node: &mut Node,
    ) {
        let mut list = listed.list.and_then(|(list, beyond)| match beyond {
            0 => Ok(list),
            _ => Err(format!("{beyond} more than {FLOWS_MAX}")),
        });
        if let Some(side) = self.outgoing.as_mut().filter(|side| side.id() == move_id) {
            if !side.machine.is_under_way() && node.is_interrupted_by_upgrade(now, side.peer()) {
                // The peer would miss the message about the connections that have ended, so a later list counts instead.
                list = Err("a node is being upgraded".to_owned());
            }
            match listed.closed {
                Some(Ok(count)) => side.machine.has_closed(count),
                Some(Err(why)) if !self.is_close_failure_reported => {
                    self.is_close_failure_reported = true;
                    let what = "connections that go on here cannot be closed at their deadline; retrying every second";
                    vip.emit(node, Severity::Warning, what, why);
                }
                Some(Err(_)) | None => {}
            }
            let new_holder = node.peers.status(side.peer()).and_then(|status| status.router(vip.name()));
            side.machine.set_clients(if vip.may_be_assigned_here() {
                ClientsArrive::Here
            } else if side.machine.keeps() && new_holder.is_some_and(|router| !router.active) {
                ClientsArrive::Elsewhere
            } else {
                ClientsArrive::AtNewHolder
            });
            let is_listed = list.is_ok();
            self.feed_outgoing(now, vip, node, |machine| machine.listed(now, list));
            if is_listed {
                self.feed_outgoing(now, vip, node, |machine| machine.renew_leases(&listed.udp));
            }
            self.update(now, vip, node);
        } else if let Some(side) = self.incoming.as_mut().filter(|side| side.id() == move_id) {
            side.machine.listed(now, list.ok().map(|list| list.len()));
            self.update(now, vip, node);
        }
    }

    /// Ends the moves that a peer's status no longer lists.
    pub(crate) fn on_peer_status(
        &mut self,
        now: Time,
        from: u64,
        status: &PeerStatus,
        vip: &mut Vip,
        node: &mut Node,
    ) {
        let ended = Ended {
            outgoing: self
                .outgoing
                .as_ref()
                .is_some_and(|side| side.peer() == from && side.listed_as(status).is_none()),
            incoming: self
                .incoming
                .as_ref()
                .is_some_and(|side| side.peer() == from && side.listed_as(status).is_none()),
        };
        self.end_moves(now, "it does not take part any more", ended, vip, node);
    }

    /// Runs the timers, and ends the moves with lost peers.
    pub(crate) fn poll(&mut self, now: Time, vip: &mut Vip, node: &mut Node) {
        self.update_resets(now, vip, node);
        if let Some(side) = &mut self.outgoing {
            side.machine.stalled_until(node.last_stall.end);
        }
        let is_due = self.poll_timeout().is_some_and(|due| due <= now);
        self.rules.end_retry_delay(now);
        let ended = Ended {
            outgoing: self.outgoing.as_ref().is_some_and(|side| side.has_lost_peer(now, vip, node)),
            incoming: self.incoming.as_ref().is_some_and(|side| side.has_lost_peer(now, vip, node)),
        };
        self.end_moves(now, "it is no longer reachable", ended, vip, node);
        self.end_leases(now, vip, node);
        if let Some(side) = &mut self.outgoing
            && Upgrade::is_announced(now, &node.peers, side.peer())
            && side.machine.wait(now)
        {
            node.planned_moves.on_progress(now, vip.name());
        }
        if self.rules.inherited().is_some() {
            self.update(now, vip, node);
        }
        if is_due {
            if !self.rules.is_updating() {
                self.feed_outgoing(now, vip, node, |machine| machine.timeout(now));
            }
            self.feed_incoming(now, vip, node, |machine| machine.timeout(now));
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        // The old holder waits for the kernel, so that no new connection arrives here while it lists them again.
        let outgoing = self.outgoing.as_ref().filter(|_| !self.rules.is_updating());
        let outgoing = outgoing.and_then(|side| side.machine.poll_timeout());
        let incoming = self.incoming.as_ref().and_then(|side| side.machine.poll_timeout());
        [outgoing, incoming, self.rules.poll_timeout(), self.resets.poll_timeout()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Ends this node's side of these moves.
    fn end_moves(&mut self, now: Time, why: &str, ended: Ended, vip: &mut Vip, node: &mut Node) {
        let incoming = self.incoming.as_mut().filter(|_| ended.incoming);
        // The peer cannot list the move before it has confirmed it.
        let ends_outgoing = ended.outgoing
            && self
                .outgoing
                .as_ref()
                .is_some_and(|side| side.knows_neighbour() || !side.machine.is_under_way());
        if incoming.is_none() && !ends_outgoing {
            return;
        }
        if let Some(side) = incoming {
            side.machine.forgotten(now);
        }
        if ends_outgoing {
            // The address may be coming back from a peer that has died, and then nothing is lost.
            let is_active = vip.is_active();
            self.feed_outgoing(now, vip, node, |machine| machine.active(now, is_active));
            self.feed_outgoing(now, vip, node, |machine| machine.forgotten(why));
        }
        self.update(now, vip, node);
    }

    /// Ends all moves, because the virtual router ends. The guard removes the rules that remain.
    pub(crate) fn end(&mut self, now: Time, why: &str, vip: &mut Vip, node: &mut Node) {
        if let Some(mut side) = self.outgoing.take() {
            for action in side.machine.forgotten(why) {
                if let OldHolderAction::Report(event) = action {
                    remaining::report(&event, &node.peers.name(side.peer()), vip, node);
                }
            }
        }
        self.incoming = None;
        self.update(now, vip, node);
        self.update_resets(now, vip, node);
    }

    // The rules in the kernel.

    /// Notifies the state machines whether the address is here, and orders the rules that they need now.
    pub(crate) fn update(&mut self, now: Time, vip: &mut Vip, node: &mut Node) {
        if self.outgoing.is_none() && self.incoming.is_none() && self.rules.is_empty() {
            return;
        }
        if let Some(side) = &mut self.incoming
            && let Some(message) = side.machine.active(now, vip.is_active())
        {
            self.after_rules.message = Some((side.peer(), side.id(), message));
        }
        if let Some(side) = &mut self.outgoing {
            let had_moved = side.machine.keeps();
            let actions = side.machine.active(now, vip.is_active());
            if side.machine.keeps() && !had_moved {
                remaining::report_kept(&side.machine, &node.peers.name(side.peer()), vip, node);
            }
            self.run_outgoing(now, actions, vip, node);
        }
        self.order_rules(now, vip, node);
    }

    fn required_rules(&self, vip: &Vip) -> MoveRules {
        let outgoing = self.outgoing.as_ref().map(|side| &side.machine);
        let incoming = self.incoming.as_ref().map(|side| &side.machine);
        required_rules(vip.is_active(), outgoing, incoming)
    }

    fn order_rules(&mut self, now: Time, vip: &mut Vip, node: &mut Node) {
        let wanted = self.required_rules(vip);
        if self.rules.inherited() == Some(wanted) && self.awaits_peer_status(node) {
            return;
        }
        self.rules.forget_inherited();
        if self.rules.is_updating() {
            // The result of that update leads here again.
            return;
        }
        let Some(update) = self.rules.update_to(wanted) else {
            return self.on_rules_in_place(now, vip, node);
        };
        let update = RulesUpdate {
            own: vip.holder.source(),
            old_holder: self.incoming.as_ref().and_then(|side| side.neighbour(vip.name(), &node.peers)),
            new_holder: self.outgoing.as_ref().and_then(|side| side.neighbour(vip.name(), &node.peers)),
            staying: match &self.outgoing {
                Some(side) if wanted.forward_new_udp || wanted.redirect_local_clients => {
                    side.machine.flows().to_vec()
                }
                _ => Vec::new(),
            },
            ..update
        };
        let pending = PendingChange::Update { wanted, incoming: self.incoming.as_ref().map(Side::id) };
        self.rules.order(pending, RuleChange::Update(update), vip, node);
    }

    /// Takes the steps that have waited for the rules, and drops the sides that have ended.
    fn on_rules_in_place(&mut self, now: Time, vip: &mut Vip, node: &mut Node) {
        if let Some((peer, move_id, message)) = self.after_rules.message.take() {
            self.send(peer, move_id, &message, vip, node);
        }
        if std::mem::take(&mut self.after_rules.requests_takeover) {
            self.run_outgoing(now, vec![OldHolderAction::RequestTakeover], vip, node);
        }
        self.outgoing.take_if(|side| side.machine.is_over());
        self.incoming.take_if(|side| side.machine.is_over() && !self.rules.forwards());
    }

    /// Handles the result of the oldest pending change: see [`crate::vip::core::Input::RulesChanged`].
    pub(crate) fn on_rules_changed(
        &mut self,
        now: Time,
        added: Result<Vec<Flow>, String>,
        removed: &Result<(), String>,
        vip: &mut Vip,
        node: &mut Node,
    ) {
        let incoming = self.incoming.as_ref();
        match self.rules.pop_pending() {
            Some(PendingChange::Update { wanted, incoming: move_id }) => {
                self.rules.on_updated(now, wanted, added.is_ok(), removed.is_ok());
                if incoming.is_some_and(|side| Some(side.id()) != move_id) {
                    // The packets must go to another node by now.
                    self.rules.restart_forwarding();
                }
                self.on_updated(now, wanted, added.map(drop), vip, node);
            }
            Some(PendingChange::Resets { withhold }) => {
                self.resets.on_changed(now, added.map(|_| withhold), incoming, vip, node);
            }
            Some(PendingChange::Activity { move_id }) => {
                if let Some(side) = incoming.filter(|side| side.id() == move_id) {
                    self.report_activity(side, &added.unwrap_or_default(), vip, node);
                }
            }
            Some(PendingChange::Flows { move_id, number: Some(number) }) => {
                if incoming.is_some_and(|side| side.id() == move_id) {
                    self.feed_incoming(now, vip, node, |machine| machine.done(now, number, added.map(drop)));
                }
            }
            Some(PendingChange::Flows { number: None, .. }) | None => {}
        }
    }

    /// Passes the result of an update to the state machines, and orders the next one.
    fn on_updated(
        &mut self,
        now: Time,
        wanted: MoveRules,
        added: Result<(), String>,
        vip: &mut Vip,
        node: &mut Node,
    ) {
        node.mark_changed();
        // An offer cannot be withdrawn.
        if let Err(why) = &added
            && vip.terms.offer().is_none()
        {
            self.feed_outgoing(now, vip, node, |machine| machine.failed(why));
        }
        if self.after_rules.confirms_prepare && (self.rules.forwards() || added.is_err()) {
            self.after_rules.confirms_prepare = false;
            self.feed_incoming(now, vip, node, |machine| machine.done(now, 0, added));
        } else if self.rules.has_failed() && self.required_rules(vip) == wanted {
            // The same update would fail again, so it waits for the next change or the retry.
            self.on_rules_in_place(now, vip, node);
        } else {
            self.update(now, vip, node);
        }
    }

    // An upgrade. The old process leaves the rules in the kernel, and the new one lists the moves in its first status.

    /// The moves for the next process, without [`SavedMove::yielded_priority`].
    pub(crate) fn save(&self, now: Time, vip: &Vip) -> SavedMove {
        SavedMove {
            addresses: vip.settings().all_addresses().collect(),
            has_loopback: self.has_loopback(),
            outgoing: self.outgoing.as_ref().and_then(|side| Some(side.save(now, side.machine.save(now)?))),
            incoming: self.incoming.as_ref().and_then(|side| Some(side.save(now, side.machine.save()?))),
            yielded_priority: None,
        }
    }

    pub(crate) fn inherit(&mut self, now: Time, saved: SavedMove, vip: &Vip) {
        if !saved.has_rules() {
            return;
        }
        let policy = self.drain_policy;
        self.outgoing =
            saved.outgoing.map(|side| Side::restore(now, side, |it| OldHolder::restore(now, it, policy)));
        self.incoming =
            saved.incoming.map(|side| Side::restore(now, side, |it| NewHolder::restore(now, &it)));
        self.rules.inherit(self.required_rules(vip), saved.has_loopback);
    }

    /// Whether inherited rules cannot be rewritten yet, because that needs the addresses in a peer's status.
    fn awaits_peer_status(&self, node: &Node) -> bool {
        let peers = [self.outgoing.as_ref().map(Side::peer), self.incoming.as_ref().map(Side::peer)];
        self.move_ids().next().is_some()
            && peers.into_iter().flatten().any(|peer| node.peers.status(peer).is_none())
    }

    // Queries.

    /// The moves that this node takes part in.
    pub(crate) fn move_ids(&self) -> impl Iterator<Item = u64> {
        let outgoing = self.outgoing.as_ref().filter(|side| !side.machine.is_over()).map(Side::id);
        let incoming = self.incoming.as_ref().filter(|side| !side.machine.is_over()).map(Side::id);
        outgoing.into_iter().chain(incoming)
    }

    /// Whether a move is neither complete nor aborted.
    pub(crate) fn has_move_under_way(&self) -> bool {
        self.outgoing.as_ref().is_some_and(|side| side.machine.is_under_way())
            || self.incoming.as_ref().is_some_and(|side| side.machine.is_prepared())
    }

    /// Whether this node waits for the address in this move of a peer. After a long stall of this process, the peer has
    /// given the move up, although its offer may still be in the queue.
    pub(crate) fn is_prepared_for(&self, move_id: u64, peer: u64, vip: &Vip, node: &Node) -> bool {
        let Some(side) = self.incoming.as_ref().filter(|side| side.is(move_id, peer)) else { return false };
        let has_slept = node.last_stall.end > side.since() && node.last_stall.length > vip.silence_max();
        side.machine.is_prepared() && !has_slept
    }

    /// The presumed new holder of an unplanned move that is under way.
    pub(crate) fn presumed_new_holder(&self) -> Option<u64> {
        let side = self.outgoing.as_ref()?;
        (side.machine.is_unplanned() && side.machine.is_under_way()).then(|| side.peer())
    }

    /// The connections and UDP flows that continue here, if the address has moved.
    pub(crate) fn remaining_counts(&self) -> Option<FlowCounts> {
        self.outgoing
            .as_ref()
            .filter(|side| side.machine.keeps())
            .map(|side| FlowCounts::of(side.machine.flows()))
    }

    /// The same at the move, with the UDP flows that have started again.
    pub(crate) fn counts_at_move(&self) -> Option<FlowCounts> {
        self.outgoing.as_ref().filter(|side| side.machine.keeps()).map(|side| side.machine.counts_at_move())
    }

    /// The peer that forwards this node's UDP flows, or is about to.
    pub(crate) fn udp_forwarder(&self) -> Option<u64> {
        self.outgoing.as_ref().filter(|side| side.machine.lists_udp()).map(Side::peer)
    }

    /// How old the UDP flows in a list for this move must be; `None` if the list needs none.
    pub(crate) fn udp_age_min(&self, now: Time, move_id: u64) -> Option<Duration> {
        self.outgoing.as_ref().filter(|side| side.id() == move_id)?.machine.udp_age_min(now)
    }

    pub(crate) fn uses_tunnel(&self) -> bool {
        self.outgoing.as_ref().is_some_and(Side::is_tunnelled)
            || self.incoming.as_ref().is_some_and(Side::is_tunnelled)
    }

    /// The other node of the latest move, if that takes the tunnel and its hook has not made the network follow yet.
    pub(crate) fn unassigned_tunnel_peer(&self, vip: &Vip) -> Option<u64> {
        let delivery = vip.assignment.as_ref()?.delivery;
        let outgoing =
            self.outgoing.as_ref().filter(|side| side.machine.is_under_way() || side.machine.keeps());
        let outgoing = outgoing.map(|side| (side.since(), side.peer(), Delivery::Elsewhere));
        let incoming = self.incoming.as_ref().map(|side| (side.since(), side.peer(), Delivery::Here));
        // After an upgrade both have the same time, and the outgoing move wins.
        let (_, peer, goal) = incoming.into_iter().chain(outgoing).max_by_key(|(since, ..)| *since)?;
        (delivery != goal && self.uses_tunnel()).then_some(peer)
    }

    /// Whether the addresses may be on the loopback.
    pub(crate) fn has_loopback(&self) -> bool {
        self.rules.has_loopback()
    }

    /// Whether no change is pending in the kernel.
    pub(crate) fn is_idle(&self) -> bool {
        self.rules.is_idle()
    }

    /// Whether a change is pending that must precede an announcement, or the removal of the address.
    pub(crate) fn is_changing(&self) -> bool {
        self.rules.is_updating() || self.rules.is_changing_resets()
    }

    /// Whether a peer has just claimed the address, so that its clients will come here.
    pub(crate) fn is_contested(&self, now: Time) -> bool {
        self.resets.is_contested(now)
    }

    /// `rules`: the router's chains in nf_tables.
    pub(crate) fn view(&self, now: Time, rules: Vec<String>, peers: &Peers) -> MovedView {
        if self.outgoing.is_none() && self.incoming.is_none() {
            return MovedView::default();
        }
        let sends_on = self.incoming.as_ref().and_then(|side| {
            let counts = side.machine.forwarded_counts()?;
            Some(ForwardingView {
                to: peers.name(side.peer()),
                connections: counts.connections,
                flows: counts.udp,
                since_ms: milliseconds(side.age(now)),
            })
        });
        let left = self
            .outgoing
            .as_ref()
            .and_then(|side| Some(remaining::view(now, &side.machine.left()?, peers.name(side.peer()))));
        MovedView { under_way: self.presumed_new_holder().is_some(), left, sends_on, rules }
    }

    /// The connections that continue here, with at most `limit` flows.
    pub(crate) fn remaining(
        &self,
        now: Time,
        limit: usize,
        vip: &Vip,
        peers: &Peers,
    ) -> Option<RemainingConnections> {
        let side = self.outgoing.as_ref()?;
        let remaining = side.machine.left()?;
        Some(RemainingConnections {
            vip: vip.name().to_owned(),
            view: remaining::view(now, &remaining, peers.name(side.peer())),
            flows: remaining.flows.iter().take(limit).copied().collect(),
        })
    }
}

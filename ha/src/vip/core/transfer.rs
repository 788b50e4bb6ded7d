//! Moves that keep connections ([`crate::vip::moves`]): turns the state machines' actions into orders, and feeds
//! the results back.

pub(super) mod upgrade;

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::DrainPolicy;
use cygnet_netlink::netfilter::steer::FLOWS_MAX;
use cygnet_netlink::sockets::flows::Flow;
use cygnet_netlink::wire::Mac;

use super::types::{Change, Listed, Neighbour, Order, Rules};
use super::unplanned::Resets;
use super::{Node, Router};
use crate::vip::moves::{
    FLOWS_PER_MESSAGE, MESSAGES_IN_FLIGHT, MoveMessage, MoveRules, NewConnections, NewHolder,
    NewHolderAction, OldHolder, OldHolderAction,
};
use crate::vip::peers::STATUS_MAX_AGE;
use crate::vip::peers::message::{PeerMessage, PeerStatus, WireMove};
use crate::vip::peers::move_message::Hop;
use crate::vip::{Role, Shortfall};

/// Retry interval for removing rules after a failure.
pub(super) const AGAIN: Duration = Duration::from_secs(1);

/// Maximum pending rule changes for one virtual router; further messages of the peer are dropped. The peer has at most
/// this many in flight.
const PENDING_MAX: usize = 2 * MESSAGES_IN_FLIGHT;

/// One side of a move, with its local state.
pub(super) struct Part<M> {
    id: u64,
    /// The other node.
    pub(super) peer: u64,
    /// When the move began. The status of a peer that has just come back may arrive slightly later.
    pub(super) since: Time,
    /// The time that the move has lasted in earlier processes.
    inherited_age: Duration,
    /// The peer's address and MAC on the link, once it has sent them.
    neighbour: Option<(IpAddr, Mac)>,
    /// The peer on the other links.
    hops: Vec<Hop>,
    is_tunnelled: bool,
    pub(super) machine: M,
}

impl<M> Part<M> {
    pub(super) fn age(&self, now: Time) -> Duration {
        self.inherited_age + now.since(self.since)
    }

    fn neighbour(&self, vip: &str, node: &Node) -> Option<Neighbour> {
        let (address, mac) = self.neighbour?;
        Some(Neighbour {
            id: self.peer,
            is_tunnelled: self.is_tunnelled,
            address,
            second: node.peers.second_source(self.peer, vip),
            mac,
            hops: self.hops.clone(),
            lacks_addresses: node.peers.shortfall(self.peer) == Some(Shortfall::Addresses as u32),
        })
    }
}

/// A rule change that the kernel has not confirmed yet.
enum PendingChange {
    /// `taker`: the move whose old holder gets the forwarded packets.
    MoveRules {
        wanted: MoveRules,
        taker: Option<u64>,
    },
    Flows {
        transfer: u64,
        number: Option<u64>,
    },
    Reconnected {
        transfer: u64,
    },
    Resets {
        withhold: bool,
    },
}

/// The moves of one virtual router.
#[derive(Default)]
pub(super) struct Transfers {
    pub(super) giver: Option<Part<OldHolder>>,
    pub(super) taker: Option<Part<NewHolder>>,
    /// The state that the kernel has.
    applied: MoveRules,
    /// `applied` may be incomplete: a change has failed, or is still pending.
    unsure: bool,
    /// The state for which the previous process has left its rules, until this one has written its own.
    inherited: Option<MoveRules>,
    /// When to retry a failed removal.
    again: Option<Time>,
    /// The pending changes, in the order of their results.
    asked: VecDeque<PendingChange>,
    /// The new holder's part is not prepared yet.
    prepares: bool,
    /// The message to send once the kernel has applied the change.
    owed: Option<(u64, u64, MoveMessage)>,
    /// Request the takeover once the kernel has applied the change.
    asks: bool,
    drain_policy: DrainPolicy,
    /// A failure to close connections was reported.
    pub(super) close_failed: bool,
    pub(super) resets: Resets,
}

impl Transfers {
    pub(super) fn new(drain_policy: DrainPolicy) -> Self {
        Self { drain_policy, ..Self::default() }
    }

    /// Sets a new policy, which also applies to the connections that remain here.
    pub(super) fn set_drain_policy(&mut self, drain_policy: DrainPolicy) {
        self.drain_policy = drain_policy;
        self.giver.iter_mut().for_each(|part| part.machine.set_drain_policy(drain_policy));
    }

    /// The moves that this node takes part in.
    pub(super) fn ids(&self) -> impl Iterator<Item = u64> {
        let giver = self.giver.as_ref().filter(|part| !part.machine.is_over()).map(|part| part.id);
        let taker = self.taker.as_ref().filter(|part| !part.machine.is_over()).map(|part| part.id);
        giver.into_iter().chain(taker)
    }

    pub(super) fn uses_tunnel(&self) -> bool {
        self.giver.as_ref().is_some_and(|part| part.is_tunnelled)
            || self.taker.as_ref().is_some_and(|part| part.is_tunnelled)
    }

    /// The number of connections that continue here, if the address has moved.
    pub(super) fn kept(&self) -> Option<usize> {
        self.giver.as_ref().filter(|part| part.machine.keeps()).map(|part| part.machine.flows())
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        // The source waits for the kernel, so that no new connection arrives here while the connections are listed
        // again.
        let giver = self.giver.as_ref().filter(|_| !self.is_applying());
        let giver = giver.and_then(|part| part.machine.poll_timeout());
        let taker = self.taker.as_ref().and_then(|part| part.machine.poll_timeout());
        giver.into_iter().chain(taker).chain(self.again).chain(self.resets.poll_timeout()).min()
    }

    /// Whether no change is pending in the kernel.
    pub(super) fn is_idle(&self) -> bool {
        self.asked.is_empty()
    }

    /// Whether a pending change affects which addresses neighbours may learn.
    pub(super) fn is_changing(&self) -> bool {
        self.asked
            .iter()
            .any(|asked| matches!(asked, PendingChange::MoveRules { .. } | PendingChange::Resets { .. }))
    }

    fn is_applying(&self) -> bool {
        self.asked.iter().any(|asked| matches!(asked, PendingChange::MoveRules { .. }))
    }

    /// Whether the addresses may be on the loopback.
    pub(super) fn has_loopback(&self) -> bool {
        let asked = |asked: &PendingChange| matches!(asked, PendingChange::MoveRules { wanted, .. } if wanted.loopback);
        self.applied.loopback || self.asked.iter().any(asked)
    }
}

impl Router {
    /// Whether its addresses are on the loopback because of a move, or are local because they are spread.
    pub fn has_loopback(&self) -> bool {
        self.transfers.has_loopback() || self.spread == Some(true)
    }

    /// Whether its addresses are on the loopback only for the connections of a move.
    pub fn is_kept_by_move(&self) -> bool {
        self.transfers.has_loopback() && self.spread != Some(true)
    }

    /// Begins to move the address so that its connections go on.
    pub(super) fn begin_transfer(&mut self, now: Time, to: u64, is_unplanned: bool, node: &mut Node) {
        let (mut machine, given) =
            if is_unplanned { OldHolder::begin_unplanned(now) } else { OldHolder::begin(now) };
        machine.set_drain_policy(self.transfers.drain_policy);
        self.transfers.close_failed = false;
        let part = Part {
            id: node.draw() | 1,
            peer: to,
            since: now,
            inherited_age: Duration::ZERO,
            neighbour: None,
            hops: Vec::new(),
            is_tunnelled: node.is_filtered(self.name(), to),
            machine,
        };
        self.transfers.giver = Some(part);
        self.apply_source(now, given, node);
    }

    /// Carries out the actions of the move's source.
    fn apply_source(&mut self, now: Time, given: Vec<OldHolderAction>, node: &mut Node) {
        self.run_source_actions(now, given, node);
        self.follow(now, node);
    }

    fn run_source_actions(&mut self, now: Time, given: Vec<OldHolderAction>, node: &mut Node) {
        let mut queue = VecDeque::from(given);
        while let Some(next) = queue.pop_front() {
            let Some(part) = &self.transfers.giver else { return };
            let (transfer, peer, router) = (part.id, part.peer, self.id);
            match next {
                OldHolderAction::SendMessage(said) => self.send_transfer_message(peer, transfer, &said, node),
                OldHolderAction::List => node.order(Order::List { router, transfer, close: None }),
                OldHolderAction::RequestTakeover if self.transfers.is_applying() => {
                    self.transfers.asks = true
                }
                OldHolderAction::RequestTakeover => {
                    if let Err(why) = self.request_takeover(now, peer, node) {
                        queue.extend(self.giver(|giver| giver.failed(&why)));
                    }
                }
                OldHolderAction::Stays(why) => {
                    node.handovers.of(self.name()).for_each(|one| one.set_refused(&why));
                }
                OldHolderAction::Close(flows) => {
                    node.order(Order::List { router, transfer, close: Some(flows) });
                }
                OldHolderAction::Drop(flows) => node.order(Order::Close(flows)),
                OldHolderAction::Report(told) => self.report_left(&told, node),
            }
        }
    }

    /// Cancels a move whose address was not taken.
    pub(super) fn abort_transfer(&mut self, now: Time, why: &str, node: &mut Node) {
        let given = self.giver(|giver| giver.failed(why));
        self.apply_source(now, given, node);
    }

    fn giver(&mut self, input: impl FnOnce(&mut OldHolder) -> Vec<OldHolderAction>) -> Vec<OldHolderAction> {
        self.transfers.giver.as_mut().map(|part| input(&mut part.machine)).unwrap_or_default()
    }

    fn taker(&mut self, input: impl FnOnce(&mut NewHolder) -> Vec<NewHolderAction>) -> Vec<NewHolderAction> {
        self.transfers.taker.as_mut().map(|part| input(&mut part.machine)).unwrap_or_default()
    }

    fn send_transfer_message(&self, to: u64, id: u64, said: &MoveMessage, node: &mut Node) {
        let any = if self.settings().is_ipv4() { IpAddr::from([0; 4]) } else { IpAddr::from([0; 16]) };
        let own = (self.holder.source().unwrap_or(any), self.interface.mac);
        let mut transfer = WireMove::of(self.name(), id, own, said).with_hops(&self.interface.hops);
        transfer.tunnel =
            transfer.prepare && self.transfers.giver.as_ref().is_some_and(|part| part.is_tunnelled);
        node.send_message(Some(to), PeerMessage::move_message(transfer));
    }

    /// Handles a list of connections.
    pub(super) fn listed(
        &mut self,
        now: Time,
        transfer: u64,
        Listed { list, closed }: Listed,
        node: &mut Node,
    ) {
        if transfer == 0 {
            return self.on_counted(now, Listed { list, closed }, node);
        }
        let list = list.and_then(|(list, beyond)| match beyond {
            0 => Ok(list),
            _ => Err(format!("{beyond} more than {FLOWS_MAX}")),
        });
        if let Some(part) = self.transfers.giver.as_ref().filter(|part| part.id == transfer) {
            // The peer would miss the message about the connections that have ended, so a later list counts instead.
            let is_postponed = !part.machine.is_under_way() && node.is_interrupted_by_upgrade(now, part.peer);
            let list = if is_postponed { Err("a node is being upgraded".to_owned()) } else { list };
            self.closed(closed, node);
            let gets_clients = self.may_be_assigned_here();
            let given = self.giver(|giver| {
                giver.set_gets_clients(gets_clients);
                giver.listed(now, list)
            });
            self.apply_source(now, given, node);
        } else if let Some(part) = self.transfers.taker.as_mut().filter(|part| part.id == transfer) {
            part.machine.listed(now, list.ok().map(|list| list.len()));
            self.follow(now, node);
        }
    }

    /// Handles a peer's message about a move.
    pub(super) fn on_transfer_message(&mut self, now: Time, from: u64, message: &WireMove, node: &mut Node) {
        let Some(said) = message.to_message() else { return };
        if matches!(said, MoveMessage::Prepare | MoveMessage::Lost) {
            return self.prepare(now, from, message, said == MoveMessage::Lost, node);
        }
        let is_it = |id, peer| id == message.id && peer == from;
        if let Some(part) = self.transfers.giver.as_mut().filter(|part| is_it(part.id, part.peer)) {
            let given = match said {
                MoveMessage::Confirm(number) => {
                    if part.neighbour.is_none() {
                        (part.neighbour, part.hops) = (message.own(), message.decode_hops());
                    }
                    part.machine.confirmed(now, number)
                }
                MoveMessage::Refuse(why) => part.machine.failed(&format!("{}: {why}", node.peers.name(from))),
                MoveMessage::Ended(flows) => part.machine.reconnected(&flows),
                _ => return,
            };
            self.apply_source(now, given, node);
        } else if self.transfers.taker.as_ref().is_some_and(|part| is_it(part.id, part.peer))
            && self.transfers.asked.len() < PENDING_MAX
        {
            let addresses: Vec<IpAddr> = self.settings().all_addresses().collect();
            let taking = self.taker(|taker| taker.receive(now, said, &addresses));
            self.run_target_actions(now, taking, node);
        }
    }

    /// The holder is about to move an address here; or another program has taken it from there, and it may be here already.
    fn prepare(&mut self, now: Time, from: u64, message: &WireMove, is_unplanned: bool, node: &mut Node) {
        if let Some(part) = &self.transfers.taker
            && (part.id, part.peer) == (message.id, from)
        {
            // A repeated request, whose response is pending.
            return;
        }
        let fits = match self.holder.role() {
            Role::Standby => true,
            Role::Active => is_unplanned,
            Role::Down => false,
        };
        let keeps = node.why_not_kept.is_empty();
        let Some(neighbour) = message.own().filter(|_| fits && node.ending.is_none() && keeps) else {
            let why = if keeps { "it does not stand by".to_owned() } else { node.why_not_kept.clone() };
            return self.send_transfer_message(from, message.id, &MoveMessage::Refuse(why), node);
        };
        // The rules of an earlier move in the other direction must not send the peer's packets back.
        if let Some(part) = &mut self.transfers.giver {
            part.machine.stop_forwarding_new();
        }
        let machine = if is_unplanned { NewHolder::begin_unplanned(now) } else { NewHolder::begin() };
        let neighbour = Some(neighbour);
        self.transfers.taker = Some(Part {
            id: message.id,
            peer: from,
            since: now,
            inherited_age: Duration::ZERO,
            neighbour,
            hops: message.decode_hops(),
            is_tunnelled: message.tunnel,
            machine,
        });
        // Before the flows of an earlier move are forgotten.
        self.update_resets(now, node);
        // Starts forwarding with an empty set of flows, and confirms once the kernel has it.
        (self.transfers.prepares, self.transfers.applied.forward) = (true, false);
        self.follow(now, node);
    }

    /// Executes the actions of the move's target.
    fn run_target_actions(&mut self, now: Time, taking: Vec<NewHolderAction>, node: &mut Node) {
        for next in taking {
            let Some(part) = &self.transfers.taker else { return };
            let (transfer, peer, router) = (part.id, part.peer, self.id);
            // After an unplanned move, misrouting one of our connections is better than losing all of the peer's.
            let own = Some(part.machine.is_unplanned());
            match next {
                NewHolderAction::SendMessage(said) => self.send_transfer_message(peer, transfer, &said, node),
                NewHolderAction::List => node.order(Order::List { router, transfer, close: None }),
                NewHolderAction::Reconnected
                    if self
                        .transfers
                        .asked
                        .iter()
                        .any(|asked| matches!(asked, PendingChange::Reconnected { .. })) => {}
                NewHolderAction::Reconnected => {
                    self.change(PendingChange::Reconnected { transfer }, Change::Reconnected, node);
                }
                NewHolderAction::Change(MoveMessage::Flows { number, last, add, remove }) => {
                    let change = Change::Flows { add, remove, own: own.filter(|_| last) };
                    self.change(PendingChange::Flows { transfer, number: Some(number) }, change, node);
                }
                NewHolderAction::Change(MoveMessage::Ended(remove)) => {
                    let change = Change::Flows { add: Vec::new(), remove, own: None };
                    self.change(PendingChange::Flows { transfer, number: None }, change, node);
                }
                NewHolderAction::Change(_) => {}
            }
        }
        self.follow(now, node);
    }

    fn change(&mut self, asked: PendingChange, change: Change, node: &mut Node) {
        self.transfers.asked.push_back(asked);
        node.order(Order::Rules { router: self.id, change });
    }

    pub(super) fn change_resets(&mut self, withhold: bool, node: &mut Node) {
        self.change(PendingChange::Resets { withhold }, Change::Resets { withhold }, node);
    }

    /// Notifies the state machines whether the address is here, and updates the kernel.
    pub(super) fn follow(&mut self, now: Time, node: &mut Node) {
        let transfers = &mut self.transfers;
        if transfers.giver.is_none() && transfers.taker.is_none() && transfers.applied == MoveRules::default()
        {
            return;
        }
        let active = self.holder.role() == Role::Active;
        if let Some(part) = &mut transfers.taker
            && let Some(said) = part.machine.active(now, active)
        {
            transfers.owed = Some((part.peer, part.id, said));
        }
        let kept_before = transfers.kept().is_some();
        let given = self.giver(|giver| giver.active(now, active));
        if let Some(count) = self.transfers.kept().filter(|_| !kept_before) {
            self.report_kept(count, node);
        }
        self.run_source_actions(now, given, node);
        self.apply(now, node);
    }

    /// The required state of the kernel.
    fn wanted(&self) -> MoveRules {
        let Transfers { giver, taker, .. } = &self.transfers;
        let (giver, taker) = (giver.as_ref().map(|it| &it.machine), taker.as_ref().map(|it| &it.machine));
        MoveRules::of(self.holder.role() == Role::Active, giver, taker)
    }

    /// Orders the required state from the kernel, unless a change is pending: its result calls this again.
    fn apply(&mut self, now: Time, node: &mut Node) {
        if self.keeps_inherited_rules(node) {
            return;
        }
        self.transfers.inherited = None;
        let wanted = self.wanted();
        let Transfers { giver, taker, applied, unsure, .. } = &self.transfers;
        if self.transfers.is_applying() {
            return;
        }
        if wanted == *applied && !unsure {
            return self.on_kernel_in_sync(now, node);
        }
        let change = Change::Update(Rules {
            before: *applied,
            unsure: *unsure,
            wanted,
            own: self.holder.source(),
            giver: taker.as_ref().and_then(|part| part.neighbour(self.name(), node)),
            taker: giver.as_ref().and_then(|part| part.neighbour(self.name(), node)),
        });
        let taker = taker.as_ref().map(|part| part.id);
        self.change(PendingChange::MoveRules { wanted, taker }, change, node);
    }

    /// Sends the delayed messages and drops finished moves, once the kernel has the required state.
    fn on_kernel_in_sync(&mut self, now: Time, node: &mut Node) {
        if let Some((peer, id, said)) = self.transfers.owed.take() {
            self.send_transfer_message(peer, id, &said, node);
        }
        if std::mem::take(&mut self.transfers.asks) {
            self.run_source_actions(now, vec![OldHolderAction::RequestTakeover], node);
        }
        let transfers = &mut self.transfers;
        transfers.giver.take_if(|part| part.machine.is_over());
        transfers.taker.take_if(|part| part.machine.is_over() && !transfers.applied.forward);
    }

    /// Handles the result of the oldest pending change of the rules.
    pub(super) fn on_rules_changed(
        &mut self,
        now: Time,
        done: Result<Vec<Flow>, String>,
        undone: Result<(), String>,
        node: &mut Node,
    ) {
        let Some(asked) = self.transfers.asked.pop_front() else { return };
        let is_it = |part: &Part<NewHolder>, transfer| part.id == transfer;
        match asked {
            PendingChange::MoveRules { wanted, taker } => {
                self.applied(wanted, taker, done.is_ok() && undone.is_ok());
                self.continue_after_change(now, wanted, done.map(drop), undone, node);
            }
            PendingChange::Resets { withhold } => self.resets_changed(now, withhold, done.map(drop), node),
            PendingChange::Reconnected { transfer } => {
                let part = self.transfers.taker.as_ref().filter(|part| is_it(part, transfer));
                if let Some(peer) = part.map(|part| part.peer) {
                    for some in done.unwrap_or_default().chunks(FLOWS_PER_MESSAGE) {
                        self.send_transfer_message(peer, transfer, &MoveMessage::Ended(some.to_vec()), node);
                    }
                }
            }
            PendingChange::Flows { transfer, number } => {
                if let Some(number) = number
                    && self.transfers.taker.as_ref().is_some_and(|part| is_it(part, transfer))
                {
                    let taking = self.taker(|taker| taker.done(now, number, done.map(drop)));
                    self.run_target_actions(now, taking, node);
                }
            }
        }
        self.on_rules_ready(now, node);
    }

    /// Records the kernel's state after a change has succeeded or failed.
    fn applied(&mut self, wanted: MoveRules, taker: Option<u64>, is_whole: bool) {
        let Transfers { applied: before, taker: part, .. } = &self.transfers;
        let mut applied = match is_whole {
            true => wanted,
            // Any of the rules may exist; removing a missing one is no error.
            false => MoveRules {
                loopback: wanted.loopback || before.loopback,
                new_connections: if wanted.new_connections == NewConnections::Served {
                    before.new_connections
                } else {
                    wanted.new_connections
                },
                forward: wanted.forward || before.forward,
            },
        };
        // The packets must go to another node by now.
        applied.forward &= part.as_ref().is_none_or(|part| Some(part.id) == taker);
        self.transfers.applied = applied;
    }

    /// Passes the result of a change to the state machines, and starts the next change.
    fn continue_after_change(
        &mut self,
        now: Time,
        wanted: MoveRules,
        done: Result<(), String>,
        undone: Result<(), String>,
        node: &mut Node,
    ) {
        node.changed = true;
        self.transfers.again = undone.err().map(|_| now + AGAIN);
        self.transfers.unsure = done.is_err();
        if let Err(why) = &done {
            let given = self.giver(|giver| giver.failed(why));
            self.run_source_actions(now, given, node);
        }
        if self.transfers.prepares && (self.transfers.applied.forward || done.is_err()) {
            self.transfers.prepares = false;
            let taking = self.taker(|taker| taker.done(now, 0, done));
            return self.run_target_actions(now, taking, node);
        }
        match self.transfers.again.is_some() || self.transfers.unsure {
            // The same change would fail again, so it waits for the next change or the retry.
            true if self.wanted() == wanted => self.on_kernel_in_sync(now, node),
            _ => self.follow(now, node),
        }
    }

    /// Ends the moves that a peer's status no longer lists.
    pub(super) fn compare_transfers(&mut self, now: Time, from: u64, status: &PeerStatus, node: &mut Node) {
        let is_gone = |id, peer| peer == from && !status.moves.contains(&id);
        self.forget(now, "it does not take part any more", is_gone, node);
    }

    /// Runs the moves' timers, and ends the moves with lost peers.
    pub(super) fn poll_transfers(&mut self, now: Time, node: &mut Node) {
        self.update_resets(now, node);
        let due = self.transfers.poll_timeout().is_some_and(|due| due <= now);
        self.transfers.again.take_if(|again| *again <= now);
        let giver = self.transfers.giver.iter().map(|part| (part.peer, part.since));
        let taker = self.transfers.taker.iter().map(|part| (part.peer, part.since));
        let is_gone = |(peer, since): &(u64, Time)| {
            !node.peers.is_fresh(now, *peer)
                && now.since(*since) > STATUS_MAX_AGE
                && !node.is_interrupted_by_upgrade(now, *peer)
        };
        let lost: Vec<u64> = giver.chain(taker).filter(is_gone).map(|(peer, _)| peer).collect();
        if !lost.is_empty() {
            self.forget(now, "it is no longer reachable", |_, peer| lost.contains(&peer), node);
        }
        if self.transfers.inherited.is_some() {
            self.follow(now, node);
        }
        if due {
            if !self.transfers.is_applying() {
                let given = self.giver(|giver| giver.timeout(now));
                self.run_source_actions(now, given, node);
            }
            let taking = self.taker(|taker| taker.timeout(now));
            self.run_target_actions(now, taking, node);
        }
    }

    fn forget(&mut self, now: Time, why: &str, is_it: impl Fn(u64, u64) -> bool, node: &mut Node) {
        let taker = self.transfers.taker.as_mut().filter(|part| is_it(part.id, part.peer));
        let gives = self.transfers.giver.as_ref().is_some_and(|part| {
            // The peer cannot list the move before it has confirmed it.
            is_it(part.id, part.peer) && (part.neighbour.is_some() || !part.machine.is_under_way())
        });
        if taker.is_none() && !gives {
            return;
        }
        if let Some(part) = taker {
            part.machine.forgotten(now);
        }
        let given = if gives { self.giver(|giver| giver.forgotten(why)) } else { Vec::new() };
        self.apply_source(now, given, node);
    }

    /// Ends this virtual router's moves. The guard removes the rules that remain.
    pub(super) fn end_transfer(&mut self, now: Time, why: &str, node: &mut Node) {
        for told in self.giver(|giver| giver.forgotten(why)) {
            if let OldHolderAction::Report(told) = told {
                self.report_left(&told, node);
            }
        }
        (self.transfers.giver, self.transfers.taker) = (None, None);
        self.follow(now, node);
        self.update_resets(now, node);
    }
}

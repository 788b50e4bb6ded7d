//! The old holder's side of a move.
//!
//! ```text
//!   Preparing --confirmed--> Settling --10 ms--> SendingChanges --confirmed--> TakingOver --address gone--> Kept
//!       |                        |                     |                           |                         |   |
//!       | failure                +---------------------+----- failure -------------+      the address is back|   | the last
//!       v                                              v                                                     v   | flow ends
//!     Ended <--- the peer has ended its side ------- Failed                     Ended <-- no flow left -- Back   v
//!                                                                                                              Ended
//! ```
//! An unplanned move that fails ends at once, because its connections are lost.

use std::collections::BTreeSet;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::{AtDeadline, DrainPolicy};
use cygnet_netlink::sockets::flows::{Flow, FlowKind};

use super::kept_udp::KeptUdp;
use super::{
    MESSAGES_IN_FLIGHT, POLL_INTERVAL, PREPARE_MAX, PREPARE_RETRY, SETTLE, STALE_NEIGHBOUR_TIME, TAKE_MAX,
};
use crate::vip::peers::move_message::{FLOWS_PER_MESSAGE, MoveMessage};
use crate::vip::shared::{FlowCounts, MoveEnd, MoveRules, NewConnections, SavedOldHolder};

/// An action for the old holder's driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OldHolderAction {
    /// List the connections of the address, and call [`OldHolder::listed`].
    List,
    /// Send a message to the new holder.
    SendMessage(MoveMessage),
    /// Request the new holder to take the address, as in a move that keeps no connections.
    RequestTakeover,
    /// The address stays here, and why.
    Stays(String),
    /// Close these, then list what is left, and call [`OldHolder::listed`].
    Close(Vec<Flow>),
    /// Close these without a callback: the new holder serves their clients now.
    Drop(Vec<Flow>),
    /// Report an event about the remaining connections.
    Report(DrainEvent),
}

/// An event about the connections that remain here after the move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DrainEvent {
    /// This many remain at the deadline, with the action taken.
    Overdue(FlowCounts, AtDeadline),
    /// All remaining connections have ended.
    Ended {
        /// The numbers at the move.
        of: FlowCounts,
        /// The time since the move.
        after: Duration,
        /// The number of connections closed at the deadline.
        closed: usize,
    },
    /// This many were lost, for this reason; none if the numbers are unknown.
    Lost(FlowCounts, String),
}

/// Connections that go on here although the address has moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remaining<'g> {
    /// When the address moved, or this process inherited the move.
    pub since: Time,
    /// The time from the move to `since`.
    pub inherited_age: Duration,
    /// The number of connections at the move.
    pub of: usize,
    /// The remaining connections and UDP flows as last listed, sorted.
    pub flows: &'g [Flow],
    /// How long the connections may continue.
    pub drain_policy: DrainPolicy,
    /// The number of connections closed at the deadline.
    pub closed: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The list is made; the new holder prepares.
    Preparing,
    /// New connections go to the new holder; until then.
    Settling(Time),
    /// The second list is made, and sent.
    SendingChanges,
    /// The new holder takes the address.
    TakingOver,
    /// The new holder has the address; our connections continue.
    Kept {
        since: Time,
    },
    /// The address is here again, and those connections with it.
    Back,
    /// The new holder did not take the address. It serves the connections forwarded meanwhile until they end.
    Failed,
    Ended,
}

/// The old holder's part of one move.
#[derive(Clone, Debug)]
pub struct OldHolder {
    step: Step,
    /// The address has left without a planned move: by an election, or by another daemon.
    is_unplanned: bool,
    /// The neighbours have learnt the new holder's MAC.
    is_new_holder_known: bool,
    /// The network may still deliver new clients here, because a hook has not reassigned the address yet.
    gets_clients: bool,
    /// The new holder reports that it has lost the address again, perhaps to a third node.
    has_moved_on: bool,
    /// The start, or the last confirmation.
    progress: Time,
    /// See [`crate::vip::shared::extra_move_time`].
    extra_time: Duration,
    udp: KeptUdp,
    /// The time since the move that has passed in earlier processes. The clock of this one begins later.
    inherited_age: Duration,
    /// The flows that the new holder forwards, or will; sorted.
    flows: Vec<Flow>,
    /// A list is being made.
    listing: bool,
    next_poll: Time,
    /// When to repeat the first message.
    prepare_again: Time,
    /// The messages that wait to be sent.
    waiting: std::collections::VecDeque<MoveMessage>,
    /// The numbers of the last message sent, and of the last one confirmed.
    sent: u64,
    confirmed: Option<u64>,
    numbered: u64,
    /// New connections may be forwarded; not if the new holder is about to give the address back.
    may_forward_new: bool,
    drain_policy: DrainPolicy,
    /// The numbers at the move, with the UDP flows that have started again.
    moved: FlowCounts,
    /// The missed deadline was reported.
    overdue: bool,
    /// The number of connections closed at the deadline.
    closed: usize,
    /// Some are being closed; the next list comes after it.
    closing: bool,
}

impl OldHolder {
    /// Begins a planned move.
    #[must_use]
    pub fn begin(now: Time) -> (Self, Vec<OldHolderAction>) {
        Self::begin_with(now, false, MoveMessage::Prepare)
    }

    /// Begins a move after an election or another daemon has taken the address from this node.
    #[must_use]
    pub fn begin_unplanned(now: Time) -> (Self, Vec<OldHolderAction>) {
        Self::begin_with(now, true, MoveMessage::Lost)
    }

    fn begin_with(now: Time, is_unplanned: bool, first: MoveMessage) -> (Self, Vec<OldHolderAction>) {
        let old_holder = Self {
            step: Step::Preparing,
            is_unplanned,
            is_new_holder_known: false,
            gets_clients: false,
            has_moved_on: false,
            progress: now,
            extra_time: Duration::ZERO,
            // After an unplanned move, the clients have begun new flows before the new holder gets the list.
            udp: KeptUdp::new(!is_unplanned),
            inherited_age: Duration::ZERO,
            flows: Vec::new(),
            listing: true,
            next_poll: now,
            prepare_again: now + PREPARE_RETRY,
            waiting: std::collections::VecDeque::new(),
            sent: 0,
            confirmed: None,
            numbered: 0,
            may_forward_new: true,
            drain_policy: DrainPolicy::default(),
            moved: FlowCounts::default(),
            overdue: false,
            closed: 0,
            closing: false,
        };
        (old_holder, vec![OldHolderAction::SendMessage(first), OldHolderAction::List])
    }

    /// The state for the next process; `None` while the move is under way, and after the end.
    #[must_use]
    pub fn save(&self, now: Time) -> Option<SavedOldHolder> {
        let outcome = match self.step {
            Step::Kept { since } => MoveEnd::Moved { age: self.inherited_age + now.since(since) },
            Step::Back => MoveEnd::Returned,
            Step::Failed => MoveEnd::Aborted,
            _ => return None,
        };
        let ends_of = |kind: FlowKind| {
            self.flows
                .iter()
                .filter(|flow| flow.kind == kind)
                .map(|flow| (flow.client, flow.service))
                .collect()
        };
        Some(SavedOldHolder {
            outcome,
            is_external: self.is_unplanned,
            hands_over: self.may_forward_new,
            flows: ends_of(FlowKind::Connection),
            udp_flows: ends_of(FlowKind::Udp),
            keeps_udp: self.udp.is_kept(),
            moved: self.moved.connections,
            closed: self.closed,
            is_overdue: self.overdue,
        })
    }

    /// Continues the move of the previous process.
    #[must_use]
    pub fn restore(now: Time, saved: SavedOldHolder, drain_policy: DrainPolicy) -> Self {
        let (step, inherited_age) = match saved.outcome {
            MoveEnd::Moved { age } => (Step::Kept { since: now }, age),
            MoveEnd::Returned => (Step::Back, Duration::ZERO),
            MoveEnd::Aborted => (Step::Failed, Duration::ZERO),
        };
        let connections = saved.flows.iter().map(|&(client, service)| Flow::connection(client, service));
        let udp = saved.udp_flows.iter().map(|&(client, service)| Flow::udp(client, service));
        let mut flows: Vec<Flow> = connections.chain(udp).collect();
        flows.sort_unstable();
        Self {
            step,
            inherited_age,
            is_unplanned: saved.is_external,
            is_new_holder_known: true,
            flows,
            udp: KeptUdp::new(saved.keeps_udp),
            listing: false,
            may_forward_new: saved.hands_over,
            drain_policy,
            moved: FlowCounts { connections: saved.moved, udp: saved.udp_flows.len() },
            overdue: saved.is_overdue,
            closed: saved.closed,
            ..Self::begin(now).0
        }
    }

    /// The required state of the kernel.
    #[must_use]
    pub fn wanted(&self) -> MoveRules {
        let lingers = !(self.drain_policy.for_connections_only && self.flows.is_empty());
        let (loopback, new_connections) = match self.step {
            Step::Preparing => (self.is_unplanned, NewConnections::Served),
            Step::Back | Step::Ended => (false, NewConnections::Served),
            Step::Settling(_) => (self.is_unplanned, NewConnections::Forwarded),
            Step::SendingChanges | Step::TakingOver => {
                (self.is_unplanned, NewConnections::ForwardedWithoutSynAck)
            }
            // The address may return without notice, so new connections must not be forwarded.
            Step::Kept { .. } if self.is_unplanned && self.is_new_holder_known => {
                (lingers, NewConnections::KnownForwarded)
            }
            Step::Kept { .. } => (lingers, NewConnections::ForwardedWithoutSynAck),
            Step::Failed => (false, NewConnections::KnownForwarded),
        };
        let new_connections = if self.may_forward_new { new_connections } else { NewConnections::Served };
        let is_list_final = matches!(self.step, Step::TakingOver | Step::Kept { .. });
        MoveRules {
            loopback,
            new_connections,
            forward: false,
            forward_new_udp: is_list_final
                && self.may_forward_new
                && self.udp.is_kept()
                && self.drain_policy.has_udp_service,
            // Until a hook has reassigned the address, the network would deliver their packets here.
            redirect_local_clients: loopback && self.keeps() && !self.gets_clients && !self.has_moved_on,
        }
    }

    /// Lengthens the timeouts: see [`crate::vip::shared::extra_move_time`].
    pub fn set_extra_time(&mut self, extra_time: Duration) {
        self.extra_time = extra_time;
    }

    /// Whether the lists have UDP flows.
    #[must_use]
    pub fn lists_udp(&self) -> bool {
        self.udp.is_kept()
    }

    /// Lets the UDP flows start again on the new holder. While the move is under way, that begins with the next list.
    pub fn restart_udp_flows(&mut self) -> Vec<OldHolderAction> {
        self.udp.stop_listing();
        if self.keeps() { self.release_udp_flows() } else { Vec::new() }
    }

    /// Makes the next poll due, if UDP flows remain.
    pub fn list_now(&mut self, now: Time) {
        if self.keeps() && self.flows.iter().any(Flow::is_udp) {
            self.next_poll = now;
        }
    }

    fn release_udp_flows(&mut self) -> Vec<OldHolderAction> {
        let released: Vec<Flow> = self.flows.extract_if(.., |flow| flow.is_udp()).collect();
        self.report_ended(&released)
    }

    /// Has the new holder stop forwarding flows that have left the list.
    fn report_ended(&mut self, ended: &[Flow]) -> Vec<OldHolderAction> {
        self.udp.release(ended);
        let message = |some: &[Flow]| OldHolderAction::SendMessage(MoveMessage::Ended(some.to_vec()));
        ended.chunks(FLOWS_PER_MESSAGE).map(message).collect()
    }

    /// How old the UDP flows of the next list must be; `None` if it needs none.
    #[must_use]
    pub fn udp_age_min(&self, now: Time) -> Option<Duration> {
        match self.step {
            Step::Kept { since } => self.udp.is_kept().then(|| self.inherited_age + now.since(since)),
            Step::Back => None,
            _ => (!self.is_unplanned).then_some(Duration::ZERO),
        }
    }

    /// Stops forwarding new connections, because the address is about to return and its packets would loop.
    pub fn stop_forwarding_new(&mut self) {
        self.may_forward_new = false;
    }

    /// While set, the forwarding goes on even without connections.
    pub fn set_gets_clients(&mut self, gets_clients: bool) {
        self.gets_clients = gets_clients;
    }

    /// Sets whether the new holder reports the address as its own. That means nothing before the move is complete.
    pub fn set_new_holder_active(&mut self, is_active: bool) {
        self.has_moved_on = self.keeps() && !is_active;
    }

    /// Whether the move has ended.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.step == Step::Ended
    }

    /// Whether the address has moved, and connections continue here.
    #[must_use]
    pub fn keeps(&self) -> bool {
        matches!(self.step, Step::Kept { .. })
    }

    /// Whether the address has left without a planned move.
    #[must_use]
    pub fn is_unplanned(&self) -> bool {
        self.is_unplanned
    }

    /// Whether the move is neither complete nor aborted.
    #[must_use]
    pub fn is_under_way(&self) -> bool {
        matches!(self.step, Step::Preparing | Step::Settling(_) | Step::SendingChanges | Step::TakingOver)
    }

    /// Sets how long connections may remain after the move. A new deadline also counts from the move.
    pub fn set_drain_policy(&mut self, drain_policy: DrainPolicy) {
        if self.drain_policy != drain_policy {
            (self.drain_policy, self.overdue) = (drain_policy, false);
        }
    }

    /// The connections that go on here although the address has moved.
    #[must_use]
    pub fn left(&self) -> Option<Remaining<'_>> {
        let Step::Kept { since } = self.step else { return None };
        let Self { moved, drain_policy, closed, .. } = *self;
        Some(Remaining {
            since,
            inherited_age: self.inherited_age,
            of: moved.connections,
            flows: &self.flows,
            drain_policy,
            closed,
        })
    }

    /// The connections and UDP flows that stay here, by the last list.
    #[must_use]
    pub fn flows(&self) -> &[Flow] {
        &self.flows
    }

    /// The numbers at the move, with the UDP flows that have started again.
    #[must_use]
    pub fn counts_at_move(&self) -> FlowCounts {
        self.moved
    }

    /// When [`OldHolder::timeout`] wants to be called next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        match self.step {
            Step::Settling(until) => Some(until),
            Step::Preparing if self.confirmed.is_none() => Some(self.prepare_again),
            Step::Preparing | Step::SendingChanges => Some(self.progress + self.time()),
            Step::Kept { .. } | Step::Back if !self.listing => Some(self.next_poll),
            Step::Failed => Some(self.next_poll),
            _ => None,
        }
    }

    /// The timeout for the next confirmation.
    fn time(&self) -> Duration {
        self.extra_time + if self.is_unplanned { TAKE_MAX } else { PREPARE_MAX }
    }

    /// Runs the timers.
    pub fn timeout(&mut self, now: Time) -> Vec<OldHolderAction> {
        match self.step {
            Step::Settling(until) if until <= now => {
                self.step = Step::SendingChanges;
                self.listing = true;
                vec![OldHolderAction::List]
            }
            Step::Preparing | Step::SendingChanges if now >= self.progress + self.time() => {
                let (ms, was) = (
                    self.time().as_millis(),
                    if self.is_unplanned { "had it not" } else { "was not prepared" },
                );
                self.give_up(&format!("the other node {was} within {ms} ms"))
            }
            Step::Preparing if self.confirmed.is_none() && self.prepare_again <= now => {
                self.prepare_again = now + PREPARE_RETRY;
                vec![OldHolderAction::SendMessage(if self.is_unplanned {
                    MoveMessage::Lost
                } else {
                    MoveMessage::Prepare
                })]
            }
            Step::Kept { .. } | Step::Back if !self.listing && self.next_poll <= now => {
                self.listing = true;
                vec![OldHolderAction::List]
            }
            // Repeat the abort: a peer that missed it would stay prepared for ever, and this node with it.
            Step::Failed if self.next_poll <= now => {
                self.next_poll = now + POLL_INTERVAL;
                vec![OldHolderAction::SendMessage(MoveMessage::Abort)]
            }
            _ => Vec::new(),
        }
    }

    /// Handles the sorted list of the address's connections.
    pub fn listed(&mut self, now: Time, list: Result<Vec<Flow>, String>) -> Vec<OldHolderAction> {
        if !std::mem::take(&mut self.listing) {
            return Vec::new();
        }
        self.next_poll = now + POLL_INTERVAL;
        let mut list = match (list, self.is_under_way()) {
            (Ok(list), _) => list,
            (Err(why), true) => return self.give_up(&format!("connections cannot be listed: {why}")),
            // Assume that no connection has ended, and list again later.
            (Err(_), false) => return Vec::new(),
        };
        self.udp.filter(&mut list);
        let add = missing(&list, &self.flows);
        let remove = missing(&self.flows, &list);
        let closes = std::mem::take(&mut self.closing);
        match self.step {
            Step::Preparing | Step::SendingChanges => {
                self.flows = list;
                self.queue(add, remove);
                self.send()
            }
            Step::Kept { .. } | Step::Back => {
                // The address was announced at least a second ago.
                self.is_new_holder_known = true;
                // Connections that began after the move are not ours.
                self.flows.retain(|flow| list.binary_search(flow).is_ok());
                // The list after a close follows at once, before the new holder has stopped forwarding.
                let released = if closes { Vec::new() } else { self.udp.take_released() };
                let mut actions = self.report_ended(&remove);
                // Once the address is back, their clients are served here again.
                if self.keeps() && !released.is_empty() {
                    actions.push(OldHolderAction::Drop(released));
                }
                actions.extend(self.end_when_empty(now));
                // A failed close is retried at the next poll.
                if !closes {
                    actions.extend(self.close_when_overdue(now));
                }
                actions
            }
            _ => Vec::new(),
        }
    }

    fn queue(&mut self, add: Vec<Flow>, remove: Vec<Flow>) {
        let adds = add.chunks(FLOWS_PER_MESSAGE).map(|some| (some.to_vec(), Vec::new()));
        let removes = remove.chunks(FLOWS_PER_MESSAGE).map(|some| (Vec::new(), some.to_vec()));
        let parts: Vec<_> = removes.chain(adds).chain([(Vec::new(), Vec::new())]).collect();
        let count = parts.len();
        for (at, (add, remove)) in parts.into_iter().enumerate() {
            self.numbered += 1;
            let last = at + 1 == count;
            self.waiting.push_back(MoveMessage::Flows { number: self.numbered, last, add, remove });
        }
    }

    /// Sends the queued messages that fit into the window.
    fn send(&mut self) -> Vec<OldHolderAction> {
        let mut out = Vec::new();
        let Some(confirmed) = self.confirmed else { return out };
        while self.sent < confirmed + MESSAGES_IN_FLIGHT as u64
            && let Some(next) = self.waiting.pop_front()
        {
            self.sent += 1;
            debug_assert!(
                self.sent + self.waiting.len() as u64 == self.numbered,
                "flows are sent in order, without a gap"
            );
            out.push(OldHolderAction::SendMessage(next));
        }
        out
    }

    /// Handles the new holder's confirmation of all messages up to this number.
    pub fn confirmed(&mut self, now: Time, number: u64) -> Vec<OldHolderAction> {
        if number > self.sent || self.confirmed.is_some_and(|before| number < before) {
            return Vec::new();
        }
        self.confirmed = Some(number);
        self.progress = now;
        let out = self.send();
        let all = !self.listing && self.waiting.is_empty() && number == self.numbered && number > 0;
        match self.step {
            Step::Preparing if all => {
                self.step = Step::Settling(now + SETTLE);
                out
            }
            Step::SendingChanges if all => {
                debug_assert_eq!(
                    self.confirmed,
                    Some(self.sent),
                    "the address moves only after all its flows"
                );
                self.step = Step::TakingOver;
                // After an unplanned move the peer has the address already; `active` handles the rest.
                if self.is_unplanned { Vec::new() } else { vec![OldHolderAction::RequestTakeover] }
            }
            _ => out,
        }
    }

    /// Aborts the move: the kernel has refused a rule, or the new holder has refused, fallen silent, or not taken
    /// the address.
    pub fn failed(&mut self, why: &str) -> Vec<OldHolderAction> {
        if self.is_under_way() { self.give_up(why) } else { Vec::new() }
    }

    fn give_up(&mut self, why: &str) -> Vec<OldHolderAction> {
        debug_assert!(self.is_under_way(), "a completed move is not aborted");
        self.waiting.clear();
        if self.is_unplanned {
            self.step = Step::Ended;
            // Without a list the number of connections is unknown.
            let any = self.numbered == 0 || !self.flows.is_empty();
            let event = any.then(|| {
                OldHolderAction::Report(DrainEvent::Lost(FlowCounts::of(&self.flows), why.to_owned()))
            });
            return [OldHolderAction::SendMessage(MoveMessage::Abort)].into_iter().chain(event).collect();
        }
        self.step = match self.step {
            Step::Preparing => Step::Ended,
            _ => Step::Failed,
        };
        vec![OldHolderAction::SendMessage(MoveMessage::Abort), OldHolderAction::Stays(why.to_owned())]
    }

    /// Sets whether this node has the address.
    pub fn active(&mut self, now: Time, active: bool) -> Vec<OldHolderAction> {
        match (self.step, active) {
            (Step::TakingOver, false) => {
                self.step = Step::Kept { since: now };
                self.moved = FlowCounts::of(&self.flows);
                self.moved.udp += self.udp.unlisted();
                self.next_poll = now + POLL_INTERVAL;
                Vec::new()
            }
            // Both nodes may have the address for a moment, and this one lose it again, so the listed flows stay.
            (Step::Preparing | Step::Settling(_) | Step::SendingChanges | Step::TakingOver, true)
                if self.is_unplanned =>
            {
                self.step = Step::Back;
                Vec::new()
            }
            // The address was lost in another way before the peer was prepared.
            (Step::Preparing | Step::Settling(_) | Step::SendingChanges, false) if !self.is_unplanned => {
                self.give_up("this node does not hold it any more")
            }
            (Step::Kept { .. }, true) => {
                self.step = Step::Back;
                // The flows go on without the peer's rules, which a VPN would keep in place for ever.
                self.udp.stop_listing();
                Vec::new()
            }
            // The address left through another move or a failure, so the connections here are lost.
            (Step::Back | Step::Failed, false) => {
                self.step = Step::Ended;
                Vec::new()
            }
            _ => Vec::new(),
        }
    }

    /// Handles a new holder that no longer lists this move, or is gone.
    pub fn forgotten(&mut self, why: &str) -> Vec<OldHolderAction> {
        match self.step {
            Step::Preparing | Step::Settling(_) | Step::SendingChanges | Step::TakingOver => {
                let out = self.give_up(why);
                self.step = Step::Ended;
                out
            }
            Step::Kept { .. } if !self.flows.is_empty() => {
                self.step = Step::Ended;
                vec![OldHolderAction::Report(DrainEvent::Lost(FlowCounts::of(&self.flows), why.to_owned()))]
            }
            Step::Kept { .. } | Step::Back | Step::Failed | Step::Ended => {
                self.step = Step::Ended;
                Vec::new()
            }
        }
    }

    fn end_when_empty(&mut self, now: Time) -> Option<OldHolderAction> {
        if !self.flows.is_empty() || self.udp.has_released() {
            return None;
        }
        match self.step {
            Step::Kept { since } if now >= since + STALE_NEIGHBOUR_TIME && !self.gets_clients => {
                self.step = Step::Ended;
                let of =
                    FlowCounts { udp: if self.udp.is_kept() { self.moved.udp } else { 0 }, ..self.moved };
                let event = DrainEvent::Ended {
                    of,
                    after: self.inherited_age + now.since(since),
                    closed: self.closed,
                };
                (of != FlowCounts::default()).then_some(OldHolderAction::Report(event))
            }
            Step::Back => {
                self.step = Step::Ended;
                None
            }
            _ => None,
        }
    }

    /// Closes the remaining connections at the deadline, and at each later poll, because the kernel may have refused.
    fn close_when_overdue(&mut self, now: Time) -> Vec<OldHolderAction> {
        let (Step::Kept { since }, Some(deadline)) = (self.step, self.drain_policy.deadline) else {
            return Vec::new();
        };
        if now + self.inherited_age < since + deadline || self.flows.is_empty() {
            return Vec::new();
        }
        let mut actions = Vec::new();
        if !std::mem::replace(&mut self.overdue, true) {
            actions.push(OldHolderAction::Report(DrainEvent::Overdue(
                FlowCounts::of(&self.flows),
                self.drain_policy.at_deadline,
            )));
        }
        if self.drain_policy.at_deadline == AtDeadline::Keep {
            return actions;
        }
        actions.extend(self.release_udp_flows());
        if !self.flows.is_empty() {
            self.listing = true;
            self.closing = true;
            actions.push(OldHolderAction::Close(self.flows.clone()));
        }
        actions
    }

    /// Closes flows whose clients have reconnected to the new holder. These clients no longer respond on the old
    /// connection, which would stay until the kernel stops retransmitting, or for ever.
    pub fn reconnected(&mut self, flows: &[Flow]) -> Vec<OldHolderAction> {
        if !self.keeps() {
            return Vec::new();
        }
        let named: BTreeSet<&Flow> = flows.iter().collect();
        let all = std::mem::take(&mut self.flows).into_iter();
        let (gone, left): (Vec<Flow>, Vec<Flow>) = all.partition(|flow| named.contains(flow));
        self.flows = left;
        if gone.is_empty() {
            return Vec::new();
        }
        vec![OldHolderAction::SendMessage(MoveMessage::Ended(gone.clone())), OldHolderAction::Drop(gone)]
    }

    /// Records how many connections [`OldHolderAction::Close`] has closed.
    pub fn has_closed(&mut self, count: usize) {
        self.closed += count;
    }
}

/// The flows in `of` that are not in `from`; both are sorted.
fn missing(of: &[Flow], from: &[Flow]) -> Vec<Flow> {
    of.iter().filter(|flow| from.binary_search(flow).is_err()).copied().collect()
}

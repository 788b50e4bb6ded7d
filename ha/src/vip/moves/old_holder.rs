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

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::{AtDeadline, DrainPolicy};
use cygnet_netlink::sockets::flows::{Flow, FlowKind};

use super::kept_udp::KeptUdp;
use super::leases::Leases;
use super::transfer::Transfer;
use super::{POLL_INTERVAL, PREPARE_MAX, SETTLE, STALE_NEIGHBOUR_TIME, TAKE_MAX};
use crate::vip::peers::move_message::{FLOWS_PER_MESSAGE, MoveMessage};
use crate::vip::shared::{FlowCounts, MoveEnd, MoveRules, NewConnections, SavedOldHolder, UdpTraffic};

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
    /// The leases of this many UDP flows have ended.
    LeasesEnded(usize),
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

/// Where the network delivers the clients after a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientsArrive {
    /// As usual.
    AtNewHolder,
    /// A hook has not reassigned the address yet, so the forwarding goes on even without connections.
    Here,
    /// The new holder reports that it has lost the address again, perhaps to a third node.
    Elsewhere,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Planned,
    /// A planned move after a failed one, from which the new holder still has connections.
    Repeated,
    /// An election or another daemon has taken the address.
    Unplanned,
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
    Kept(Kept),
    /// The address is here again, and those connections with it.
    Back,
    /// The new holder did not take the address. It serves the connections forwarded meanwhile until they end. The abort is
    /// repeated at this time: a peer that missed it would stay prepared for ever, and this node with it.
    Failed(Time),
    Ended,
}

/// The state of a move that has succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Kept {
    /// When the address moved, or this process inherited the move.
    since: Time,
    /// The time since the move that has passed in earlier processes. The clock of this one begins later.
    inherited_age: Duration,
    /// The numbers at the move, with the UDP flows that have started again.
    at_move: FlowCounts,
    /// The address was announced at least a poll ago, so the neighbours have learnt the new holder's MAC.
    is_announced: bool,
    /// The missed deadline was reported.
    is_overdue: bool,
    /// The number of connections closed at the deadline.
    closed: usize,
}

impl Kept {
    fn age(self, now: Time) -> Duration {
        self.inherited_age + now.since(self.since)
    }
}

/// The next list of the connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Poll {
    At(Time),
    Listing,
    /// The list follows when some connections have been closed.
    Closing,
}

/// The old holder's part of one move.
#[derive(Clone, Debug)]
pub struct OldHolder {
    kind: Kind,
    step: Step,
    poll: Poll,
    transfer: Transfer,
    /// The flows that the new holder forwards, or will; sorted.
    flows: Vec<Flow>,
    udp: KeptUdp,
    leases: Leases,
    clients: ClientsArrive,
    /// New connections may be forwarded; not if the new holder is about to give the address back.
    may_forward_new: bool,
    drain_policy: DrainPolicy,
    /// See [`crate::vip::shared::extra_move_time`].
    extra_time: Duration,
}

impl OldHolder {
    /// Begins a planned move.
    #[must_use]
    pub fn begin(now: Time) -> (Self, Vec<OldHolderAction>) {
        Self::new(now, Kind::Planned).with_first_actions()
    }

    /// Begins a planned move in place of one that [`OldHolder::has_failed`].
    #[must_use]
    pub fn begin_again(now: Time) -> (Self, Vec<OldHolderAction>) {
        Self::new(now, Kind::Repeated).with_first_actions()
    }

    /// Begins a move after an election or another daemon has taken the address from this node.
    #[must_use]
    pub fn begin_unplanned(now: Time) -> (Self, Vec<OldHolderAction>) {
        Self::new(now, Kind::Unplanned).with_first_actions()
    }

    fn new(now: Time, kind: Kind) -> Self {
        Self {
            kind,
            step: Step::Preparing,
            poll: Poll::Listing,
            transfer: Transfer::begin(now),
            flows: Vec::new(),
            // After an unplanned move, the clients have begun new flows before the new holder gets the list.
            udp: KeptUdp::new(kind != Kind::Unplanned),
            leases: Leases::default(),
            clients: ClientsArrive::AtNewHolder,
            may_forward_new: true,
            drain_policy: DrainPolicy::default(),
            extra_time: Duration::ZERO,
        }
    }

    fn with_first_actions(self) -> (Self, Vec<OldHolderAction>) {
        let actions = vec![self.first_message(), OldHolderAction::List];
        (self, actions)
    }

    fn first_message(&self) -> OldHolderAction {
        OldHolderAction::SendMessage(match self.kind {
            Kind::Planned | Kind::Repeated => MoveMessage::Prepare,
            Kind::Unplanned => MoveMessage::Lost,
        })
    }

    // An upgrade.

    /// The state for the next process; `None` while the move is under way, and after the end.
    #[must_use]
    pub fn save(&self, now: Time) -> Option<SavedOldHolder> {
        let outcome = match self.step {
            Step::Kept(kept) => MoveEnd::Moved { age: kept.age(now) },
            Step::Back => MoveEnd::Returned,
            Step::Failed(_) => MoveEnd::Aborted,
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
            is_external: self.is_unplanned(),
            hands_over: self.may_forward_new,
            flows: ends_of(FlowKind::Connection),
            udp_flows: ends_of(FlowKind::Udp),
            keeps_udp: self.udp.is_kept(),
            moved: self.counts_at_move().connections,
            closed: self.kept().map_or(0, |kept| kept.closed),
            is_overdue: self.kept().is_some_and(|kept| kept.is_overdue),
        })
    }

    /// Continues the move of the previous process.
    #[must_use]
    pub fn restore(now: Time, saved: SavedOldHolder, drain_policy: DrainPolicy) -> Self {
        let step = match saved.outcome {
            MoveEnd::Moved { age } => Step::Kept(Kept {
                since: now,
                inherited_age: age,
                at_move: FlowCounts { connections: saved.moved, udp: saved.udp_flows.len() },
                is_announced: true,
                is_overdue: saved.is_overdue,
                closed: saved.closed,
            }),
            MoveEnd::Returned => Step::Back,
            MoveEnd::Aborted => Step::Failed(now),
        };
        let connections = saved.flows.iter().map(|&(client, service)| Flow::connection(client, service));
        let udp = saved.udp_flows.iter().map(|&(client, service)| Flow::udp(client, service));
        let mut flows: Vec<Flow> = connections.chain(udp).collect();
        flows.sort_unstable();
        Self {
            step,
            poll: Poll::At(now),
            flows,
            udp: KeptUdp::new(saved.keeps_udp),
            may_forward_new: saved.hands_over,
            drain_policy,
            ..Self::new(now, if saved.is_external { Kind::Unplanned } else { Kind::Planned })
        }
    }

    // Settings.

    /// Lengthens the timeouts: see [`crate::vip::shared::extra_move_time`].
    pub fn set_extra_time(&mut self, extra_time: Duration) {
        self.extra_time = extra_time;
    }

    /// Sets how long connections may remain after the move. A new deadline also counts from the move.
    pub fn set_drain_policy(&mut self, drain_policy: DrainPolicy) {
        let before = std::mem::replace(&mut self.drain_policy, drain_policy);
        if let Step::Kept(kept) = &mut self.step {
            kept.is_overdue &= before == drain_policy;
        }
    }

    /// Stops forwarding new connections, because the address is about to return and its packets would loop.
    pub fn stop_forwarding_new(&mut self) {
        self.may_forward_new = false;
    }

    /// Sets where the clients arrive once the address has moved.
    pub fn set_clients(&mut self, clients: ClientsArrive) {
        self.clients = clients;
    }

    // Up to the move.

    /// When [`OldHolder::timeout`] wants to be called next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        match (self.step, self.poll) {
            (Step::Preparing | Step::SendingChanges, _) => {
                let deadline = self.transfer.progress() + self.confirmation_timeout();
                Some(self.transfer.repeat_at().map_or(deadline, |due| due.min(deadline)))
            }
            (Step::Settling(due) | Step::Failed(due), _) | (Step::Kept(_) | Step::Back, Poll::At(due)) => {
                Some(due)
            }
            _ => None,
        }
    }

    fn confirmation_timeout(&self) -> Duration {
        self.extra_time + if self.is_unplanned() { TAKE_MAX } else { PREPARE_MAX }
    }

    /// Runs the timers.
    pub fn timeout(&mut self, now: Time) -> Vec<OldHolderAction> {
        if self.poll_timeout().is_none_or(|due| now < due) {
            return Vec::new();
        }
        match self.step {
            Step::Preparing | Step::SendingChanges => {
                let timeout = self.confirmation_timeout();
                if now < self.transfer.progress() + timeout {
                    return Vec::from_iter(self.transfer.repeats(now).then(|| self.first_message()));
                }
                let was = if self.is_unplanned() { "had it not" } else { "was not prepared" };
                self.give_up(&format!("the other node {was} within {} ms", timeout.as_millis()))
            }
            Step::Settling(_) => {
                self.step = Step::SendingChanges;
                self.poll = Poll::Listing;
                vec![OldHolderAction::List]
            }
            Step::Kept(_) | Step::Back => {
                self.poll = Poll::Listing;
                vec![OldHolderAction::List]
            }
            Step::Failed(_) => {
                self.step = Step::Failed(now + POLL_INTERVAL);
                vec![OldHolderAction::SendMessage(MoveMessage::Abort)]
            }
            Step::TakingOver | Step::Ended => Vec::new(),
        }
    }

    /// Lets a move wait that the new holder has not begun yet. Returns whether it is such a move.
    pub fn wait(&mut self, now: Time) -> bool {
        let waits = self.step == Step::Preparing && !self.transfer.is_acknowledged();
        if waits {
            self.transfer.excuse(now);
        }
        waits
    }

    /// Handles a stall of this process that has ended then. A confirmation may be in the queue.
    pub fn stalled_until(&mut self, end: Time) {
        self.transfer.excuse(end);
    }

    /// Handles the sorted list of the address's connections.
    pub fn listed(&mut self, now: Time, list: Result<Vec<Flow>, String>) -> Vec<OldHolderAction> {
        if let Poll::At(_) = self.poll {
            return Vec::new();
        }
        let poll = std::mem::replace(&mut self.poll, Poll::At(now + POLL_INTERVAL));
        let mut list = match (list, self.is_under_way()) {
            (Ok(list), _) => list,
            (Err(why), true) => return self.give_up(&format!("connections cannot be listed: {why}")),
            // Assume that no connection has ended, and list again later.
            (Err(_), false) => return Vec::new(),
        };
        self.udp.filter(&mut list);
        match self.step {
            Step::Preparing | Step::SendingChanges => {
                self.transfer.queue(&missing(&list, &self.flows), &missing(&self.flows, &list));
                self.flows = list;
                self.send(now)
            }
            Step::Kept(_) | Step::Back => self.on_remaining(now, &list, poll),
            _ => Vec::new(),
        }
    }

    fn send(&mut self, now: Time) -> Vec<OldHolderAction> {
        self.transfer.send(now).into_iter().map(OldHolderAction::SendMessage).collect()
    }

    /// Handles the new holder's confirmation of all messages up to this number.
    pub fn confirmed(&mut self, now: Time, number: u64) -> Vec<OldHolderAction> {
        if self.confirm(now, number) { self.go_on(now) } else { Vec::new() }
    }

    /// The same, if no later message has arrived there.
    pub fn resume(&mut self, now: Time, number: u64) -> Vec<OldHolderAction> {
        if !self.confirm(now, number) {
            return Vec::new();
        }
        self.transfer.rewind();
        self.go_on(now)
    }

    fn confirm(&mut self, now: Time, number: u64) -> bool {
        matches!(self.step, Step::Preparing | Step::SendingChanges) && self.transfer.confirm(now, number)
    }

    fn go_on(&mut self, now: Time) -> Vec<OldHolderAction> {
        if self.poll == Poll::Listing || !self.transfer.is_complete() {
            return self.send(now);
        }
        if self.step == Step::Preparing {
            self.step = Step::Settling(now + SETTLE);
            return Vec::new();
        }
        self.step = Step::TakingOver;
        // After an unplanned move the peer has the address already; `active` handles the rest.
        if self.is_unplanned() { Vec::new() } else { vec![OldHolderAction::RequestTakeover] }
    }

    /// Sets whether this node has the address.
    pub fn active(&mut self, now: Time, active: bool) -> Vec<OldHolderAction> {
        match (self.step, active, self.kind) {
            (Step::TakingOver, false, _) => {
                let mut at_move = FlowCounts::of(&self.flows);
                at_move.udp += self.udp.unlisted();
                self.step = Step::Kept(Kept {
                    since: now,
                    inherited_age: Duration::ZERO,
                    at_move,
                    is_announced: false,
                    is_overdue: false,
                    closed: 0,
                });
                self.poll = Poll::At(now + POLL_INTERVAL);
            }
            // Both nodes may have the address for a moment, and this one lose it again, so the listed flows stay.
            (_, true, Kind::Unplanned) if self.is_under_way() => self.step = Step::Back,
            // The address was lost in another way before the peer was prepared.
            (_, false, Kind::Planned | Kind::Repeated) if self.is_under_way() => {
                return self.give_up("this node does not hold it any more");
            }
            (Step::Kept(_), true, _) => {
                self.step = Step::Back;
                // The flows go on without the peer's rules, which a VPN would keep in place for ever.
                self.udp.stop_listing();
            }
            // The address left through another move or a failure, so the connections here are lost.
            (Step::Back | Step::Failed(_), false, _) => self.step = Step::Ended,
            _ => {}
        }
        Vec::new()
    }

    // Failures.

    /// Aborts the move: the kernel has refused a rule, or the new holder has refused, or not taken the address.
    pub fn failed(&mut self, why: &str) -> Vec<OldHolderAction> {
        if self.is_under_way() { self.give_up(why) } else { Vec::new() }
    }

    fn give_up(&mut self, why: &str) -> Vec<OldHolderAction> {
        debug_assert!(self.is_under_way(), "a completed move is not aborted");
        let abort = OldHolderAction::SendMessage(MoveMessage::Abort);
        if self.is_unplanned() {
            self.step = Step::Ended;
            // Without a list the number of connections is unknown.
            let has_losses = !self.transfer.has_list() || !self.flows.is_empty();
            return std::iter::once(abort).chain(has_losses.then(|| self.report_lost(why))).collect();
        }
        self.step = match self.step {
            Step::Preparing if self.kind == Kind::Planned => Step::Ended,
            _ => Step::Failed(self.transfer.progress() + POLL_INTERVAL),
        };
        vec![abort, OldHolderAction::Stays(why.to_owned())]
    }

    /// Handles a new holder that no longer lists this move, or is gone.
    pub fn forgotten(&mut self, why: &str) -> Vec<OldHolderAction> {
        let actions = if self.keeps() && !self.flows.is_empty() {
            vec![self.report_lost(why)]
        } else {
            self.failed(why)
        };
        self.step = Step::Ended;
        actions
    }

    fn report_lost(&self, why: &str) -> OldHolderAction {
        OldHolderAction::Report(DrainEvent::Lost(FlowCounts::of(&self.flows), why.to_owned()))
    }

    // After the move.

    /// Handles a list of the connections that remain. `poll`: how it came about.
    fn on_remaining(&mut self, now: Time, list: &[Flow], poll: Poll) -> Vec<OldHolderAction> {
        if let Step::Kept(kept) = &mut self.step {
            kept.is_announced = true;
        }
        // Connections that began after the move are not ours.
        let ended: Vec<Flow> = self.flows.extract_if(.., |flow| list.binary_search(flow).is_err()).collect();
        // The list after a close follows at once, before the new holder has stopped forwarding.
        let released = if poll == Poll::Closing { Vec::new() } else { self.udp.take_released() };
        let mut actions = self.report_ended(&ended);
        // Once the address is back, their clients are served here again.
        if self.keeps() && !released.is_empty() {
            actions.push(OldHolderAction::Drop(released));
        }
        actions.extend(self.end_when_empty(now));
        // A failed close is retried at the next poll.
        if poll != Poll::Closing {
            actions.extend(self.close_when_overdue(now));
        }
        actions
    }

    /// Has the new holder stop forwarding flows that have left the list.
    fn report_ended(&mut self, ended: &[Flow]) -> Vec<OldHolderAction> {
        self.udp.release(ended);
        let message = |some: &[Flow]| OldHolderAction::SendMessage(MoveMessage::Ended(some.to_vec()));
        ended.chunks(FLOWS_PER_MESSAGE).map(message).collect()
    }

    fn end_when_empty(&mut self, now: Time) -> Option<OldHolderAction> {
        if !self.flows.is_empty() || self.udp.has_released() {
            return None;
        }
        match self.step {
            Step::Kept(kept)
                if now >= kept.since + STALE_NEIGHBOUR_TIME && self.clients != ClientsArrive::Here =>
            {
                self.step = Step::Ended;
                let of =
                    FlowCounts { udp: if self.udp.is_kept() { kept.at_move.udp } else { 0 }, ..kept.at_move };
                let event = DrainEvent::Ended { of, after: kept.age(now), closed: kept.closed };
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
        let (Step::Kept(kept), Some(deadline)) = (&mut self.step, self.drain_policy.deadline) else {
            return Vec::new();
        };
        if kept.age(now) < deadline || self.flows.is_empty() {
            return Vec::new();
        }
        let mut actions = Vec::new();
        if !std::mem::replace(&mut kept.is_overdue, true) {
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
            self.poll = Poll::Closing;
            actions.push(OldHolderAction::Close(self.flows.clone()));
        }
        actions
    }

    /// Records how many connections [`OldHolderAction::Close`] has closed.
    pub fn has_closed(&mut self, count: usize) {
        if let Step::Kept(kept) = &mut self.step {
            kept.closed += count;
        }
    }

    /// Closes flows whose clients have reconnected to the new holder. These clients no longer respond on the old
    /// connection, which would stay until the kernel stops retransmitting, or for ever.
    pub fn reconnected(&mut self, flows: &[Flow]) -> Vec<OldHolderAction> {
        if !self.keeps() {
            return Vec::new();
        }
        let named: BTreeSet<&Flow> = flows.iter().collect();
        let gone: Vec<Flow> = self.flows.extract_if(.., |flow| named.contains(flow)).collect();
        if gone.is_empty() {
            return Vec::new();
        }
        vec![OldHolderAction::SendMessage(MoveMessage::Ended(gone.clone())), OldHolderAction::Drop(gone)]
    }

    // UDP flows.

    /// Handles the new holder's report of the flows that have had a datagram.
    pub fn forwarded(&mut self, flows: &[Flow]) -> Vec<OldHolderAction> {
        if !self.keeps() {
            return Vec::new();
        }
        let (kept, ended): (Vec<Flow>, Vec<Flow>) =
            flows.iter().partition(|flow| self.flows.binary_search(flow).is_ok());
        kept.into_iter().for_each(|flow| self.leases.on_forwarded(flow));
        // The message about the end of the others was lost.
        self.report_ended(&ended)
    }

    /// Releases the flows whose leases have ended. Call it after each [`OldHolder::listed`].
    pub fn renew_leases(&mut self, traffic: &BTreeMap<Flow, UdpTraffic>) -> Vec<OldHolderAction> {
        let ended = if self.keeps() { self.leases.renew(&self.flows, traffic) } else { Vec::new() };
        if ended.is_empty() {
            return Vec::new();
        }
        self.flows.retain(|flow| ended.binary_search(flow).is_err());
        let mut actions = self.report_ended(&ended);
        actions.push(OldHolderAction::Report(DrainEvent::LeasesEnded(ended.len())));
        actions
    }

    /// Lets the UDP flows start again on the new holder. While the move is under way, that begins with the next list.
    pub fn restart_udp_flows(&mut self) -> Vec<OldHolderAction> {
        self.udp.stop_listing();
        if self.keeps() { self.release_udp_flows() } else { Vec::new() }
    }

    fn release_udp_flows(&mut self) -> Vec<OldHolderAction> {
        let released: Vec<Flow> = self.flows.extract_if(.., |flow| flow.is_udp()).collect();
        self.report_ended(&released)
    }

    /// Makes the next poll due, if UDP flows remain.
    pub fn list_now(&mut self, now: Time) {
        if self.keeps() && matches!(self.poll, Poll::At(_)) && self.flows.iter().any(Flow::is_udp) {
            self.poll = Poll::At(now);
        }
    }

    /// Whether the lists have UDP flows.
    #[must_use]
    pub fn lists_udp(&self) -> bool {
        self.udp.is_kept()
    }

    /// How old the UDP flows of the next list must be; `None` if it needs none.
    #[must_use]
    pub fn udp_age_min(&self, now: Time) -> Option<Duration> {
        match self.step {
            Step::Kept(kept) => self.udp.is_kept().then(|| kept.age(now)),
            Step::Back => None,
            _ => (!self.is_unplanned()).then_some(Duration::ZERO),
        }
    }

    // Queries.

    /// The required state of the kernel.
    #[must_use]
    pub fn wanted(&self) -> MoveRules {
        let is_unplanned = self.is_unplanned();
        let lingers = !(self.drain_policy.for_connections_only && self.flows.is_empty());
        let (loopback, new_connections) = match self.step {
            Step::Preparing if self.kind == Kind::Repeated => (false, NewConnections::KnownForwarded),
            Step::Preparing => (is_unplanned, NewConnections::Served),
            Step::Back | Step::Ended => (false, NewConnections::Served),
            Step::Settling(_) => (is_unplanned, NewConnections::Forwarded),
            Step::SendingChanges | Step::TakingOver => (is_unplanned, NewConnections::ForwardedWithoutSynAck),
            // The address may return without notice, so new connections must not be forwarded.
            Step::Kept(kept) if is_unplanned && kept.is_announced => {
                (lingers, NewConnections::KnownForwarded)
            }
            Step::Kept(_) => (lingers, NewConnections::ForwardedWithoutSynAck),
            Step::Failed(_) => (false, NewConnections::KnownForwarded),
        };
        let new_connections = if self.may_forward_new { new_connections } else { NewConnections::Served };
        let is_list_final = matches!(self.step, Step::TakingOver | Step::Kept(_));
        MoveRules {
            loopback,
            new_connections,
            forward: false,
            forward_new_udp: is_list_final
                && self.may_forward_new
                && self.udp.is_kept()
                && self.drain_policy.has_udp_service,
            redirect_local_clients: loopback && self.keeps() && self.clients == ClientsArrive::AtNewHolder,
        }
    }

    /// Whether the move has ended.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.step == Step::Ended
    }

    /// Whether the address has stayed, and the new holder may serve connections that were forwarded meanwhile.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        matches!(self.step, Step::Failed(_))
    }

    fn kept(&self) -> Option<Kept> {
        if let Step::Kept(kept) = self.step { Some(kept) } else { None }
    }

    /// Whether the address has moved, and connections continue here.
    #[must_use]
    pub fn keeps(&self) -> bool {
        self.kept().is_some()
    }

    /// Whether the address has left without a planned move.
    #[must_use]
    pub fn is_unplanned(&self) -> bool {
        self.kind == Kind::Unplanned
    }

    /// Whether the move is neither complete nor aborted.
    #[must_use]
    pub fn is_under_way(&self) -> bool {
        matches!(self.step, Step::Preparing | Step::Settling(_) | Step::SendingChanges | Step::TakingOver)
    }

    /// The connections that go on here although the address has moved.
    #[must_use]
    pub fn left(&self) -> Option<Remaining<'_>> {
        let Kept { since, inherited_age, at_move, closed, .. } = self.kept()?;
        let drain_policy = self.drain_policy;
        Some(Remaining {
            since,
            inherited_age,
            of: at_move.connections,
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
        self.kept().map(|kept| kept.at_move).unwrap_or_default()
    }
}

/// The flows in `of` that are not in `from`; both are sorted.
fn missing(of: &[Flow], from: &[Flow]) -> Vec<Flow> {
    of.iter().filter(|flow| from.binary_search(flow).is_err()).copied().collect()
}

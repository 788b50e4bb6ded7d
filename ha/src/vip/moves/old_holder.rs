//! The source of a transfer: the state machine of the old holder.

use std::collections::BTreeSet;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::{AtDeadline, DrainPolicy};
use cygnet_netlink::sockets::flows::Flow;

use super::saved::{Outcome, SavedSource};
use super::{
    FLOWS_PER_MESSAGE, Hand, MESSAGES_IN_FLIGHT, POLL_INTERVAL, PREPARE_MAX, PREPARE_RETRY, SETTLE,
    STRAGGLERS, TAKE_MAX, TransferMessage, Wanted,
};

/// An action for the old holder's driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourceAction {
    /// List the connections of the address, and call [`TransferSource::listed`].
    List,
    /// Send a message to the new holder.
    SendMessage(TransferMessage),
    /// Request the new holder to take the address, as in a move that keeps no connections.
    Ask,
    /// The address stays here, and why.
    Stays(String),
    /// Close these, then list what is left, and call [`TransferSource::listed`].
    Close(Vec<Flow>),
    /// Close these without a callback: their clients have reconnected to the new holder.
    Drop(Vec<Flow>),
    /// Report an event about the remaining connections.
    Report(DrainEvent),
}

/// An event about the connections that remain here after the move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DrainEvent {
    /// This many connections remain at the deadline, with the action taken.
    Overdue(usize, AtDeadline),
    /// All remaining connections have ended.
    Ended {
        /// The number of connections at the move.
        of: usize,
        /// The time since the move.
        after: Duration,
        /// The number closed at the deadline.
        closed: usize,
    },
    /// This many connections were lost, for this reason; 0 if the number is unknown.
    Lost(usize, String),
}

/// Connections that go on here although the address has moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Left<'g> {
    /// When the address moved, or this process inherited the transfer.
    pub since: Time,
    /// The time from the move to `since`.
    pub inherited_age: Duration,
    /// The number of connections at the move.
    pub of: usize,
    /// The remaining connections as last listed, sorted.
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
    Differing,
    /// The new holder takes the address.
    Asking,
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

/// The old holder's part of one transfer.
#[derive(Clone, Debug)]
pub struct TransferSource {
    step: Step,
    /// Another program has moved the address.
    unasked: bool,
    /// The neighbours have learnt the new holder's MAC.
    heard_of: bool,
    /// The network may still deliver new clients here, because a hook has not reassigned the address yet.
    gets_clients: bool,
    begun: Time,
    /// The time since the move that has passed in earlier processes. The clock of this one begins later.
    inherited_age: Duration,
    /// The flows that the new holder forwards, or will; sorted.
    flows: Vec<Flow>,
    /// A list is being made.
    listing: bool,
    next_look: Time,
    /// When to repeat the first message.
    prepare_again: Time,
    /// The messages that wait to be sent.
    waiting: std::collections::VecDeque<TransferMessage>,
    /// The numbers of the last message sent, and of the last one confirmed.
    said: u64,
    confirmed: Option<u64>,
    numbered: u64,
    /// New connections may be handed over; not if the new holder is about to give the address back.
    hands: bool,
    drain_policy: DrainPolicy,
    /// The number of connections at the move.
    moved: usize,
    /// The missed deadline was reported.
    overdue: bool,
    /// The number of connections closed at the deadline.
    closed: usize,
    /// Some are being closed; the next list comes after it.
    closing: bool,
}

impl TransferSource {
    /// Begins a planned transfer.
    #[must_use]
    pub fn begin(now: Time) -> (Self, Vec<SourceAction>) {
        Self::begin_with(now, false, TransferMessage::Prepare)
    }

    /// Begins a transfer after another program has taken the address from this node.
    #[must_use]
    pub fn begin_external(now: Time) -> (Self, Vec<SourceAction>) {
        Self::begin_with(now, true, TransferMessage::Lost)
    }

    fn begin_with(now: Time, unasked: bool, first: TransferMessage) -> (Self, Vec<SourceAction>) {
        let giver = Self {
            step: Step::Preparing,
            unasked,
            heard_of: false,
            gets_clients: false,
            begun: now,
            inherited_age: Duration::ZERO,
            flows: Vec::new(),
            listing: true,
            next_look: now,
            prepare_again: now + PREPARE_RETRY,
            waiting: std::collections::VecDeque::new(),
            said: 0,
            confirmed: None,
            numbered: 0,
            hands: true,
            drain_policy: DrainPolicy::default(),
            moved: 0,
            overdue: false,
            closed: 0,
            closing: false,
        };
        (giver, vec![SourceAction::SendMessage(first), SourceAction::List])
    }

    /// The state for the next process; `None` while the move is under way, and after the end.
    #[must_use]
    pub fn save(&self, now: Time) -> Option<SavedSource> {
        let outcome = match self.step {
            Step::Kept { since } => Outcome::Moved { age: self.inherited_age + now.since(since) },
            Step::Back => Outcome::Returned,
            Step::Failed => Outcome::Aborted,
            _ => return None,
        };
        Some(SavedSource {
            outcome,
            is_external: self.unasked,
            hands_over: self.hands,
            flows: self.flows.iter().map(|flow| (flow.client, flow.service)).collect(),
            moved: self.moved,
            closed: self.closed,
            is_overdue: self.overdue,
        })
    }

    /// Continues the transfer of the previous process.
    #[must_use]
    pub fn restore(now: Time, saved: SavedSource, drain_policy: DrainPolicy) -> Self {
        let (step, inherited_age) = match saved.outcome {
            Outcome::Moved { age } => (Step::Kept { since: now }, age),
            Outcome::Returned => (Step::Back, Duration::ZERO),
            Outcome::Aborted => (Step::Failed, Duration::ZERO),
        };
        Self {
            step,
            inherited_age,
            unasked: saved.is_external,
            heard_of: true,
            flows: saved.flows.into_iter().map(|(client, service)| Flow { client, service }).collect(),
            listing: false,
            hands: saved.hands_over,
            drain_policy,
            moved: saved.moved,
            overdue: saved.is_overdue,
            closed: saved.closed,
            ..Self::begin(now).0
        }
    }

    /// The required state of the kernel.
    #[must_use]
    pub fn wanted(&self) -> Wanted {
        let lingers = !(self.drain_policy.for_connections_only && self.flows.is_empty());
        let (loopback, hand) = match self.step {
            Step::Preparing => (self.unasked, Hand::None),
            Step::Back | Step::Ended => (false, Hand::None),
            Step::Settling(_) => (self.unasked, Hand::New),
            Step::Differing | Step::Asking => (self.unasked, Hand::Silent),
            // The address may return without notice, so new connections must not be forwarded.
            Step::Kept { .. } if self.unasked && self.heard_of => (lingers, Hand::Known),
            Step::Kept { .. } => (lingers, Hand::Silent),
            Step::Failed => (false, Hand::Known),
        };
        let hand = if self.hands { hand } else { Hand::None };
        Wanted { loopback, hand, forward: false }
    }

    /// Stops forwarding new connections, because the address is about to return and its packets would loop.
    pub fn stop_handing(&mut self) {
        self.hands = false;
    }

    /// While set, the forwarding goes on even without connections.
    pub fn set_gets_clients(&mut self, gets_clients: bool) {
        self.gets_clients = gets_clients;
    }

    /// Whether the transfer has ended.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.step == Step::Ended
    }

    /// Whether the address has moved, and connections continue here.
    #[must_use]
    pub fn keeps(&self) -> bool {
        matches!(self.step, Step::Kept { .. })
    }

    /// Whether another program has moved the address.
    #[must_use]
    pub fn is_external(&self) -> bool {
        self.unasked
    }

    /// Whether the move is neither complete nor aborted.
    #[must_use]
    pub fn is_under_way(&self) -> bool {
        matches!(self.step, Step::Preparing | Step::Settling(_) | Step::Differing | Step::Asking)
    }

    /// Sets how long connections may remain after the move. A new deadline also counts from the move.
    pub fn set_drain_policy(&mut self, drain_policy: DrainPolicy) {
        if self.drain_policy != drain_policy {
            (self.drain_policy, self.overdue) = (drain_policy, false);
        }
    }

    /// The connections that go on here although the address has moved.
    #[must_use]
    pub fn left(&self) -> Option<Left<'_>> {
        let Step::Kept { since } = self.step else { return None };
        let Self { moved: of, drain_policy, closed, .. } = *self;
        Some(Left { since, inherited_age: self.inherited_age, of, flows: &self.flows, drain_policy, closed })
    }

    /// How many connections are here, by the last list.
    #[must_use]
    pub fn flows(&self) -> usize {
        self.flows.len()
    }

    /// When [`TransferSource::timeout`] wants to be called next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        match self.step {
            Step::Settling(until) => Some(until),
            Step::Preparing if self.confirmed.is_none() => Some(self.prepare_again),
            Step::Preparing | Step::Differing => Some(self.begun + self.time()),
            Step::Kept { .. } | Step::Back if !self.listing => Some(self.next_look),
            Step::Failed => Some(self.next_look),
            _ => None,
        }
    }

    /// The timeout from the start to the last confirmation.
    fn time(&self) -> Duration {
        if self.unasked { TAKE_MAX } else { PREPARE_MAX }
    }

    /// Runs the timers.
    pub fn timeout(&mut self, now: Time) -> Vec<SourceAction> {
        match self.step {
            Step::Settling(until) if until <= now => {
                self.step = Step::Differing;
                self.listing = true;
                vec![SourceAction::List]
            }
            Step::Preparing | Step::Differing if now >= self.begun + self.time() => {
                let (ms, was) =
                    (self.time().as_millis(), if self.unasked { "had it not" } else { "was not prepared" });
                self.give_up(&format!("the other node {was} within {ms} ms"))
            }
            Step::Preparing if self.confirmed.is_none() && self.prepare_again <= now => {
                self.prepare_again = now + PREPARE_RETRY;
                vec![SourceAction::SendMessage(if self.unasked {
                    TransferMessage::Lost
                } else {
                    TransferMessage::Prepare
                })]
            }
            Step::Kept { .. } | Step::Back if !self.listing && self.next_look <= now => {
                self.listing = true;
                vec![SourceAction::List]
            }
            // Repeat the abort: a peer that missed it would stay prepared for ever, and this node with it.
            Step::Failed if self.next_look <= now => {
                self.next_look = now + POLL_INTERVAL;
                vec![SourceAction::SendMessage(TransferMessage::Abort)]
            }
            _ => Vec::new(),
        }
    }

    /// Handles the sorted list of the address's connections.
    pub fn listed(&mut self, now: Time, list: Result<Vec<Flow>, String>) -> Vec<SourceAction> {
        if !std::mem::take(&mut self.listing) {
            return Vec::new();
        }
        self.next_look = now + POLL_INTERVAL;
        let list = match (list, self.is_under_way()) {
            (Ok(list), _) => list,
            (Err(why), true) => return self.give_up(&format!("connections cannot be listed: {why}")),
            // Assume that no connection has ended, and list again later.
            (Err(_), false) => return Vec::new(),
        };
        let (add, remove) = (missing(&list, &self.flows), missing(&self.flows, &list));
        let closes = std::mem::take(&mut self.closing);
        match self.step {
            Step::Preparing | Step::Differing => {
                self.flows = list;
                self.queue(add, remove);
                self.send()
            }
            Step::Kept { .. } | Step::Back => {
                // The address was announced at least a second ago.
                self.heard_of = true;
                // Connections that began after the move are not ours.
                self.flows.retain(|flow| list.binary_search(flow).is_ok());
                let said = remove
                    .chunks(FLOWS_PER_MESSAGE)
                    .map(|some| SourceAction::SendMessage(TransferMessage::Ended(some.to_vec())));
                let mut given: Vec<SourceAction> = said.collect();
                given.extend(self.end_when_empty(now));
                // A failed close is retried at the next poll.
                if !closes {
                    given.extend(self.close_when_overdue(now));
                }
                given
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
            self.waiting.push_back(TransferMessage::Flows { number: self.numbered, last, add, remove });
        }
    }

    /// Sends the queued messages that fit into the window.
    fn send(&mut self) -> Vec<SourceAction> {
        let mut out = Vec::new();
        let Some(confirmed) = self.confirmed else { return out };
        while self.said < confirmed + MESSAGES_IN_FLIGHT as u64
            && let Some(next) = self.waiting.pop_front()
        {
            self.said += 1;
            debug_assert!(
                self.said + self.waiting.len() as u64 == self.numbered,
                "flows are sent in order, without a gap"
            );
            out.push(SourceAction::SendMessage(next));
        }
        out
    }

    /// Handles the new holder's confirmation of all messages up to this number.
    pub fn confirmed(&mut self, now: Time, number: u64) -> Vec<SourceAction> {
        if number > self.said || self.confirmed.is_some_and(|before| number < before) {
            return Vec::new();
        }
        self.confirmed = Some(number);
        let out = self.send();
        let all = !self.listing && self.waiting.is_empty() && number == self.numbered && number > 0;
        match self.step {
            Step::Preparing if all => {
                self.step = Step::Settling(now + SETTLE);
                out
            }
            Step::Differing if all => {
                debug_assert_eq!(
                    self.confirmed,
                    Some(self.said),
                    "the address moves only after all its flows"
                );
                self.step = Step::Asking;
                // After an unplanned move the peer has the address already; `active` handles the rest.
                if self.unasked { Vec::new() } else { vec![SourceAction::Ask] }
            }
            _ => out,
        }
    }

    /// Aborts the transfer: the kernel has refused a rule, or the new holder has refused, fallen silent, or not taken
    /// the address.
    pub fn failed(&mut self, why: &str) -> Vec<SourceAction> {
        if self.is_under_way() { self.give_up(why) } else { Vec::new() }
    }

    fn give_up(&mut self, why: &str) -> Vec<SourceAction> {
        debug_assert!(self.is_under_way(), "a completed move is not aborted");
        self.waiting.clear();
        if self.unasked {
            self.step = Step::Ended;
            // Without a list the number of connections is unknown.
            let any = self.numbered == 0 || !self.flows.is_empty();
            let told = any.then(|| SourceAction::Report(DrainEvent::Lost(self.flows.len(), why.to_owned())));
            return [SourceAction::SendMessage(TransferMessage::Abort)].into_iter().chain(told).collect();
        }
        self.step = match self.step {
            Step::Preparing => Step::Ended,
            _ => Step::Failed,
        };
        vec![SourceAction::SendMessage(TransferMessage::Abort), SourceAction::Stays(why.to_owned())]
    }

    /// Sets whether this node has the address.
    pub fn active(&mut self, now: Time, active: bool) -> Vec<SourceAction> {
        match (self.step, active) {
            (Step::Asking, false) => {
                (self.step, self.moved) = (Step::Kept { since: now }, self.flows.len());
                self.next_look = now + POLL_INTERVAL;
                Vec::new()
            }
            // Both nodes may have the address for a moment, and this one lose it again, so the listed flows stay.
            (Step::Preparing | Step::Settling(_) | Step::Differing | Step::Asking, true) if self.unasked => {
                self.step = Step::Back;
                Vec::new()
            }
            // The address was lost in another way before the peer was prepared.
            (Step::Preparing | Step::Settling(_) | Step::Differing, false) if !self.unasked => {
                self.give_up("this node does not hold it any more")
            }
            (Step::Kept { .. }, true) => {
                self.step = Step::Back;
                Vec::new()
            }
            // The address left through another transfer or a failure, so the connections here are lost.
            (Step::Back | Step::Failed, false) => {
                self.step = Step::Ended;
                Vec::new()
            }
            _ => Vec::new(),
        }
    }

    /// Handles a new holder that no longer lists this transfer, or is gone.
    pub fn forgotten(&mut self, why: &str) -> Vec<SourceAction> {
        match self.step {
            Step::Preparing | Step::Settling(_) | Step::Differing | Step::Asking => {
                let out = self.give_up(why);
                self.step = Step::Ended;
                out
            }
            Step::Kept { .. } if !self.flows.is_empty() => {
                self.step = Step::Ended;
                vec![SourceAction::Report(DrainEvent::Lost(self.flows.len(), why.to_owned()))]
            }
            Step::Kept { .. } | Step::Back | Step::Failed | Step::Ended => {
                self.step = Step::Ended;
                Vec::new()
            }
        }
    }

    fn end_when_empty(&mut self, now: Time) -> Option<SourceAction> {
        if !self.flows.is_empty() {
            return None;
        }
        match self.step {
            Step::Kept { since } if now >= since + STRAGGLERS && !self.gets_clients => {
                self.step = Step::Ended;
                let told = DrainEvent::Ended {
                    of: self.moved,
                    after: self.inherited_age + now.since(since),
                    closed: self.closed,
                };
                (self.moved > 0).then_some(SourceAction::Report(told))
            }
            Step::Back => {
                self.step = Step::Ended;
                None
            }
            _ => None,
        }
    }

    /// Closes the remaining connections at the deadline, and at each later poll, because the kernel may have refused.
    fn close_when_overdue(&mut self, now: Time) -> Vec<SourceAction> {
        let (Step::Kept { since }, Some(deadline)) = (self.step, self.drain_policy.deadline) else {
            return Vec::new();
        };
        if now + self.inherited_age < since + deadline || self.flows.is_empty() {
            return Vec::new();
        }
        let mut given = Vec::new();
        if !std::mem::replace(&mut self.overdue, true) {
            given.push(SourceAction::Report(DrainEvent::Overdue(
                self.flows.len(),
                self.drain_policy.at_deadline,
            )));
        }
        if self.drain_policy.at_deadline == AtDeadline::Close {
            (self.listing, self.closing) = (true, true);
            given.push(SourceAction::Close(self.flows.clone()));
        }
        given
    }

    /// Closes flows whose clients have reconnected to the new holder. These clients no longer respond on the old
    /// connection, which would stay until the kernel stops retransmitting, or for ever.
    pub fn reconnected(&mut self, flows: &[Flow]) -> Vec<SourceAction> {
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
        vec![SourceAction::SendMessage(TransferMessage::Ended(gone.clone())), SourceAction::Drop(gone)]
    }

    /// Records how many connections [`SourceAction::Close`] has closed.
    pub fn has_closed(&mut self, count: usize) {
        self.closed += count;
    }
}

/// The flows in `of` that are not in `from`; both are sorted.
fn missing(of: &[Flow], from: &[Flow]) -> Vec<Flow> {
    of.iter().filter(|flow| from.binary_search(flow).is_err()).copied().collect()
}

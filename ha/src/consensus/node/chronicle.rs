//! Proposes this node's events for the shared history.

use cygnet_base::events::Event;
use cygnet_base::time::Time;

use super::{LogStore, Node};
use crate::consensus::limits::{EVENTS_BURST, EVENTS_EVERY, RESEND_AFTER, TICK, TIME_PER_EVENT};
use crate::state::{EventBatch, Kind, WireEvent};

/// The progress of replicating this node's events.
pub(super) struct EventReplicator {
    /// The last event of this process that is known to be in the log; `None`: look it up in the state.
    known: Option<u64>,
    flight: Option<Flight>,
    not_before: Time,
    /// The time until which the events sent so far use up the rate limit ([`TIME_PER_EVENT`]).
    paid: Time,
}

/// The batch of events in flight. There is at most one, so that batches stay in order and a repeated one is applied
/// once.
struct Flight {
    sequence: u64,
    last: u64,
    sent: Time,
}

impl EventReplicator {
    pub(super) fn new(now: Time) -> Self {
        Self { known: None, flight: None, not_before: now, paid: now }
    }

    /// Handles an applied entry of this node.
    pub(super) fn agreed(&mut self, sequence: u64) {
        if let Some(flight) = self.flight.take_if(|flight| flight.sequence == sequence) {
            self.known = self.known.max(Some(flight.last));
        }
    }

    /// Handles the leader's refusal of a batch.
    pub(super) fn refused(&mut self, sequence: u64, now: Time) {
        if self.flight.take_if(|flight| flight.sequence == sequence).is_some() {
            self.not_before = now + TICK;
        }
    }

    /// Repeats pending proposals, which may be lost when the leader changes.
    pub(super) fn retry_pending(&mut self, now: Time) {
        self.flight = None;
        self.not_before = now + TICK;
    }

    /// Starts over, because the new log may lack entries of the old one.
    pub(super) fn reset_log(&mut self) {
        (self.known, self.flight) = (None, None);
    }

    /// Records that a batch of `count` events is in flight.
    fn sent(&mut self, now: Time, flight: Flight, count: usize) {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        self.paid = self.paid.max(now) + TIME_PER_EVENT.saturating_mul(count);
        let owed = self.paid.since(now).saturating_sub(TIME_PER_EVENT * EVENTS_BURST);
        self.not_before = now + EVENTS_EVERY.max(owed);
        self.flight = Some(flight);
    }

    fn is_due(&mut self, now: Time) -> bool {
        self.flight.take_if(|flight| now.since(flight.sent) > RESEND_AFTER);
        self.flight.is_none() && now >= self.not_before
    }
}

impl<S: LogStore, R> Node<S, R> {
    /// Requests the new local events, when they are due and can be proposed.
    pub(super) fn request_events(&mut self, now: Time) {
        let Some(core) = self.core.as_ref().filter(|core| !core.is_waiting()) else { return };
        if self.reporter.is_due(now) {
            self.reporter.not_before = now + EVENTS_EVERY;
            let in_state = || core.state().chronicle().known(self.settings.id, self.settings.life);
            let known = self.reporter.known.unwrap_or_else(in_state);
            self.out.events_after = (self.leader.is_some() && self.has_quorum()).then_some(known);
        }
    }

    /// Proposes local events for the shared history.
    pub(super) fn propose_events(&mut self, events: &[Event], now: Time) {
        let Some(last) = events.last().map(|event| event.sequence) else { return };
        let batch =
            EventBatch { life: self.settings.life, events: events.iter().map(WireEvent::of).collect() };
        let (sequence, command) = self.command(Kind::Events(batch));
        if self.submit(sequence, command.encode(), true) {
            self.reporter.sent(now, Flight { sequence, last, sent: now }, events.len());
        }
    }
}

//! This node's events on their way into the log.

use super::{LogStore, Node};
use crate::consensus::limits::{EVENT_COSTS, EVENTS_AT_ONCE, EVENTS_EVERY, RESEND_AFTER, TICK};
use crate::events::Event;
use crate::state::{EventBatch, HISTORY_LEVEL, Kind, WireEvent};
use crate::time::Time;

/// How far the others know what happened here.
pub(super) struct Reporter {
    /// The last event of this life that is in the log, as far as one of our entries has told; `None`: the state knows.
    known: Option<u64>,
    flight: Option<Flight>,
    not_before: Time,
    /// When everything that was sent so far is paid for ([`EVENT_COSTS`]).
    paid: Time,
}

/// The events that are on their way. There is at most one batch: what is sent again after it was lost, or was only slow, is
/// taken once, as long as the order stands.
struct Flight {
    sequence: u64,
    last: u64,
    sent: Time,
}

impl Reporter {
    pub(super) fn new(now: Time) -> Self {
        Self { known: None, flight: None, not_before: now, paid: now }
    }

    /// An entry of ours was applied.
    pub(super) fn agreed(&mut self, sequence: u64) {
        if let Some(flight) = self.flight.take_if(|flight| flight.sequence == sequence) {
            self.known = self.known.max(Some(flight.last));
        }
    }

    /// The leader did not take it.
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

    /// A batch of so many events is on its way.
    fn sent(&mut self, now: Time, flight: Flight, count: usize) {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        self.paid = self.paid.max(now) + EVENT_COSTS.saturating_mul(count);
        let owed = self.paid.since(now).saturating_sub(EVENT_COSTS * EVENTS_AT_ONCE);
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
        let (sequence, mut command) = self.command(Kind::Events(batch));
        // Older versions cannot read the log after such an entry, so the level is used only when it matters.
        let overflows = self.state().is_some_and(|state| state.chronicle().overflows_with(events.len()));
        if overflows && self.level() >= HISTORY_LEVEL {
            command.level = HISTORY_LEVEL;
        }
        if command.level <= self.level() && self.hand_in(sequence, command.encode(), true) {
            self.reporter.sent(now, Flight { sequence, last, sent: now }, events.len());
        }
    }
}

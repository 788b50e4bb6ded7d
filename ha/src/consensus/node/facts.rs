//! Client facts on their way from the queue into the log.

use super::{LogStore, Node};
use crate::consensus::core::Core;
use crate::consensus::limits::{RESEND_AFTER, SOFT_EVERY, TICK};
use crate::consensus::soft::{SoftFigures, SoftQueue};
use crate::state::{ClientBatch, ClientFact, Kind};
use crate::time::Time;

/// The facts that wait, and the batch that is on its way. There is at most one.
pub(super) struct Facts {
    queue: SoftQueue,
    flight: Option<Flight>,
    not_before: Time,
}

struct Flight {
    sequence: u64,
    facts: Vec<ClientFact>,
    sent: Time,
}

impl Facts {
    pub(super) fn new(limit: usize, now: Time) -> Self {
        Self { queue: SoftQueue::new(limit), flight: None, not_before: now }
    }

    /// `dropped` more did not come this far.
    pub(super) fn offer(&mut self, facts: Vec<ClientFact>, dropped: u64) {
        self.queue.count_dropped(dropped);
        facts.into_iter().for_each(|fact| self.queue.offer(fact));
    }

    /// An entry of ours was applied.
    pub(super) fn agreed(&mut self, sequence: u64) {
        if let Some(flight) = self.flight.take_if(|flight| flight.sequence == sequence) {
            self.queue.replicated(flight.facts.len());
        }
    }

    /// Takes the batch in flight back if it is lost.
    pub(super) fn land(&mut self, now: Time, is_lost: impl Fn(u64) -> bool) {
        if let Some(flight) = self.flight.take_if(|flight| is_lost(flight.sequence)) {
            self.queue.give_back(flight.facts);
            // Not at once: whoever refused it needs a moment.
            self.not_before = now + TICK;
        }
    }

    /// Repeats pending proposals, which may be lost when the leader changes.
    pub(super) fn retry_pending(&mut self, now: Time) {
        self.land(now, |_| true);
        self.not_before = now;
    }

    fn is_due(&mut self, now: Time) -> bool {
        let late = self.flight.as_ref().filter(|flight| now.since(flight.sent) > RESEND_AFTER);
        if let Some(late) = late.map(|flight| flight.sequence) {
            self.land(now, |sequence| sequence == late);
        }
        self.flight.is_none() && (now >= self.not_before || self.queue.is_pressing())
    }

    /// Those in flight count as waiting.
    pub(super) fn figures(&self) -> SoftFigures {
        let mut figures = self.queue.figures();
        figures.waiting += self.flight.as_ref().map_or(0, |flight| flight.facts.len() as u64);
        figures
    }
}

impl<S: LogStore, R> Node<S, R> {
    /// Sends a batch of client facts, if one is due. True if it was handed to our own core.
    pub(super) fn send_facts(&mut self, now: Time) -> bool {
        if self.leader.is_none() || !self.facts.is_due(now) {
            return false;
        }
        if !self.has_quorum() {
            // A leader that has lost its followers will notice soon; look again at the next tick.
            self.facts.not_before = now + TICK;
            return false;
        }
        let facts = self.facts.queue.take(self.settings.batch_facts);
        if facts.is_empty() {
            return false;
        }
        let (sequence, command) = self.command(Kind::Clients(ClientBatch::pack(&facts)));
        let sent = self.hand_in(sequence, command.encode(), true);
        self.facts.not_before = now + SOFT_EVERY;
        self.facts.flight = Some(Flight { sequence, facts, sent: now });
        if !sent {
            self.facts.land(now, |_| true);
        }
        sent && self.core.as_ref().is_some_and(Core::is_leader)
    }
}

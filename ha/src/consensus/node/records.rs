//! Proposes queued sticky clients to the log.

use cygnet_base::time::Time;

use super::{LogStore, Node};
use crate::consensus::core::Core;
use crate::consensus::limits::{RESEND_AFTER, SOFT_EVERY, TICK};
use crate::consensus::soft::{SoftFigures, SoftQueue};
use crate::state::{ClientBatch, ClientExpiry, ClientRecord, Kind};

/// The queued client records, and the one batch in flight.
pub(super) struct PendingClients {
    queue: SoftQueue,
    flight: Option<Flight>,
    not_before: Time,
}

struct Flight {
    sequence: u64,
    records: Vec<ClientRecord>,
    sent: Time,
}

impl PendingClients {
    pub(super) fn new(limit: usize, now: Time) -> Self {
        Self { queue: SoftQueue::new(limit), flight: None, not_before: now }
    }

    /// Queues records. `dropped`: the number that were dropped before they got here.
    pub(super) fn offer(&mut self, records: Vec<ClientRecord>, dropped: u64) {
        self.queue.count_dropped(dropped);
        records.into_iter().for_each(|record| self.queue.offer(record));
    }

    /// Handles an applied entry of this node.
    pub(super) fn agreed(&mut self, sequence: u64) {
        if let Some(flight) = self.flight.take_if(|flight| flight.sequence == sequence) {
            self.queue.replicated(flight.records.len());
        }
    }

    /// Requeues the batch in flight if it is lost.
    pub(super) fn requeue_if_lost(&mut self, now: Time, is_lost: impl Fn(u64) -> bool) {
        if let Some(flight) = self.flight.take_if(|flight| is_lost(flight.sequence)) {
            self.queue.give_back(flight.records);
            // A leader that has refused the batch needs a moment.
            self.not_before = now + TICK;
        }
    }

    /// Repeats pending proposals, which may be lost when the leader changes.
    pub(super) fn retry_pending(&mut self, now: Time) {
        self.requeue_if_lost(now, |_| true);
        self.not_before = now;
    }

    fn is_due(&mut self, now: Time) -> bool {
        let late = self.flight.as_ref().filter(|flight| now.since(flight.sent) > RESEND_AFTER);
        if let Some(late) = late.map(|flight| flight.sequence) {
            self.requeue_if_lost(now, |sequence| sequence == late);
        }
        self.flight.is_none() && (now >= self.not_before || self.queue.is_pressing())
    }

    /// The counters; records in flight count as waiting.
    pub(super) fn figures(&self) -> SoftFigures {
        let mut figures = self.queue.figures();
        figures.waiting += self.flight.as_ref().map_or(0, |flight| flight.records.len() as u64);
        figures
    }
}

impl<S: LogStore, R> Node<S, R> {
    /// Proposes an expiry once. If it is lost, the next one covers its clients.
    pub(super) fn propose_expiry(&mut self, expiry: ClientExpiry) {
        let batch = ClientBatch { expiry: Some(expiry), ..ClientBatch::default() };
        let (sequence, command) = self.command(Kind::Clients(batch));
        self.submit(sequence, command.encode(), true);
    }

    /// Sends a batch of client records, if one is due. True if it was handed to our own core.
    pub(super) fn propose_clients(&mut self, now: Time) -> bool {
        if self.leader.is_none() || !self.records.is_due(now) {
            return false;
        }
        if !self.has_quorum() {
            // A leader that has lost its followers will notice soon; look again at the next tick.
            self.records.not_before = now + TICK;
            return false;
        }
        let records = self.records.queue.take(self.settings.batch_records);
        if records.is_empty() {
            return false;
        }
        let (sequence, command) = self.command(Kind::Clients(ClientBatch::pack(&records)));
        let sent = self.submit(sequence, command.encode(), true);
        self.records.not_before = now + SOFT_EVERY;
        self.records.flight = Some(Flight { sequence, records, sent: now });
        if !sent {
            self.records.requeue_if_lost(now, |_| true);
        }
        sent && self.core.as_ref().is_some_and(Core::is_leader)
    }
}

//! The queue of sticky clients for the log: coalesced by client, bounded, first in first out.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::state::ClientRecord;
use crate::state::command::{BATCH_RECORDS_MAX, NAME_MAX};

/// How many clients wait at most, for instance while there is no quorum: some 40 MiB. Beyond that the one that waited longest is
/// dropped, and counted.
pub const SOFT_MAX: usize = 262_144;

/// Maximum bytes of one batch, counted as if no two records shared a name. A batch must fit into one entry, and an
/// entry into one frame.
const BATCH_BYTES: usize = 512 * 1024;

/// Bytes of one record without its names: address, time and protobuf tags.
const RECORD_BYTES: usize = 40;

type Key = (Arc<str>, IpAddr);

/// Client records that wait for replication.
#[derive(Debug)]
pub struct SoftQueue {
    limit: usize,
    records: HashMap<Key, (Arc<str>, u32)>,
    order: VecDeque<Key>,
    figures: SoftFigures,
}

/// The buffer between the workers and the raft thread, which takes all records at once. Its lock is held only
/// briefly.
#[derive(Debug, Default)]
pub(super) struct OfferedRecords {
    records: Vec<ClientRecord>,
    dropped: u64,
}

impl OfferedRecords {
    /// Appends records, and drops and counts those that do not fit. The raft thread empties the buffer at each tick.
    pub(super) fn put(&mut self, mut records: Vec<ClientRecord>) {
        let room = SOFT_MAX.saturating_sub(self.records.len());
        self.dropped += records.len().saturating_sub(room) as u64;
        records.truncate(room);
        if self.records.is_empty() {
            self.records = records;
        } else {
            self.records.append(&mut records);
        }
    }

    /// Takes all records, and the number dropped since the last call.
    pub(super) fn take(&mut self) -> (Vec<ClientRecord>, u64) {
        (std::mem::take(&mut self.records), std::mem::take(&mut self.dropped))
    }

    pub(super) fn len(&self) -> usize {
        self.records.len()
    }
}

/// Counters of this node's client records, since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SoftFigures {
    /// Offered by the workers.
    pub offered: u64,
    /// Replaced by a newer record of the same client before they were sent.
    pub coalesced: u64,
    /// Dropped because the queue was full.
    pub dropped: u64,
    /// Seen in the log.
    pub replicated: u64,
    /// Waiting now, those in flight included.
    pub waiting: u64,
}

impl SoftQueue {
    /// An empty queue for `limit` clients.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self { limit, records: HashMap::new(), order: VecDeque::new(), figures: SoftFigures::default() }
    }

    /// Queues a record, and drops the oldest if the queue is full. A record whose names are too long for an entry is
    /// dropped.
    pub fn offer(&mut self, record: ClientRecord) {
        self.figures.offered += 1;
        if record.service.len().max(record.server.len()) > NAME_MAX {
            self.figures.dropped += 1;
            return;
        }
        if !self.insert(record) {
            self.figures.coalesced += 1;
        }
    }

    /// Counts records that were dropped before they got here.
    pub fn count_dropped(&mut self, dropped: u64) {
        self.figures.offered += dropped;
        self.figures.dropped += dropped;
    }

    /// Requeues records that were not replicated, unless newer ones are queued.
    pub fn give_back(&mut self, records: Vec<ClientRecord>) {
        for record in records {
            if !self.insert(record) {
                self.figures.coalesced += 1;
            }
        }
    }

    /// Takes the oldest records that fit into one entry, at most `count`.
    pub fn take(&mut self, count: usize) -> Vec<ClientRecord> {
        let mut taken = Vec::with_capacity(count.min(self.order.len()));
        let mut bytes = 0;
        while taken.len() < count && bytes + RECORD_BYTES + 2 * NAME_MAX <= BATCH_BYTES {
            let Some(key) = self.order.pop_front() else { break };
            if let Some((server, seen)) = self.records.remove(&key) {
                bytes += RECORD_BYTES + key.0.len() + server.len();
                taken.push(ClientRecord { service: key.0, client: key.1, server, seen });
            }
        }
        taken
    }

    /// Counts records of this node that were committed.
    pub fn replicated(&mut self, count: usize) {
        self.figures.replicated += count as u64;
    }

    /// Whether nothing waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Whether the queued records fill at least one whole entry.
    #[must_use]
    pub fn is_pressing(&self) -> bool {
        self.order.len() >= BATCH_RECORDS_MAX
    }

    /// The figures.
    #[must_use]
    pub fn figures(&self) -> SoftFigures {
        SoftFigures { waiting: self.order.len() as u64, ..self.figures }
    }

    /// Inserts a record. False if the client was queued already, so that only the newer record remains.
    fn insert(&mut self, record: ClientRecord) -> bool {
        let key = (record.service, record.client);
        match self.records.entry(key.clone()) {
            Entry::Occupied(mut known) => {
                if known.get().1 <= record.seen {
                    known.insert((record.server, record.seen));
                }
                return false;
            }
            Entry::Vacant(free) => {
                free.insert((record.server, record.seen));
            }
        }
        while self.order.len() >= self.limit {
            let Some(oldest) = self.order.pop_front() else { break };
            self.records.remove(&oldest);
            self.figures.dropped += 1;
        }
        self.order.push_back(key);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::command::BATCH_RECORDS_MAX;
    use crate::state::{ClientBatch, Command, Kind};

    fn client_record(client: u8, server: &str, seen: u32) -> ClientRecord {
        ClientRecord { service: "web".into(), client: [10, 0, 0, client].into(), server: server.into(), seen }
    }

    #[test]
    fn records_of_one_client_are_coalesced_and_the_newer_wins() {
        let mut queue = SoftQueue::new(10);
        queue.offer(client_record(1, "s1", 5));
        queue.offer(client_record(1, "s2", 7));
        queue.offer(client_record(1, "s3", 6));
        assert_eq!(queue.take(9), vec![client_record(1, "s2", 7)]);
        assert_eq!(queue.figures().coalesced, 2);
    }

    #[test]
    fn a_full_queue_drops_the_oldest_and_counts_it() {
        let mut queue = SoftQueue::new(2);
        for client in 1..=4 {
            queue.offer(client_record(client, "s1", 1));
        }
        assert_eq!(queue.figures().dropped, 2);
        assert_eq!(queue.take(1), vec![client_record(3, "s1", 1)]);
        assert_eq!(queue.take(9), vec![client_record(4, "s1", 1)]);
        assert!(queue.is_empty());
    }

    #[test]
    fn batch_fits_into_an_entry_and_an_oversized_name_does_not_block_the_queue() {
        let mut queue = SoftQueue::new(5000);
        queue.offer(client_record(1, &"x".repeat(NAME_MAX + 1), 1));
        assert_eq!((queue.figures().dropped, queue.figures().waiting), (1, 0));
        for number in 0..4000u32 {
            let server: Arc<str> = format!("{number:0>NAME_MAX$}").into();
            let client = IpAddr::from(number.to_be_bytes());
            queue.offer(ClientRecord { service: Arc::clone(&server), client, server, seen: 1 });
        }
        let mut taken = 0;
        while !queue.is_empty() {
            let records = queue.take(BATCH_RECORDS_MAX);
            taken += records.len();
            let entry = Command::new(Kind::Clients(ClientBatch::pack(&records)));
            assert!(entry.check().is_ok() && entry.encode().len() <= BATCH_BYTES);
        }
        assert_eq!(taken, 4000);
    }

    #[test]
    fn requeued_record_does_not_overwrite_a_newer_one() {
        let mut queue = SoftQueue::new(10);
        queue.offer(client_record(1, "s1", 5));
        queue.offer(client_record(2, "s1", 5));
        let taken = queue.take(9);
        queue.offer(client_record(1, "s2", 9));
        queue.give_back(taken);
        assert_eq!(queue.take(9), vec![client_record(1, "s2", 9), client_record(2, "s1", 5)]);
    }
}

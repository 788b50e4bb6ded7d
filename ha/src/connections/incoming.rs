//! The receiving side of the sync with one peer.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::table::{Buckets, Table};
use super::wire::{Ack, Head};

/// The connections that a peer claims, and how complete this copy is.
#[derive(Debug)]
pub(super) struct Incoming {
    pub(super) table: Table,
    /// The virtual addresses that the peer holds.
    pub(super) held: BTreeSet<IpAddr>,
    /// A frame has arrived since the peer connected.
    has_received: bool,
    session: u32,
    sequence: u32,
    missed: u32,
    /// Buckets that differ from the peer's.
    wrong: Buckets,
    /// The copy is in sync, except for the latest changes.
    pub(super) level: bool,
    /// The copy is complete; and every other node has it too.
    pub(super) whole: bool,
    pub(super) everywhere: bool,
    /// The peer's kernel refuses some of the copies.
    pub(super) lacking: bool,
    /// The node has restarted, and has not yet reported its addresses.
    pub(super) has_restarted: bool,
    /// An acknowledgement is due.
    pub(super) acknowledge: bool,
    /// The number of connections dropped here because the table is full.
    pub(super) refused: u32,
}

impl Incoming {
    pub(super) fn new() -> Self {
        Self {
            table: Table::new(0),
            held: BTreeSet::new(),
            has_received: false,
            session: 0,
            sequence: 0,
            missed: 0,
            wrong: Buckets::default(),
            level: false,
            whole: false,
            everywhere: false,
            lacking: false,
            has_restarted: false,
            acknowledge: false,
            refused: 0,
        }
    }

    /// Marks the peer as disconnected, and keeps its connections.
    pub(super) fn disconnect(&mut self) {
        (self.has_received, self.acknowledge) = (false, false);
        (self.level, self.whole, self.everywhere) = (false, false, false);
        self.held.clear();
    }

    /// Whether to apply the parts of a frame: false if it is older than an earlier one.
    pub(super) fn accept(&mut self, head: &Head) -> bool {
        if !self.has_received || (self.table.seed(), self.session) != (head.seed, head.session) {
            self.has_received = true;
            self.session = head.session;
            (self.sequence, self.missed) = (0, 0);
            self.wrong = Buckets::default();
        }
        let expected = self.sequence.saturating_add(u32::from(head.counted));
        if head.sequence < expected {
            return false;
        }
        self.acknowledge |= head.counted || head.sequence > expected;
        self.missed = self.missed.wrapping_add(head.sequence - expected);
        self.sequence = head.sequence;
        true
    }

    /// Updates the sync state after the last part of a frame.
    pub(super) fn finish_frame(&mut self, head: &Head) {
        let complete = head.missed == self.missed && !self.wrong.any();
        self.level = complete && head.level;
        self.whole = complete && head.whole;
        self.everywhere = self.whole && head.everywhere;
        self.lacking = head.lacking;
    }

    /// Compares the peer's digests with those of the copy.
    pub(super) fn compare(&mut self, first: usize, digests: &[u32]) {
        for (bucket, digest) in (first..).zip(digests) {
            self.wrong.set(bucket, self.table.short_digest(bucket) != *digest);
        }
    }

    /// Records that the peer has sent the whole bucket again.
    pub(super) fn mark_repaired(&mut self, bucket: usize) {
        self.wrong.set(bucket, false);
    }

    /// Builds the acknowledgement. `missing`: the copies that this node's kernel refuses.
    pub(super) fn ack(&self, missing: usize) -> Option<Ack> {
        self.has_received.then(|| Ack {
            seed: self.table.seed(),
            session: self.session,
            sequence: self.sequence,
            missed: self.missed,
            known: self.table.len().saturating_sub(missing) as u32,
            refused: self.refused,
            wrong: self.wrong.any().then(|| Box::new(self.wrong.clone())),
        })
    }
}

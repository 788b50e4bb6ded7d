//! What another node has told.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::table::{Buckets, Table};
use super::wire::{Head, Heard};

/// The connections that another node vouches for, and how much of what it said has come here.
#[derive(Debug)]
pub(super) struct Incoming {
    pub(super) table: Table,
    /// The virtual addresses that it holds.
    pub(super) held: BTreeSet<IpAddr>,
    /// It has said something since it is connected.
    heard: bool,
    session: u32,
    sequence: u32,
    missed: u32,
    /// Buckets that differ from those of the other node.
    wrong: Buckets,
    /// Nothing but the last changes is missing.
    pub(super) level: bool,
    /// The list is whole; every other node has it, too.
    pub(super) whole: bool,
    pub(super) everywhere: bool,
    /// Its kernel refuses some of the copies.
    pub(super) lacking: bool,
    /// The node has restarted, and has not yet reported its addresses.
    pub(super) has_restarted: bool,
    /// Something came that is to be acknowledged.
    pub(super) acknowledge: bool,
    /// Connections that found no room here.
    pub(super) refused: u32,
}

impl Incoming {
    pub(super) fn new() -> Self {
        Self {
            table: Table::new(0),
            held: BTreeSet::new(),
            heard: false,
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

    /// The node is gone; what it has told stays.
    pub(super) fn disconnect(&mut self) {
        (self.heard, self.acknowledge) = (false, false);
        (self.level, self.whole, self.everywhere) = (false, false, false);
        self.held.clear();
    }

    /// Whether the parts of a frame count: it is not older than what came before.
    pub(super) fn accept(&mut self, head: &Head) -> bool {
        if !self.heard || (self.table.seed(), self.session) != (head.seed, head.session) {
            self.heard = true;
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

    /// A frame was read to its end.
    pub(super) fn conclude(&mut self, head: &Head) {
        let complete = head.missed == self.missed && !self.wrong.any();
        self.level = complete && head.level;
        self.whole = complete && head.whole;
        self.everywhere = self.whole && head.everywhere;
        self.lacking = head.lacking;
    }

    /// These are the digests of the other node.
    pub(super) fn compare(&mut self, first: usize, digests: &[u32]) {
        for (bucket, digest) in (first..).zip(digests) {
            self.wrong.set(bucket, self.table.short_digest(bucket) != *digest);
        }
    }

    /// The bucket was told anew.
    pub(super) fn mended(&mut self, bucket: usize) {
        self.wrong.set(bucket, false);
    }

    /// The acknowledgement. `missing`: the copies that this node's kernel refuses.
    pub(super) fn heard(&self, missing: usize) -> Option<Heard> {
        self.heard.then(|| Heard {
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

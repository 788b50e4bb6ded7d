//! The counter by which the nodes agree whether a condition is open. Pure.
//!
//! Each announcement increments it, so it is odd while the condition is open. All nodes store and report it, and the highest
//! wins. If two nodes have counted while they were apart, their order is unknown, so one more follows.

use std::collections::BTreeSet;

use cygnet_base::coverage;
use serde::{Deserialize, Serialize};

use super::marks::{Mark, PeerMark};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Counter {
    count: u64,
    /// This node has announced that count.
    pub(super) announced: bool,
    /// The peers that have reported this count. A higher one of theirs has followed it.
    agreed: BTreeSet<u64>,
    /// The last announcement may contradict the count.
    #[serde(alias = "owes_end")]
    pub(super) is_in_doubt: bool,
    /// Stored by 0.2.0 and earlier instead of a count: the node that has announced the condition.
    #[serde(skip_serializing)]
    owner: Option<Owner>,
    /// Stored by 0.2.0 and earlier instead of a count: an absent owner.
    #[serde(skip_serializing)]
    taken_from: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Owner {
    Here,
    Peer(u64),
}

impl Counter {
    /// Gives a count to a record that was stored without one.
    pub(super) fn migrate(&mut self) {
        let owner = self.owner.take();
        let taken_from = self.taken_from.take();
        if self.count == 0 && (owner.is_some() || taken_from.is_some()) {
            self.count = if owner.is_some() { 1 } else { 2 };
            self.announced = owner == Some(Owner::Here);
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.count % 2 == 1
    }

    pub(super) fn mark(&self) -> Mark {
        Mark { count: self.count, announced: self.announced, ..Mark::default() }
    }

    /// Counts an announcement, which may repeat the last one.
    pub(super) fn advance(&mut self, is_open: bool) {
        self.set(self.count + if self.is_open() == is_open { 2 } else { 1 });
        self.is_in_doubt = false;
    }

    fn set(&mut self, count: u64) {
        self.count = count;
        self.announced = false;
        self.agreed.clear();
    }

    pub(super) fn merge(&mut self, peers: &[PeerMark]) {
        let highest = peers.iter().map(|peer| peer.mark.count).fold(self.count, u64::max);
        if highest > self.count {
            let follows =
                peers.iter().any(|peer| peer.mark.count == highest && self.agreed.contains(&peer.id));
            let differs = self.count > 0 && highest % 2 != self.count % 2;
            coverage::mark_if("alerts: two nodes have counted apart", || differs && !follows);
            self.is_in_doubt = !follows && (differs || self.is_in_doubt);
            self.set(highest);
        }
        for peer in peers.iter().filter(|peer| peer.has_marks && highest > 0) {
            if peer.mark.count == highest {
                self.agreed.insert(peer.id);
            } else if self.is_open() && self.agreed.remove(&peer.id) {
                // The peer has lost its file, and perhaps the record of an all-clear with it.
                self.is_in_doubt = true;
            }
        }
    }
}

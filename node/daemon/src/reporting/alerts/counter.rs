//! The counter by which the nodes agree whether a condition is open. Pure.
//!
//! Each announcement increments it, so it is odd while the condition is open. All nodes store and report it, and the highest
//! wins. If two nodes have counted while they were apart, their order is unknown, so one more follows.

use std::collections::BTreeSet;

use cygnet_base::coverage;
use serde::{Deserialize, Serialize};

use super::marks::{Mark, PeerMark, Standing};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Counter {
    count: u64,
    /// This node has announced that count.
    pub(super) announced: bool,
    /// The peers that have reported this count. A higher one of theirs has followed it.
    agreed: BTreeSet<u64>,
    /// The peers that were connected, and had a lower count, when this node got this one.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    behind: BTreeSet<u64>,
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
    pub(super) fn advance(&mut self, is_open: bool, peers: &[PeerMark]) {
        self.set(self.count + if self.is_open() == is_open { 2 } else { 1 }, peers);
        self.is_in_doubt = false;
    }

    fn set(&mut self, count: u64, peers: &[PeerMark]) {
        self.count = count;
        self.announced = false;
        self.agreed.clear();
        let behind =
            peers.iter().filter(|peer| peer.standing == Standing::Reports && peer.mark.count < count);
        self.behind = behind.map(|peer| peer.id).collect();
    }

    /// Whether the announcement that has led to the higher `count` is known to be later than that of this count.
    fn precedes(&self, count: u64, peers: &[PeerMark], is_restored: bool) -> bool {
        let mut ahead = peers.iter().filter(|peer| peer.mark.count == count).map(|peer| peer.id);
        if ahead.clone().any(|id| self.agreed.contains(&id)) {
            return true;
        }
        // A process can end before the peers have confirmed its count. While it runs, a peer that skips the
        // confirmation has announced at the same time.
        let was_first = is_restored && ahead.all(|id| self.behind.contains(&id));
        coverage::mark_if("alerts: a node has left before its count was confirmed", || was_first);
        was_first
    }

    /// `is_restored`: the count is from an earlier process.
    pub(super) fn merge(&mut self, peers: &[PeerMark], is_restored: bool) {
        let highest = peers.iter().map(|peer| peer.mark.count).fold(self.count, u64::max);
        if highest > self.count {
            let follows = self.precedes(highest, peers, is_restored);
            let differs = self.count > 0 && highest % 2 != self.count % 2;
            coverage::mark_if("alerts: two nodes have counted apart", || differs && !follows);
            self.is_in_doubt = !follows && (differs || self.is_in_doubt);
            self.set(highest, peers);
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

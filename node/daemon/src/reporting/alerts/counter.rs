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
    /// The last announcement may contradict the count.
    #[serde(alias = "owes_end")]
    pub(super) is_in_doubt: bool,
    /// Released versions give each open condition an owner instead. They read these two fields after a downgrade.
    owner: Option<Owner>,
    /// An absent owner, until it has let go.
    taken_from: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Owner {
    Here,
    Peer(u64),
}

impl Counter {
    /// Gives a count to the record of a released version.
    pub(super) fn migrate(&mut self) {
        if self.count == 0 && (self.owner.is_some() || self.taken_from.is_some()) {
            self.count = if self.owner.is_some() { 1 } else { 2 };
            self.announced = self.owner == Some(Owner::Here);
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.count % 2 == 1
    }

    pub(super) fn mark(&self) -> Mark {
        Mark {
            count: self.count,
            announced: self.announced,
            owned: self.owner == Some(Owner::Here),
            taken: self.taken_from.is_some(),
            ..Mark::default()
        }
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
        self.owner = self.is_open().then_some(Owner::Here);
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
        for peer in peers.iter().filter(|peer| peer.has_counters && highest > 0) {
            if peer.mark.count == highest {
                self.agreed.insert(peer.id);
            } else if self.is_open() && self.agreed.remove(&peer.id) {
                // The peer has lost its file, and perhaps the record of an all-clear with it.
                self.is_in_doubt = true;
            }
        }
    }

    /// Whether a peer of a released version will announce the end.
    pub(super) fn is_delegated(&self) -> bool {
        matches!(self.owner, Some(Owner::Peer(_)))
    }

    /// Counts the announcements of peers of released versions, by their claims.
    pub(super) fn follow_owners(&mut self, here: u64, peers: &[PeerMark]) {
        let released = |id: u64| peers.iter().find(|peer| peer.id == id && !peer.has_counters);
        let has_let_go = |peer: &PeerMark| peer.standing == Standing::Reports && !peer.mark.owned;
        self.taken_from.take_if(|id| released(*id).is_none_or(has_let_go));
        if let Some(Owner::Peer(id)) = self.owner {
            match released(id) {
                Some(peer) if has_let_go(peer) => self.advance(false),
                Some(peer) if peer.standing != Standing::Absent => {}
                peer => (self.owner, self.taken_from) = (Some(Owner::Here), peer.map(|peer| peer.id)),
            }
        }
        for PeerMark { id, mark, .. } in
            peers.iter().filter(|it| !it.has_counters && it.standing == Standing::Reports)
        {
            // Their rule for two claims: a take-over prevails, and otherwise the lower ID.
            let prevails = (mark.taken, here) > (self.taken_from.is_some(), *id);
            let is_unclaimed = !self.is_open() && self.taken_from.is_none();
            if (mark.owned || mark.taken) && (prevails || is_unclaimed) {
                if self.is_open() != mark.owned {
                    self.advance(mark.owned);
                }
                (self.owner, self.taken_from) = (mark.owned.then_some(Owner::Peer(*id)), None);
            }
        }
    }
}

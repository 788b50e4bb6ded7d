//! What makes this node doubt the others: messages that it has to drop time and again, and logs that contradict each other. A single one
//! is nobody's business; what lasts is told, for nothing that is agreed on arrives meanwhile.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{LogStore, Node};
use crate::consensus::core::{Contradiction, Core};
use crate::consensus::status;
use crate::events::Severity;
use crate::time::Time;

/// So many messages of a node that were dropped in a row ...
const ROW: u64 = 10;

/// ... over so much time are told of: longer than an election.
const LASTING: Duration = Duration::from_secs(2);

/// After so much time without one the row is over.
const OVER: Duration = Duration::from_secs(5);

/// Messages of one node that were dropped in a row.
struct Dropped {
    reason: String,
    times: u64,
    first: Time,
    last: Time,
    told: bool,
}

/// Per node. Only members are heard, so there are few.
#[derive(Default)]
pub(super) struct Doubts {
    /// All messages that were dropped, since the start.
    pub(super) rejected: u64,
    dropped: BTreeMap<u64, Dropped>,
    /// Since when, and whether it was told.
    contradictions: Vec<(Contradiction, Time, bool)>,
}

impl Doubts {
    /// A message was dropped. True if that has to be told now.
    fn drop(&mut self, from: u64, reason: &str, now: Time) -> bool {
        let new = || Dropped { reason: String::new(), times: 0, first: now, last: now, told: false };
        let row = self.dropped.entry(from).or_insert_with(new);
        if now.since(row.last) >= OVER {
            *row = new();
        }
        row.times += 1;
        row.last = now;
        reason.clone_into(&mut row.reason);
        let lasts = row.times >= ROW && now.since(row.first) >= LASTING;
        lasts && !std::mem::replace(&mut row.told, lasts)
    }

    /// The rows that were told of and go on.
    pub(super) fn unusable(&self, now: Time) -> Vec<(u64, String, u64)> {
        let lasting = |row: &Dropped| row.told && now.since(row.last) < OVER;
        let lasting = self.dropped.iter().filter(|(_, row)| lasting(row));
        lasting.map(|(from, row)| (*from, row.reason.clone(), row.times)).collect()
    }
}

impl<S: LogStore, R> Node<S, R> {
    /// Why this node can neither change nor confirm anything, if so.
    pub(super) fn silenced(&self) -> Option<String> {
        let core = self.core.as_ref().filter(|core| core.is_contradicted());
        let own = core.and_then(|core| core.contradictions().first().copied());
        let contradicted = own.map(|own| self.named(&own));
        let told = contradicted.map(|found| format!("{}; {}", found.what(), found.remedy()));
        self.stopped.clone().or(told)
    }

    pub(super) fn named(&self, found: &Contradiction) -> status::Contradiction {
        let Contradiction { node, leader: other, index } = *found;
        status::Contradiction {
            node,
            name: self.name_of(node),
            other,
            other_name: self.name_of(other),
            index,
        }
    }

    /// A message of `from` was dropped.
    pub(super) fn doubt(&mut self, from: u64, reason: &str, now: Time) {
        self.doubts.rejected += 1;
        tracing::debug!(from, reason, "dropped");
        let contradictions = self.core.as_ref().map(Core::contradictions).unwrap_or_default();
        if contradictions.iter().any(|found| found.node == from || found.leader == from) {
            return;
        }
        if self.doubts.drop(from, reason, now) {
            let what = format!("what {} says of the log cannot be used here", self.name_of(from));
            self.emit_event(Severity::Alert, what, reason);
        }
    }

    /// Tells of contradictions that come and go, and of a log that was begun anew.
    pub(super) fn watch_contradictions(&mut self, now: Time) {
        let Some(core) = &mut self.core else { return };
        let (given_up, contradictions) = (core.take_given_up(), core.contradictions());
        if let Some(entries) = given_up {
            let what = "this node's log contradicted the leader's, and is replaced by the leader's state";
            let why = format!("{entries} entries were given up; no operator has changed anything with them");
            self.emit_event(Severity::Warning, what, why);
        }
        let known = std::mem::take(&mut self.doubts.contradictions);
        let pair = |found: &Contradiction| (found.node, found.leader);
        for found in contradictions {
            let before = known.iter().find(|(known, ..)| pair(known) == pair(&found));
            let (since, told) = before.map_or((now, false), |(_, since, told)| (*since, *told));
            // What the nodes settle by themselves takes a second.
            let tell = !told && now.since(since) >= LASTING;
            if tell {
                let named = self.named(&found);
                self.emit_event(Severity::Alert, named.what(), named.remedy());
            }
            self.doubts.contradictions.push((found, since, told || tell));
        }
        if self.doubts.contradictions.is_empty() && known.iter().any(|(.., told)| *told) {
            self.emit_event(Severity::Info, "no log contradicts another one any more", "");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_dropped_time_and_again_is_told_once() {
        let (mut doubts, start) = (Doubts::default(), Time(7));
        let at = |ms| start + Duration::from_millis(ms);
        let told: Vec<u64> = (0..60).filter(|n| doubts.drop(2, "no use", at(n * 100))).collect();
        assert_eq!(told, [20]);
        assert_eq!(doubts.unusable(at(6_000)), [(2, "no use".to_owned(), 60)]);
        assert_eq!(doubts.unusable(at(12_000)), []);
        // A few now and then are what a change of the leader costs.
        assert!((0..60).all(|n| !doubts.drop(3, "late", at(n * 6_000))));
        assert!((0..9).all(|n| !doubts.drop(4, "late", at(n * 300))));
    }
}

//! Tracks lasting problems with peers: messages that are dropped repeatedly, and logs that contradict each other. A
//! single case is ignored; a lasting one is reported, because no commits arrive meanwhile.

use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;

use super::{LogStore, Node};
use crate::consensus::core::{Contradiction, Core};
use crate::consensus::status;

/// Consecutive dropped messages of one node before they are reported.
const DROPS_TO_REPORT: u64 = 10;

/// Minimum duration of a problem before it is reported: longer than an election.
const REPORT_AFTER: Duration = Duration::from_secs(2);

/// A series of dropped messages ends after this time without one.
const SERIES_TIMEOUT: Duration = Duration::from_secs(5);

/// Messages of one node that were dropped in a row.
struct Dropped {
    reason: String,
    times: u64,
    first: Time,
    last: Time,
    told: bool,
}

/// The problems by node. Only members can send, so the map is small.
#[derive(Default)]
pub(super) struct PeerProblems {
    /// All messages that were dropped, since the start.
    pub(super) rejected: u64,
    dropped: BTreeMap<u64, Dropped>,
    /// Each contradiction, when it began, and whether it was reported.
    contradictions: Vec<(Contradiction, Time, bool)>,
}

impl PeerProblems {
    /// Counts a dropped message. True if a report is due.
    fn drop(&mut self, from: u64, reason: &str, now: Time) -> bool {
        let new = || Dropped { reason: String::new(), times: 0, first: now, last: now, told: false };
        let row = self.dropped.entry(from).or_insert_with(new);
        if now.since(row.last) >= SERIES_TIMEOUT {
            *row = new();
        }
        row.times += 1;
        row.last = now;
        reason.clone_into(&mut row.reason);
        let lasts = row.times >= DROPS_TO_REPORT && now.since(row.first) >= REPORT_AFTER;
        lasts && !std::mem::replace(&mut row.told, lasts)
    }

    /// The reported series of dropped messages that still go on.
    pub(super) fn unusable(&self, now: Time) -> Vec<(u64, String, u64)> {
        let lasting = |row: &Dropped| row.told && now.since(row.last) < SERIES_TIMEOUT;
        let lasting = self.dropped.iter().filter(|(_, row)| lasting(row));
        lasting.map(|(from, row)| (*from, row.reason.clone(), row.times)).collect()
    }
}

impl<S: LogStore, R> Node<S, R> {
    /// Why this node can neither change nor confirm anything, if so.
    pub(super) fn refusal_reason(&self) -> Option<String> {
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

    /// Counts a dropped message of `from`, and reports a lasting series.
    pub(super) fn count_dropped_message(&mut self, from: u64, reason: &str, now: Time) {
        self.problems.rejected += 1;
        tracing::debug!(from, reason, "dropped");
        let contradictions = self.core.as_ref().map(Core::contradictions).unwrap_or_default();
        if contradictions.iter().any(|found| found.node == from || found.leader == from) {
            return;
        }
        if self.problems.drop(from, reason, now) {
            let what = format!("a replication message from {} was rejected", self.name_of(from));
            self.emit_event(Severity::Alert, what, reason);
        }
    }

    /// Reports contradictions that begin or end, and a log that was reset.
    pub(super) fn watch_contradictions(&mut self, now: Time) {
        let Some(core) = &mut self.core else { return };
        let (given_up, contradictions) = (core.take_given_up(), core.contradictions());
        if let Some(entries) = given_up {
            let what = "this node's log contradicted the leader's, and is replaced by the leader's state";
            let why = format!("{entries} entries were discarded; none was a change by an operator");
            self.emit_event(Severity::Warning, what, why);
        }
        let known = std::mem::take(&mut self.problems.contradictions);
        let pair = |found: &Contradiction| (found.node, found.leader);
        for found in contradictions {
            let before = known.iter().find(|(known, ..)| pair(known) == pair(&found));
            let (since, told) = before.map_or((now, false), |(_, since, told)| (*since, *told));
            // The nodes resolve harmless contradictions within a second.
            let tell = !told && now.since(since) >= REPORT_AFTER;
            if tell {
                let named = self.named(&found);
                self.emit_event(Severity::Alert, named.what(), named.remedy());
            }
            self.problems.contradictions.push((found, since, told || tell));
        }
        if self.problems.contradictions.is_empty() && known.iter().any(|(.., told)| *told) {
            self.emit_event(Severity::Info, "the logs of the nodes agree again", "");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_drops_are_reported_and_only_once() {
        let (mut problems, start) = (PeerProblems::default(), Time(7));
        let at = |ms| start + Duration::from_millis(ms);
        let told: Vec<u64> = (0..60).filter(|n| problems.drop(2, "no use", at(n * 100))).collect();
        assert_eq!(told, [20]);
        assert_eq!(problems.unusable(at(6_000)), [(2, "no use".to_owned(), 60)]);
        assert_eq!(problems.unusable(at(12_000)), []);
        // A few occasional drops are normal when the leader changes.
        assert!((0..60).all(|n| !problems.drop(3, "late", at(n * 6_000))));
        assert!((0..9).all(|n| !problems.drop(4, "late", at(n * 300))));
    }
}

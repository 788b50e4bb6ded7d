//! Schedules the lookup of each host name, and tracks the names that fail. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cygnet_base::resolved::ResolvedAddresses;
use cygnet_base::time::Time;
use cygnet_config::model::Dns;

/// A failure is reported after this many in a row, because one lost datagram is normal.
const FAILURES_BEFORE_WARNING: u32 = 2;

/// Host names with the time of their next lookup.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    names: BTreeMap<String, Entry>,
}

#[derive(Debug, Default)]
struct Entry {
    due: Time,
    /// When the last lookup ended.
    last: Time,
    in_flight: bool,
    /// The addresses after the last successful lookup.
    found: ResolvedAddresses,
    failing: Option<Failing>,
}

/// A name that cannot be looked up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failing {
    /// The time of the first failure.
    pub(super) since: Time,
    /// The reason for the last failure.
    pub(super) reason: String,
    times: u32,
}

/// A change in the state of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transition {
    /// Lookups have begun to fail.
    Fails,
    /// Lookups succeed again.
    Recovers,
}

impl Schedule {
    /// Sets the names to resolve. New ones are due at once.
    pub(super) fn want(&mut self, names: &BTreeSet<&str>) {
        self.names.retain(|name, _| names.contains(name.as_str()));
        for &name in names {
            if !self.names.contains_key(name) {
                self.names.insert(name.to_owned(), Entry::default());
            }
        }
    }

    /// Schedules the next lookup at most `gap` after the last one, because a server with this name may have moved.
    pub(super) fn expedite(&mut self, name: &str, gap: Duration) {
        if let Some(entry) = self.names.get_mut(name) {
            entry.due = entry.due.min(entry.last + gap);
        }
    }

    /// Makes all names due, because the settings have changed.
    pub(super) fn restart(&mut self) {
        for entry in self.names.values_mut() {
            *entry = Entry { failing: entry.failing.take(), ..Entry::default() };
        }
    }

    /// Whether the last successful lookup has led to these addresses.
    pub(super) fn confirms(&self, name: &str, addresses: &ResolvedAddresses) -> bool {
        self.names.get(name).is_some_and(|entry| entry.found == *addresses)
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.names.contains_key(name)
    }

    /// Whether the name's failure was reported.
    pub(super) fn is_failing(&self, name: &str) -> bool {
        let failing = self.names.get(name).and_then(|entry| entry.failing.as_ref());
        failing.is_some_and(|failing| failing.times >= FAILURES_BEFORE_WARNING)
    }

    /// Whether no lookup of this name has ended yet.
    pub(super) fn is_new(&self, name: &str) -> bool {
        self.names.get(name).is_none_or(|entry| entry.last == Time::ZERO)
    }

    /// Returns at most `most` names that are due. Pass each result to [`Schedule::record`].
    pub(super) fn due(&mut self, now: Time, most: usize) -> Vec<String> {
        let due = self.names.iter_mut().filter(|(_, entry)| !entry.in_flight && entry.due <= now);
        let start = |(name, entry): (&String, &mut Entry)| {
            entry.in_flight = true;
            name.clone()
        };
        due.take(most).map(start).collect()
    }

    /// Records the result of a lookup: the addresses with their time to live, or the reason why it failed.
    pub(super) fn record(
        &mut self,
        name: &str,
        now: Time,
        result: Result<(ResolvedAddresses, Duration), String>,
    ) -> Option<Transition> {
        let entry = self.names.get_mut(name)?;
        (entry.in_flight, entry.last) = (false, now);
        match result {
            Ok((found, ttl)) => {
                entry.found = found;
                entry.due = now + ttl.clamp(Dns::TTL_MIN, Dns::TTL_MAX);
                let failed = entry.failing.take()?;
                (failed.times >= FAILURES_BEFORE_WARNING).then_some(Transition::Recovers)
            }
            Err(reason) => {
                entry.due = now + Dns::TTL_MIN;
                let failing =
                    entry.failing.get_or_insert(Failing { since: now, reason: String::new(), times: 0 });
                failing.reason = reason;
                failing.times = failing.times.saturating_add(1);
                (failing.times == FAILURES_BEFORE_WARNING).then_some(Transition::Fails)
            }
        }
    }

    /// The names whose failure was reported.
    pub(super) fn failing(&self) -> impl Iterator<Item = (&str, &Failing)> {
        self.names.iter().filter_map(|(name, entry)| {
            let failing =
                entry.failing.as_ref().filter(|failing| failing.times >= FAILURES_BEFORE_WARNING)?;
            Some((name.as_str(), failing))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    fn next(schedule: &Schedule) -> Option<Time> {
        schedule.names.values().filter(|entry| !entry.in_flight).map(|entry| entry.due).min()
    }

    fn found(ttl: Duration) -> (ResolvedAddresses, Duration) {
        (ResolvedAddresses::default(), ttl)
    }

    fn schedule(names: &[&str]) -> Schedule {
        let mut schedule = Schedule::default();
        schedule.want(&names.iter().copied().collect());
        schedule
    }

    #[test]
    fn the_ttl_is_clamped_to_its_bounds() {
        for (ttl, due) in [(0, 5), (60, 60), (86_400, 300)] {
            let mut schedule = schedule(&["a"]);
            assert_eq!(schedule.due(at(0), 9), ["a"]);
            assert_eq!((schedule.due(at(0), 9).len(), next(&schedule)), (0, None), "it is asked once");
            assert_eq!(schedule.record("a", at(0), Ok(found(Duration::from_secs(ttl)))), None);
            assert_eq!(next(&schedule), Some(at(due)));
        }
    }

    #[test]
    fn a_server_that_is_down_overrides_the_time_to_live_but_not_the_rate_limit() {
        let mut schedule = schedule(&["a"]);
        schedule.record("a", at(10), Ok(found(Dns::TTL_MAX)));
        schedule.expedite("a", Dns::TTL_MIN);
        assert_eq!(next(&schedule), Some(at(15)));
    }

    #[test]
    fn a_failure_is_reported_once_and_so_is_its_end() {
        let mut schedule = schedule(&["a"]);
        let reported: Vec<_> =
            (0..5).map(|round| schedule.record("a", at(round), Err("late".into()))).collect();
        assert_eq!(reported, [None, Some(Transition::Fails), None, None, None]);
        assert_eq!(
            schedule.failing().map(|(name, failing)| (name, failing.since)).collect::<Vec<_>>(),
            [("a", at(0))]
        );
        assert_eq!(schedule.record("a", at(9), Ok(found(Dns::TTL_MIN))), Some(Transition::Recovers));
        assert_eq!(schedule.record("a", at(10), Err("late".into())), None);
        assert_eq!(
            schedule.record("a", at(11), Ok(found(Dns::TTL_MIN))),
            None,
            "one failure was no news, nor is its end"
        );
        assert_eq!(schedule.failing().count(), 0);
    }

    #[test]
    fn a_new_name_is_resolved_at_once_and_a_removed_one_no_more() {
        let mut schedule = schedule(&["a", "b"]);
        schedule.due(at(0), 9);
        schedule.record("a", at(0), Ok(found(Dns::TTL_MAX)));
        schedule.want(&["a", "c"].into());
        assert_eq!(schedule.due(at(1), 9), ["c"]);
        assert_eq!(schedule.record("b", at(1), Ok(found(Dns::TTL_MIN))), None);
    }
}

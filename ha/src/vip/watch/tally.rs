//! Counts the watcher's events by name, for `cygnet vip`.

use std::collections::BTreeMap;

use cygnet_base::time::Time;

use super::WatchEvent;

/// The count and the last occurrence of one kind of event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tally {
    /// The number of occurrences, reported or not.
    pub count: u64,
    /// The time of the last occurrence.
    pub last: Time,
    /// The last event.
    pub event: WatchEvent,
}

/// Tallies by [`WatchEvent::name`]. Bounded by the number of names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tallies(BTreeMap<&'static str, Tally>);

impl Tallies {
    pub(super) fn note(&mut self, now: Time, event: &WatchEvent) {
        let tally = self.0.entry(event.name());
        let tally = tally.or_insert_with(|| Tally { count: 0, last: now, event: event.clone() });
        tally.count = tally.count.saturating_add(1);
        (tally.last, tally.event) = (now, event.clone());
    }

    /// All tallies, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, &Tally)> {
        self.0.iter().map(|(name, tally)| (*name, tally))
    }

    /// The number of events with this name.
    #[must_use]
    pub fn count(&self, name: &str) -> u64 {
        self.0.get(name).map_or(0, |tally| tally.count)
    }
}

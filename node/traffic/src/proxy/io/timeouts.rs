//! Timeouts of connections, for connecting, handshakes and idle time: one table per worker, scanned once a
//! tick.
//!
//! A connection that moves bytes stores one number; no timer is set or moved. The table is kept apart from
//! the connections: scanning 100,000 entries costs some 0.1 ms a tick.

use std::time::Duration;

/// The precision of the timeouts: never early, late by two ticks and a few percent. A busy worker ticks more
/// slowly, and one that was stopped does not catch up: input that arrived meanwhile is still to be read.
pub(crate) const TICK: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    /// The tick at which bytes last moved.
    last: u32,
    /// The ticks that may pass without traffic; 0 means no timeout.
    limit: u32,
}

/// The table, by the slots of the connections.
#[derive(Debug, Default)]
pub(crate) struct Timeouts {
    now: u32,
    entries: Vec<Entry>,
    /// The ticks at which the connections began. They are kept apart, so that the scan does not read them.
    begun: Vec<u32>,
}

impl Timeouts {
    /// Restarts a connection's timeout with a new limit, or cancels it with `None`.
    pub(crate) fn set(&mut self, slot: usize, time: Option<Duration>) {
        if slot >= self.entries.len() {
            self.entries.resize(slot + 1, Entry::default());
        }
        // Two ticks more: the first that counts may have passed already in this turn, and the next may follow
        // at once.
        let ticks = |time: Duration| u32::try_from(time.as_millis().div_ceil(TICK.as_millis()) + 2);
        let limit = time.map_or(0, |time| ticks(time).unwrap_or(u32::MAX));
        self.entries[slot] = Entry { last: self.now, limit };
    }

    /// A connection begins.
    pub(crate) fn begin(&mut self, slot: usize) {
        if slot >= self.begun.len() {
            self.begun.resize(slot + 1, 0);
        }
        self.begun[slot] = self.now;
    }

    /// How long ago a connection began, and when bytes last moved.
    pub(crate) fn ages(&self, slot: usize) -> (Duration, Duration) {
        let since =
            |tick: Option<u32>| tick.map_or(Duration::ZERO, |tick| TICK * self.now.wrapping_sub(tick));
        (since(self.begun.get(slot).copied()), since(self.entries.get(slot).map(|entry| entry.last)))
    }

    /// Records that bytes have moved.
    pub(crate) fn touch(&mut self, slot: usize) {
        if let Some(entry) = self.entries.get_mut(slot) {
            entry.last = self.now;
        }
    }

    /// The current tick.
    pub(crate) fn now(&self) -> u32 {
        self.now
    }

    /// Counts a tick. Must be called before the events of the same turn are handled: whatever they start,
    /// starts later.
    pub(crate) fn tick(&mut self) {
        self.now = self.now.wrapping_add(1);
    }

    /// Adds the slots of connections that have timed out to `expired`, each once.
    pub(crate) fn take_expired(&mut self, expired: &mut Vec<usize>) {
        for (slot, entry) in self.entries.iter_mut().enumerate() {
            if entry.limit != 0 && self.now.wrapping_sub(entry.last) >= entry.limit {
                entry.limit = 0;
                expired.push(slot);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tick(table: &mut Timeouts) -> Vec<usize> {
        let mut expired = Vec::new();
        table.tick();
        table.take_expired(&mut expired);
        expired
    }

    #[test]
    fn an_idle_connection_is_reported_once_and_a_busy_one_is_not() {
        let mut table = Timeouts::default();
        table.set(0, Some(TICK * 3));
        table.set(5, Some(TICK * 3));
        table.set(2, None);
        for n in 1..=20 {
            let expired = tick(&mut table);
            table.touch(5);
            // The first tick may have passed before, while the worker was delayed, and the second right
            // after: three are left.
            assert_eq!(expired, if n == 5 { vec![0] } else { vec![] }, "never early, and once");
        }
    }

    #[test]
    fn a_new_timeout_starts_afresh() {
        let mut table = Timeouts::default();
        table.set(0, Some(TICK));
        tick(&mut table);
        table.set(0, Some(TICK * 2));
        (0..3).for_each(|_| assert!(tick(&mut table).is_empty()));
        assert_eq!(tick(&mut table), vec![0]);
    }

    #[test]
    fn a_cleared_timeout_never_fires() {
        let mut table = Timeouts::default();
        table.set(0, Some(TICK));
        table.set(0, None);
        (0..5).for_each(|_| assert!(tick(&mut table).is_empty()));
    }
}

//! The time at which something last happened on any worker.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cygnet_base::time::Time;

/// A time by the workers' clock; 0: never.
#[derive(Debug, Default)]
pub struct LastTime(AtomicU64);

impl LastTime {
    pub(crate) fn set(&self, now: Time) {
        self.0.store(now.0.max(1), Ordering::Relaxed);
    }

    /// Like [`LastTime::set`], to within a second. Workers that call it often then share the cache line.
    pub(crate) fn set_coarsely(&self, now: Time) {
        if !self.is_within(Duration::from_secs(1), now) {
            self.set(now);
        }
    }

    /// Whether the event happened at most `age` ago.
    #[must_use]
    pub fn is_within(&self, age: Duration, now: Time) -> bool {
        let last = self.0.load(Ordering::Relaxed);
        last > 0 && now.since(Time(last)) <= age
    }
}

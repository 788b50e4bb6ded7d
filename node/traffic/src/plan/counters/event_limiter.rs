//! Limits how often a message is logged.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cygnet_base::time::Time;

/// Lets one message through per interval and counts the rest, so that a fault cannot flood the log.
#[derive(Debug, Default)]
pub struct EventLimiter {
    next: AtomicU64,
    suppressed: AtomicU64,
}

impl EventLimiter {
    /// Returns how many messages were suppressed since the last one, if a message may be written at `now`.
    pub fn pass(&self, now: Time, interval: Duration) -> Option<u64> {
        let next = self.next.load(Ordering::Relaxed);
        let due = now.0 >= next
            && self
                .next
                .compare_exchange(next, (now + interval).0, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok();
        if due {
            return Some(self.suppressed.swap(0, Ordering::Relaxed));
        }
        self.suppressed.fetch_add(1, Ordering::Relaxed);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_limiter_lets_one_message_through_and_counts_the_others() {
        let limiter = EventLimiter::default();
        assert_eq!(limiter.pass(Time(10), SECOND), Some(0));
        assert_eq!(limiter.pass(Time(11), SECOND), None);
        assert_eq!(limiter.pass(Time(12), SECOND), None);
        assert_eq!(limiter.pass(Time(10) + SECOND, SECOND), Some(2));
    }
}

//! Pen's blacklist: a failed connect or the operator excludes a server for a fixed time, and no success shortens it.
//!
//! As in Pen, only the start is stored. So a new `blacklist_time` also applies to a current blacklisting.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cygnet_base::time::Time;

/// [`Time::ZERO`] as a stamp. The computed start of a blacklisting may lie before time zero.
const STAMP_ZERO: u64 = 1 << 62;

/// The start of the last blacklisting: nanoseconds of [`Time`] plus `STAMP_ZERO`, or 0 if there is none.
#[derive(Debug, Default)]
pub struct FixedBlacklist(AtomicU64);

impl FixedBlacklist {
    /// The end of the blacklisting, while it lasts.
    #[must_use]
    pub fn until(&self, now: Time, blacklist_time: Duration) -> Option<Time> {
        let stamp = self.0.load(Ordering::Relaxed);
        if stamp == 0 {
            return None;
        }
        let until = Time(stamp.saturating_add(nanos(blacklist_time)).saturating_sub(STAMP_ZERO));
        (until > now).then_some(until)
    }

    /// When the last blacklisting began, in nanoseconds of [`Time`]. `None`: there was none, or it was lifted.
    #[must_use]
    pub fn began(&self) -> Option<i64> {
        let stamp = self.0.load(Ordering::Relaxed);
        // Both are below 2^63, except for stamps centuries from now.
        (stamp != 0).then(|| i64::try_from(stamp).unwrap_or(i64::MAX) - STAMP_ZERO as i64)
    }

    /// Blacklists the server for `time`, where `blacklist_time` is the usual time. Zero lifts a blacklisting.
    pub fn set(&self, now: Time, time: Duration, blacklist_time: Duration) {
        let end = now.0.saturating_add(STAMP_ZERO).saturating_add(nanos(time));
        let stamp = if time.is_zero() { 0 } else { end.saturating_sub(nanos(blacklist_time)).max(1) };
        self.0.store(stamp, Ordering::Relaxed);
    }

    /// Records a failed connect. Returns whether the server was not blacklisted before.
    pub(crate) fn fail(&self, now: Time, blacklist_time: Duration) -> bool {
        let is_new = self.until(now, blacklist_time).is_none();
        if !blacklist_time.is_zero() {
            self.set(now, blacklist_time, blacklist_time);
        }
        is_new
    }
}

fn nanos(duration: Duration) -> u64 {
    // Longer than any blacklisting, and short enough to be added to a stamp.
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX).min(STAMP_ZERO)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const START: Time = Time(1_000);

    #[test]
    fn only_the_operator_can_blacklist_without_a_blacklist_time() {
        let server = FixedBlacklist::default();
        server.fail(START, Duration::ZERO);
        assert_eq!(server.began(), None);
        server.set(START, 60 * SECOND, Duration::ZERO);
        assert_eq!(server.until(START + 59 * SECOND, Duration::ZERO), Some(START + 60 * SECOND));
        assert_eq!(server.until(START + 60 * SECOND, Duration::ZERO), None);
    }

    #[test]
    fn a_new_blacklist_time_applies_to_a_current_blacklisting() {
        let server = FixedBlacklist::default();
        server.fail(START, 30 * SECOND);
        assert_eq!(server.until(START, 10 * SECOND), Some(START + 10 * SECOND));
        assert_eq!(server.until(START, 60 * SECOND), Some(START + 60 * SECOND));
        server.set(START, 5 * SECOND, 30 * SECOND);
        assert_eq!(server.until(START, 30 * SECOND), Some(START + 5 * SECOND));
        assert_eq!(server.until(START, 25 * SECOND), None, "by its stamp it is over");
        assert_eq!(server.began(), Some(1_000 - 25_000_000_000));
        server.set(START, Duration::ZERO, 30 * SECOND);
        assert_eq!((server.until(START, 30 * SECOND), server.began()), (None, None));
        server.set(Time(u64::MAX), Duration::MAX, Duration::ZERO);
        assert!(server.until(START, Duration::MAX).is_some(), "no overflow");
    }
}

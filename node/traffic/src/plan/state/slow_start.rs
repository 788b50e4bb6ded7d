//! Slow start: tracks when a server has returned, and ramps up its share of new connections.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cygnet_base::time::Time;

/// The server has been available since this process started.
const NEVER_AWAY: u64 = 0;
/// The server was unavailable at the last observation.
const AWAY: u64 = u64::MAX;
/// The initial fraction: a server without any clients could not warm up.
const FIRST: f64 = 0.01;

/// When a server last became available, in nanoseconds of [`Time`]. A standby observes its servers too, so after a
/// takeover a server that returned long ago gets its full share at once.
#[derive(Debug)]
pub struct SlowStart(AtomicU64);

impl SlowStart {
    /// `late` means that the server was added to a running service.
    pub(in crate::plan) fn new(late: bool) -> Self {
        Self(AtomicU64::new(if late { AWAY } else { NEVER_AWAY }))
    }

    /// Records whether the server may get new clients now. To be called several times a second, by one thread.
    pub fn observe(&self, now: Time, is_away: bool) {
        let known = self.0.load(Ordering::Relaxed);
        // Workers read this with each choice, so it is not written without need.
        if is_away && known != AWAY {
            self.0.store(AWAY, Ordering::Relaxed);
        } else if !is_away && known == AWAY {
            self.0.store(now.0.clamp(1, AWAY - 1), Ordering::Relaxed);
        }
    }

    /// The fraction of its normal share that the server gets, above 0 and at most 1, for a ramp of length `slow_start`.
    #[must_use]
    pub fn fraction(&self, now: Time, slow_start: Duration) -> f64 {
        match self.0.load(Ordering::Relaxed) {
            NEVER_AWAY => 1.0,
            AWAY => FIRST,
            back => {
                let since = now.since(Time(back));
                if since >= slow_start { 1.0 } else { since.div_duration_f64(slow_start).max(FIRST) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn near(fraction: f64, expected: f64) {
        assert!((fraction - expected).abs() < 1e-9, "{fraction}, not {expected}");
    }

    #[test]
    fn the_share_grows_linearly_after_a_return() {
        let (server, back) = (SlowStart::new(false), Time(5_000_000_000));
        near(server.fraction(back, MINUTE), 1.0);
        server.observe(back, false);
        near(server.fraction(back, MINUTE), 1.0);
        server.observe(back, true);
        near(server.fraction(back + MINUTE, MINUTE), FIRST);
        server.observe(back + MINUTE, false);
        let back = back + MINUTE;
        near(server.fraction(back, MINUTE), FIRST);
        near(server.fraction(back + MINUTE / 4, MINUTE), 0.25);
        server.observe(back + MINUTE / 2, false);
        near(server.fraction(back + MINUTE / 2, MINUTE), 0.5);
        near(server.fraction(back + MINUTE, MINUTE), 1.0);
        near(server.fraction(back + 10 * MINUTE, MINUTE), 1.0);
    }

    #[test]
    fn a_server_that_is_added_later_begins_slowly_too() {
        let server = SlowStart::new(true);
        near(server.fraction(Time(9), MINUTE), FIRST);
        server.observe(Time(9), false);
        near(server.fraction(Time(9) + MINUTE / 2, MINUTE), 0.5);
    }
}

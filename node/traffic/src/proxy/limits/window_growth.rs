//! Detects that a flow-control window limits a transfer: the receiver takes whole windows quickly, and mostly waits.

use std::time::Duration;

use cygnet_base::time::Time;

/// The fewest bytes that are judged, so that short bodies change no window.
const SAMPLE_MIN: usize = 256 * 1024;
/// With less waiting in a sample, the sender is too near to gain from a larger window.
const WAIT_MIN: Duration = Duration::from_millis(4);
/// A sample that takes longer has a slow sender, not a long round trip.
const SAMPLE_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct WindowGrowth {
    began: Option<Time>,
    bytes: usize,
    waited: Duration,
    /// The time of the last read, if it has found no data.
    starved_since: Option<Time>,
}

impl WindowGrowth {
    /// Records a read by a receiver that has passed all earlier data on. Returns whether `window` should double.
    pub(crate) fn on_read(&mut self, count: usize, window: usize, now: Time) -> bool {
        let elapsed = now.since(*self.began.get_or_insert(now));
        if let Some(since) = self.starved_since {
            self.waited += now.since(since);
        }
        self.starved_since = (count == 0).then_some(now);
        self.bytes += count;
        if self.bytes < window.max(SAMPLE_MIN) {
            return false;
        }
        let sample = std::mem::take(self);
        elapsed <= SAMPLE_TIME_MAX && sample.waited >= WAIT_MIN.max(elapsed / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A window arrives in halves. The receiver waits for the first, and is then busy with it.
    fn grows(waiting_ms: u64, busy_ms: u64) -> bool {
        let mut growth = WindowGrowth::default();
        let arrival = Time::ZERO + Duration::from_millis(waiting_ms);
        assert!(!growth.on_read(0, SAMPLE_MIN, Time::ZERO));
        assert!(!growth.on_read(SAMPLE_MIN / 2, SAMPLE_MIN, arrival));
        growth.on_read(SAMPLE_MIN / 2, SAMPLE_MIN, arrival + Duration::from_millis(busy_ms))
    }

    #[test]
    fn only_a_long_round_trip_makes_a_window_grow() {
        assert!(grows(80, 1));
        assert!(!grows(1, 0), "a near sender");
        assert!(!grows(5000, 1), "a slow sender");
        assert!(!grows(80, 200), "a slow receiver");
    }
}

//! The monotonic time of the pure cores, which is given from outside.

use std::ops::{Add, Sub};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Periodic work begins at multiples of this time, so that a thread wakes once for all of it.
pub const BEAT: Duration = Duration::from_millis(500);

/// Nanoseconds since an origin that the driver chooses (its start; the first packet of a capture; zero in the
/// simulator). Monotonic. 64 bits last 584 years.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Time(pub u64);

impl Time {
    /// The origin.
    pub const ZERO: Self = Self(0);

    /// The time that has passed since `earlier`; zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// Whole milliseconds since the origin.
    #[must_use]
    pub fn ms(self) -> u64 {
        self.0 / 1_000_000
    }

    /// The last multiple of `step` that is not later than this time.
    #[must_use]
    pub fn round_down(self, step: Duration) -> Self {
        let step = (Self::ZERO + step).0;
        Self(self.0 - self.0.checked_rem(step).unwrap_or(0))
    }

    /// The first multiple of `step` that is not earlier than this time.
    #[must_use]
    pub fn round_up(self, step: Duration) -> Self {
        let before = self.round_down(step);
        if before == self { self } else { before + step }
    }

    /// When work that runs now is due again: at the last [`BEAT`] within its `period`. A shorter period is its own beat.
    #[must_use]
    pub fn beat_within(self, period: Duration) -> Self {
        (self + period).round_down(period.min(BEAT))
    }
}

/// A duration in whole milliseconds.
#[must_use]
pub fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl Add<Duration> for Time {
    type Output = Self;

    fn add(self, step: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(step.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl Sub<Duration> for Time {
    type Output = Self;

    fn sub(self, step: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(step.as_nanos()).unwrap_or(u64::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_saturates_instead_of_wrapping() {
        assert_eq!(Time(5) - Duration::from_secs(1), Time::ZERO);
        assert_eq!(Time(u64::MAX) + Duration::from_secs(1), Time(u64::MAX));
        assert_eq!(Time(5).since(Time(9)), Duration::ZERO);
        assert_eq!(Time(9).since(Time(5)), Duration::from_nanos(4));
    }

    #[test]
    fn periodic_work_meets_at_the_beats_and_is_never_late() {
        let due = |now, period| {
            (Time::ZERO + Duration::from_millis(now)).beat_within(Duration::from_millis(period)).ms()
        };
        assert_eq!([due(1003, 2000), due(2499, 1000), due(2500, 500), due(2751, 250)], [3000; 4]);
        assert_eq!(due(2999, 500), 3000);
        assert_eq!(due(7, 0), 7);
    }
}

//! A node's monotonic clock: it runs too fast or too slow, and jumps ahead when a machine is restored.

use std::time::Duration;

use cygnet_base::time::Time;

const MILLION: i128 = 1_000_000;

/// The time of day when a run begins, ms since 1970.
const UNIX_ORIGIN_MS: u64 = 1_800_000_000_000;

/// The time of day on a clock that shows `time`, ms since 1970.
pub fn unix_ms(time: Time) -> u64 {
    UNIX_ORIGIN_MS + time.ms()
}

/// The clock of one node against that of the simulation.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    /// At this moment of the simulation ...
    base: Time,
    /// ... the node's clock showed this.
    shown: Time,
    /// The clock's drift, parts per million.
    ppm: i64,
    /// The moment of the simulation at which it has last jumped.
    jumped: Option<Time>,
}

impl Clock {
    /// The clock's time at `now`.
    pub fn at(&self, now: Time) -> Time {
        let passed = now.0.saturating_sub(self.base.0);
        // Most clocks have no drift, and a division of 128 bits is slow.
        if self.ppm == 0 {
            return Time(self.shown.0 + passed);
        }
        let shown = i128::from(passed) * (MILLION + i128::from(self.ppm)) / MILLION;
        Time(self.shown.0 + u64::try_from(shown).unwrap_or(0))
    }

    /// When the clock will show `local`; now or later.
    pub fn when(&self, local: Time, now: Time) -> Time {
        let ahead = local.0.saturating_sub(self.shown.0);
        let rate = MILLION + i128::from(self.ppm);
        // Rounded up, so that the node's clock has got there.
        let passed = match self.ppm {
            0 => ahead,
            _ => u64::try_from((i128::from(ahead) * MILLION + rate - 1) / rate).unwrap_or(u64::MAX),
        };
        Time(self.base.0.saturating_add(passed)).max(now)
    }

    /// Sets the drift from now on.
    pub fn set_rate(&mut self, now: Time, ppm: i64) {
        *self = Self { base: now, shown: self.at(now), ppm, ..*self };
    }

    /// Skips the clock forward.
    pub fn jump(&mut self, now: Time, by: Duration) {
        *self = Self { base: now, shown: self.at(now) + by, ppm: self.ppm, jumped: Some(now) };
    }

    /// When the clock has last jumped. Its node cannot tell that from a pause in which all its input was lost.
    pub fn last_jump(&self) -> Option<Time> {
        self.jumped
    }
}

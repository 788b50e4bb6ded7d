//! A node's monotonic clock, which unit tests can slow down.

use std::time::{Duration, Instant};

use cygnet_base::time::Time;

/// A slowed clock takes this many real seconds for one of its own.
#[cfg(test)]
const SLOWDOWN: u32 = 20;

pub(super) struct Clock {
    started: Instant,
    #[cfg(test)]
    slow_since: std::sync::OnceLock<Duration>,
}

impl Clock {
    pub(super) fn start() -> Self {
        Self {
            started: Instant::now(),
            #[cfg(test)]
            slow_since: std::sync::OnceLock::new(),
        }
    }

    pub(super) fn now(&self) -> Time {
        let elapsed = self.started.elapsed();
        #[cfg(test)]
        if let Some(&since) = self.slow_since.get() {
            return Time::ZERO + since + elapsed.saturating_sub(since) / SLOWDOWN;
        }
        Time::ZERO + elapsed
    }

    /// The real time in which this clock advances by `span`.
    pub(super) fn real(&self, span: Duration) -> Duration {
        #[cfg(test)]
        if self.slow_since.get().is_some() {
            return span * SLOWDOWN;
        }
        span
    }

    /// Stretches Raft's ticks and the deadlines of changes from now on. The links keep their real timeouts.
    #[cfg(test)]
    pub(super) fn slow_down(&self) {
        self.slow_since.get_or_init(|| self.started.elapsed());
    }
}

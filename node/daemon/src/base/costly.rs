//! Runs work whose cost grows with the configuration, and may reach seconds.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::{Handle, RuntimeFlavor};

/// Repeated work pauses for this multiple of its CPU time, up to [`PAUSE_MAX`].
const PAUSE_FACTOR: u32 = 50;
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Runs `work` here, while another thread takes over the tasks of this one.
pub(crate) fn aside<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// As [`aside`], for work that is seldom costly. Handing the tasks over wakes another thread.
pub(crate) fn aside_if<T>(is_costly: bool, work: impl FnOnce() -> T) -> T {
    if is_costly { aside(work) } else { work() }
}

/// Limits the share of a CPU that repeated work takes. It counts CPU time, so a busy machine does not delay the work.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    next: Option<Instant>,
}

impl Throttle {
    /// Runs `work`, and returns the throttle for its next run.
    pub(crate) fn run<T>(work: impl FnOnce() -> T) -> (Self, T) {
        let cpu_time = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
        let began = cpu_time();
        let result = work();
        let pause = cpu_time().saturating_sub(began) * PAUSE_FACTOR;
        (Self { next: Some(Instant::now() + pause.min(PAUSE_MAX)) }, result)
    }

    /// Makes the pause last at least this long from now.
    pub(crate) fn extend_to(&mut self, pause: Duration) {
        self.next = self.next.max(Some(Instant::now() + pause));
    }

    /// The time until the work may run again.
    pub(crate) fn remaining(&self) -> Duration {
        self.next.map_or(Duration::ZERO, |next| next.saturating_duration_since(Instant::now()))
    }

    pub(crate) fn is_due(&self) -> bool {
        self.remaining().is_zero()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_cpu_time_delays_the_next_run() {
        let (waited, ()) = Throttle::run(|| std::thread::sleep(Duration::from_millis(100)));
        assert!(waited.remaining() < Duration::from_secs(1), "{waited:?}");
        let cpu_time = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
        let end = cpu_time() + Duration::from_millis(100);
        let (worked, ()) = Throttle::run(|| while cpu_time() < end {});
        assert!(worked.remaining() > Duration::from_secs(3), "{worked:?}");
    }
}

//! A timer that wakes its thread once.
//!
//! Tokio's timer wheel wakes a thread twice for each timer of more than 64 ms: first to move it to a finer level, and
//! then to fire it. The loops that run on an idle node use a timerfd instead.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Instant;

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};
use tokio::io::unix::AsyncFd;

use crate::base::sys;

/// A timerfd in the runtime that has created it.
#[derive(Debug)]
pub struct Alarm {
    timer: AsyncFd<OwnedFd>,
    set_for: Option<Instant>,
}

impl Alarm {
    /// Creates an alarm that is not set.
    ///
    /// # Errors
    /// Out of descriptors, or there is no tokio runtime.
    pub fn new() -> io::Result<Self> {
        let timer =
            timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK)?;
        Ok(Self { timer: sys::register(timer)?, set_for: None })
    }

    /// Waits until `deadline`, and returns at once if that has passed. Cancel safe.
    pub async fn until(&mut self, deadline: Instant) {
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return;
            }
            if self.set_for.replace(deadline) != Some(deadline) {
                let it_value = Timespec::try_from(left).expect("an instant fits into a timespec");
                let once = Itimerspec { it_interval: Timespec::default(), it_value };
                timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once).expect("the time is valid");
            }
            // Each expiry is a new edge, so the timer need not be read.
            match self.timer.readable().await {
                Ok(mut ready) => ready.clear_ready(),
                // The runtime is shutting down.
                Err(_) => std::future::pending().await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;
    use crate::testns::runtime;

    #[test]
    fn an_alarm_rings_at_its_latest_deadline_and_never_before() {
        runtime().block_on(async {
            let mut alarm = Alarm::new().unwrap();
            let step = Duration::from_millis(5);
            for _ in 0..3 {
                let deadline = Instant::now() + step;
                timeout(Duration::from_secs(30), alarm.until(deadline)).await.unwrap();
                assert!(Instant::now() >= deadline);
                // The expiry of a wait that was cancelled does not end the next one.
                let _ = timeout(Duration::ZERO, alarm.until(Instant::now() + step)).await;
                tokio::time::sleep(2 * step).await;
                assert!(timeout(step, alarm.until(deadline + Duration::from_secs(3600))).await.is_err());
            }
        });
    }
}

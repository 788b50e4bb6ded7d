//! The timer of the periodic tasks. Their periods end at the same instants, so one wake-up serves them all.
//!
//! A wait ends at a beat ([`Time::beat_within`]): never later than asked for, and after the first one exactly a period
//! apart. A task that compares such times with a threshold would miss it by a hair half of the time. It either rounds
//! them down to its period, or waits with [`Beat::until`].

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cygnet_base::time::Time;
use cygnet_netlink::process::alarm::Alarm;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

/// It serves only the node's tasks, because [`Beat::run`] is one of them.
pub(crate) struct Beat {
    origin: Instant,
    /// A sender for each deadline. Dropping it wakes the tasks that wait.
    deadlines: Mutex<BTreeMap<Time, watch::Sender<()>>>,
    has_earlier_deadline: Notify,
    alarm: tokio::sync::Mutex<Alarm>,
}

impl Beat {
    /// `origin`: when the node's clock was zero.
    pub(crate) fn new(origin: Instant, alarm: Alarm) -> Self {
        Self { origin, deadlines: Mutex::default(), has_earlier_deadline: Notify::new(), alarm: alarm.into() }
    }

    fn now(&self) -> Time {
        Time::ZERO + self.origin.elapsed()
    }

    /// Wakes the tasks whose deadlines have come. Runs until it is dropped.
    pub(crate) async fn run(&self) {
        let mut alarm = self.alarm.lock().await;
        loop {
            let now = self.now();
            self.deadlines.lock().retain(|deadline, _| *deadline > now);
            let first = self.deadlines.lock().keys().next().copied();
            let ring = self.origin + first.unwrap_or_default().since(Time::ZERO);
            tokio::select! {
                () = alarm.until(ring), if first.is_some() => {}
                () = self.has_earlier_deadline.notified() => {}
            }
        }
    }

    /// Waits until this time of the node's clock, which need not be a beat.
    pub(crate) async fn until(&self, deadline: Time) {
        if deadline <= self.now() {
            // A task that is always late must still let the others run.
            return tokio::task::coop::consume_budget().await;
        }
        let mut due = {
            let mut deadlines = self.deadlines.lock();
            if deadlines.keys().next().is_none_or(|first| deadline < *first) {
                self.has_earlier_deadline.notify_one();
            }
            deadlines.entry(deadline).or_default().subscribe()
        };
        // Nothing is ever sent.
        let _ = due.changed().await;
    }

    /// Waits for the last beat within `period`.
    pub(crate) async fn sleep(&self, period: Duration) {
        self.until(self.now().beat_within(period)).await;
    }

    /// Ticks at once, and then in each `period`.
    pub(crate) fn every(&self, period: Duration) -> Ticks<'_> {
        Ticks { beat: self, period, due: Time::ZERO }
    }
}

/// For a loop that also waits for events: they do not postpone the next tick.
pub(crate) struct Ticks<'b> {
    beat: &'b Beat,
    period: Duration,
    due: Time,
}

impl Ticks<'_> {
    /// When the next tick is due.
    pub(crate) fn due(&self) -> Time {
        self.due
    }

    /// Waits for the next tick. Missed ones are not made up for. Cancel safe.
    pub(crate) async fn tick(&mut self) {
        self.beat.until(self.due).await;
        self.due = self.beat.now().beat_within(self.period);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn a_short_wait_does_not_wait_for_a_long_one_that_began_earlier() {
        let beat = Beat::new(Instant::now(), Alarm::new().unwrap());
        let period = Duration::from_millis(10);
        let short = async {
            let mut ticks = beat.every(period);
            for _ in 0..5 {
                let due = ticks.due();
                ticks.tick().await;
                assert!(due <= beat.now() && due < ticks.due());
                assert_eq!(ticks.due(), ticks.due().round_down(period));
            }
        };
        let is_short_first = async {
            tokio::select! {
                biased;
                () = beat.sleep(Duration::from_secs(3600)) => false,
                () = beat.run() => false,
                () = short => true,
            }
        };
        assert_eq!(timeout(Duration::from_secs(30), is_short_first).await, Ok(true));
    }
}

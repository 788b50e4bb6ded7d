//! Decides when the loop runs the timers and publishes the views; pure.
//!
//! That pass visits all virtual routers, and normally follows each event. But a move of hundreds of routers causes thousands
//! of events, so while further events are waiting, the passes get only a share of the time.

use std::time::Duration;

use cygnet_base::time::Time;

/// The events get this many times as long as the last pass has taken.
const EVENT_SHARE: u32 = 4;

/// The most that a timer is delayed: the shortest interval between advertisements.
const DELAY_MAX: Duration = Duration::from_millis(10);

pub(super) struct Pacing {
    /// Until then, waiting events come before the next pass.
    next_pass: Time,
    /// An event has had no pass yet.
    is_pass_due: bool,
}

impl Pacing {
    pub(super) fn new() -> Self {
        Self { next_pass: Time::ZERO, is_pass_due: false }
    }

    pub(super) fn on_pass(&mut self, began: Time, ended: Time) {
        self.next_pass = ended + DELAY_MAX.min(ended.since(began) * EVENT_SHARE);
        self.is_pass_due = false;
    }

    /// Whether the pass after an event is put off. `has_backlog`: further events are waiting, or about to come.
    pub(super) fn defers_pass(&mut self, now: Time, has_backlog: bool) -> bool {
        self.is_pass_due = has_backlog && now < self.next_pass;
        self.is_pass_due
    }

    /// The time of the pass that was put off, if there is one. No timer runs before it.
    pub(super) fn deferred_pass(&self) -> Option<Time> {
        self.is_pass_due.then_some(self.next_pass)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(milliseconds: u64) -> Time {
        Time::ZERO + Duration::from_millis(milliseconds)
    }

    #[test]
    fn a_pass_is_put_off_only_for_a_backlog_and_only_briefly_even_after_a_stall() {
        let mut pacing = Pacing::new();
        pacing.on_pass(ms(0), ms(1));
        assert!(!pacing.defers_pass(ms(2), false));
        assert_eq!(pacing.deferred_pass(), None);
        assert!(pacing.defers_pass(ms(2), true));
        assert_eq!(pacing.deferred_pass(), Some(ms(5)));
        assert!(!pacing.defers_pass(ms(5), true));

        pacing.on_pass(ms(5), ms(9000));
        assert!(!pacing.defers_pass(ms(9000) + DELAY_MAX, true));
    }
}

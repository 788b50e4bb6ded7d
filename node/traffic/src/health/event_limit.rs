//! Limits the events about health changes, so that a flapping network does not push all other events out of
//! the log.

use std::time::Duration;

use cygnet_base::time::Time;

/// How many changes get an event of their own within [`WINDOW`]; of further ones only the number is reported.
pub const EVENTS_AT_ONCE: u32 = 32;
/// The length of a window.
pub const WINDOW: Duration = Duration::from_secs(10);

/// Counts the changes of a window.
#[derive(Debug, Default)]
pub struct EventLimit {
    began: Option<Time>,
    count: u32,
    ups: u64,
    downs: u64,
}

impl EventLimit {
    /// Counts a change, and returns whether it gets its own event.
    pub fn pass(&mut self, now: Time, up: bool) -> bool {
        self.began.get_or_insert(now);
        self.count += 1;
        if self.count <= EVENTS_AT_ONCE {
            return true;
        }
        self.count = EVENTS_AT_ONCE;
        *(if up { &mut self.ups } else { &mut self.downs }) += 1;
        false
    }

    /// When the current window must be closed with [`EventLimit::close`].
    #[must_use]
    pub fn ends(&self) -> Option<Time> {
        self.began.map(|began| began + WINDOW)
    }

    /// Ends a window that is over. Returns how many servers went down, and came up, without an event of their
    /// own.
    pub fn close(&mut self, now: Time) -> Option<(u64, u64)> {
        self.ends().filter(|ends| *ends <= now)?;
        let Self { ups, downs, .. } = std::mem::take(self);
        (ups + downs > 0).then_some((downs, ups))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_changes_of_a_window_are_reported_and_the_others_counted() {
        let mut event_limit = EventLimit::default();
        let count = (0..100).filter(|n| event_limit.pass(Time(5), n % 4 == 0)).count();
        assert_eq!(count, EVENTS_AT_ONCE as usize);
        assert_eq!(event_limit.close(Time(5)), None);
        assert_eq!(event_limit.close(Time(5) + WINDOW), Some((51, 17)));
        assert_eq!(event_limit.ends(), None);
        assert!(event_limit.pass(Time(6) + WINDOW, true));
        assert_eq!(event_limit.close(Time(7) + 2 * WINDOW), None, "nothing was held back");
    }
}

//! Exponential backoff for changes of addresses.

use std::time::Duration;

use cygnet_base::time::Time;

/// The first delay before a failed change is tried again. It doubles after each failure.
pub const RETRY_FIRST: Duration = Duration::from_millis(100);

/// The longest delay between two tries.
pub const RETRY_MAX: Duration = Duration::from_secs(10);

/// A change of the address that failed and will be tried again.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retry {
    /// `None` while the next try is under way: should it fail, the pause after it is twice as long.
    due: Option<Time>,
    pause: Duration,
}

impl Retry {
    pub(super) fn after(now: Time, before: Option<Self>) -> Self {
        let pause = before.map_or(RETRY_FIRST, |retry| (retry.pause * 2).min(RETRY_MAX));
        Self { due: Some(now + pause), pause }
    }

    /// When the next try is due; `None` while it is under way.
    pub(super) fn due(self) -> Option<Time> {
        self.due
    }

    /// Whether the retry is due; if so, marks it as running.
    pub(super) fn begin(retry: &mut Option<Self>, now: Time) -> bool {
        match retry {
            Some(Self { due, .. }) if due.is_some_and(|due| due <= now) => {
                *due = None;
                true
            }
            _ => false,
        }
    }
}

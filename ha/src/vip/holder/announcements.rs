//! The times at which an Active router repeats its announcement: the gratuitous ARP, or the neighbour advertisement.

use std::time::Duration;

use cygnet_base::time::Time;

/// The address is announced when it is taken or was claimed by another, and again after these pauses: a single frame may be
/// lost, and a switch may still be learning. Then it is announced at the configured interval.
pub const ANNOUNCE_AGAIN: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(1)];

#[derive(Clone, Copy, Debug)]
pub(super) struct Announcements {
    due: Time,
    /// How many of [`ANNOUNCE_AGAIN`] have begun.
    pauses: usize,
}

impl Announcements {
    /// Call it with the first announcement.
    pub(super) fn begin(now: Time) -> Self {
        Self { due: now + ANNOUNCE_AGAIN[0], pauses: 1 }
    }

    pub(super) fn due(self) -> Time {
        self.due
    }

    /// Whether an announcement is due. If so, it schedules the next one.
    pub(super) fn poll(&mut self, now: Time, interval: Duration) -> bool {
        if now < self.due {
            return false;
        }
        self.due = now + ANNOUNCE_AGAIN.get(self.pauses).copied().unwrap_or(interval);
        self.pauses = ANNOUNCE_AGAIN.len().min(self.pauses + 1);
        true
    }

    /// A shorter interval applies at once.
    pub(super) fn limit(&mut self, now: Time, interval: Duration) {
        self.due = self.due.min(now + interval);
    }
}

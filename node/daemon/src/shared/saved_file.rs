//! Decides when a core reads and writes the file with its state. Pure.

use std::time::Duration;

use cygnet_base::coverage;
use cygnet_base::time::Time;

/// The delay before a failed write is repeated.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The known content of a file, and the state of its writes.
#[derive(Debug, Default)]
pub(crate) struct SavedFile<T> {
    /// The content of the last read or write, even of a failed write; `None` if it is unknown.
    content: Option<T>,
    /// The time of the last attempt to write it.
    written: Time,
    has_failed: bool,
    is_owned: bool,
}

impl<T: Clone + PartialEq> SavedFile<T> {
    /// Call this once the process is in charge. True the first time: the old process of an upgrade has written the file
    /// until now, so it must be read again.
    pub(crate) fn take_over(&mut self) -> bool {
        !std::mem::replace(&mut self.is_owned, true)
    }

    pub(crate) fn on_read(&mut self, content: T) {
        self.content = Some(content);
    }

    /// Causes a write, even if the state has not changed.
    pub(crate) fn invalidate(&mut self) {
        self.content = None;
    }

    /// The content to write now, if the file lacks `state`. Only the repetition of a failed write is delayed.
    pub(crate) fn next_write(&mut self, state: &T, now: Time) -> Option<T> {
        let is_retry_due = self.has_failed && now.since(self.written) >= RETRY_DELAY;
        if self.content.as_ref() == Some(state) && !is_retry_due {
            return None;
        }
        coverage::mark_if("files: the state changes before a failed write is repeated", || {
            self.has_failed && !is_retry_due
        });
        (self.content, self.written) = (Some(state.clone()), now);
        self.content.clone()
    }

    /// Takes the error of a write, and returns it if it is the first in a row.
    pub(crate) fn on_written(&mut self, error: Option<String>) -> Option<String> {
        let had_failed = std::mem::replace(&mut self.has_failed, error.is_some());
        error.filter(|_| !had_failed)
    }

    pub(crate) fn written(&self) -> Time {
        self.written
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }
}

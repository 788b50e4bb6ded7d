//! Moves a part of a file into pipes, without a copy and without blocking the worker.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::jobs::{Disk, Task};
use super::open_file::OpenFile;
use crate::proxy::io::reactor::Token;
use crate::proxy::io::slots::Key;
use crate::proxy::io::splice::{Pipe, SplicedPart};

/// After a short write, the next part has twice as much as the socket has taken, but at least this.
const LENGTH_MIN: usize = 64 * 1024;

#[derive(Default)]
pub(super) struct Splicer {
    task: Option<Task<Option<SplicedPart>>>,
    /// The length of the part that was handed out last, and how much of it was not sent.
    lent: Option<(usize, Arc<AtomicUsize>)>,
    /// `None` while the socket takes all.
    length_max: Option<usize>,
    /// Copying then either works, or finds the error.
    pub(super) has_failed: bool,
}

impl Splicer {
    pub(super) fn is_waiting(&self) -> bool {
        self.task.is_some()
    }

    /// A copied block would then wait in memory.
    pub(super) fn has_slow_receiver(&self) -> bool {
        self.length_max.is_some()
    }

    /// How much of the file's `rest` the next part should have.
    pub(super) fn next_length(&self, rest: u64) -> usize {
        usize::try_from(rest).unwrap_or(usize::MAX).min(self.length_max.unwrap_or(usize::MAX))
    }

    pub(super) fn start(
        &mut self,
        pipe: Pipe,
        (open, offset, length): (Arc<OpenFile>, u64, usize),
        directory: &Arc<Path>,
        exchange: Key,
        disk: &mut Disk,
    ) {
        self.task = Some(disk.run(directory, Token::Exchange(exchange), move || {
            pipe.fill_from_file(&open.file, offset, length)
        }));
    }

    /// The pipe, once it is filled.
    pub(super) fn take(&mut self) -> Option<SplicedPart> {
        let filled = self.task.as_ref()?.take()?;
        self.task = None;
        self.has_failed = filled.is_none();
        Some(self.lend(filled?))
    }

    /// Hands out a part, which reports how much of it is sent.
    pub(super) fn lend(&mut self, part: SplicedPart) -> SplicedPart {
        let unsent = Arc::<AtomicUsize>::default();
        self.lent = Some((part.length(), Arc::clone(&unsent)));
        part.report_unsent(unsent)
    }

    /// The bytes of the last part that were sent. Each part counts once.
    pub(super) fn take_sent(&mut self) -> usize {
        let Some((length, unsent)) = self.lent.take() else { return 0 };
        let sent = length - unsent.load(Ordering::Relaxed);
        // Even a full socket takes one byte into its pending output, so the file has ended.
        self.has_failed |= sent == 0;
        if sent < length || self.length_max.is_some() {
            self.length_max = Some((2 * sent).max(LENGTH_MIN));
        }
        sent
    }

    pub(super) fn close(self, directory: &Arc<Path>, disk: &mut Disk) {
        if let Some(task) = self.task {
            disk.cancel(directory, task);
        }
    }
}

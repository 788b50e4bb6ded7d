//! Reads a part of a file block by block, or pipe by pipe, without blocking the worker.

use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use super::cached;
use super::jobs::{Disk, Task};
use super::open_file::OpenFile;
use super::splicer::Splicer;
use crate::http::files::Medium;
use crate::proxy::io::reactor::Token;
use crate::proxy::io::slots::Key;
use crate::proxy::io::splice::{PipePool, SplicedPart};

/// The most that is read at a time, and so the memory of a slow receiver.
const BLOCK: usize = 64 * 1024;

/// The same while all pipes are in use, and so many transfers may be waiting.
const CROWDED_BLOCK: usize = 16 * 1024;

/// A shorter rest is copied, which costs less than the detour through another thread.
const SPLICE_MIN: u64 = 2 * BLOCK as u64;

/// Up to this length, it costs less to prove that a part is cached than to have another thread splice it.
const PROOF_MAX: usize = 256 * 1024;

/// The most that is sent from memory at a time, so that a fast client does not keep the worker to itself.
const PART_MAX: usize = 1024 * 1024;

/// Its owner calls [`Reader::close`].
pub(crate) struct Reader {
    directory: Arc<Path>,
    open: Arc<OpenFile>,
    rest: Range<u64>,
    task: Option<Task<io::Result<Vec<u8>>>>,
    splicer: Splicer,
}

/// The result of [`Reader::splice`].
pub(crate) enum Spliced {
    Filled(SplicedPart),
    /// The exchange will be woken.
    Waiting,
    /// The next part has to be read, with this limit.
    Unavailable(usize),
}

impl Reader {
    pub(crate) fn new(directory: Arc<Path>, open: Arc<OpenFile>, bytes: Range<u64>) -> Self {
        Self { directory, open, rest: bytes, task: None, splicer: Splicer::default() }
    }

    /// Another reader of the same part, which begins at this offset in the file.
    pub(crate) fn fork(&self, offset: u64) -> Self {
        Self::new(Arc::clone(&self.directory), Arc::clone(&self.open), offset..self.rest.end)
    }

    /// Adds bytes that were appended to the file.
    pub(crate) fn extend(&mut self, length: u64) {
        self.rest.end += length;
    }

    /// Continues at this offset in the file. Only for a reader that does not splice.
    pub(crate) fn seek(&mut self, offset: u64) {
        if offset != self.rest.start {
            self.rest.start = offset;
            self.task = None;
        }
    }

    /// The bytes that were not read yet.
    pub(crate) fn left(&self) -> u64 {
        self.rest.end - self.rest.start
    }

    pub(crate) fn is_done(&self) -> bool {
        self.rest.is_empty()
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.task.is_some() || self.splicer.is_waiting()
    }

    /// Reads about `limit` bytes into `buffer`, which has room for a block. After `None`, `waiter` will be woken.
    pub(crate) fn read<'b>(
        &mut self,
        limit: usize,
        buffer: &'b mut [u8],
        waiter: Token,
        disk: &mut Disk,
    ) -> io::Result<Option<&'b [u8]>> {
        let count = match &self.task {
            Some(task) => {
                let Some(block) = task.take().transpose()? else { return Ok(None) };
                self.task = None;
                buffer[..block.len()].copy_from_slice(&block);
                block.len()
            }
            None => {
                let length = (self.rest.end - self.rest.start).min(limit.min(BLOCK) as u64) as usize;
                let Some(count) = self.read_cached(&mut buffer[..length]) else {
                    self.start_read(length, waiter, disk);
                    return Ok(None);
                };
                count
            }
        };
        self.rest.start += count as u64;
        Ok(Some(&buffer[..count]))
    }

    /// Provides the next part without a copy. Once it was written, [`Self::take_sent`] has to precede any other call.
    /// `scratch` is overwritten.
    pub(crate) fn splice(
        &mut self,
        exchange: Key,
        scratch: &mut [u8],
        pipes: &mut PipePool,
        disk: &mut Disk,
    ) -> Spliced {
        if let Some(filled) = self.splicer.take() {
            return Spliced::Filled(filled);
        }
        if !self.is_waiting() && !self.splicer.has_failed {
            let length = self.splicer.next_length(self.left());
            let offset = self.rest.start;
            if self.is_cached(length, scratch) {
                let file = Arc::clone(&self.open.file);
                let part = SplicedPart::of_cached_file(file, offset, length.min(PART_MAX));
                return Spliced::Filled(self.splicer.lend(part));
            }
            if self.left() >= SPLICE_MIN || self.splicer.has_slow_receiver() {
                let Some(pipe) = pipes.acquire() else { return Spliced::Unavailable(CROWDED_BLOCK) };
                self.splicer.start(
                    pipe,
                    (Arc::clone(&self.open), offset, length),
                    &self.directory,
                    exchange,
                    disk,
                );
            }
        }
        if self.splicer.is_waiting() { Spliced::Waiting } else { Spliced::Unavailable(BLOCK) }
    }

    /// Whether the next bytes can be spliced without blocking. Only a read proves that: `cachestat` also counts the pages
    /// that a hanging disk has not filled yet, and is refused for the files of other users.
    fn is_cached(&self, length: usize, scratch: &mut [u8]) -> bool {
        match self.open.medium {
            Medium::Other => false,
            Medium::Memory => true,
            Medium::Disk | Medium::DiskWithAtime => {
                length <= PROOF_MAX.min(scratch.len())
                    && self.read_cached(&mut scratch[..length]) == Some(length)
            }
        }
    }

    /// Advances by the bytes of the last part that were sent, and returns their number.
    pub(crate) fn take_sent(&mut self) -> u64 {
        let sent = self.splicer.take_sent() as u64;
        self.rest.start += sent;
        sent
    }

    pub(crate) fn close(self, disk: &mut Disk) {
        self.splicer.close(&self.directory, disk);
        if self.open.may_block_on_close() {
            disk.discard(&self.directory, self.open);
        }
    }

    fn read_cached(&self, buffer: &mut [u8]) -> Option<usize> {
        cached::read(&self.open.file, self.open.medium, buffer, self.rest.start).filter(|count| *count > 0)
    }

    fn start_read(&mut self, length: usize, waiter: Token, disk: &mut Disk) {
        let (open, offset) = (Arc::clone(&self.open), self.rest.start);
        self.task = Some(disk.run(&self.directory, waiter, move || {
            let mut block = vec![0; length];
            match open.file.read_exact_at(&mut block, offset) {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                    Err(io::Error::other("the file has become shorter"))
                }
                read => read.map(|()| block),
            }
        }));
    }
}

//! A pool of pipes for bulk transfers: bytes are spliced from socket to socket, without a copy to user space.
//!
//! A worker has few pipes. A direction of a relay borrows one after several reads in a row that nearly filled the buffer
//! (tcp/relay/half.rs), and gives it back when it carries little or was idle for a tick. A direction that gets none
//! goes on copying. An HTTP body borrows one only for a single read and write, from a socket or from a file.
//! A part of a file that is known to be in memory needs none.

use std::fs::File;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::buffer::spare_capacity;
use rustix::fs::sendfile;
use rustix::io::{Errno, pread, read, retry_on_intr};
use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_getpipe_size, fcntl_setpipe_size, pipe_with, splice};

use super::socket::Socket;

/// The size of all pipes together: the default of `fs.pipe-user-pages-soft`, beyond which new pipes get two pages.
const TOTAL_BYTES: usize = 64 << 20;
/// The pipes that few workers divide among themselves. The reserve of descriptors has two for each.
const PIPES_RESERVED: usize = 64;
const PIPES_PER_WORKER: usize = 8;
/// A shorter rest of a message's body is copied, which takes fewer system calls.
pub(crate) const SPLICE_MIN: u64 = 16 * 1024;
const FLAGS: SpliceFlags = SpliceFlags::MOVE.union(SpliceFlags::NONBLOCK);

/// The number and size of one worker's pipes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PipeLimits {
    count: usize,
    size: usize,
    /// The descriptors that the pipes of all workers take beyond the reserve.
    pub(crate) extra_descriptors: usize,
}

impl PipeLimits {
    /// Pipes beyond the reserve take at most 2 % of the process's `descriptors`.
    pub(crate) fn per_worker(workers: usize, descriptors: usize) -> Self {
        let total = (workers * PIPES_PER_WORKER).clamp(PIPES_RESERVED, PIPES_RESERVED + descriptors / 100);
        Self {
            count: total.div_ceil(workers),
            size: TOTAL_BYTES / total.next_power_of_two(),
            extra_descriptors: 2 * (total - PIPES_RESERVED),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Pipe {
    output: OwnedFd,
    input: OwnedFd,
    size: usize,
    /// Counts the pipe for its pool, also while another thread has it.
    _lease: Arc<()>,
}

impl Pipe {
    /// The kernel may allow less than `size` (`fs.pipe-max-size`).
    fn new(size: usize, lease: Arc<()>) -> Result<Self, Errno> {
        let (output, input) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
        let size = fcntl_setpipe_size(&input, size).or_else(|_| fcntl_getpipe_size(&input))?;
        Ok(Self { output, input, size, _lease: lease })
    }

    /// Fills the empty pipe from the socket; returns `None` if the socket has no input now, and 0 at the end of stream
    /// or at urgent data.
    pub(crate) fn fill(&self, from: &mut Socket) -> Result<Option<usize>, Errno> {
        self.fill_at_most(from, self.size)
    }

    fn fill_at_most(&self, from: &mut Socket, limit: usize) -> Result<Option<usize>, Errno> {
        loop {
            match splice(from.fd(), None, &self.input, None, limit, FLAGS) {
                Ok(count) => return Ok(Some(count)),
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => {
                    from.clear_readable();
                    return Ok(None);
                }
                Err(error) => return Err(from.record_error(error)),
            }
        }
    }

    /// Fills the empty pipe with references to a file's pages. Blocks on the disk. `None`: the file has ended, or its file
    /// system cannot do that.
    pub(crate) fn fill_from_file(self, file: &File, mut offset: u64, limit: usize) -> Option<SplicedPart> {
        let filled =
            retry_on_intr(|| splice(file, Some(&mut offset), &self.input, None, limit.min(self.size), FLAGS));
        let length = filled.ok().filter(|length| *length > 0)?;
        Some(SplicedPart { source: Source::Pipe(self), length, unsent: None })
    }

    /// Writes as many of the `held` bytes as the socket takes, possibly 0.
    pub(crate) fn drain(&self, to: &mut Socket, held: usize) -> Result<usize, Errno> {
        to.prepare_send()?;
        loop {
            match splice(&self.output, None, to.fd(), None, held, FLAGS) {
                Ok(0) => return Err(Errno::PIPE),
                Ok(count) => {
                    if count < held {
                        to.clear_writable();
                    }
                    return Ok(count);
                }
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => {
                    to.clear_writable();
                    return Ok(0);
                }
                Err(error) => return Err(to.record_error(error)),
            }
        }
    }
}

/// A part of a body that reaches a socket without a copy. Its owner calls [`SplicedPart::release`].
#[derive(Debug)]
pub(crate) struct SplicedPart {
    source: Source,
    length: usize,
    /// See [`Self::report_unsent`].
    unsent: Option<Arc<AtomicUsize>>,
}

#[derive(Debug)]
enum Source {
    Pipe(Pipe),
    CachedFile { file: Arc<File>, offset: u64 },
}

impl SplicedPart {
    /// A part of a file that can be read without blocking. Only for use with [`Self::report_unsent`].
    pub(crate) fn of_cached_file(file: Arc<File>, offset: u64, length: usize) -> Self {
        Self { source: Source::CachedFile { file, offset }, length, unsent: None }
    }

    pub(crate) fn length(&self) -> usize {
        self.length
    }

    /// Sends as much as the socket takes.
    pub(crate) fn send(&mut self, to: &mut Socket) -> Result<(), Errno> {
        self.length -= match &mut self.source {
            Source::Pipe(pipe) => pipe.drain(to, self.length)?,
            Source::CachedFile { file, offset } => send_file(file, offset, self.length, to)?,
        };
        Ok(())
    }

    /// For a source that can be read again: what the socket does not take is dropped, and its length is stored in `unsent`.
    pub(crate) fn report_unsent(self, unsent: Arc<AtomicUsize>) -> Self {
        Self { unsent: Some(unsent), ..self }
    }

    /// Appends what the socket has not taken to its pending output. If the rest is reported instead, that is one byte, with
    /// which the stream waits for room as after any short write. A file that has become shorter has no such byte.
    pub(crate) fn keep_rest(&mut self, pending: &mut Vec<u8>) -> Result<(), Errno> {
        if let Some(unsent) = &self.unsent {
            let mut byte = [0];
            let count = retry_on_intr(|| match &self.source {
                Source::Pipe(pipe) => read(&pipe.output, &mut byte),
                Source::CachedFile { file, offset } => pread(file, &mut byte, *offset),
            })?;
            self.length -= count;
            pending.extend_from_slice(&byte[..count]);
            unsent.store(self.length, Ordering::Relaxed);
            return Ok(());
        }
        let Source::Pipe(pipe) = &self.source else { unreachable!("the rest of a file is reported") };
        pending.reserve_exact(self.length);
        while self.length > 0 {
            self.length -= retry_on_intr(|| read(&pipe.output, spare_capacity(pending)))?;
        }
        Ok(())
    }

    pub(crate) fn release(self, pool: &mut PipePool) {
        if let Source::Pipe(pipe) = self.source {
            pool.release(pipe, self.length == 0);
        }
    }
}

/// Sends up to `length` bytes, and advances `offset`. A short count does not show whether the socket is full or the file has
/// ended, so only the next call can tell.
fn send_file(file: &File, offset: &mut u64, length: usize, to: &mut Socket) -> Result<usize, Errno> {
    to.prepare_send()?;
    let mut sent = 0;
    while sent < length {
        match retry_on_intr(|| sendfile(to.fd(), file, Some(offset), length - sent)) {
            Ok(0) => break,
            Ok(count) => sent += count,
            Err(Errno::AGAIN) => {
                to.clear_writable();
                break;
            }
            Err(error) => return Err(to.record_error(error)),
        }
    }
    Ok(sent)
}

#[derive(Debug)]
pub(crate) struct PipePool {
    idle: Vec<Pipe>,
    /// Each pipe has a clone.
    lease: Arc<()>,
    limits: PipeLimits,
}

impl PipePool {
    pub(crate) fn new(limits: PipeLimits) -> Self {
        Self { idle: Vec::new(), lease: Arc::default(), limits }
    }

    /// An empty pipe; `None` when all are borrowed, or no descriptors are left.
    pub(crate) fn acquire(&mut self) -> Option<Pipe> {
        let may_open = Arc::strong_count(&self.lease) <= self.limits.count;
        self.idle
            .pop()
            .or_else(|| may_open.then(|| Pipe::new(self.limits.size, Arc::clone(&self.lease)).ok())?)
    }

    /// Borrows a pipe with at most `limit` bytes of a socket's input. `None` if there is no pipe or no data; the socket
    /// keeps an error for its next read.
    pub(crate) fn fill(&mut self, from: &mut Socket, limit: usize) -> Option<SplicedPart> {
        let pipe = self.acquire()?;
        if let Ok(Some(length @ 1..)) = pipe.fill_at_most(from, limit) {
            return Some(SplicedPart { source: Source::Pipe(pipe), length, unsent: None });
        }
        self.release(pipe, true);
        None
    }

    /// Takes a pipe back. One that still holds bytes is closed; they are lost with their connection.
    pub(crate) fn release(&mut self, pipe: Pipe, is_empty: bool) {
        if is_empty {
            self.idle.push(pipe);
        }
    }
}

/// The pipes of one connection.
#[derive(Debug, Default)]
pub(crate) struct BorrowedPipes {
    /// Towards the server, and towards the client.
    pipes: [Option<Pipe>; 2],
    /// Whether bytes went through each pipe since the last tick.
    used: [bool; 2],
}

impl BorrowedPipes {
    pub(crate) fn put(&mut self, direction: usize, pipe: Pipe) {
        (self.pipes[direction], self.used[direction]) = (Some(pipe), true);
    }

    pub(crate) fn get(&self, direction: usize) -> Option<&Pipe> {
        self.pipes[direction].as_ref()
    }

    pub(crate) fn take(&mut self, direction: usize) -> Option<Pipe> {
        self.pipes[direction].take()
    }

    pub(crate) fn mark_used(&mut self, direction: usize) {
        self.used[direction] = true;
    }

    /// Whether the pipe was used since the last call.
    pub(crate) fn take_used(&mut self, direction: usize) -> bool {
        std::mem::take(&mut self.used[direction])
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pipes.iter().all(Option::is_none)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_workers_get_more_and_smaller_pipes_if_descriptors_allow() {
        for (workers, descriptors, expected) in
            [(2, 500_000, (32, 1024, 0)), (32, 500_000, (8, 256, 384)), (32, 1024, (3, 512, 20))]
        {
            let limits = PipeLimits::per_worker(workers, descriptors);
            assert_eq!((limits.count, limits.size / 1024, limits.extra_descriptors), expected);
        }
    }

    #[test]
    fn pipes_are_limited_and_never_reused_with_bytes_in_them() {
        let mut pipes = PipePool::new(PipeLimits::per_worker(32, 0));
        let (first, second) = (pipes.acquire().expect("one"), pipes.acquire().expect("two"));
        assert!(pipes.acquire().is_none());
        rustix::io::write(&first.input, b"left").expect("room");
        pipes.release(first, false);
        pipes.release(second, true);
        assert_eq!(pipes.idle.len(), 1, "the one with bytes is closed");
        let again = [(); 2].map(|()| pipes.acquire().expect("again"));
        assert!(again.iter().all(|pipe| read(&pipe.output, &mut [0; 8]) == Err(Errno::AGAIN)));
        assert!(pipes.acquire().is_none());
    }
}

//! A pool of pipes for bulk transfers: bytes are spliced from socket to socket, without a copy to user space.
//!
//! A worker has few pipes. A direction borrows one after several reads in a row that nearly filled the buffer
//! (half.rs), and gives it back when it carries little or was idle for a tick. A direction that gets none
//! goes on copying.

use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_getpipe_size, fcntl_setpipe_size, pipe_with, splice};

use crate::proxy::socket::Socket;

/// The wanted size of a pipe. The kernel may allow less (`fs.pipe-max-size`, `fs.pipe-user-pages-soft`).
const PIPE_BYTES: usize = 1 << 20;
/// Maximum number of pipes over all workers; each takes two descriptors.
pub(in crate::proxy) const PIPES_MAX: usize = 64;
const FLAGS: SpliceFlags = SpliceFlags::MOVE.union(SpliceFlags::NONBLOCK);

#[derive(Debug)]
pub(super) struct Pipe {
    output: OwnedFd,
    input: OwnedFd,
    size: usize,
}

impl Pipe {
    fn new() -> Result<Self, Errno> {
        let (output, input) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
        let size = fcntl_setpipe_size(&input, PIPE_BYTES).or_else(|_| fcntl_getpipe_size(&input))?;
        Ok(Self { output, input, size })
    }

    /// Fills the empty pipe from the socket; returns `None` if the socket has no input now, and 0 at the end of stream
    /// or at urgent data.
    pub(super) fn fill(&self, from: &mut Socket) -> Result<Option<usize>, Errno> {
        loop {
            match splice(from.fd(), None, &self.input, None, self.size, FLAGS) {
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

    /// Writes as many of the `held` bytes as the socket takes, possibly 0.
    pub(super) fn drain(&self, to: &mut Socket, held: usize) -> Result<usize, Errno> {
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

#[derive(Debug)]
pub(in crate::proxy) struct PipePool {
    idle: Vec<Pipe>,
    borrowed: usize,
    max: usize,
}

impl PipePool {
    /// `max` is the most pipes that may be borrowed at once.
    pub(in crate::proxy) fn new(max: usize) -> Self {
        Self { idle: Vec::new(), borrowed: 0, max }
    }

    /// An empty pipe; `None` when all are borrowed, or no descriptors are left.
    pub(super) fn acquire(&mut self) -> Option<Pipe> {
        if self.borrowed >= self.max {
            return None;
        }
        let pipe = match self.idle.pop() {
            Some(pipe) => pipe,
            None => Pipe::new().ok()?,
        };
        self.borrowed += 1;
        Some(pipe)
    }

    /// Takes a pipe back. One that still holds bytes is closed; they are lost with their connection.
    pub(super) fn release(&mut self, pipe: Pipe, is_empty: bool) {
        self.borrowed = self.borrowed.saturating_sub(1);
        if is_empty {
            self.idle.push(pipe);
        }
    }
}

/// The pipes of one connection.
#[derive(Debug, Default)]
pub(super) struct BorrowedPipes {
    /// Towards the server, and towards the client.
    pipes: [Option<Pipe>; 2],
    /// Whether bytes went through each pipe since the last tick.
    used: [bool; 2],
}

impl BorrowedPipes {
    pub(super) fn put(&mut self, direction: usize, pipe: Pipe) {
        (self.pipes[direction], self.used[direction]) = (Some(pipe), true);
    }

    pub(super) fn get(&self, direction: usize) -> Option<&Pipe> {
        self.pipes[direction].as_ref()
    }

    pub(super) fn take(&mut self, direction: usize) -> Option<Pipe> {
        self.pipes[direction].take()
    }

    pub(super) fn mark_used(&mut self, direction: usize) {
        self.used[direction] = true;
    }

    /// Whether the pipe was used since the last call.
    pub(super) fn take_used(&mut self, direction: usize) -> bool {
        std::mem::take(&mut self.used[direction])
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pipes.iter().all(Option::is_none)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pipes_are_limited_and_never_reused_with_bytes_in_them() {
        let mut pipes = PipePool::new(2);
        let (first, second) = (pipes.acquire().expect("one"), pipes.acquire().expect("two"));
        assert!(pipes.acquire().is_none());
        rustix::io::write(&first.input, b"left").expect("room");
        pipes.release(first, false);
        pipes.release(second, true);
        assert_eq!((pipes.borrowed, pipes.idle.len()), (0, 1), "the one with bytes is closed");
        for _ in 0..2 {
            let pipe = pipes.acquire().expect("again");
            assert_eq!(rustix::io::read(&pipe.output, &mut [0; 8]), Err(Errno::AGAIN));
        }
        assert_eq!(pipes.borrowed, 2);
    }
}

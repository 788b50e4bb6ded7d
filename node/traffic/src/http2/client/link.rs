//! Runs `h2` over its pipe.

use std::mem;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use super::pipe::Pipe;
use super::receiver::Receiver;
use crate::http2::wakeups::{NO_TOKEN, Signal, Wakeups};
use crate::http2::{Error, OUTPUT_MAX, Progress};

/// The state that the streams of a connection share with it. Each open stream has one reference.
#[derive(Debug, Default)]
pub(super) struct Shared {
    receivers: Vec<Weak<Mutex<Receiver>>>,
}

impl Shared {
    pub(super) fn register(&mut self, receiver: &Arc<Mutex<Receiver>>) {
        self.receivers.retain(|receiver| receiver.strong_count() > 0);
        self.receivers.push(Arc::downgrade(receiver));
    }
}

#[derive(Debug)]
pub(super) struct Link {
    pub(super) pipe: Pipe,
    pub(super) wakeups: Wakeups,
    pub(super) shared: Arc<Mutex<Shared>>,
    pub(super) signal: Arc<Signal>,
    waker: Waker,
}

impl Link {
    pub(super) fn new(wakeups: &Wakeups) -> Self {
        let signal = wakeups.signal(NO_TOKEN, None);
        let waker = Arc::clone(&signal).into();
        Self { pipe: Pipe::new(), wakeups: wakeups.clone(), shared: Arc::default(), signal, waker }
    }

    pub(super) fn receive(&self, bytes: &[u8]) {
        self.pipe.buffers().input.extend_from_slice(bytes);
    }

    pub(super) fn wants_input(&self) -> bool {
        self.pipe.buffers().input.is_empty()
    }

    /// The number of [`Stream`](super::Stream)s that are not dropped yet.
    pub(super) fn open_streams(&self) -> usize {
        Arc::strong_count(&self.shared) - 1
    }

    /// Lets `poll` run the connection, and appends what it writes to `output`.
    pub(super) fn run(
        &self,
        output: &mut Vec<u8>,
        has_room: bool,
        poll: impl FnOnce(&mut Context<'_>) -> Poll<Result<(), h2::Error>>,
    ) -> Progress {
        let mut buffers = self.pipe.buffers();
        output.append(&mut mem::take(&mut buffers.output));
        mem::swap(&mut buffers.output, output);
        (buffers.limit, buffers.is_full) = (if has_room { OUTPUT_MAX } else { 0 }, false);
        if buffers.bursts.is_after_burst() {
            // A gRPC stream of small messages to a slow reader is legitimate, and must not exhaust the budget.
            buffers.bursts.resume();
            let shared = self.shared.lock();
            for receiver in shared.receivers.iter().filter_map(Weak::upgrade) {
                receiver.lock().collect();
            }
        }
        drop(buffers);
        let result = poll(&mut Context::from_waker(&self.waker));
        let mut buffers = self.pipe.buffers();
        mem::swap(&mut buffers.output, output);
        match result {
            Poll::Ready(Ok(())) => Progress::Closed,
            Poll::Ready(Err(error)) => Progress::Failed(Error::of_connection(&error)),
            Poll::Pending if buffers.is_full || !buffers.input.is_empty() => Progress::More,
            Poll::Pending => Progress::Idle,
        }
    }

    /// Has the session advanced again, for a change that `h2` does not report.
    pub(super) fn wake(&self) {
        self.waker.wake_by_ref();
    }
}

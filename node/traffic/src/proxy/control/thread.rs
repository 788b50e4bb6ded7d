//! The handle of one worker's thread.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use crate::proxy::event_loop::command::Command;
use crate::proxy::io::reactor::Waker;
use crate::proxy::worker_shared::WorkerShared;

/// How long to wait for a worker's reply. Its loop runs at least ten times a second.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Thread {
    pub(super) worker: Arc<WorkerShared>,
    pub(super) commands: SyncSender<Command>,
    pub(super) waker: Arc<Waker>,
}

impl Thread {
    /// Sends the worker a command; waits while its queue is full.
    pub(super) fn send(&self, command: Command) {
        // Sending fails only if the worker has ended, and then the command does not matter.
        if self.commands.send(command).is_ok() {
            self.waker.wake();
        }
    }

    /// Sends a command, and returns the channel of its reply. Returns `None` if the worker's queue is full.
    pub(super) fn request<T>(&self, command: impl FnOnce(SyncSender<T>) -> Command) -> Option<Receiver<T>> {
        let (sender, reply) = sync_channel(1);
        self.commands.try_send(command(sender)).ok()?;
        self.waker.wake();
        Some(reply)
    }

    /// Sends a command and waits for the reply. Returns `None` if the worker's queue is full or the reply
    /// times out.
    pub(super) fn query<T>(&self, command: impl FnOnce(SyncSender<T>) -> Command) -> Option<T> {
        self.request(command)?.recv_timeout(REPLY_TIMEOUT).ok()
    }

    /// As [`Thread::query`], for a command that can fail. A missing reply is an error too.
    pub(super) fn try_query<T>(
        &self,
        command: impl FnOnce(SyncSender<io::Result<T>>) -> Command,
    ) -> io::Result<T> {
        self.query(command).unwrap_or_else(|| {
            let why = format!("worker {} does not respond", self.worker.index);
            Err(io::Error::new(io::ErrorKind::TimedOut, why))
        })
    }
}

//! The last stage: the server's socket is closed, and the client gets time to receive the remaining output.
//!
//! close(2) with unread input sends a reset, and a reset destroys output that the client has not received yet. So the
//! client's input is discarded until the client closes, or until it stops acknowledging bytes. An HTTP client may
//! also finish an upload first.

use std::time::Duration;

use super::client::Client;
use super::metered_filter::MeteredFilter;
use crate::http::Exchanges;
use crate::proxy::io::reactor::Ready;
use crate::proxy::io::slots::Key;
use crate::proxy::io::socket::AckProgress;
use crate::proxy::limits::DISCARD_TIMEOUT;
use crate::proxy::reporting::stage::{Close, Stage, Status, Termination};
use crate::proxy::worker_local::WorkerLocal;

/// How long to wait for the client to close.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);
/// How much longer to wait, each time, for a client that is still receiving.
const SLOW_READER_TIMEOUT: Duration = Duration::from_secs(60);

/// The state that the previous stage leaves for closing and for the log.
#[derive(Default)]
pub(super) struct Leftover {
    /// Whether the client has shut down its direction.
    pub(super) client_eof: bool,
    /// The position of the server that the client had.
    pub(super) server: Option<u32>,
    /// Whether the server has shut down its direction.
    pub(super) server_eof: bool,
    pub(super) server_failed: bool,
    /// Whether all output, and the server's end of stream, were passed on to the client.
    pub(super) output_finished: bool,
    pub(super) http: Option<Box<MeteredFilter>>,
    pub(super) acks: AckProgress,
}

pub(super) struct Closing {
    mode: Mode,
    /// Whether the client has sent more since the last timeout.
    is_sending: bool,
    /// How often the timeout was extended for that.
    extensions: u8,
    leftover: Leftover,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// Output waits for the socket to become writable. The timeout of the previous stage still runs.
    Flushing,
    /// The sending direction is shut down, and the client is expected to close.
    Lingering,
    /// The response is truncated. The reset follows when the client has acknowledged all bytes.
    Resetting,
}

impl Closing {
    pub(super) fn start(
        close: Close,
        leftover: Leftover,
        client: &mut Client,
        key: Key,
        local: &mut WorkerLocal,
    ) -> (Self, Option<Termination>) {
        let mut closing = Self { mode: Mode::Flushing, is_sending: false, extensions: 0, leftover };
        let termination = match close {
            Close::Respond(response) => {
                client.bytes_out += response.len() as u64;
                match local
                    .with_buffers(|buffers, _| client.stream.write(&response, true, &mut buffers.scratch))
                {
                    Ok(()) => closing.advance(client, key, local),
                    Err(_) => Some(Termination::Aborted),
                }
            }
            Close::Flush => closing.advance(client, key, local),
            Close::Linger => closing.linger(client, key, local),
            Close::Reset => {
                closing.mode = Mode::Resetting;
                closing.poll_reset(client, key, local)
            }
        };
        (closing, termination)
    }

    pub(super) fn advance(
        &mut self,
        client: &mut Client,
        key: Key,
        local: &mut WorkerLocal,
    ) -> Option<Termination> {
        let client_eof = &mut self.leftover.client_eof;
        match self.mode {
            Mode::Flushing => match client.stream.flush() {
                Ok(()) if client.stream.pending() == 0 => self.linger(client, key, local),
                Ok(()) => None,
                Err(_) => Some(Termination::Aborted),
            },
            Mode::Lingering => match client.discard_input(client_eof, key, local) {
                Ok(count) => {
                    self.is_sending |= count > 0;
                    client_eof.then_some(Termination::Finished)
                }
                Err(_) => Some(Termination::Closed),
            },
            Mode::Resetting => {
                client.discard_input(client_eof, key, local).err().map(|_| Termination::Aborted)
            }
        }
    }

    fn linger(&mut self, client: &mut Client, key: Key, local: &mut WorkerLocal) -> Option<Termination> {
        self.mode = Mode::Lingering;
        if !self.leftover.output_finished && client.stream.socket.shutdown_write().is_err() {
            return Some(Termination::Aborted);
        }
        local.timeouts.set(key.index(), Some(LINGER_TIMEOUT));
        self.advance(client, key, local)
    }

    /// Ends the connection if the client has acknowledged everything. The kernel has no event for that, so the worker
    /// calls this once a tick.
    pub(super) fn poll_reset(
        &mut self,
        client: &Client,
        key: Key,
        local: &mut WorkerLocal,
    ) -> Option<Termination> {
        let socket = &client.stream.socket;
        let unacknowledged = socket.unacknowledged();
        if unacknowledged == 0 || socket.ready().any(Ready::ERROR.with(Ready::FAILED)) {
            return Some(Termination::Aborted);
        }
        if self.leftover.acks.is_receiving(unacknowledged) {
            local.timeouts.touch(key.index());
        }
        local.pending_resets.push(key);
        None
    }

    /// Ends the connection, or extends the timeout of a client that is still receiving or uploading.
    pub(super) fn on_timeout(
        &mut self,
        client: &Client,
        key: Key,
        local: &mut WorkerLocal,
    ) -> Option<Termination> {
        let is_uploading = std::mem::take(&mut self.is_sending) && client.service.settings.http.is_some();
        if is_uploading && LINGER_TIMEOUT * u32::from(self.extensions + 1) < DISCARD_TIMEOUT {
            self.extensions += 1;
            local.timeouts.set(key.index(), Some(LINGER_TIMEOUT));
            return None;
        }
        let has_server_response = self.leftover.server.is_some() && !self.leftover.server_failed;
        let extension = match self.mode {
            Mode::Flushing if has_server_response => client.service.settings.idle_timeout,
            Mode::Flushing => return Some(Termination::TimedOut),
            Mode::Lingering => Some(SLOW_READER_TIMEOUT),
            Mode::Resetting => return Some(Termination::Aborted),
        };
        if !self.leftover.acks.is_receiving(client.stream.socket.unacknowledged()) {
            if client.service.balances_requests() {
                client.stream.socket.forget_after_close();
            }
            return Some(Termination::Closed);
        }
        local.timeouts.set(key.index(), extension);
        None
    }

    pub(super) fn release(&mut self, local: &mut WorkerLocal) {
        if let Some(http) = &mut self.leftover.http {
            http.release(&mut local.head_budget);
        }
    }

    pub(super) fn take_exchanges(&mut self) -> Option<Box<Exchanges>> {
        self.leftover.http.as_mut()?.filter.exchanges.take()
    }

    pub(super) fn status(&self) -> Status<'_> {
        let Leftover { server, server_eof, output_finished, ref http, .. } = self.leftover;
        let stage = if self.mode == Mode::Flushing { Stage::Relaying } else { Stage::Lingering };
        let filter = http.as_ref().map(|http| &http.filter);
        Status { server, server_eof, output_finished, filter, ..Status::new(stage) }
    }
}

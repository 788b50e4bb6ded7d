//! The two directions of a relay with its server, and the rules for half-closes and failures that plain and layered
//! relays share.

use std::time::Duration;

use cygnet_config::model::FastClose;

use super::half::Half;
use crate::ending::Phase;
use crate::proxy::io::reactor::Ready;
use crate::proxy::io::slots::Key;
use crate::proxy::io::socket::AckProgress;
use crate::proxy::reporting::stage::{Close, Step, Termination};
use crate::proxy::requests::client::ClientFacts;
use crate::proxy::tcp::client::Client;
use crate::proxy::upstream::ServerConnection;
use crate::proxy::worker_local::WorkerLocal;

/// How long a client may be idle after its server has closed. The server may have shut down only its own direction, and
/// still read. That is rare; a client that keeps the connection for reuse notices the close at its next request.
const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(60);

/// The state of one direction after a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flow {
    /// A socket has to become ready first.
    Blocked,
    /// The turn is over, and there may be more to move.
    Yielded,
    /// All bytes and the end of stream were passed on.
    Finished,
}

pub(super) struct Duplex {
    pub(super) server: ServerConnection,
    /// From the client to the server.
    pub(super) up: Half,
    /// From the server to the client.
    pub(super) down: Half,
    /// The server has failed: the client gets what has arrived from it, and the client's input is discarded.
    pub(super) server_failed: bool,
    /// Whether [`start_keepalive`](crate::proxy::upstream::start_keepalive) was called for the server.
    pub(super) has_keepalive: bool,
    /// Sampled only after the server has closed.
    pub(super) acks: AckProgress,
    /// The count of bytes at the last sample, modulo a prime so that it fits into padding.
    sampled_bytes: u8,
}

impl Duplex {
    pub(super) fn new(server: ServerConnection, early_data: Vec<u8>) -> Self {
        let (up, down) = (Half::with_early_data(early_data), Half::default());
        Self {
            server,
            up,
            down,
            server_failed: false,
            has_keepalive: false,
            acks: AckProgress::default(),
            sampled_bytes: 0,
        }
    }

    /// Whether the count of bytes has changed since the last call. It misses one change in 251.
    pub(super) fn has_new_data(&mut self, bytes: u64) -> bool {
        let remainder = (bytes % 251) as u8;
        std::mem::replace(&mut self.sampled_bytes, remainder) != remainder
    }

    /// Accounts for a turn that made progress, with the bytes read in each direction.
    pub(super) fn count(
        &mut self,
        up: u64,
        down: u64,
        client: &mut Client,
        key: Key,
        local: &mut WorkerLocal,
    ) {
        local.timeouts.touch(key.index());
        let service = &client.service;
        if client.bytes_in + client.bytes_out == 0 && up + down > 0 {
            // If the server's bytes arrive in the same turn as the client's, they are no response to them.
            service.state.shard(local.worker.index).record_first_sender(down == 0);
        }
        if client.bytes_out == 0 && down > 0 {
            if service.http.is_none() {
                client.lifecycle.on_first_byte(local.now, self.server.shards(service, local));
            }
            if service.is_logged {
                local.log.on_first_byte(key, local.now);
            }
        }
        client.bytes_in += up;
        client.bytes_out += down;
        self.server.count(up, down, service, local);
        if service.sticky.is_some() {
            self.server.keep_sticky(client.sticky_key(), service, local);
        }
    }

    /// Records whether the client closed before the server. To be called after moving bytes up, and before reading from
    /// the server.
    pub(super) fn record_close_order(&self, client: &mut Client) {
        let server_is_open = !self.down.has_input_ended()
            && !self.server.stream.socket.ready().any(Ready::READ_CLOSED.with(Ready::ERROR));
        if self.up.is_finished() && server_is_open {
            client.lifecycle.on_client_closed_first();
        }
    }

    /// Whether the client was reset while it is not being read, so that no read would find the error. Reading stops
    /// after its end of stream, while `pending_up` bytes wait for the server, and after the server has failed.
    pub(super) fn is_client_gone(&self, client: &Client, pending_up: usize) -> bool {
        let is_unread = self.up.has_input_ended() || pending_up > 0 || self.server_failed;
        is_unread && client.stream.socket.ready().any(Ready::ERROR)
    }

    /// Whether the server has failed earlier, or was reset after its end of stream. Before the end of stream, a read
    /// finds the error, after the bytes that are still there.
    pub(super) fn is_server_gone(&self) -> bool {
        self.server_failed
            || self.down.has_input_ended() && self.server.stream.socket.ready().any(Ready::ERROR)
    }

    /// Whether `fast_close` ends the relay now: the side that it names has closed, and no backlog is left.
    pub(super) fn may_fast_close(&self, client: &Client) -> bool {
        let (client_eof, server_eof) = (self.up.has_input_ended(), self.down.has_input_ended());
        let is_due = match client.service.settings.fast_close {
            FastClose::Off => false,
            FastClose::Up => server_eof,
            FastClose::Down => client_eof,
            FastClose::Both => client_eof || server_eof,
        };
        is_due && self.up.backlog() + self.down.backlog() == 0
    }

    /// Lets other clients use the server, which has closed with nothing left to write to it, and shortens the timeout.
    pub(super) fn on_server_close(&mut self, client: &Client, key: Key, local: &mut WorkerLocal) {
        let settings = &client.service.settings;
        if self.server.leased().is_none() || settings.quirks.counts_to_the_end {
            return;
        }
        self.release_server(client, local);
        let timeout = settings.idle_timeout.unwrap_or(Duration::MAX).min(HALF_CLOSED_TIMEOUT);
        local.timeouts.set(key.index(), Some(timeout));
    }

    /// Continues after the server has failed: the client gets all bytes that have arrived. `down` is the state of that
    /// direction; `None` means that the bytes ended with an error, so the client is reset after them.
    pub(super) fn on_server_failure(
        &mut self,
        down: Option<Flow>,
        client: &mut Client,
        key: Key,
        local: &mut WorkerLocal,
    ) -> Step {
        self.server_failed = true;
        self.release_server(client, local);
        client.lifecycle.blame(client.lifecycle.first_to_close(), Phase::Data);
        match down {
            None => return Step::Close(Close::Reset),
            Some(Flow::Finished) => return Step::Close(Close::Linger),
            Some(Flow::Yielded) => client.reschedule(key, local),
            Some(Flow::Blocked) => {}
        }
        let mut client_eof = self.up.has_input_ended();
        if client.discard_input(&mut client_eof, key, local).is_err() {
            return Step::End(Termination::Aborted);
        }
        if client_eof {
            self.up.end_of_input();
        }
        Step::Continue
    }

    pub(super) fn release_server(&mut self, client: &Client, local: &WorkerLocal) {
        self.server.release(client.sticky_key(), &client.service, local);
    }
}

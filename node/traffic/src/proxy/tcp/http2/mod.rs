//! The stage of an HTTP/2 client: input, output, timeouts and GOAWAY.
//!
//! Streams only queue frames and wake their session. The worker handles the wake-ups at the end of its turn, so the
//! frames of many streams share one TLS record and one `send`. Only output of 64 KiB or more is sent earlier.

mod stream;

use std::time::Duration;

use cygnet_base::time::Time;

use super::client::Client;
use crate::ending::{By, End, Phase};
use crate::http::{HEAD_TIMEOUT, NO_ROOM_FOR_HEAD};
use crate::http2::{Error, Progress, ServerSession};
use crate::proxy::io::buffers::Buffers;
use crate::proxy::io::reactor::{Ready, Token};
use crate::proxy::io::slots::Key;
use crate::proxy::io::socket::AckProgress;
use crate::proxy::io::stream::StreamError;
use crate::proxy::limits::head_budget::ORDINARY;
use crate::proxy::limits::response_budget::SCARCE_PIECE;
use crate::proxy::reporting::stage::{Close, Step, Termination};
use crate::proxy::requests::handle::{Owner, Version};
use crate::proxy::requests::streams::set::RequestSet;
use crate::proxy::requests::table::ExchangeTable;
use crate::proxy::worker_local::WorkerLocal;
use crate::proxy::worker_local::reconnect::IdleTime;

/// The most that is read at a time, before the other connections of the worker get their turn.
const READ_MAX: usize = 64 * 1024;
/// Output of this size is sent before the end of the turn, so that the data of other streams need not be queued.
const EARLY_WRITE: usize = 64 * 1024;
/// The time between two checks of stalled output and of an incomplete head.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The longest that a GOAWAY waits for a moment without open streams. Java before 17.0.17 fails them all (JDK-8335181).
const GO_AWAY_DELAY: Duration = Duration::from_secs(2);

pub(super) struct Http2Client {
    session: ServerSession,
    requests: RequestSet,
    /// Whether the client is not read, because its bodies hold too much memory.
    is_paused: bool,
    /// Whether the connection runs again at the end of this turn.
    is_woken: bool,
    client_eof: bool,
    has_served: bool,
    /// When a GOAWAY is sent although streams are open; `None` if none is waiting.
    go_away_at: Option<Time>,
    timer: Timer,
    idle: IdleTime,
    /// When the client last took bytes that had to wait for it.
    received_at: Time,
    acks: AckProgress,
}

/// The purpose of the connection's timeout. The exchanges have their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Timer {
    Off,
    /// No stream is open. PING and other frames do not keep the connection.
    Idle,
    /// Output waits for the client, a head is incomplete, bodies use the shared memory, or a GOAWAY waits for open
    /// streams.
    Check,
}

impl Http2Client {
    /// `input` was read before the protocol was known.
    pub(super) fn new(input: &[u8], client: &mut Client, local: &WorkerLocal) -> Self {
        let max_streams = client.service.settings.http.as_ref().map_or(1, |http| http.max_streams);
        let mut session = ServerSession::new(&local.requests.http2_buffers, max_streams);
        session.receive(input, local.now);
        client.bytes_in += input.len() as u64;
        Self {
            session,
            requests: RequestSet::default(),
            is_paused: false,
            is_woken: false,
            client_eof: false,
            has_served: false,
            go_away_at: None,
            timer: Timer::Off,
            idle: IdleTime::new(local.now),
            received_at: local.now,
            acks: AckProgress::default(),
        }
    }

    /// Writes the session's output, and reads once.
    pub(super) fn advance(
        &mut self,
        client: &mut Client,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Step {
        let result = local.with_buffers(|buffers, local| self.run(client, buffers, key, exchanges, local));
        result.unwrap_or_else(|error| {
            if let StreamError::Tls(error) = error {
                client.report_tls_error(&error, local);
            }
            if self.requests.is_empty() && client.stream.pending() == 0 {
                // A reset between two requests loses nothing.
                client.lifecycle.blame(End::NORMAL.by, End::NORMAL.phase);
            }
            Step::End(Termination::Aborted)
        })
    }

    /// Continues one request, after an event of its exchange or its stream.
    pub(super) fn on_exchange(
        &mut self,
        owner: Owner,
        client: &mut Client,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Step {
        local.with_buffers(|buffers, local| self.serve(owner, client, buffers, exchanges, local));
        if self.session.output().len() < EARLY_WRITE {
            return Step::Continue;
        }
        self.advance(client, owner.connection, exchanges, local)
    }

    pub(super) fn on_timeout(
        &mut self,
        client: &mut Client,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Step {
        match self.timer {
            Timer::Idle if self.requests.is_empty() => self.session.close(),
            Timer::Idle | Timer::Off => {}
            Timer::Check => {
                local.timeouts.set(key.index(), Some(CHECK_INTERVAL));
                if let Some(step) = self.check(client, key, exchanges, local) {
                    return step;
                }
            }
        }
        self.advance(client, key, exchanges, local)
    }

    /// Sends GOAWAY, and ends the connection after it was idle for `grace` at the latest.
    pub(super) fn reconnect(&mut self, grace: Duration, key: Key, local: &mut WorkerLocal) {
        self.idle.leave_by(local.now + grace);
        self.go_away_at.get_or_insert(local.now + GO_AWAY_DELAY.min(grace / 2));
        if self.timer == Timer::Idle && self.has_served {
            self.timer = Timer::Off;
        }
        self.wake(key, local);
    }

    /// The memory of the responses that wait for the client, bytes.
    pub(super) fn response_memory(&self, client: &Client) -> usize {
        // Unless the socket is full, the output leaves in this turn.
        self.requests.unread() + if client.stream.pending() > 0 { self.session.output_memory() } else { 0 }
    }

    pub(super) fn client_eof(&self) -> bool {
        self.client_eof
    }

    /// Ends the requests in progress, for which `cause` is to blame.
    pub(super) fn release(
        &mut self,
        cause: By,
        client: &Client,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) {
        self.requests.release(cause, client, exchanges, local);
    }

    fn run(
        &mut self,
        client: &mut Client,
        buffers: &mut Buffers,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Result<Step, StreamError> {
        self.is_woken = false;
        self.is_paused =
            self.requests.lacks_memory(local) && !self.free_memory(client, buffers, key, exchanges, local);
        let pending = client.stream.pending();
        client.stream.flush()?;
        if client.stream.pending() < pending || self.timer != Timer::Check {
            self.received_at = local.now;
        }
        // A client that does not read is not read either, so it cannot pile up responses to PING or SETTINGS.
        if client.stream.pending() > 0 {
            self.update_timer(client, key, local);
            // No read would find the error.
            let has_failed = client.stream.socket.ready().any(Ready::ERROR);
            return if has_failed { Err(StreamError::Socket) } else { Ok(Step::Continue) };
        }
        if !self.session.wants_input() {
            self.session.receive(b"", local.now);
        } else if client.stream.may_have_input() && !self.client_eof && !self.is_paused {
            let read = client.stream.read_at_most(READ_MAX, buffers, false)?;
            self.session.receive(&buffers.plain[..read.count], local.now);
            client.bytes_in += read.count as u64;
            self.client_eof = read.eof;
        }
        let progress = self.write(client, buffers, key, local)?;
        if self.requests.settle(&mut self.session, local) {
            self.idle.since = local.now;
        }
        match progress {
            Progress::Failed(error) => return Ok(self.fail(error, client, key, exchanges, local)),
            Progress::Closed => return Ok(self.close(client, key, local)),
            // The last frames may be those that cancel the open streams.
            _ if self.client_eof && self.session.wants_input() => return Ok(self.close(client, key, local)),
            Progress::Idle | Progress::More => {}
        }
        // Cancelled requests free their servers before the new ones select theirs.
        while let Some(slot) = self.session.next_woken() {
            self.serve(owner(key, slot), client, buffers, exchanges, local);
        }
        self.accept(client, buffers, key, exchanges, local);
        let incomplete = self.session.incomplete_head().map_or(0, |(_, length)| length);
        let has_room = self.requests.charge_heads(incomplete, local);
        // A head cannot be skipped, so only a long one costs the connection. Others are refused when they are complete.
        if !has_room && incomplete > ORDINARY {
            refuse(NO_ROOM_FOR_HEAD.reason, By::Proxy, client, key, exchanges, local);
            self.session.close();
        }
        // A client that has just connected would reconnect in a loop if it could send no request first.
        let is_due = |at: &mut Time| self.has_served && (self.requests.is_empty() || *at <= local.now);
        if self.go_away_at.take_if(is_due).is_some() {
            self.session.go_away(local.now);
        }
        if !self.session.output().is_empty() {
            self.wake(key, local);
        }
        let has_input = client.stream.may_have_input() && !self.is_paused;
        if client.stream.pending() == 0 && (progress == Progress::More || has_input) {
            client.reschedule(key, local);
        }
        self.update_timer(client, key, local);
        Ok(Step::Continue)
    }

    fn write(
        &mut self,
        client: &mut Client,
        buffers: &mut Buffers,
        key: Key,
        local: &mut WorkerLocal,
    ) -> Result<Progress, StreamError> {
        self.session.limit_output(output_limit(client, local));
        let progress = self.session.advance();
        let output = self.session.output();
        if !output.is_empty() {
            client.stream.write(output, false, &mut buffers.scratch)?;
            client.bytes_out += output.len() as u64;
            self.session.clear_output();
            if self.timer == Timer::Off {
                local.timeouts.touch(key.index());
            }
        }
        Ok(progress)
    }

    /// Starts the requests of the last read. The session has seen the whole read, so it knows which are cancelled.
    fn accept(
        &mut self,
        client: &mut Client,
        buffers: &mut Buffers,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) {
        while let Some(request) = self.session.accept(&mut buffers.edited) {
            let owner = owner(key, request.slot);
            self.requests.start(owner, request.fault, &buffers.edited, exchanges, local);
            self.has_served = true;
            self.serve(owner, client, buffers, exchanges, local);
        }
        while let Some(reason) = self.session.next_refusal() {
            exchanges.log_refusal(key, Version::Http2, reason, By::Proxy, client, local);
        }
    }

    fn serve(
        &mut self,
        owner: Owner,
        client: &mut Client,
        buffers: &mut Buffers,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) {
        self.session.limit_output(output_limit(client, local));
        let slot = owner.stream as usize;
        let Some(served) = self.requests.serve(slot, &mut self.session, client, buffers, exchanges, local)
        else {
            return;
        };
        // The session has to be read again, or to start its checks.
        let affects_memory = if self.is_paused {
            served.has_freed_memory
        } else {
            self.timer != Timer::Check && self.requests.uses_shared_memory()
        };
        if served.ends_connection {
            self.session.go_away(local.now);
        } else if served.will_end_connection {
            // A client that cancels each request before its response must not keep the connection.
            self.go_away_at.get_or_insert(local.now + GO_AWAY_DELAY);
        }
        if served.needs_session || affects_memory || !self.session.output().is_empty() {
            self.wake(owner.connection, local);
        }
    }

    fn wake(&mut self, key: Key, local: &WorkerLocal) {
        if !std::mem::replace(&mut self.is_woken, true) {
            local.wakeups.wake(Token::Client(key).to_bits());
        }
    }

    /// Frees the copies for retries, and then refuses the requests that have been blocked longest, until the connection
    /// is within its allowance. Returns whether it may be read again. If not, its servers are still taking the data.
    fn free_memory(
        &mut self,
        client: &mut Client,
        buffers: &mut Buffers,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> bool {
        self.requests.shrink_bodies(&mut self.session, exchanges, local);
        if self.requests.lacks_memory(local) {
            while let Some(slot) = self.requests.refuse_blocked_body(client, exchanges, local) {
                self.serve(owner(key, slot), client, buffers, exchanges, local);
            }
        }
        !self.requests.lacks_memory(local)
    }

    /// Applies the timeouts of stalled output and of an incomplete head.
    fn check(
        &mut self,
        client: &mut Client,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Option<Step> {
        let settings = &client.service.settings;
        let limit = settings.idle_timeout.unwrap_or(Duration::MAX);
        let head_timeout = settings.http.as_ref().and_then(|http| http.head_timeout).unwrap_or(limit);
        // A slow client may spend minutes on the bytes in the kernel's buffer before it opens a window.
        if self.acks.is_receiving(client.stream.socket.unacknowledged()) {
            self.received_at = local.now;
        }
        if client.stream.pending() > 0 {
            return (local.now.since(self.received_at) >= limit).then_some(Step::End(Termination::TimedOut));
        }
        self.requests.expire(&mut self.session, (limit, self.received_at), client, exchanges, local);
        let is_late = |(began, _): (Time, usize)| local.now.since(began) >= head_timeout;
        // The rest of the head may be in the socket, which was not read while output waited.
        if self.session.incomplete_head().is_some_and(is_late) && !client.stream.may_have_input() {
            refuse(HEAD_TIMEOUT.reason, By::ClientTimeout, client, key, exchanges, local);
            self.session.close();
        }
        None
    }

    fn update_timer(&mut self, client: &Client, key: Key, local: &mut WorkerLocal) {
        let mut needs_check = client.stream.pending() > 0 || self.session.incomplete_head().is_some();
        needs_check |= self.is_paused || self.requests.uses_shared_memory();
        needs_check |= self.go_away_at.is_some() && !self.requests.is_empty();
        needs_check |= self.requests.track_stalls(&mut self.session, local.now);
        let (timer, limit) = if needs_check {
            (Timer::Check, Some(CHECK_INTERVAL))
        } else if self.requests.is_empty() {
            (Timer::Idle, Some(self.idle_time_left(client, local.now)))
        } else {
            (Timer::Off, None)
        };
        if std::mem::replace(&mut self.timer, timer) != timer {
            local.timeouts.set(key.index(), limit);
        }
    }

    fn idle_time_left(&self, client: &Client, now: Time) -> Duration {
        let Some(http) = &client.service.settings.http else { return Duration::ZERO };
        if self.has_served {
            self.idle.left(http.keep_alive, now)
        } else {
            http.head_timeout.unwrap_or(http.keep_alive).saturating_sub(now.since(self.idle.since))
        }
    }

    fn fail(
        &self,
        error: Error,
        client: &mut Client,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Step {
        if let Error::Protocol(_) = error {
            refuse(&error.to_string(), By::Proxy, client, key, exchanges, local);
        }
        self.close(client, key, local)
    }

    fn close(&self, client: &mut Client, key: Key, local: &mut WorkerLocal) -> Step {
        if self.requests.has_exchanges() {
            client.lifecycle.blame(By::Client, Phase::Data);
        }
        local.timeouts.set(key.index(), client.service.settings.idle_timeout);
        Step::Close(Close::Respond(Vec::new().into()))
    }
}

/// While memory is scarce, a connection has only one piece of output, which may be the one that waits for its socket.
fn output_limit(client: &Client, local: &WorkerLocal) -> Option<usize> {
    local.responses.is_scarce().then(|| if client.stream.pending() > 0 { 0 } else { SCARCE_PIECE })
}

fn owner(connection: Key, slot: usize) -> Owner {
    Owner { connection, stream: slot as u32, version: Version::Http2 }
}

/// Reports why the proxy ends a connection.
fn refuse(
    reason: &str,
    by: By,
    client: &mut Client,
    key: Key,
    exchanges: &mut ExchangeTable,
    local: &mut WorkerLocal,
) {
    exchanges.log_refusal(key, Version::Http2, reason, by, client, local);
    client.lifecycle.blame(by, Phase::Request);
}

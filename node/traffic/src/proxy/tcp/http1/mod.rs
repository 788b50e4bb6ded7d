//! The stage of an HTTP/1 client whose service balances by request.
//!
//! Pipelined requests are served one after the other. They wait in the socket, except for those that came in the same
//! read as the current one.

mod writer;

use std::time::Duration;

use cygnet_base::time::Time;

use self::writer::{Framing, Writer};

use super::client::Client;
use crate::ending::{By, End, Phase};
use crate::http::message::{BodyDecoder, ParsedRequest, Part, RequestFacts, RequestReader};
use crate::http::{Fault, HEAD_TIMEOUT, NO_ROOM_FOR_HEAD};
use crate::http2::starts_with_preface;
use crate::proxy::io::buffers::Buffers;
use crate::proxy::io::reactor::Ready;
use crate::proxy::io::slots::Key;
use crate::proxy::io::splice::{SPLICE_MIN, SplicedPart};
use crate::proxy::io::stream::StreamError;
use crate::proxy::reporting::events;
use crate::proxy::reporting::stage::{Close, Step, Termination};
use crate::proxy::requests::handle::{ExchangeId, Owner, Version};
use crate::proxy::requests::sink::Progress;
use crate::proxy::requests::table::ExchangeTable;
use crate::proxy::upstream::ServerConnection;
use crate::proxy::worker_local::WorkerLocal;
use crate::proxy::worker_local::reconnect::IdleTime;

/// Rounds of reading and writing before the other connections of the worker get their turn.
const ROUNDS_PER_TURN: usize = 8;
/// The most that is read outside of a body, and so the most that a connection stores of pipelined requests. A longer read would
/// copy more of an upload that could be spliced.
const HEAD_READ: usize = 16 * 1024;

#[derive(Default)]
pub(super) struct Http1Client {
    reader: RequestReader,
    /// When the first byte of an incomplete head arrived.
    head_begun: Option<Time>,
    /// The share of the head budget that an incomplete head takes.
    charged: u32,
    /// Input that was read before its turn, of which the first `consumed` bytes are used.
    stored: Vec<u8>,
    consumed: usize,
    client_eof: bool,
    current: Option<Current>,
    /// The end of this stage, which waits for the pending output.
    ending: Option<Ending>,
    has_served: bool,
    idle: IdleTime,
    timer: Timer,
}

/// The request in progress.
struct Current {
    exchange: ExchangeId,
    /// `None` once the request is complete.
    body: Option<BodyDecoder>,
    framing: Framing,
}

#[derive(Clone, Copy)]
enum Ending {
    /// The last response is written, with the close_notify.
    Close,
    /// The response is truncated.
    Reset,
    Tunnel(ExchangeId),
    /// The client has begun with the preface of HTTP/2.
    Http2,
}

/// The purpose of the connection's timeout. A request in progress has its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Timer {
    #[default]
    Off,
    /// The first byte of a request is awaited.
    Idle,
    Head,
    /// Output waits for the client.
    Write,
}

pub(super) enum Next {
    Step(Step),
    /// The connection becomes a relay to this server, which first gets these bytes.
    Tunnel(ServerConnection, Vec<u8>),
    /// The client speaks HTTP/2, and these are its first bytes.
    Http2(Vec<u8>),
}

impl Http1Client {
    /// `early_data` was read during the handshake.
    pub(super) fn new(early_data: Vec<u8>, client: &mut Client) -> Self {
        if client.stream.tls().is_none() {
            // The request has usually arrived, because the listener uses `TCP_DEFER_ACCEPT`.
            client.stream.socket.mark_ready(Ready::READ);
        }
        Self { stored: early_data, ..Self::default() }
    }

    pub(super) fn advance(
        &mut self,
        client: &mut Client,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Next {
        let result = local.with_buffers(|buffers, local| self.run(client, buffers, key, exchanges, local));
        self.update_timer(client, key, local);
        result.unwrap_or_else(|error| {
            if let StreamError::Tls(error) = error {
                client.report_tls_error(&error, local);
            }
            if self.is_idle() && client.stream.pending() == 0 {
                // A reset between two requests loses nothing.
                client.lifecycle.blame(End::NORMAL.by, End::NORMAL.phase);
            }
            Next::Step(Step::End(Termination::Aborted))
        })
    }

    pub(super) fn on_timeout(
        &mut self,
        client: &mut Client,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Next {
        match std::mem::take(&mut self.timer) {
            Timer::Write => return Next::Step(Step::End(Termination::TimedOut)),
            Timer::Head => {
                client.lifecycle.blame(By::ClientTimeout, Phase::Request);
                self.refuse(HEAD_TIMEOUT, key, exchanges, local);
            }
            // Browsers open connections in advance, and would take a 408 for the response to a later request.
            Timer::Idle => return Next::Step(close_idle(client, key, local)),
            Timer::Off => {}
        }
        self.advance(client, key, exchanges, local)
    }

    /// Ends the connection with the next response, or after it was idle for `grace`.
    pub(super) fn reconnect(&mut self, grace: Duration, client: &Client, key: Key, local: &mut WorkerLocal) {
        self.idle.leave_by(local.now + grace);
        if self.timer == Timer::Idle && self.has_served {
            self.set_timer(Timer::Idle, client, key, local);
        }
    }

    pub(super) fn close_if_idle(&mut self, client: &Client, key: Key, local: &mut WorkerLocal) -> Step {
        if !self.is_idle() || !self.stored.is_empty() || client.stream.may_have_input() {
            return Step::Continue;
        }
        close(client, key, local)
    }

    pub(super) fn response_memory(&self, exchanges: &mut ExchangeTable) -> usize {
        self.current.as_ref().map_or(0, |current| exchanges.response_memory(current.exchange))
    }

    pub(super) fn client_eof(&self) -> bool {
        self.client_eof
    }

    /// Ends the request in progress, for which `cause` is to blame.
    pub(super) fn release(
        &mut self,
        cause: By,
        client: &Client,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) {
        local.head_budget.charge(&mut self.charged, 0);
        if let Some(current) = self.current.take() {
            exchanges.finish(current.exchange, cause, client, local);
        }
        if let Some(Ending::Tunnel(exchange)) = self.ending.take() {
            exchanges.finish(exchange, cause, client, local);
        }
    }

    fn is_idle(&self) -> bool {
        self.current.is_none() && self.ending.is_none() && !self.reader.has_begun()
    }

    fn run(
        &mut self,
        client: &mut Client,
        buffers: &mut Buffers,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Result<Next, StreamError> {
        for _ in 0..ROUNDS_PER_TURN {
            let pending = client.stream.pending();
            client.stream.flush()?;
            if client.stream.pending() < pending {
                local.timeouts.touch(key.index());
            }
            if let Some(ending) = self.ending {
                let is_flushed = client.stream.pending() == 0;
                return Ok(if is_flushed {
                    self.leave(ending, client, exchanges, local)
                } else {
                    Next::Step(Step::Continue)
                });
            }
            self.read(client, buffers, key, exchanges, local)?;
            if self.has_input_ended() && self.current.is_none() && client.stream.pending() == 0 {
                return Ok(Next::Step(close(client, key, local)));
            }
            let has_more_output = self.respond(client, buffers, key, exchanges, local)?;
            if !has_more_output && !self.can_read(client, exchanges) {
                return Ok(Next::Step(Step::Continue));
            }
        }
        client.reschedule(key, local);
        Ok(Next::Step(Step::Continue))
    }

    fn has_input_ended(&self) -> bool {
        self.client_eof && self.stored.is_empty()
    }

    /// Whether the next bytes of the client would be used now.
    fn wants_input(&self, client: &Client, exchanges: &mut ExchangeTable) -> bool {
        match &self.current {
            None => client.stream.pending() == 0,
            Some(current) => current.body.is_some() && exchanges.unsent(current.exchange) == 0,
        }
    }

    /// A client that waits for its response is read once more, to notice when it leaves.
    fn can_read(&self, client: &Client, exchanges: &mut ExchangeTable) -> bool {
        if !self.stored.is_empty() {
            return self.wants_input(client, exchanges);
        }
        let is_waiting = self.current.as_ref().is_some_and(|current| current.body.is_none());
        !self.client_eof
            && client.stream.may_have_input()
            && !client.stream.is_congested()
            && (is_waiting || self.wants_input(client, exchanges))
    }

    fn read(
        &mut self,
        client: &mut Client,
        buffers: &mut Buffers,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Result<(), StreamError> {
        if !self.can_read(client, exchanges) {
            // No read would find the error.
            return if client.stream.socket.ready().any(Ready::ERROR) {
                Err(StreamError::Socket)
            } else {
                Ok(())
            };
        }
        if self.splice_body(client, key, exchanges, local) {
            return Ok(());
        }
        if self.stored.is_empty() {
            let is_in_body = self.current.as_ref().is_some_and(|current| current.body.is_some());
            let limit = if is_in_body { local.requests.upload_block() } else { HEAD_READ };
            let read = client.stream.read_at_most(limit, buffers, false)?;
            let input = &buffers.plain[..read.count];
            let used = self.consume(input, client, key, exchanges, local);
            self.stored.extend_from_slice(&input[used..]);
            self.client_eof = read.eof;
        } else {
            let stored = std::mem::take(&mut self.stored);
            self.consumed += self.consume(&stored[self.consumed..], client, key, exchanges, local);
            if self.consumed < stored.len() {
                self.stored = stored;
            } else {
                self.consumed = 0;
            }
        }
        if self.has_input_ended() {
            match &self.current {
                Some(Current { body: Some(_), .. }) => return Err(StreamError::Socket),
                Some(current) => exchanges.half_close(current.exchange, local),
                None if self.reader.has_begun() => {
                    self.refuse(
                        Fault { status: 400, reason: "the request ends within its headers" },
                        key,
                        exchanges,
                        local,
                    );
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Passes the next part of a long body on without a copy. After false, a read finds the data, the end or the error.
    fn splice_body(
        &mut self,
        client: &mut Client,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> bool {
        let Some(Current { exchange, body, .. }) = &mut self.current else { return false };
        let Some(decoder) = body else { return false };
        let Some(rest) = decoder.known_rest().filter(|rest| *rest >= SPLICE_MIN) else { return false };
        if !self.stored.is_empty() || client.stream.tls().is_some() || !exchanges.takes_spliced(*exchange) {
            return false;
        }
        let limit = rest.min(local.requests.upload_block() as u64) as usize;
        let Some(pipe) = local.pipes.fill(&mut client.stream.socket, limit) else { return false };
        let length = pipe.length() as u64;
        exchanges.send_spliced(*exchange, pipe);
        if decoder.skip(length) {
            exchanges.end_body(*exchange, b"");
            *body = None;
        }
        if self.timer == Timer::Off {
            local.timeouts.touch(key.index());
        }
        client.bytes_in += length;
        true
    }

    /// Uses the bytes of `input` that belong to the current request, or to the next one if there is none. Returns
    /// their number.
    fn consume(
        &mut self,
        input: &[u8],
        client: &mut Client,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> usize {
        let mut at = 0;
        if self.current.is_none() && !input.is_empty() {
            // With TLS, only ALPN selects HTTP/2 (RFC 9113 section 3.3).
            let may_switch = !self.has_served && client.stream.tls().is_none();
            if may_switch && starts_with_preface(self.reader.held_bytes(), input) {
                self.ending = Some(Ending::Http2);
                return 0;
            }
            self.read_head(input, &mut at, key, exchanges, local);
        }
        if let Some(Current { exchange, body, .. }) = &mut self.current
            && let Some(decoder) = body
        {
            let decoded = decoder.decode(input, &mut at, &mut |part| match part {
                Part::Data(data) => exchanges.send_body(*exchange, data),
                Part::End(trailers) => exchanges.end_body(*exchange, trailers),
                Part::Head(_) => {}
            });
            match decoded {
                Ok(false) => {}
                Ok(true) => *body = None,
                Err(fault) => {
                    events::client_refused(
                        &client.service,
                        &local.worker,
                        local.now,
                        client.peer,
                        fault.reason,
                    );
                    exchanges.fail_request(*exchange, fault, local);
                    self.close_after_response();
                    at = input.len();
                }
            }
        }
        if at > 0 && matches!(self.timer, Timer::Off) {
            local.timeouts.touch(key.index());
        }
        client.bytes_in += at as u64;
        at
    }

    fn read_head(
        &mut self,
        input: &[u8],
        at: &mut usize,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) {
        let started = self.reader.read(input, at, |request: ParsedRequest<'_>| {
            (exchanges.start(Ok(request), owner(key), local), request.facts)
        });
        let fault = match started {
            Ok(Some((exchange, facts))) => return self.begin(exchange, &facts, key, exchanges, local),
            Ok(None) if local.head_budget.charge(&mut self.charged, self.reader.held()) => {
                if self.reader.has_begun() {
                    self.head_begun.get_or_insert(local.now);
                }
                return;
            }
            Ok(None) => NO_ROOM_FOR_HEAD,
            Err(fault) => fault,
        };
        *at = input.len();
        self.refuse(fault, key, exchanges, local);
    }

    fn begin(
        &mut self,
        exchange: ExchangeId,
        facts: &RequestFacts,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) {
        if let Some(begun) = self.head_begun.take() {
            exchanges.set_begun(exchange, begun);
        }
        local.head_budget.charge(&mut self.charged, 0);
        local.timeouts.set(key.index(), None);
        self.timer = Timer::Off;
        self.current = Some(Current {
            exchange,
            body: BodyDecoder::of_request(facts.body),
            framing: Framing::new(facts),
        });
    }

    /// Responds to an invalid head with an error, and then closes the connection.
    fn refuse(&mut self, fault: Fault, key: Key, exchanges: &mut ExchangeTable, local: &mut WorkerLocal) {
        self.reader = RequestReader::default();
        let exchange = exchanges.start(Err(fault), owner(key), local);
        self.begin(exchange, &RequestFacts::default(), key, exchanges, local);
    }

    fn close_after_response(&mut self) {
        if let Some(current) = &mut self.current {
            (current.body, current.framing.is_last) = (None, true);
        }
    }

    /// Advances the exchange, and writes its output. Returns whether there may be more to do at once.
    fn respond(
        &mut self,
        client: &mut Client,
        buffers: &mut Buffers,
        key: Key,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Result<bool, StreamError> {
        let Some(Current { exchange, body, framing }) = &mut self.current else { return Ok(false) };
        let (exchange, mut out) = (*exchange, std::mem::take(&mut buffers.response));
        out.clear();
        let mut writer = Writer {
            framing,
            out: &mut out,
            spliced: None,
            is_tls: client.stream.tls().is_some(),
            capacity: if client.stream.pending() > 0 { 0 } else { local.responses.piece() },
            is_early: body.is_some(),
            is_leaving: self.idle.is_leaving(),
        };
        let progress = exchanges.advance(exchange, &mut writer, client, buffers, local);
        let spliced = writer.spliced;
        // The rest of a body must not be read as the next request.
        let is_last = progress == Progress::Complete && (framing.is_last || body.is_some());
        let mut written = Ok(());
        if !out.is_empty() || spliced.is_some() || is_last {
            client.bytes_out += (out.len() + spliced.as_ref().map_or(0, SplicedPart::length)) as u64;
            written = match spliced {
                Some(pipe) => client
                    .stream
                    .write_spliced(&out, pipe, &mut local.pipes)
                    .map(|dropped| client.bytes_out -= dropped as u64),
                None => client.stream.write(&out, is_last, &mut buffers.scratch),
            };
            local.timeouts.touch(key.index());
        }
        buffers.response = out;
        written?;
        self.ending = match progress {
            Progress::Pending => return Ok(false),
            Progress::Again => return Ok(true),
            Progress::Complete => is_last.then_some(Ending::Close),
            Progress::Truncated | Progress::NeedsHttp1 => Some(Ending::Reset),
            Progress::Unprocessed => Some(Ending::Close),
            Progress::Upgraded => Some(Ending::Tunnel(exchange)),
        };
        (self.current, self.has_served) = (None, true);
        if progress != Progress::Upgraded {
            exchanges.finish(exchange, By::Client, client, local);
        }
        Ok(self.ending.is_some() || self.has_input_ended())
    }

    fn leave(
        &mut self,
        ending: Ending,
        client: &mut Client,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Next {
        let exchange = match ending {
            Ending::Close => return Next::Step(Step::Close(Close::Linger)),
            Ending::Reset => return Next::Step(Step::Close(Close::Reset)),
            Ending::Http2 => {
                // The next stage counts these bytes, and has to read an end of stream that was seen here.
                client.bytes_in -= self.reader.held() as u64;
                client.stream.socket.mark_ready(Ready::READ);
                return Next::Http2([self.reader.held_bytes(), &self.stored[self.consumed..]].concat());
            }
            Ending::Tunnel(exchange) => exchange,
        };
        self.ending = None;
        let Some(server) = exchanges.take_tunnel(exchange, client, local) else {
            return Next::Step(Step::End(Termination::Aborted));
        };
        // The relay has to read an end of stream that was seen here.
        client.stream.socket.mark_ready(Ready::READ);
        Next::Tunnel(server, self.stored.split_off(self.consumed))
    }

    fn update_timer(&mut self, client: &Client, key: Key, local: &mut WorkerLocal) {
        let timer = match &self.current {
            _ if client.stream.pending() > 0 || self.ending.is_some() => Timer::Write,
            Some(_) => Timer::Off,
            None if self.reader.has_begun() => Timer::Head,
            None => Timer::Idle,
        };
        if timer == Timer::Idle && self.timer != Timer::Idle {
            self.idle.since = local.now;
        }
        if timer != self.timer {
            self.set_timer(timer, client, key, local);
        }
    }

    fn set_timer(&mut self, timer: Timer, client: &Client, key: Key, local: &mut WorkerLocal) {
        let settings = &client.service.settings;
        let Some(http) = &settings.http else { return };
        let limit = match timer {
            Timer::Off => None,
            Timer::Write => settings.idle_timeout,
            Timer::Head => http.head_timeout.or(settings.idle_timeout),
            Timer::Idle if self.has_served => Some(self.idle.left(http.keep_alive, local.now)),
            Timer::Idle => Some(http.head_timeout.unwrap_or(http.keep_alive)),
        };
        local.timeouts.set(key.index(), limit);
        self.timer = timer;
    }
}

/// Closes a connection between two requests.
fn close(client: &Client, key: Key, local: &mut WorkerLocal) -> Step {
    local.timeouts.set(key.index(), client.service.settings.idle_timeout);
    Step::Close(Close::Respond(Vec::new().into()))
}

/// Closes a connection that has been idle. A client's pool may not notice that until its next request, so waiting for
/// the client to close would only delay a stop.
fn close_idle(client: &mut Client, key: Key, local: &mut WorkerLocal) -> Step {
    if client.stream.socket.unacknowledged() > 0 {
        return close(client, key, local);
    }
    // The client may be gone already.
    let _ = local.with_buffers(|buffers, _| client.stream.write(b"", true, &mut buffers.scratch));
    client.stream.socket.forget_after_close();
    Step::End(Termination::Closed)
}

fn owner(connection: Key) -> Owner {
    Owner { connection, stream: 0, version: Version::Http1 }
}

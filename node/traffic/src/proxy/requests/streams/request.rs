//! A client's stream, from the head of its request until the last byte of its response is written.

use std::time::Duration;

use cygnet_base::time::Time;

use super::ClientStream;
use super::upload::Upload;
use super::writer::{Response, Writer};
use crate::ending::By;
use crate::http::Fault;
use crate::http::message::{BodyLength, ParsedRequest};
use crate::http::stream::Reset;
use crate::proxy::io::buffers::Buffers;
use crate::proxy::io::reactor::Token;
use crate::proxy::limits::DISCARD_TIMEOUT;
use crate::proxy::requests::client::{ClientFacts, ClientState};
use crate::proxy::requests::handle::{ExchangeId, Owner};
use crate::proxy::requests::sink::Progress;
use crate::proxy::requests::table::ExchangeTable;
use crate::proxy::worker_local::WorkerLocal;

/// Rounds of reading and writing before the other streams get their turn.
const ROUNDS_PER_TURN: usize = 4;

pub(super) struct Request {
    /// `None` once the response has ended, and only its pending data is left.
    exchange: Option<ExchangeId>,
    response: Response,
    /// `None` if the request has no body, or no server is to get it any more.
    upload: Option<Upload>,
    /// The bytes of memory that its body held after the last advance.
    pub(super) held: usize,
    /// The same for its response, while that waits for the client.
    pub(super) unread: usize,
    /// The bytes of its head that count against the head budget.
    pub(super) charge: usize,
    /// The reset that follows the pending data of a truncated response.
    reset: Option<Reset>,
    /// Until when the rest of the body is dropped, after an early response.
    lingers_until: Option<Time>,
    /// [`ClientStream::upload_progress`] when that time was last extended.
    upload_progress: Option<usize>,
    /// The pending bytes at the last output, and since when they have not changed.
    stall: Option<(usize, Time)>,
}

impl Request {
    /// `head` passes the parser of HTTP/1.1, which refuses the same requests for all versions.
    pub(super) fn start(
        fault: Option<Fault>,
        head: &[u8],
        charge: usize,
        owner: Owner,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) -> Self {
        let parsed = fault.map_or_else(|| ParsedRequest::parse(head), Err);
        let facts = parsed.map(|request| request.facts).unwrap_or_default();
        Self {
            exchange: Some(exchanges.start(parsed, owner, local)),
            response: Response::new(head.starts_with(b"HEAD "), facts.is_grpc),
            upload: (facts.body != BodyLength::None).then(Upload::default),
            held: 0,
            unread: 0,
            charge,
            reset: None,
            lingers_until: None,
            upload_progress: None,
            stall: None,
        }
    }

    /// Moves the request and the response as far as both sides allow.
    pub(super) fn advance(
        &mut self,
        stream: &mut impl ClientStream,
        client: &mut impl ClientState,
        buffers: &mut Buffers,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) {
        if stream.pending() == 0 && self.reset.is_none() {
            // The next piece may have the length of the last one, and would then look like a stall.
            self.stall = None;
        }
        self.transfer(stream, client, buffers, exchanges, local);
        if self.upload.is_none() {
            stream.discard_body();
        }
        self.held = match (&mut self.upload, self.exchange) {
            (Some(upload), Some(exchange)) => upload.measure(stream, exchange, exchanges, local),
            _ => 0,
        };
    }

    fn transfer(
        &mut self,
        stream: &mut impl ClientStream,
        client: &mut impl ClientState,
        buffers: &mut Buffers,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) {
        let Some(exchange) = self.exchange else { return };
        if stream.is_cancelled() {
            return self.finish(By::Client, client, exchanges, local);
        }
        for _ in 0..ROUNDS_PER_TURN {
            let mut needs_feeding = false;
            if let Some(upload) = self.upload.as_mut().filter(|upload| !upload.has_ended) {
                let awaits_client = upload.feed(stream, exchange, &mut buffers.edited, exchanges, local);
                needs_feeding = !awaits_client && !upload.has_ended;
            }
            let mut writer =
                Writer { stream, response: &mut self.response, is_scarce: local.responses.is_scarce() };
            match exchanges.advance(exchange, &mut writer, client, buffers, local) {
                Progress::Pending if !needs_feeding || exchanges.unsent(exchange) > 0 => return,
                Progress::Pending | Progress::Again => continue,
                Progress::Complete => {
                    self.lingers_until = stream.is_receiving().then(|| local.now + DISCARD_TIMEOUT);
                }
                Progress::Truncated | Progress::Upgraded => self.reset = writer.truncate(),
                Progress::NeedsHttp1 => self.reset = Some(Reset::Http11Required),
                Progress::Unprocessed => self.reset = Some(Reset::Refused),
            }
            return self.finish(By::Client, client, exchanges, local);
        }
        local.wakeups.wake(Token::Exchange(exchange.0).to_bits());
    }

    /// Updates [`Self::unread`]. `queue` is the memory of the stream's pending data.
    pub(super) fn measure_response(&mut self, queue: usize, exchanges: &mut ExchangeTable) {
        self.unread = match self.exchange {
            Some(exchange) if queue > 0 => queue + exchanges.response_memory(exchange),
            _ => queue,
        };
    }

    /// Frees the memory of the body that serves only a retry or later data.
    pub(super) fn shrink(
        &mut self,
        stream: &impl ClientStream,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) {
        if let (Some(upload), Some(exchange)) = (&mut self.upload, self.exchange) {
            exchanges.shrink(exchange);
            self.held = upload.measure(stream, exchange, exchanges, local);
        }
    }

    /// Since when no server has taken any of the body that waits.
    pub(super) fn blocked_since(&self) -> Option<Time> {
        self.upload.as_ref()?.blocked_since()
    }

    /// Gives the body up. The next advance responds with `fault`.
    pub(super) fn refuse_body(
        &mut self,
        fault: Fault,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) {
        if let Some(exchange) = self.exchange {
            exchanges.fail_request(exchange, fault, local);
        }
        self.upload = None;
    }

    /// Ends the exchange, and frees its server. `cause` counts if it has not ended by itself.
    pub(super) fn finish(
        &mut self,
        cause: By,
        client: &impl ClientFacts,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) {
        if let Some(exchange) = self.exchange.take() {
            exchanges.finish(exchange, cause, client, local);
        }
        self.upload = None;
    }

    pub(super) fn has_exchange(&self) -> bool {
        self.exchange.is_some()
    }

    pub(super) fn ends_connection(&self) -> bool {
        self.response.ends_connection
    }

    /// Whether the response will end the connection, once it begins.
    pub(super) fn will_end_connection(&self, exchanges: &mut ExchangeTable) -> bool {
        self.exchange.is_some_and(|exchange| exchanges.forbids_reuse(exchange))
    }

    /// Whether nothing is left to do. Sends the reset of a truncated response when that is due.
    pub(super) fn settle(&mut self, stream: &mut impl ClientStream, now: Time) -> bool {
        if let Some(until) = &mut self.lingers_until
            && self.upload_progress != stream.upload_progress()
        {
            self.upload_progress = stream.upload_progress();
            *until = now + DISCARD_TIMEOUT;
        }
        self.lingers_until.take_if(|until| now >= *until || !stream.is_receiving());
        if self.exchange.is_some() || self.lingers_until.is_some() || stream.pending() > 0 {
            return false;
        }
        // A browser that gets a reset without a head repeats even a POST.
        if let Some(reset) = self.reset.take_if(|_| !stream.would_reset_lose_data()) {
            stream.reset(reset);
        }
        self.reset.is_none()
    }

    /// Notes the pending data at the end of a run of the connection. Returns whether a timeout is running.
    pub(super) fn track_stall(&mut self, pending: usize, now: Time) -> bool {
        let unchanged = self.stall.filter(|(before, _)| *before == pending);
        let awaits_client = pending > 0 || self.reset.is_some();
        self.stall = awaits_client.then(|| unchanged.unwrap_or((pending, now)));
        awaits_client || self.lingers_until.is_some()
    }

    /// Resets the stream if the client has taken none of its pending data for `limit`. Time before `since` does not count.
    pub(super) fn expire(
        &mut self,
        stream: &mut impl ClientStream,
        limit: Duration,
        since: Time,
        client: &impl ClientFacts,
        exchanges: &mut ExchangeTable,
        local: &mut WorkerLocal,
    ) {
        if self.stall.is_some_and(|(_, stalled)| local.now.since(stalled.max(since)) >= limit) {
            stream.reset(Reset::Cancel);
            self.finish(By::ClientTimeout, client, exchanges, local);
        }
    }
}

//! A client's stream, from the head of its request until the last byte of its response is written.

use std::time::Duration;

use cygnet_ha::time::Time;

use super::upload::Upload;
use super::writer::Writer;
use crate::ending::By;
use crate::http::Fault;
use crate::http::message::{BodyLength, ParsedRequest};
use crate::http2::{self, Malformed, Reset};
use crate::proxy::buffers::Buffers;
use crate::proxy::client::{Client, DISCARD_TIMEOUT};
use crate::proxy::local::Local;
use crate::proxy::reactor::Token;
use crate::proxy::requests::{ExchangeId, Owner, Progress};

/// Rounds of reading and writing before the other streams get their turn.
const ROUNDS_PER_TURN: usize = 4;

pub(super) struct Request {
    /// `None` once the response has ended, and only its pending data is left.
    exchange: Option<ExchangeId>,
    writer: Writer,
    /// `None` if the request has no body, or no server is to get it any more.
    upload: Option<Upload>,
    /// The bytes of memory that its body held after the last advance.
    pub(super) held: usize,
    /// The bytes of its head that count against the head budget.
    pub(super) charge: usize,
    /// The reset that follows the pending data of a truncated response.
    reset: Option<Reset>,
    /// Until when the rest of the body is dropped, after an early response.
    lingers_until: Option<Time>,
    /// The pending bytes at the last output, and since when they have not changed.
    stall: Option<(usize, Time)>,
}

impl Request {
    /// `head` passes the parser of HTTP/1.1, which refuses the same requests for both versions.
    pub(super) fn start(
        mut request: http2::Request,
        head: &[u8],
        charge: usize,
        owner: Owner,
        local: &mut Local,
    ) -> Self {
        let parsed = match request.malformed {
            Some(Malformed { status, reason }) => Err(Fault { status, reason }),
            None => ParsedRequest::parse(head),
        };
        let facts = parsed.map(|request| request.facts).unwrap_or_default();
        let exchange = ExchangeId::start(parsed, owner, local);
        request.stream.set_token(Token::Exchange(exchange.0).to_bits());
        let upload = (facts.body != BodyLength::None).then(Upload::default);
        if upload.is_none() {
            request.stream.discard_body();
        }
        Self {
            exchange: Some(exchange),
            writer: Writer::new(request.stream, head.starts_with(b"HEAD "), facts.is_grpc),
            upload,
            held: 0,
            charge,
            reset: None,
            lingers_until: None,
            stall: None,
        }
    }

    /// Moves the request and the response as far as both sides allow.
    pub(super) fn advance(&mut self, client: &mut Client, buffers: &mut Buffers, local: &mut Local) {
        self.transfer(client, buffers, local);
        self.held = match (&mut self.upload, self.exchange) {
            (Some(upload), Some(exchange)) => upload.measure(&mut self.writer.stream, exchange, local),
            _ => 0,
        };
    }

    fn transfer(&mut self, client: &mut Client, buffers: &mut Buffers, local: &mut Local) {
        let Some(exchange) = self.exchange else { return };
        if self.writer.stream.is_cancelled() {
            return self.finish(By::Client, client, local);
        }
        for _ in 0..ROUNDS_PER_TURN {
            let mut needs_feeding = false;
            if let Some(upload) = self.upload.as_mut().filter(|upload| !upload.has_ended) {
                let awaits_client =
                    upload.feed(&mut self.writer.stream, exchange, &mut buffers.edited, local);
                needs_feeding = !awaits_client && !upload.has_ended;
            }
            let progress = exchange.advance(&mut self.writer, client, buffers, local);
            self.writer.flush();
            match progress {
                Progress::Pending if !needs_feeding || exchange.unsent(local) > 0 => return,
                Progress::Pending | Progress::Again => continue,
                Progress::Complete => self.linger(local.now),
                Progress::Truncated | Progress::Upgraded => self.reset = self.writer.truncate(),
                Progress::NeedsHttp1 => self.reset = Some(Reset::Http11Required),
                Progress::Unprocessed => self.reset = Some(Reset::Refused),
            }
            return self.finish(By::Client, client, local);
        }
        local.wakeups.wake(Token::Exchange(exchange.0).to_bits());
    }

    fn linger(&mut self, now: Time) {
        if self.upload.take_if(|upload| !upload.has_ended).is_some() {
            self.lingers_until = Some(now + DISCARD_TIMEOUT);
        }
    }

    /// Frees the memory of the body that serves only a retry or later data.
    pub(super) fn shrink(&mut self, local: &mut Local) {
        if let (Some(upload), Some(exchange)) = (&mut self.upload, self.exchange) {
            exchange.shrink(local);
            self.held = upload.measure(&mut self.writer.stream, exchange, local);
        }
    }

    /// Since when no server has taken any of the body that waits.
    pub(super) fn blocked_since(&self) -> Option<Time> {
        self.upload.as_ref()?.blocked_since()
    }

    /// Gives the body up. The next advance responds with `fault`.
    pub(super) fn refuse_body(&mut self, fault: Fault, local: &mut Local) {
        if let Some(exchange) = self.exchange {
            exchange.fail_request(fault, local);
        }
        self.discard_body();
    }

    /// Ends the exchange, and frees its server. `cause` counts if it has not ended by itself.
    pub(super) fn finish(&mut self, cause: By, client: &Client, local: &mut Local) {
        if let Some(exchange) = self.exchange.take() {
            exchange.finish(cause, client, local);
        }
        self.discard_body();
    }

    fn discard_body(&mut self) {
        if self.upload.take().is_some() {
            self.writer.stream.discard_body();
        }
    }

    pub(super) fn has_exchange(&self) -> bool {
        self.exchange.is_some()
    }

    pub(super) fn has_pending(&self) -> bool {
        self.writer.stream.pending() > 0
    }

    pub(super) fn ends_connection(&self) -> bool {
        self.writer.ends_connection
    }

    /// Whether nothing is left to do. Drops an unwanted body, and sends the reset of a truncated response when that is due.
    pub(super) fn settle(&mut self, now: Time) -> bool {
        let stream = &mut self.writer.stream;
        if self.lingers_until.take_if(|until| now >= *until || !stream.skip_body()).is_some() {
            stream.discard_body();
        }
        let is_done = self.exchange.is_none() && self.lingers_until.is_none() && stream.pending() == 0;
        if let Some(reset) = self.reset.take_if(|_| is_done) {
            self.writer.stream.reset(reset);
        }
        is_done
    }

    /// Notes the pending data after the session has written all it can. Returns whether a timeout is running.
    pub(super) fn track_stall(&mut self, now: Time) -> bool {
        let pending = self.writer.stream.pending();
        let unchanged = self.stall.filter(|(before, _)| *before == pending);
        self.stall = (pending > 0).then(|| unchanged.unwrap_or((pending, now)));
        pending > 0 || self.lingers_until.is_some()
    }

    /// Resets the stream if the client has taken none of its pending data for `limit`. Time before `since` does not count.
    pub(super) fn expire(&mut self, limit: Duration, since: Time, client: &Client, local: &mut Local) {
        if self.stall.is_some_and(|(_, stalled)| local.now.since(stalled.max(since)) >= limit) {
            self.writer.stream.reset(Reset::Cancel);
            self.finish(By::ClientTimeout, client, local);
        }
    }
}

//! A client's stream, from the head of its request until the last byte of its response is written.

use std::time::Duration;

use cygnet_ha::time::Time;

use super::writer::Writer;
use crate::ending::By;
use crate::http::Fault;
use crate::http::message::{BodyLength, ParsedRequest, check_trailers};
use crate::http2::{self, Body, Malformed, Reset};
use crate::proxy::buffers::Buffers;
use crate::proxy::client::Client;
use crate::proxy::local::Local;
use crate::proxy::reactor::Token;
use crate::proxy::requests::{ExchangeId, Owner, Progress};

/// Rounds of reading and writing before the other streams get their turn.
const ROUNDS_PER_TURN: usize = 4;

pub(super) struct Request {
    /// `None` once the response has ended, and only its pending data is left.
    exchange: Option<ExchangeId>,
    writer: Writer,
    is_reading: bool,
    /// The bytes of its head that count against the head budget.
    pub(super) charge: usize,
    /// The reset that follows the pending data of a truncated response.
    reset: Option<Reset>,
    /// The pending bytes at the last output, and since when they have not changed.
    stall: Option<(usize, Time)>,
}

impl Request {
    /// `head` passes the parser of HTTP/1.1, which refuses the same requests for both versions.
    pub(super) fn start(
        request: http2::Request,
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
        Self {
            exchange: Some(exchange),
            writer: Writer::new(request.stream, head.starts_with(b"HEAD "), facts.is_grpc),
            is_reading: facts.body != BodyLength::None,
            charge,
            reset: None,
            stall: None,
        }
    }

    /// Moves the request and the response as far as both sides allow.
    pub(super) fn advance(&mut self, client: &mut Client, buffers: &mut Buffers, local: &mut Local) {
        let Some(exchange) = self.exchange else { return };
        if self.writer.stream.is_cancelled() {
            return self.finish(By::Client, client, local);
        }
        for _ in 0..ROUNDS_PER_TURN {
            let is_waiting = self.is_reading && self.feed(exchange, &mut buffers.edited, local);
            let progress = exchange.advance(&mut self.writer, client, buffers, local);
            self.writer.flush();
            match progress {
                Progress::Pending if is_waiting || !self.is_reading || exchange.unsent(local) > 0 => return,
                Progress::Pending | Progress::Again => continue,
                Progress::Complete => {}
                Progress::Truncated | Progress::Upgraded => self.reset = self.writer.truncate(),
                Progress::NeedsHttp1 => self.reset = Some(Reset::Http11Required),
                Progress::Unprocessed => self.reset = Some(Reset::Refused),
            }
            return self.finish(By::Client, client, local);
        }
        local.wakeups.wake(Token::Exchange(exchange.0).to_bits());
    }

    /// Passes the body on, once the server has taken its earlier part. Returns whether the client is awaited.
    fn feed(&mut self, exchange: ExchangeId, data: &mut Vec<u8>, local: &mut Local) -> bool {
        if exchange.unsent(local) > 0 {
            return false;
        }
        data.clear();
        self.writer.stream.release();
        let next = self.writer.stream.read_body(data);
        exchange.send_body(data, local);
        self.is_reading = next == Ok(Body::More);
        match next {
            Ok(Body::More) => return data.is_empty(),
            Ok(Body::End) => exchange.end_body(b"", local),
            Ok(Body::Trailers(lines)) => match check_trailers(&lines) {
                Ok(()) => exchange.end_body(&lines, local),
                Err(fault) => exchange.fail_request(fault, local),
            },
            Err(_) => {
                exchange.fail_request(Fault { status: 400, reason: "the request's stream was reset" }, local);
            }
        }
        false
    }

    /// Ends the exchange, and frees its server. `cause` counts if it has not ended by itself.
    pub(super) fn finish(&mut self, cause: By, client: &Client, local: &mut Local) {
        if let Some(exchange) = self.exchange.take() {
            exchange.finish(cause, client, local);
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

    /// Whether nothing is left to do. Sends the reset of a truncated response when that is due.
    pub(super) fn settle(&mut self) -> bool {
        let is_done = self.exchange.is_none() && self.writer.stream.pending() == 0;
        if let Some(reset) = self.reset.take_if(|_| is_done) {
            self.writer.stream.reset(reset);
        }
        is_done
    }

    /// Notes the pending data after the session has written all it can. Returns whether there is any.
    pub(super) fn track_stall(&mut self, now: Time) -> bool {
        let pending = self.writer.stream.pending();
        let unchanged = self.stall.filter(|(before, _)| *before == pending);
        self.stall = (pending > 0).then(|| unchanged.unwrap_or((pending, now)));
        pending > 0
    }

    /// Resets the stream if the client has taken none of its pending data for `limit`. Time before `since` does not count.
    pub(super) fn expire(&mut self, limit: Duration, since: Time, client: &Client, local: &mut Local) {
        if self.stall.is_some_and(|(_, stalled)| local.now.since(stalled.max(since)) >= limit) {
            self.writer.stream.reset(Reset::Cancel);
            self.finish(By::ClientTimeout, client, local);
        }
    }
}

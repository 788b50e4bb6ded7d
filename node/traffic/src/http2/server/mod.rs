//! A connection from a client, as a pure state machine.
//!
//! ```text
//! bytes --> Reader --frames--> Connection --blocks--> Incoming --heads as text--> owner
//!                                  |                                                |
//! bytes <-- Output <----------- Streams <------------- ServerStream <---------------+
//! ```
//!
//! In each turn the owner calls `receive` and `advance`, sends the `output`, and then takes all results of `next_woken`,
//! `accept` and `next_refusal`. A call on a stream may add output, which needs another turn.

mod buffer;
mod connection;
mod inbound;
mod incoming;
mod output;
mod reader;
mod stream;
mod streams;

use cygnet_base::time::Time;
use h2::Reason;

pub use self::buffer::BufferPool;
use self::connection::{Connection, Phase};
pub use self::incoming::Request;
use self::reader::Reader;
pub use self::stream::ServerStream;

use super::{Error, OUTPUT_MAX, Progress};
use crate::http2::head::Malformed;

/// The streams for which the lists of an idle connection keep room.
pub const KEPT_WHEN_IDLE: usize = 8;

/// A client's error that ends only one stream (RFC 9113 section 5.4.2).
#[derive(Clone, Copy, Debug)]
struct StreamError {
    code: Reason,
    reason: &'static str,
}

impl StreamError {
    const CLOSED: Self =
        Self { code: Reason::STREAM_CLOSED, reason: "an HTTP/2 request goes on after the end of its stream" };
}

impl From<Malformed> for StreamError {
    fn from(malformed: Malformed) -> Self {
        Self { code: Reason::PROTOCOL_ERROR, reason: malformed.reason() }
    }
}

#[derive(Debug)]
pub struct ServerSession {
    reader: Reader,
    connection: Connection,
}

impl ServerSession {
    #[must_use]
    pub fn new(pool: &BufferPool, max_streams: u32) -> Self {
        Self { reader: Reader::default(), connection: Connection::new(pool, max_streams) }
    }

    /// Processes the input that had to wait, and then `bytes`.
    pub fn receive(&mut self, bytes: &[u8], now: Time) {
        if !matches!(self.connection.phase, Phase::Closed(_))
            && let Err(reason) = self.reader.read(bytes, &mut self.connection, now)
        {
            self.connection.close(reason);
        }
    }

    /// Whether the earlier input is processed. Passing more only then bounds the memory.
    #[must_use]
    pub fn wants_input(&self) -> bool {
        !self.reader.has_backlog
    }

    /// Adds queued data to the output, as far as the client's windows allow.
    pub fn advance(&mut self) -> Progress {
        let has_more = self.connection.streams.write_queued();
        match self.connection.phase {
            Phase::Closed(Reason::NO_ERROR) => Progress::Closed,
            Phase::Closed(reason) => Progress::Failed(Error::Protocol(reason.into())),
            Phase::Draining if self.connection.streams.open_count() == 0 => Progress::Closed,
            _ if has_more || self.reader.has_backlog => Progress::More,
            _ => Progress::Idle,
        }
    }

    /// The bytes for the client.
    #[must_use]
    pub fn output(&self) -> &[u8] {
        self.connection.streams.shared.output.bytes()
    }

    pub(crate) fn output_memory(&self) -> usize {
        self.connection.streams.shared.output.memory()
    }

    /// Sets the length of the output at which further data is queued. `None` selects the usual one.
    pub(crate) fn limit_output(&mut self, limit: Option<usize>) {
        self.connection.streams.shared.output_max = limit.unwrap_or(OUTPUT_MAX);
    }

    pub fn clear_output(&mut self) {
        self.connection.output().clear();
    }

    /// Returns the next request, and replaces `head` with its head as HTTP/1.1. Requests that the client has cancelled
    /// already are skipped, so no server sees them.
    pub fn accept(&mut self, head: &mut Vec<u8>) -> Option<Request> {
        let Connection { incoming, streams, .. } = &mut self.connection;
        loop {
            let (request, text) = incoming.pop()?;
            if streams.get(request.slot).is_some_and(|stream| !stream.is_cancelled()) {
                head.clear();
                head.extend_from_slice(text);
                return Some(request);
            }
            streams.remove(request.slot);
        }
    }

    /// The reason for the next request whose stream was reset before it could be accepted.
    pub fn next_refusal(&mut self) -> Option<&'static str> {
        let refusals = &mut self.connection.refusals;
        if refusals.is_empty() {
            refusals.shrink_to_fit();
        }
        refusals.pop_front()
    }

    /// The slot of the next stream that has new input, has written its queued data, or was reset.
    pub fn next_woken(&mut self) -> Option<usize> {
        self.connection.streams.next_woken()
    }

    pub fn stream(&mut self, slot: usize) -> Option<ServerStream<'_>> {
        self.connection.streams.get(slot)
    }

    /// Frees the slot of an accepted request, and resets its stream unless both messages are complete.
    pub fn remove(&mut self, slot: usize) {
        self.connection.streams.remove(slot);
    }

    /// Makes the client use another connection for new requests. The session closes after the open ones, and those in
    /// flight, have ended (RFC 9113 section 6.8). A client that ignores this can open streams for only a few seconds.
    pub fn go_away(&mut self, now: Time) {
        self.connection.go_away(now);
    }

    /// Sends a last GOAWAY, and ends all streams.
    pub fn close(&mut self) {
        self.connection.close(Reason::NO_ERROR);
    }

    /// When the head began that is arriving, and the bytes that it holds.
    #[must_use]
    pub fn incomplete_head(&self) -> Option<(Time, usize)> {
        self.reader.incomplete_block()
    }
}

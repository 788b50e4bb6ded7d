//! Sends a response on a client's stream.

use crate::http::message::BodyLength;
use crate::http2::{GRPC_TRUNCATED, Reset, Stream, write_grpc_error};
use crate::proxy::requests::sides::{ClientReuse, ResponseHead, ResponseSink};

/// The most response data of one stream that waits for the client's window, bytes.
const PENDING_MAX: usize = 64 * 1024;
/// The same for a connection. Beyond it, streams take smaller pieces, but do not stop: the others may be stalled for good.
const SESSION_PENDING_MAX: usize = 1024 * 1024;
const SMALL_PIECE: usize = 8 * 1024;

pub(super) struct Writer {
    pub(super) stream: Stream,
    /// The data of one advance, which becomes one frame however many chunks it came in.
    data: Vec<u8>,
    state: State,
    is_head: bool,
    is_grpc: bool,
    /// Whether the client has to use another connection for further requests.
    pub(super) ends_connection: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Head,
    Body,
    /// The body of a gRPC response, whose outcome is in its trailers.
    Messages,
    Ended,
}

impl Writer {
    pub(super) fn new(stream: Stream, is_head: bool, is_grpc: bool) -> Self {
        Self { stream, data: Vec::new(), state: State::Head, is_head, is_grpc, ends_connection: false }
    }

    pub(super) fn flush(&mut self) {
        self.stream.send_data(std::mem::take(&mut self.data), false);
    }

    /// Ends a response that cannot be completed. Returns the reset that has to follow the pending data, if any.
    pub(super) fn truncate(&mut self) -> Option<Reset> {
        if self.state == State::Messages {
            self.end(GRPC_TRUNCATED);
        }
        (self.state != State::Ended).then_some(Reset::Internal)
    }

    fn send_head(&mut self, lines: &[u8], next: State) {
        self.state = next;
        if self.stream.send_head(lines, next == State::Ended).is_err() {
            self.stream.reset(Reset::Internal);
        }
    }
}

impl ResponseSink for Writer {
    fn capacity(&self) -> usize {
        match (self.stream.pending(), self.stream.session_pending()) {
            (1.., _) => 0,
            (0, SESSION_PENDING_MAX..) => SMALL_PIECE,
            (0, _) => PENDING_MAX,
        }
    }

    fn interim(&mut self, lines: &[u8]) {
        self.send_head(lines, State::Head);
    }

    fn head(&mut self, head: &ResponseHead<'_>) {
        self.ends_connection = head.reuse == ClientReuse::Forbidden;
        if let Some(reason) = head.own_error.filter(|_| self.is_grpc) {
            let mut lines = Vec::new();
            write_grpc_error(head.status, reason, &mut lines);
            return self.send_head(&lines, State::Ended);
        }
        let next = match head.body {
            // The exchange of a refused request does not know its method.
            _ if self.is_head => State::Ended,
            BodyLength::None => State::Ended,
            BodyLength::Unknown if self.is_grpc && head.status == 200 => State::Messages,
            BodyLength::Known(_) | BodyLength::Unknown => State::Body,
        };
        self.send_head(head.lines, next);
    }

    fn data(&mut self, data: &[u8]) {
        if self.state != State::Ended {
            self.data.extend_from_slice(data);
        }
    }

    fn end(&mut self, trailers: &[u8]) {
        if std::mem::replace(&mut self.state, State::Ended) == State::Ended {
            return;
        }
        self.stream.send_data(std::mem::take(&mut self.data), trailers.is_empty());
        if !trailers.is_empty() && self.stream.send_trailers(trailers).is_err() {
            self.stream.reset(Reset::Internal);
        }
    }
}

//! One request of a client, and its response.

use std::collections::VecDeque;
use std::mem;

use bytes::{Buf, Bytes};
use cygnet_base::time::Time;
use quinn_proto::{Connection, ReadError, StreamId};

use super::error::{self, Error};
use super::frame::{self, DATA, HEADERS};
use super::output::{FrameMemory, Queue, StreamFrames};
use super::request::{Head, RequestReader};
use super::window::{Claims, Window};
use super::{STREAM_WINDOW, qpack};
use crate::http::message::fields;
use crate::http::stream::{Body, Reset};
use crate::http2::head::split_response;

/// The most data that one read returns. The rest stays within the window.
const READ_MAX: usize = 64 * 1024;
/// The headers of a body's frames take at most this fraction of its length, if the frames have 100 bytes or more.
const FRAMING_DIVISOR: usize = 32;

/// The state that the streams of a connection share.
#[derive(Debug, Default)]
pub(super) struct Shared {
    pub(super) memory: FrameMemory,
    pub(super) window: Window,
    /// The queued bytes of all streams.
    pub(super) pending: usize,
    /// The accepted streams that can make progress.
    pub(super) woken: VecDeque<usize>,
    /// The other streams that have new input.
    pub(super) opening: VecDeque<usize>,
    /// Whether bodies are not read, because they hold too much memory.
    pub(super) is_paused: bool,
    /// The streams that the client has cancelled, or has caused to be reset, since these were last counted.
    pub(super) resets: usize,
    /// Whether a client was told to stop a request that has a complete response.
    pub(super) has_stopped_upload: bool,
    /// The first error that ends the connection.
    pub(super) error: Option<Error>,
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) id: StreamId,
    /// When the stream was opened; `None` once its head has been accepted.
    pub(super) opening_since: Option<Time>,
    pub(super) reader: RequestReader,
    /// Input that `reader` has not taken yet.
    unread: Bytes,
    input: Input,
    /// The bytes that were read from QUIC.
    read: usize,
    /// Whether QUIC may hold data that was not read.
    is_readable: bool,
    discards_body: bool,
    response: Response,
    queue: Queue,
    frames: StreamFrames,
    is_reset: bool,
    is_woken: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Input {
    Open,
    /// Only `unread` is left.
    Finished,
    /// Either side has aborted it.
    Closed,
}

/// The part of the response that comes next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Response {
    Head,
    Body,
    /// The queued frames, and then the end.
    End,
    Nothing,
}

impl State {
    pub(super) fn new(id: StreamId, now: Time) -> Self {
        Self {
            id,
            opening_since: Some(now),
            reader: RequestReader::default(),
            unread: Bytes::new(),
            input: Input::Open,
            read: 0,
            is_readable: true,
            discards_body: false,
            response: Response::Head,
            queue: Queue::default(),
            frames: StreamFrames::default(),
            is_reset: false,
            is_woken: false,
        }
    }

    pub(super) fn is_receiving(&self) -> bool {
        self.input == Input::Open
    }

    pub(super) fn is_aborted(&self) -> bool {
        self.input == Input::Closed
    }

    /// Whether the client has yet to send a part of the request that a server is to get.
    pub(super) fn is_uploading(&self) -> bool {
        self.is_receiving() && !self.discards_body
    }

    /// Adds what the stream can take of the connection's window.
    pub(super) fn add_claim(&self, claims: &mut Claims) {
        if !self.is_receiving() {
            return;
        }
        claims.open += self.claim();
        if self.is_readable {
            claims.waiting += self.claim();
        } else {
            // A body of unknown length may end at any time, and would leave its credit unused.
            claims.running += self.missing().unwrap_or(self.read).min(STREAM_WINDOW);
        }
    }

    fn claim(&self) -> usize {
        let with_frames = |bytes: usize| bytes + bytes / FRAMING_DIVISOR + frame::HEADER_MAX;
        self.missing().map_or(STREAM_WINDOW, with_frames).min(STREAM_WINDOW)
    }

    /// The rest of the body up to one window, if its length is known.
    fn missing(&self) -> Option<usize> {
        self.reader.missing().map(|bytes| bytes.min(STREAM_WINDOW as u64) as usize)
    }
}

/// A stream, borrowed from its session. Sending has no effect after the end of the response, or after a reset.
pub(crate) struct Stream<'a> {
    pub(super) slot: usize,
    pub(super) state: &'a mut State,
    pub(super) shared: &'a mut Shared,
    pub(super) quic: &'a mut Connection,
}

impl Stream<'_> {
    pub(crate) fn is_cancelled(&self) -> bool {
        self.state.is_reset
    }

    pub(crate) fn is_receiving(&self) -> bool {
        self.state.is_receiving()
    }

    /// The bytes that were read or discarded so far.
    pub(crate) fn received(&self) -> usize {
        self.state.read
    }

    /// Appends the data that has arrived. Returns `None` if the request is truncated after it.
    pub(crate) fn read_body(&mut self, data: &mut Vec<u8>) -> Option<Body> {
        let mut count = 0;
        while count < READ_MAX && !self.shared.is_paused && self.fill() {
            let input = mem::take(&mut self.state.unread);
            count += input.len();
            self.state.reader.read_body(&input, data).map_err(|error| self.fail(error)).ok()?;
        }
        match self.state.input {
            Input::Finished if self.state.unread.is_empty() => {
                self.state.reader.finish().map_err(|error| self.fail(error)).ok()
            }
            Input::Closed => None,
            Input::Open | Input::Finished => {
                // Unknown frames may have filled the read, and no event follows for input that has arrived.
                if count >= READ_MAX && data.is_empty() {
                    self.wake();
                }
                Some(Body::More)
            }
        }
    }

    /// Drops the unread input, and all that follows it. The client can go on sending.
    pub(crate) fn discard_body(&mut self) {
        self.state.discards_body = true;
        while self.fill() {
            self.state.unread = Bytes::new();
        }
    }

    /// Sends an interim or final head. Returns `None` if HTTP/3 has no form for it.
    pub(crate) fn send_head(&mut self, text: &[u8], is_last: bool) -> Option<()> {
        let (status, lines) = split_response(text)?;
        let is_final = status[0] != b'1';
        // A server may send any number of interim responses.
        if self.state.response == Response::Head && (is_final || self.pending() == 0) {
            self.send_fields(Some(status), lines);
            if is_final {
                self.state.response = Response::Body;
            }
            if is_final && is_last {
                self.send_end(b"");
            }
        }
        Some(())
    }

    pub(crate) fn send_data(&mut self, data: &[u8]) {
        if self.state.response == Response::Body && !data.is_empty() {
            self.send(frame::write(DATA, data));
        }
    }

    pub(crate) fn send_end(&mut self, trailers: &[u8]) {
        if self.state.response == Response::Body {
            if !trailers.is_empty() {
                self.send_fields(None, trailers);
            }
            self.state.response = Response::End;
            self.finish_if_flushed();
        }
    }

    /// The queued bytes. The stream is woken when none is left.
    pub(crate) fn pending(&self) -> usize {
        self.state.queue.len()
    }

    /// Whether the client has acknowledged all that was sent.
    pub(crate) fn is_acknowledged(&self) -> bool {
        self.state.frames.are_released()
    }

    pub(crate) fn session_pending(&self) -> usize {
        self.shared.pending
    }

    pub(crate) fn reset(&mut self, reset: Reset) {
        self.abort(match reset {
            Reset::Cancel => error::REQUEST_CANCELLED,
            Reset::Internal => error::INTERNAL_ERROR,
            Reset::Http11Required => error::VERSION_FALLBACK,
            Reset::Refused => error::REQUEST_REJECTED,
        });
    }

    /// Reads the input so far, and returns the head once it is known. A stream that is cancelled has none.
    pub(super) fn read_head(
        &mut self,
        text: &mut Vec<u8>,
        scratch: &mut [Vec<u8>; 2],
    ) -> Result<Option<Head>, Error> {
        while !self.state.reader.has_read_head() && self.fill() {
            let mut input = &self.state.unread[..];
            self.state.reader.read_head(&mut input)?;
            let taken = self.state.unread.len() - input.len();
            self.state.unread.advance(taken);
        }
        if self.state.is_reset {
            return Ok(None);
        }
        let has_ended = self.state.input == Input::Finished && self.state.unread.is_empty();
        let head = self.state.reader.take_head(has_ended, text, scratch)?;
        if head.is_some() {
            self.state.opening_since = None;
        }
        Ok(head)
    }

    pub(super) fn on_readable(&mut self) {
        self.state.is_readable = true;
        // A request that waits for its server is not read, and would not find the reset.
        if self.is_receiving() && matches!(self.quic.recv_stream(self.state.id).received_reset(), Ok(Some(_)))
        {
            self.on_reset();
        } else if self.state.discards_body {
            self.discard_body();
        }
        self.wake();
    }

    /// The client wants no more of the response.
    pub(super) fn on_stopped(&mut self) {
        self.shared.resets += usize::from(!self.state.is_reset);
        self.abort(error::REQUEST_CANCELLED);
    }

    /// Writes the queued frames, as far as the windows allow.
    pub(super) fn flush(&mut self) {
        let before = self.pending();
        if before > 0 {
            self.state.queue.flush(&mut self.quic.send_stream(self.state.id));
            self.shared.pending -= before - self.pending();
            self.finish_if_flushed();
            if self.pending() == 0 {
                self.wake();
            }
        }
    }

    /// Ends the stream, or its connection, for an error of the client.
    pub(super) fn fail(&mut self, error: Error) {
        if error.ends_connection {
            self.shared.error.get_or_insert(error);
        }
        self.shared.resets += 1;
        self.abort(error.code);
    }

    /// Closes what is left of a stream that is no longer used.
    pub(super) fn close(&mut self) {
        match self.state.response {
            // The client keeps a complete response (RFC 9114 section 4.1).
            Response::Nothing => {
                self.discard_body();
                self.shared.has_stopped_upload |= self.is_receiving();
                self.stop(error::NO_ERROR);
            }
            _ => self.abort(error::REQUEST_CANCELLED),
        }
    }

    pub(super) fn wake(&mut self) {
        if !mem::replace(&mut self.state.is_woken, true) {
            let Shared { opening, woken, .. } = self.shared;
            if self.state.opening_since.is_some() { opening } else { woken }.push_back(self.slot);
        }
    }

    /// Whether the stream was woken. It can be woken again afterwards.
    pub(super) fn take_wakeup(&mut self) -> bool {
        mem::take(&mut self.state.is_woken)
    }

    /// Aborts both directions, and discards the queued frames.
    pub(super) fn abort(&mut self, code: u32) {
        self.stop(code);
        if mem::replace(&mut self.state.response, Response::Nothing) != Response::Nothing {
            // Fails only if the client has stopped the stream first.
            let _ = self.quic.send_stream(self.state.id).reset(code.into());
        }
        self.shared.pending -= mem::take(&mut self.state.queue).len();
        self.state.is_reset = true;
        self.wake();
    }

    fn stop(&mut self, code: u32) {
        // QUIC would discard the data without reporting its length, which the window needs.
        while self.is_receiving() {
            match self.read_chunk() {
                Ok(_) => {}
                Err(ReadError::Blocked) => break,
                Err(ReadError::Reset(_)) => self.close_reset_input(),
            }
        }
        self.state.unread = Bytes::new();
        if mem::replace(&mut self.state.input, Input::Closed) == Input::Open {
            self.shared.window.on_stop(self.state.claim());
            // Fails only if the stream is gone already.
            let _ = self.quic.recv_stream(self.state.id).stop(code.into());
        }
    }

    /// A client may give up its upload for an early response, and still wait for the rest of that.
    fn on_reset(&mut self) {
        self.close_reset_input();
        if matches!(self.state.response, Response::Head | Response::Body) {
            self.on_stopped();
        }
    }

    fn close_reset_input(&mut self) {
        self.shared.window.on_reset(self.state.claim());
        self.state.input = Input::Closed;
    }

    /// Returns whether there is unread input now.
    fn fill(&mut self) -> bool {
        if self.state.unread.is_empty() && self.is_receiving() {
            match self.read_chunk() {
                Ok(Some(chunk)) => self.state.unread = chunk,
                Ok(None) | Err(ReadError::Blocked) => {}
                Err(ReadError::Reset(_)) => self.on_reset(),
            }
        }
        !self.state.unread.is_empty()
    }

    /// Takes the next data from QUIC. `None` is the end of the stream.
    fn read_chunk(&mut self) -> Result<Option<Bytes>, ReadError> {
        let next = match self.quic.recv_stream(self.state.id).read(true) {
            Ok(mut chunks) => chunks.next(READ_MAX),
            Err(_) => Err(ReadError::Reset(error::INTERNAL_ERROR.into())),
        };
        match &next {
            Ok(Some(chunk)) => {
                self.state.read = self.state.read.saturating_add(chunk.bytes.len());
                self.shared.window.on_read(chunk.bytes.len());
            }
            Ok(None) => self.state.input = Input::Finished,
            Err(_) => self.state.is_readable = false,
        }
        Ok(next?.map(|chunk| chunk.bytes))
    }

    /// Sends the field lines of a head, or without a status, of a trailer.
    fn send_fields(&mut self, status: Option<[u8; 3]>, lines: &[u8]) {
        let mut section = Vec::with_capacity(lines.len() + frame::HEADER_MAX);
        section.extend_from_slice(&qpack::PREFIX);
        if let Some(status) = status {
            qpack::encode(b":status", &status, &mut section);
        }
        for field in fields(lines).filter(|field| !field.is_hop_by_hop()) {
            qpack::encode(field.name, field.value, &mut section);
        }
        self.send(frame::write(HEADERS, &section));
    }

    fn send(&mut self, frame: Vec<u8>) {
        let before = self.pending();
        let frame = self.shared.memory.count(frame, &self.state.frames);
        self.state.queue.send(frame, &mut self.quic.send_stream(self.state.id));
        self.shared.pending += self.pending() - before;
    }

    fn finish_if_flushed(&mut self) {
        if self.state.response == Response::End && self.pending() == 0 {
            self.state.response = Response::Nothing;
            // A stream that the client has stopped is reset at that event.
            let _ = self.quic.send_stream(self.state.id).finish();
        }
    }
}

//! One request of a client, and its response.

use std::mem;

use h2::Reason;

use super::StreamError;
use super::inbound::Inbound;
use super::streams::{Shared, Window};
use crate::http2::frame::{END_STREAM, Header, PAYLOAD_MAX};
use crate::http2::head::{Malformed, split_response};
use crate::http2::{Body, Error, OUTPUT_MAX, Reset};

/// With more output than this, interim responses are dropped. No window limits them, and a server may send any number.
const INTERIM_OUTPUT_MAX: usize = 8 * OUTPUT_MAX;

#[derive(Debug)]
pub(super) struct State {
    id: u32,
    inbound: Inbound,
    response: Response,
    pub(super) window: Window,
    /// Data that had to wait, of which the first `written` bytes have left.
    queue: Vec<u8>,
    written: usize,
    is_reset: bool,
    /// Whether [`Shared::woken`] has the stream.
    pub(super) is_woken: bool,
}

/// The part of the response that comes next.
#[derive(Debug)]
enum Response {
    Head,
    Body,
    /// The queued data, and then the end with these trailer lines.
    End(Box<[u8]>),
    Nothing,
}

impl State {
    pub(super) fn new(id: u32, inbound: Inbound, window: Window) -> Self {
        Self {
            id,
            inbound,
            response: Response::Head,
            window,
            queue: Vec::new(),
            written: 0,
            is_reset: false,
            is_woken: false,
        }
    }
}

/// A stream, borrowed from its session. Sending has no effect after the end of the response, or after a reset.
#[derive(Debug)]
pub struct ServerStream<'a> {
    pub(super) slot: usize,
    pub(super) state: &'a mut State,
    pub(super) shared: &'a mut Shared,
}

impl ServerStream<'_> {
    /// The stream identifier.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.state.id
    }

    /// Whether either side has reset the stream, or its connection has ended.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.state.is_reset
    }

    /// Whether more of the request is to come.
    #[must_use]
    pub fn is_receiving(&self) -> bool {
        !self.state.is_reset && !self.state.inbound.is_complete()
    }

    /// Appends the data that has arrived to `data`: at most one initial window at a time.
    ///
    /// # Errors
    /// The request is truncated after the appended data.
    pub fn read_body(&mut self, data: &mut Vec<u8>) -> Result<Body, Error> {
        match self.state.inbound.read(data) {
            Body::More if self.state.is_reset => Err(Error::Closed),
            next => Ok(next),
        }
    }

    /// The memory of the data that waits for [`Self::read_body`], bytes.
    #[must_use]
    pub fn unread_memory(&self) -> usize {
        self.state.inbound.memory()
    }

    /// Lets the client send as many more bytes as were read. Call it when these have left the proxy.
    pub fn release(&mut self) {
        self.state.inbound.release();
        self.open_window();
    }

    /// The most data of the request that can be unreleased, bytes.
    pub(crate) fn window(&self) -> usize {
        self.state.inbound.size as usize
    }

    /// The caller limits the size, because it has to provide the memory.
    pub(crate) fn double_window(&mut self) {
        self.state.inbound.double_window();
        self.open_window();
    }

    /// Drops the unread data of the request, and all that follows it. The client can go on sending.
    pub fn discard_body(&mut self) {
        self.state.inbound.discard();
        self.release();
    }

    /// Sends an interim or final head that the proxy has written for an HTTP/1.1 client.
    ///
    /// # Errors
    /// HTTP/2 has no form for the head.
    pub fn send_head(&mut self, text: &[u8], is_last: bool) -> Result<(), Error> {
        let (status, lines) = split_response(text).ok_or(Error::Untranslatable)?;
        let is_final = status[0] != b'1';
        let has_room = is_final || self.shared.output.bytes().len() < INTERIM_OUTPUT_MAX;
        if matches!(self.state.response, Response::Head) && has_room {
            self.shared.output.headers(self.state.id, Some(status), lines, is_final && is_last);
            if is_final && is_last {
                self.complete_response();
            } else if is_final {
                self.state.response = Response::Body;
            }
        }
        Ok(())
    }

    /// Writes as much as the windows and the session's output have room for, and queues the rest.
    pub fn send_data(&mut self, data: &[u8]) {
        if matches!(self.state.response, Response::Body) {
            let room = self.room();
            let count = self.shared.write_data(self.state.id, &mut self.state.window, data, room);
            self.state.queue.extend_from_slice(&data[count..]);
            self.shared.pending += data.len() - count;
        }
    }

    /// The bytes that [`Self::send_data`] would write at once.
    #[must_use]
    pub fn room(&self) -> usize {
        let in_output = self.shared.output_max.saturating_sub(self.shared.output.bytes().len());
        if self.state.queue.is_empty() { in_output.min(self.shared.allowed(self.state.window)) } else { 0 }
    }

    /// Ends the response after its data, with these trailer lines if there are any.
    pub fn send_end(&mut self, trailers: &[u8]) {
        match self.state.response {
            Response::Body if self.state.queue.is_empty() => self.write_end(trailers),
            Response::Body => self.state.response = Response::End(trailers.into()),
            Response::Head | Response::End(_) | Response::Nothing => {}
        }
    }

    /// The queued bytes. The stream is woken when none is left.
    #[must_use]
    pub fn pending(&self) -> usize {
        self.state.queue.len() - self.state.written
    }

    /// The memory of the queue, which is freed only with its last byte.
    pub(crate) fn pending_memory(&self) -> usize {
        self.state.queue.capacity()
    }

    /// The queued bytes of all streams of the connection.
    #[must_use]
    pub fn session_pending(&self) -> usize {
        self.shared.pending
    }

    /// Sends RST_STREAM, and discards the queued data.
    pub fn reset(&mut self, reset: Reset) {
        self.send_reset(reset.reason());
    }

    pub(super) fn send_reset(&mut self, reason: Reason) {
        if self.is_responding() || self.is_receiving() {
            self.shared.write_reset(self.state.id, reason);
            self.abort();
        }
    }

    /// Whether the end of the response is still to be written.
    pub(super) fn is_responding(&self) -> bool {
        !matches!(self.state.response, Response::Nothing)
    }

    /// Closes the stream without a frame.
    pub(super) fn abort(&mut self) {
        self.shared.pending -= self.pending();
        self.shared.close(self.state.id);
        (self.state.queue, self.state.written) = (Vec::new(), 0);
        (self.state.response, self.state.is_reset) = (Response::Nothing, true);
        self.wake();
    }

    pub(super) fn on_data(&mut self, header: Header, data: &[u8]) -> Result<(), StreamError> {
        self.state.inbound.push(data, header.length as u32)?;
        if header.has(END_STREAM) {
            return self.complete_request(Body::End);
        }
        self.open_window();
        self.wake();
        Ok(())
    }

    pub(super) fn on_trailer(
        &mut self,
        header: Header,
        lines: Result<Vec<u8>, Malformed>,
    ) -> Result<(), StreamError> {
        if self.state.inbound.is_complete() {
            return Err(StreamError::CLOSED);
        }
        if !header.has(END_STREAM) {
            return Err(Malformed::Trailer.into());
        }
        self.complete_request(Body::Trailers(lines?))
    }

    /// Writes at most one frame of the queued data. Returns its length.
    pub(super) fn write_queued(&mut self) -> usize {
        let Self { state, shared, .. } = self;
        let count =
            shared.write_data(state.id, &mut state.window, &state.queue[state.written..], PAYLOAD_MAX);
        state.written += count;
        shared.pending -= count;
        if count > 0 && state.written == state.queue.len() {
            (state.queue, state.written) = (Vec::new(), 0);
            if let Response::End(trailers) = &mut state.response {
                let trailers = mem::take(trailers);
                self.write_end(&trailers);
            }
            self.wake();
        }
        count
    }

    fn write_end(&mut self, trailers: &[u8]) {
        if trailers.is_empty() {
            self.shared.output.end_stream(self.state.id);
        } else {
            self.shared.output.headers(self.state.id, None, trailers, true);
        }
        self.complete_response();
    }

    fn complete_response(&mut self) {
        self.state.response = Response::Nothing;
        if !self.is_receiving() {
            self.shared.close(self.state.id);
        }
    }

    fn complete_request(&mut self, end: Body) -> Result<(), StreamError> {
        self.state.inbound.finish(end)?;
        if !self.is_responding() {
            self.shared.close(self.state.id);
        }
        self.wake();
        Ok(())
    }

    fn open_window(&mut self) {
        if !self.state.is_reset
            && let Some(increment) = self.state.inbound.open_window()
        {
            self.shared.output.window_update(self.state.id, increment);
        }
    }

    fn wake(&mut self) {
        if !mem::replace(&mut self.state.is_woken, true) {
            self.shared.woken.push_back(self.slot);
        }
    }
}

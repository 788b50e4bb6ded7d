//! One request and its response, towards a client or a server.
//!
//! `h2` buffers any amount of data, and its way to wait for room reserves a part of the connection's window, which an
//! idle stream would withhold from the others. So a stream counts its own unsent bytes, as a socket's backlog is counted,
//! and the owner reads its other side only when none is left.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use bytes::Buf;
use h2::client::ResponseFuture;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};

use super::error::{Error, Reset};
use super::heads;
use super::link::{Link, Shared};
use super::receiver::{Body, Receiver};
use super::wakeups::{NO_TOKEN, Signal, lock};

/// Dropping a stream sends what is pending if its own message is complete, and resets it otherwise.
#[derive(Debug)]
pub struct Stream {
    outbound: Outbound,
    inbound: Inbound,
    signal: Arc<Signal>,
    waker: Waker,
    shared: Arc<Mutex<Shared>>,
    /// Whether the end of the outbound message was passed to `h2`.
    is_finished: bool,
}

#[derive(Debug)]
enum Outbound {
    /// Before the final head of the response.
    Head(SendResponse<Chunk>),
    Body(SendStream<Chunk>),
}

#[derive(Debug)]
enum Inbound {
    /// Before the final head of the response.
    Head {
        response: ResponseFuture,
        is_head_request: bool,
    },
    Body(Arc<Mutex<Receiver>>),
    /// The head was the whole message.
    Complete,
}

impl Stream {
    pub(super) fn accepted(body: RecvStream, response: SendResponse<Chunk>, link: &Link) -> Self {
        let mut stream = Self::new(Outbound::Head(response), link, NO_TOKEN);
        stream.begin_body(body);
        stream
    }

    pub(super) fn opened(
        (response, body): (ResponseFuture, SendStream<Chunk>),
        is_head_request: bool,
        link: &Link,
        token: u64,
    ) -> Self {
        let mut stream = Self::new(Outbound::Body(body), link, token);
        stream.inbound = Inbound::Head { response, is_head_request };
        stream
    }

    fn new(outbound: Outbound, link: &Link, token: u64) -> Self {
        let signal = link.wakeups.signal(token, Some(Arc::clone(&link.signal)));
        let (waker, shared) = (Arc::clone(&signal).into(), Arc::clone(&link.shared));
        Self { outbound, inbound: Inbound::Complete, signal, waker, shared, is_finished: false }
    }

    fn begin_body(&mut self, body: RecvStream) {
        self.inbound = if body.is_end_stream() {
            Inbound::Complete
        } else {
            let receiver = Arc::new(Mutex::new(Receiver::new(body, self.waker.clone())));
            lock(&self.shared).register(&receiver);
            Inbound::Body(receiver)
        };
    }

    /// Sets the token that is woken when the stream can make progress.
    pub fn set_token(&self, token: u64) {
        self.signal.set_token(token);
    }

    /// Whether data or trailers follow the head that has arrived.
    #[must_use]
    pub fn has_body(&self) -> bool {
        matches!(self.inbound, Inbound::Body(_))
    }

    /// Appends the next head from the server to `text`, as HTTP/1.1. Returns false until one arrives, and after the final
    /// one.
    ///
    /// # Errors
    /// The stream was reset, or the connection has ended.
    pub fn read_head(&mut self, text: &mut Vec<u8>) -> Result<bool, Error> {
        let Inbound::Head { response, is_head_request } = &mut self.inbound else { return Ok(false) };
        let context = &mut Context::from_waker(&self.waker);
        let classify = |error| Error::classify(&error);
        if let Poll::Ready(Some(interim)) = response.poll_informational(context).map_err(classify)? {
            heads::write_response(interim.into_parts().0, false, *is_head_request, text);
            return Ok(true);
        }
        let Poll::Ready(response) = Pin::new(response).poll(context).map_err(classify)? else {
            return Ok(false);
        };
        let (head, body) = response.into_parts();
        heads::write_response(head, !body.is_end_stream(), *is_head_request, text);
        self.begin_body(body);
        Ok(true)
    }

    /// Appends the data that has arrived to `data`: at most one window, until [`Self::release`] is called.
    ///
    /// # Errors
    /// The message is truncated after the appended data.
    pub fn read_body(&mut self, data: &mut Vec<u8>) -> Result<Body, Error> {
        match &self.inbound {
            Inbound::Head { .. } => Ok(Body::More),
            Inbound::Body(receiver) => lock(receiver).read(data),
            Inbound::Complete => Ok(Body::End),
        }
    }

    /// Keeps the data that has arrived for [`Self::read_body`], and returns its memory in bytes. Inside `h2`, a small frame
    /// would hold on to the whole buffer that it came in. The token is woken when more arrives.
    pub fn buffer_body(&mut self) -> usize {
        match &self.inbound {
            Inbound::Body(receiver) => lock(receiver).collect(),
            Inbound::Head { .. } | Inbound::Complete => 0,
        }
    }

    /// Drops the data that has arrived, and opens the window for as much. Returns whether more is to come.
    pub fn skip_body(&mut self) -> bool {
        matches!(&self.inbound, Inbound::Body(receiver) if lock(receiver).skip())
    }

    /// Drops the unread data of a request, and all that follows it. The stream stays open for the response.
    pub fn discard_body(&mut self) {
        self.inbound = Inbound::Complete;
    }

    /// Lets the peer send as many more bytes as were read. Call it when these have left the proxy.
    pub fn release(&mut self) {
        if let Inbound::Body(receiver) = &self.inbound {
            lock(receiver).release();
        }
    }

    /// Sends the HTTP/1.1 head of an interim or final response to the client.
    ///
    /// Like all calls that send, it has no effect on a stream that was reset: [`Self::is_cancelled`] and the calls that read
    /// report that.
    ///
    /// # Errors
    /// HTTP/2 has no form for the head.
    pub fn send_head(&mut self, text: &[u8], is_last: bool) -> Result<(), Error> {
        let Outbound::Head(sender) = &mut self.outbound else { return Err(Error::Untranslatable) };
        let response = heads::parse_response(text).ok_or(Error::Untranslatable)?;
        if response.status().is_informational() {
            // `h2` checks the state of the stream only for the final head.
            if sender.poll_reset(&mut Context::from_waker(&self.waker)).is_pending() {
                let _ = sender.send_informational(response);
            }
        } else if let Ok(body) = sender.send_response(response, is_last) {
            (self.outbound, self.is_finished) = (Outbound::Body(body), is_last);
        }
        Ok(())
    }

    pub fn send_data(&mut self, data: impl Into<Vec<u8>>, is_last: bool) {
        let data = data.into();
        if let (Outbound::Body(body), true) = (&mut self.outbound, is_last || !data.is_empty()) {
            let is_sent = body.send_data(Chunk::new(data, &self.signal), is_last).is_ok();
            self.is_finished |= is_last && is_sent;
        }
    }

    /// Ends the message with these field lines, if there are any.
    ///
    /// # Errors
    /// HTTP/2 has no form for the lines.
    pub fn send_trailers(&mut self, lines: &[u8]) -> Result<(), Error> {
        let fields = heads::parse_trailers(lines).ok_or(Error::Untranslatable)?;
        match &mut self.outbound {
            Outbound::Body(body) if !fields.is_empty() => {
                self.is_finished |= body.send_trailers(fields).is_ok();
            }
            _ => self.send_data(Vec::new(), true),
        }
        Ok(())
    }

    /// The bytes that wait for the peer's window, or for room in the connection. The token is woken when none is left.
    #[must_use]
    pub fn pending(&self) -> usize {
        self.signal.pending()
    }

    /// The pending bytes of all streams of the connection.
    #[must_use]
    pub fn session_pending(&self) -> usize {
        self.signal.session_pending()
    }

    /// Whether the stream was reset, or its connection has ended. If not, the token is woken when that happens, provided
    /// that this is called again after each wake-up.
    pub fn is_cancelled(&mut self) -> bool {
        let context = &mut Context::from_waker(&self.waker);
        match &mut self.outbound {
            Outbound::Head(response) => response.poll_reset(context).is_ready(),
            Outbound::Body(body) => body.poll_reset(context).is_ready(),
        }
    }

    /// Whether the stream was reset for a violation of the protocol, such as a body of another length than announced.
    pub(super) fn is_violated(&mut self) -> bool {
        let Outbound::Head(response) = &mut self.outbound else { return false };
        let reset = response.poll_reset(&mut Context::from_waker(&self.waker));
        matches!(reset, Poll::Ready(Ok(Reason::PROTOCOL_ERROR | Reason::FLOW_CONTROL_ERROR)))
    }

    /// Sends RST_STREAM, and discards what is pending.
    pub fn reset(&mut self, reset: Reset) {
        // An earlier reset is the peer's, and is counted when the stream is dropped.
        self.is_finished |= !self.is_cancelled();
        match &mut self.outbound {
            Outbound::Head(response) => response.send_reset(reset.reason()),
            Outbound::Body(body) => body.send_reset(reset.reason()),
        }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.signal.set_token(NO_TOKEN);
        if !self.is_finished && self.is_cancelled() {
            let mut shared = lock(&self.shared);
            shared.cancelled = shared.cancelled.saturating_add(1);
        }
    }
}

/// Data in the send queue of `h2`, which counts as pending until it is written or discarded.
#[derive(Debug)]
pub(super) struct Chunk {
    data: Vec<u8>,
    written: usize,
    signal: Arc<Signal>,
}

impl Chunk {
    fn new(data: Vec<u8>, signal: &Arc<Signal>) -> Self {
        signal.add_pending(data.len());
        Self { data, written: 0, signal: Arc::clone(signal) }
    }
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.data.len() - self.written
    }

    fn chunk(&self) -> &[u8] {
        &self.data[self.written..]
    }

    fn advance(&mut self, count: usize) {
        let count = count.min(self.remaining());
        self.written += count;
        self.signal.remove_pending(count);
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        self.signal.remove_pending(self.remaining());
    }
}

//! One request and its response, towards a server.
//!
//! `h2` buffers any amount of data, and its way to wait for room reserves a part of the connection's window, which an
//! idle stream would withhold from the others. So a stream counts its own unsent bytes, as a socket's backlog is counted,
//! and the owner reads its other side only when none is left.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Buf;
use h2::client::ResponseFuture;
use h2::{RecvStream, SendStream};
use parking_lot::Mutex;

use super::heads;
use super::link::{Link, Shared};
use super::receiver::Receiver;
use crate::http2::wakeups::{NO_TOKEN, Signal};
use crate::http2::{Body, Error};

/// Dropping a stream sends what is pending if its own message is complete, and resets it otherwise.
#[derive(Debug)]
pub struct Stream {
    outbound: SendStream<Chunk>,
    inbound: Inbound,
    signal: Arc<Signal>,
    waker: Waker,
    shared: Arc<Mutex<Shared>>,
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
    pub(super) fn opened(
        (response, outbound): (ResponseFuture, SendStream<Chunk>),
        is_head_request: bool,
        link: &Link,
        token: u64,
    ) -> Self {
        let signal = link.wakeups.signal(token, Some(Arc::clone(&link.signal)));
        let (waker, shared) = (Arc::clone(&signal).into(), Arc::clone(&link.shared));
        Self { outbound, inbound: Inbound::Head { response, is_head_request }, signal, waker, shared }
    }

    fn begin_body(&mut self, body: RecvStream) {
        self.inbound = if body.is_end_stream() {
            Inbound::Complete
        } else {
            let receiver = Arc::new(Mutex::new(Receiver::new(body, self.waker.clone())));
            self.shared.lock().register(&receiver);
            Inbound::Body(receiver)
        };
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
        self.read_some(usize::MAX, data)
    }

    /// Like [`Self::read_body`], for at most one frame more than `limit`. No wake-up follows for the rest.
    pub(crate) fn read_some(&mut self, limit: usize, data: &mut Vec<u8>) -> Result<Body, Error> {
        match &self.inbound {
            Inbound::Head { .. } => Ok(Body::More),
            Inbound::Body(receiver) => receiver.lock().read(limit, data),
            Inbound::Complete => Ok(Body::End),
        }
    }

    /// The memory of the data that waits to be read, bytes. The token is woken when more arrives.
    pub(crate) fn unread_memory(&self) -> usize {
        if let Inbound::Body(receiver) = &self.inbound { receiver.lock().measure() } else { 0 }
    }

    /// Lets the peer send as many more bytes as were read. Call it when these have left the proxy.
    pub fn release(&mut self) {
        if let Inbound::Body(receiver) = &self.inbound {
            receiver.lock().release();
        }
    }

    /// Sending has no effect on a stream that was reset: the calls that read report that.
    pub fn send_data(&mut self, data: impl Into<Vec<u8>>, is_last: bool) {
        let data = data.into();
        if is_last || !data.is_empty() {
            let _ = self.outbound.send_data(Chunk::new(data, &self.signal), is_last);
        }
    }

    /// Ends the message with these field lines, if there are any.
    ///
    /// # Errors
    /// HTTP/2 has no form for the lines.
    pub fn send_trailers(&mut self, lines: &[u8]) -> Result<(), Error> {
        let fields = heads::parse_trailers(lines).ok_or(Error::Untranslatable)?;
        if fields.is_empty() {
            self.send_data(Vec::new(), true);
        } else {
            let _ = self.outbound.send_trailers(fields);
        }
        Ok(())
    }

    /// The bytes that wait for the peer's window, or for room in the connection. The token is woken when none is left.
    #[must_use]
    pub fn pending(&self) -> usize {
        self.signal.pending()
    }

    /// Whether the stream was reset, or its connection has ended.
    #[cfg(test)]
    pub(crate) fn is_cancelled(&mut self) -> bool {
        self.outbound.poll_reset(&mut Context::from_waker(&self.waker)).is_ready()
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.signal.set_token(NO_TOKEN);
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

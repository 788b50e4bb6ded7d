//! The requests of a client that multiplexes them over one connection: their uploads, stalls and resets.
//!
//! The driver of a protocol implements [`ClientSession`] and [`ClientStream`], and keeps a [`set::RequestSet`].

mod request;
pub(crate) mod set;
mod upload;
mod writer;

use crate::http::stream::{Body, Reset};

/// The streams of a client's connection, by their slots.
pub(crate) trait ClientSession {
    fn stream(&mut self, slot: usize) -> Option<impl ClientStream>;

    /// Frees a slot, and resets its stream unless the response is complete.
    fn remove(&mut self, slot: usize);
}

/// A stream with one request and its response. Sending has no effect after the end of the response, or after a reset.
pub(crate) trait ClientStream {
    /// Whether either side has reset the stream, or its connection has ended.
    fn is_cancelled(&self) -> bool;

    /// Whether more of the request is to come.
    fn is_receiving(&self) -> bool;

    /// Appends the data that has arrived: at most one initial window at a time.
    fn read_body(&mut self, data: &mut Vec<u8>) -> Result<Body, Truncated>;

    /// The memory of the data that waits for [`Self::read_body`], bytes.
    fn unread_memory(&self) -> usize;

    /// Lets the client send as many more bytes as were read.
    fn release(&mut self);

    /// The most data of the request that can be unreleased, bytes; `None` if that cannot be doubled.
    fn window(&self) -> Option<usize>;

    fn double_window(&mut self);

    /// Drops the unread data of the request, and all that follows it. The client can go on sending.
    fn discard_body(&mut self);

    /// The bytes of the request so far, if its clients miss an early response unless they can send the whole body.
    fn upload_progress(&self) -> Option<usize>;

    /// Sends an interim or final head, which is given as the text of HTTP/1.1.
    fn send_head(&mut self, text: &[u8], is_last: bool) -> Result<(), Untranslatable>;

    /// Sends as much as flow control allows, and queues the rest.
    fn send_data(&mut self, data: &[u8]);

    /// Ends the response after its data, with these trailer lines if there are any.
    fn send_end(&mut self, trailers: &[u8]);

    /// The bytes that [`Self::send_data`] would send at once.
    fn room(&self) -> usize;

    /// The queued bytes. The driver advances the request when none is left.
    fn pending(&self) -> usize;

    /// The memory of the queued bytes.
    fn pending_memory(&self) -> usize;

    /// The queued bytes of all streams of the connection.
    fn session_pending(&self) -> usize;

    /// Whether the client might not get all data so far, if the stream were reset now.
    fn would_reset_lose_data(&self) -> bool;

    /// Aborts both directions, and discards the queued data.
    fn reset(&mut self, reset: Reset);
}

/// The stream was reset before the end of its request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Truncated;

/// A head has no form in the client's version of HTTP.
#[derive(Debug)]
pub(crate) struct Untranslatable;

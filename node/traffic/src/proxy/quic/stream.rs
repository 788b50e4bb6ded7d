//! A session of HTTP/3 as the client's side of its requests.

use crate::http::stream::{Body, Reset};
use crate::http3::{Session, Stream};
use crate::proxy::requests::streams::{ClientSession, ClientStream, Truncated, Untranslatable};

impl ClientSession for Session {
    fn stream(&mut self, slot: usize) -> Option<impl ClientStream> {
        Self::stream(self, slot)
    }

    fn remove(&mut self, slot: usize) {
        Self::remove(self, slot);
    }
}

impl ClientStream for Stream<'_> {
    fn is_cancelled(&self) -> bool {
        Self::is_cancelled(self)
    }

    fn is_receiving(&self) -> bool {
        Self::is_receiving(self)
    }

    fn read_body(&mut self, data: &mut Vec<u8>) -> Result<Body, Truncated> {
        Self::read_body(self, data).ok_or(Truncated)
    }

    /// Unread data is within the connection's window, which is paid for in advance.
    fn unread_memory(&self) -> usize {
        0
    }

    /// A read opens the window at once.
    fn release(&mut self) {}

    fn window(&self) -> Option<usize> {
        None
    }

    fn double_window(&mut self) {}

    fn discard_body(&mut self) {
        Self::discard_body(self);
    }

    /// Chromium reads no response before it has sent its body, and repeats even a POST if the stream is stopped.
    fn upload_progress(&self) -> Option<usize> {
        Some(self.received())
    }

    fn send_head(&mut self, text: &[u8], is_last: bool) -> Result<(), Untranslatable> {
        Self::send_head(self, text, is_last).ok_or(Untranslatable)
    }

    fn send_data(&mut self, data: &[u8]) {
        Self::send_data(self, data);
    }

    fn send_end(&mut self, trailers: &[u8]) {
        Self::send_end(self, trailers);
    }

    /// Only a write shows what the windows allow.
    fn room(&self) -> usize {
        0
    }

    fn pending(&self) -> usize {
        Self::pending(self)
    }

    fn pending_memory(&self) -> usize {
        Self::pending(self)
    }

    fn session_pending(&self) -> usize {
        Self::session_pending(self)
    }

    /// QUIC neither sends nor repeats the data of a stream that was reset (RFC 9000 section 19.4).
    fn would_reset_lose_data(&self) -> bool {
        !self.is_acknowledged()
    }

    fn reset(&mut self, reset: Reset) {
        Self::reset(self, reset);
    }
}

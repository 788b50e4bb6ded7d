//! A session of HTTP/2 as the client's side of its requests. Nearly each method calls the inherent one of the same name.

use crate::http::stream::{Body, Reset};
use crate::http2::{ServerSession, ServerStream};
use crate::proxy::requests::streams::{ClientSession, ClientStream, Truncated, Untranslatable};

impl ClientSession for ServerSession {
    fn stream(&mut self, slot: usize) -> Option<impl ClientStream> {
        Self::stream(self, slot)
    }

    fn remove(&mut self, slot: usize) {
        Self::remove(self, slot);
    }
}

impl ClientStream for ServerStream<'_> {
    fn is_cancelled(&self) -> bool {
        Self::is_cancelled(self)
    }

    fn is_receiving(&self) -> bool {
        Self::is_receiving(self)
    }

    fn read_body(&mut self, data: &mut Vec<u8>) -> Result<Body, Truncated> {
        Self::read_body(self, data).map_err(|_| Truncated)
    }

    fn unread_memory(&self) -> usize {
        Self::unread_memory(self)
    }

    fn release(&mut self) {
        Self::release(self);
    }

    fn window(&self) -> Option<usize> {
        Some(Self::window(self))
    }

    fn double_window(&mut self) {
        Self::double_window(self);
    }

    fn discard_body(&mut self) {
        Self::discard_body(self);
    }

    fn upload_progress(&self) -> Option<usize> {
        None
    }

    fn send_head(&mut self, text: &[u8], is_last: bool) -> Result<(), Untranslatable> {
        Self::send_head(self, text, is_last).map_err(|_| Untranslatable)
    }

    fn send_data(&mut self, data: &[u8]) {
        Self::send_data(self, data);
    }

    fn send_end(&mut self, trailers: &[u8]) {
        Self::send_end(self, trailers);
    }

    fn room(&self) -> usize {
        Self::room(self)
    }

    fn pending(&self) -> usize {
        Self::pending(self)
    }

    fn pending_memory(&self) -> usize {
        Self::pending_memory(self)
    }

    fn session_pending(&self) -> usize {
        Self::session_pending(self)
    }

    /// TCP delivers the written frames before the reset.
    fn would_reset_lose_data(&self) -> bool {
        Self::pending(self) > 0
    }

    fn reset(&mut self, reset: Reset) {
        Self::reset(self, reset);
    }
}

//! The body of a request, and its flow control (RFC 9113 section 6.9).

use std::mem;

use h2::Reason;

use super::StreamError;
use crate::http::stream::Body;
use crate::http2::body::Unread;
use crate::http2::head::Malformed;

/// The initial window of a stream, and the most that one read returns, bytes.
pub(super) const STREAM_WINDOW: u32 = 256 * 1024;
/// The smallest increment that is worth a WINDOW_UPDATE.
const INCREMENT_MIN: u32 = STREAM_WINDOW / 4;

const WINDOW_EXCEEDED: StreamError =
    StreamError { code: Reason::FLOW_CONTROL_ERROR, reason: "the client exceeds an HTTP/2 stream's window" };

#[derive(Debug)]
pub(super) struct Inbound {
    unread: Unread,
    end: Body,
    /// The bytes that `content-length` still requires.
    expected: Option<u64>,
    /// The size of the window when it is fully open.
    pub(super) size: u32,
    /// The bytes that the client may still send.
    window: u32,
    /// The bytes that the owner has read, and still holds.
    unreleased: u32,
    /// The bytes by which the window can open.
    released: u32,
    is_discarded: bool,
}

impl Inbound {
    pub(super) fn new(has_body: bool, content_length: Option<u64>) -> Self {
        Self {
            unread: Unread::default(),
            end: if has_body { Body::More } else { Body::End },
            expected: content_length,
            size: STREAM_WINDOW,
            window: STREAM_WINDOW,
            unreleased: 0,
            released: 0,
            is_discarded: false,
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        !matches!(self.end, Body::More)
    }

    /// `length` includes the padding.
    pub(super) fn push(&mut self, data: &[u8], length: u32) -> Result<(), StreamError> {
        if self.is_complete() {
            return Err(StreamError::CLOSED);
        }
        self.window = self.window.checked_sub(length).ok_or(WINDOW_EXCEEDED)?;
        if let Some(expected) = &mut self.expected {
            *expected = expected.checked_sub(data.len() as u64).ok_or(Malformed::Length)?;
        }
        let kept = if self.is_discarded { &[] } else { data };
        self.unread.push(kept);
        self.released += length - kept.len() as u32;
        Ok(())
    }

    pub(super) fn finish(&mut self, end: Body) -> Result<(), Malformed> {
        if self.expected.is_some_and(|expected| expected > 0) {
            return Err(Malformed::Length);
        }
        self.end = end;
        Ok(())
    }

    pub(super) fn read(&mut self, data: &mut Vec<u8>) -> Body {
        self.unreleased +=
            self.unread.drain(STREAM_WINDOW as usize, |block| data.extend_from_slice(block)) as u32;
        if self.unread.is_empty() { self.end.clone() } else { Body::More }
    }

    pub(super) fn memory(&self) -> usize {
        self.unread.memory()
    }

    pub(super) fn release(&mut self) {
        self.released += mem::take(&mut self.unreleased);
    }

    pub(super) fn double_window(&mut self) {
        self.released += self.size;
        self.size *= 2;
    }

    pub(super) fn discard(&mut self) {
        self.is_discarded = true;
        self.released += self.unread.drain(usize::MAX, |_| {}) as u32;
    }

    /// Opens the window if that is due, and returns the increment.
    pub(super) fn open_window(&mut self) -> Option<u32> {
        if self.released < INCREMENT_MIN || self.is_complete() {
            return None;
        }
        self.window += self.released;
        Some(mem::take(&mut self.released))
    }
}

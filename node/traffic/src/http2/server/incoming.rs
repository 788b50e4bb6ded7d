//! Decodes a client's header blocks, and keeps the new requests until the owner accepts them.

use std::collections::VecDeque;
use std::ops::Range;

use h2::Reason;

use super::KEPT_WHEN_IDLE;
use super::buffer::{Buffer, BufferPool};
use crate::http::Fault;
use crate::http2::head::{Class, HEAD_MAX, Head, HeadWriter, Malformed, TrailerWriter};
use crate::http2::hpack::Decoder;

/// A header list that is too large is still decoded, for the sake of the table. Beyond this size, its connection ends.
const LIST_MAX: usize = 4 * HEAD_MAX;
/// The size of the decoded lists after which the rest of a read has to wait. One byte of input may stand for 4 KiB.
const DECODED_PER_TURN: usize = 2 * HEAD_MAX;

/// The head of a request has arrived.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    /// The lowest number that no other stream of the session has.
    pub slot: usize,
    /// Why the request must be refused, if its text does not show that.
    pub fault: Option<Fault>,
}

#[derive(Debug)]
pub(super) struct Incoming {
    decoder: Decoder<Class>,
    /// Each with its range of `text`.
    requests: VecDeque<(Request, Range<usize>)>,
    text: Buffer,
    scratch: [Buffer; 2],
    /// The size of the lists since the owner last accepted all requests.
    decoded: usize,
}

impl Incoming {
    pub(super) fn new(pool: &BufferPool) -> Self {
        Self {
            decoder: Decoder::new(),
            requests: VecDeque::new(),
            text: Buffer::new(pool),
            scratch: [Buffer::new(pool), Buffer::new(pool)],
            decoded: 0,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.decoded >= DECODED_PER_TURN
    }

    /// The outer error is that of the connection.
    pub(super) fn decode_head(
        &mut self,
        block: &[u8],
        has_body: bool,
    ) -> Result<Result<Head, Malformed>, Reason> {
        let queued = self.queued_text();
        self.text.writable().truncate(queued);
        let [literal, values] = &mut self.scratch;
        let mut writer = HeadWriter::new(self.text.writable(), values.writable());
        let take = |name: &[u8], value: &[u8], class| writer.field(name, value, class);
        self.decoded += self.decoder.decode(block, LIST_MAX, literal.writable(), take)?;
        Ok(writer.finish(has_body))
    }

    /// Returns the field lines. The outer error is that of the connection.
    pub(super) fn decode_trailer(&mut self, block: &[u8]) -> Result<Result<Vec<u8>, Malformed>, Reason> {
        let mut writer = TrailerWriter::default();
        let take = |name: &[u8], value: &[u8], class| writer.field(name, value, class);
        self.decoded += self.decoder.decode(block, LIST_MAX, self.scratch[0].writable(), take)?;
        Ok(writer.finish())
    }

    /// Queues the request whose head was decoded last.
    pub(super) fn push(&mut self, request: Request) {
        self.requests.push_back((request, self.queued_text()..self.text.len()));
    }

    pub(super) fn contains(&self, slot: usize) -> bool {
        self.requests.iter().any(|(request, _)| request.slot == slot)
    }

    /// The oldest request with its text. After the last one, the buffers return to their pool.
    pub(super) fn pop(&mut self) -> Option<(Request, &[u8])> {
        if let Some((request, range)) = self.requests.pop_front() {
            return Some((request, &self.text[range]));
        }
        self.decoded = 0;
        self.requests.shrink_to(KEPT_WHEN_IDLE);
        self.scratch.iter_mut().for_each(Buffer::release);
        self.text.release();
        None
    }

    fn queued_text(&self) -> usize {
        self.requests.back().map_or(0, |(_, range)| range.end)
    }
}

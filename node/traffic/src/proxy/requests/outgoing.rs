//! A request on its way to a server: the parts that are not sent yet, and those that a retry needs.

use crate::http::message::{BodyLength, write_trailers};
use crate::proxy::io::splice::SplicedPart;

/// The longest body that is kept for a retry, unless it is buffered anyway.
const REPLAY_MAX: u64 = 64 * 1024;
/// The memory that a buffer keeps for the next request.
const KEPT: usize = 32 * 1024;

#[derive(Debug, Default)]
pub(super) struct Outgoing {
    pub(super) head: Vec<u8>,
    /// The whole body so far, or only its unsent part once it exceeds [`REPLAY_MAX`].
    body: Vec<u8>,
    /// The next part of the body, in place of `body`. It is sent in the same turn.
    spliced: Option<SplicedPart>,
    trailers: Vec<u8>,
    /// Whether `trailers` are still as the client has sent them. They may arrive before the request is routed.
    has_raw_trailers: bool,
    /// The length of the body so far.
    received: u64,
    has_ended: bool,
    has_discarded: bool,
    stored: Stored,
    sent: Sent,
}

/// Where a retry finds a buffered body of any length.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stored {
    #[default]
    Nowhere,
    InMemory,
    /// It is pushed block by block, beginning at the offset [`Outgoing::received`].
    OnDisk,
}

/// The progress of the current attempt.
#[derive(Debug, Default)]
struct Sent {
    head: bool,
    /// An offset in `body`.
    body: usize,
    end: bool,
    bytes: u64,
}

/// Empties a buffer for the next request.
pub(super) fn recycle(mut buffer: Vec<u8>) -> Vec<u8> {
    buffer.clear();
    buffer.shrink_to(KEPT);
    buffer
}

impl Outgoing {
    /// An empty request that uses this one's memory.
    pub(super) fn recycle(self) -> Self {
        Self {
            head: recycle(self.head),
            body: recycle(self.body),
            trailers: recycle(self.trailers),
            ..Self::default()
        }
    }

    pub(super) fn begin(&mut self, body: BodyLength) {
        self.has_ended = body == BodyLength::None;
    }

    pub(super) fn push(&mut self, data: &[u8]) {
        self.body.extend_from_slice(data);
        self.received += data.len() as u64;
    }

    /// Adds a part that stays in the kernel, and that no retry can have.
    pub(super) fn push_spliced(&mut self, pipe: SplicedPart) {
        debug_assert!(self.unsent_length() == 0, "the parts keep their order");
        self.received += pipe.length() as u64;
        self.spliced = Some(pipe);
        self.has_discarded = true;
    }

    /// Removes the spliced part, which counts as sent.
    pub(super) fn take_spliced(&mut self) -> Option<SplicedPart> {
        self.spliced.take().inspect(|pipe| self.sent.bytes += pipe.length() as u64)
    }

    pub(super) fn push_end(&mut self, trailers: &[u8]) {
        self.trailers.extend_from_slice(trailers);
        (self.has_raw_trailers, self.has_ended) = (!trailers.is_empty(), true);
    }

    /// Removes the data that has arrived, before any attempt.
    pub(super) fn take_data(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.body)
    }

    /// Begins the body again with `data`, and without the client's trailers, before any attempt.
    pub(super) fn restart(&mut self, data: Vec<u8>, has_ended: bool) {
        let head = std::mem::take(&mut self.head);
        *self = Self { head, received: data.len() as u64, body: data, has_ended, ..Self::default() };
    }

    /// Records that a buffered body stays available for retries, or no longer does.
    pub(super) fn set_stored(&mut self, stored: Stored) {
        self.stored = stored;
    }

    pub(super) fn stored(&self) -> Stored {
        self.stored
    }

    /// Drops the trailer's fields that `removes` names. Call it before each send. `scratch` is overwritten.
    pub(super) fn filter_trailers(&mut self, removes: impl Fn(&[u8]) -> bool, scratch: &mut Vec<u8>) {
        if std::mem::take(&mut self.has_raw_trailers) {
            scratch.clear();
            write_trailers(&self.trailers, removes, scratch);
            self.trailers.clone_from(scratch);
        }
    }

    /// The length of the body so far.
    pub(super) fn received(&self) -> u64 {
        self.received
    }

    /// Whether the client has sent the whole request.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Whether the whole body is sure to be kept for a retry. `length` is what the head states.
    pub(super) fn is_kept(&self, length: BodyLength) -> bool {
        self.stored != Stored::Nowhere || self.is_short(length)
    }

    /// Whether the body has at most [`REPLAY_MAX`] bytes.
    pub(super) fn is_short(&self, length: BodyLength) -> bool {
        match length {
            BodyLength::None => true,
            BodyLength::Known(length) => length <= REPLAY_MAX,
            BodyLength::Unknown => self.has_ended && self.received <= REPLAY_MAX,
        }
    }

    /// The head, unless it is sent.
    pub(super) fn unsent_head(&self) -> Option<&[u8]> {
        (!self.sent.head).then_some(&self.head)
    }

    pub(super) fn unsent_data(&self) -> &[u8] {
        &self.body[self.sent.body..]
    }

    /// The bytes of the body that no transport has got yet.
    pub(super) fn unsent_length(&self) -> usize {
        self.unsent_data().len() + self.spliced.as_ref().map_or(0, SplicedPart::length)
    }

    /// The trailers, if the end follows the unsent data and is not sent itself.
    pub(super) fn unsent_end(&self) -> Option<&[u8]> {
        (self.has_ended && !self.sent.end).then_some(&self.trailers)
    }

    /// Records that all three parts were passed on.
    pub(super) fn mark_sent(&mut self) {
        let bytes =
            self.sent.bytes + (self.unsent_head().map_or(0, <[u8]>::len) + self.unsent_data().len()) as u64;
        if (self.received > REPLAY_MAX && self.stored != Stored::InMemory) || self.has_discarded {
            self.body.clear();
            self.has_discarded = true;
        }
        self.sent = Sent { head: true, body: self.body.len(), end: self.has_ended, bytes };
    }

    /// The memory that [`Self::shrink`] would free, bytes.
    pub(super) fn spare(&self) -> usize {
        self.body.capacity() - self.unsent_data().len()
    }

    /// Frees all memory of the body but that of its unsent part. A request that has sent some can no longer be retried.
    pub(super) fn shrink(&mut self) {
        self.has_discarded |= self.sent.body > 0;
        self.body.drain(..std::mem::take(&mut self.sent.body));
        self.body.shrink_to_fit();
    }

    /// Frees the memory of the body, which no server is to get.
    pub(super) fn discard(&mut self) {
        (self.body, self.sent.body, self.has_discarded) = (Vec::new(), 0, true);
        self.spliced = None;
        self.stored = Stored::Nowhere;
    }

    /// Whether sent parts of the body are gone.
    pub(super) fn has_discarded(&self) -> bool {
        self.has_discarded
    }

    /// The bytes that the current attempt has passed on.
    pub(super) fn sent_bytes(&self) -> u64 {
        self.sent.bytes
    }

    /// Like [`Self::sent_bytes`], but with the length of the client's own head instead of the edited one.
    pub(super) fn sent_bytes_of_client(&self, client_head: usize) -> u64 {
        if self.sent.head { self.sent.bytes - self.head.len() as u64 + client_head as u64 } else { 0 }
    }

    pub(super) fn can_rewind(&self) -> bool {
        !self.has_discarded || self.stored == Stored::OnDisk
    }

    /// Starts another attempt. Returns false if the body is no longer there.
    pub(super) fn rewind(&mut self) -> bool {
        if !self.can_rewind() {
            return false;
        }
        if self.has_discarded {
            self.restart(Vec::new(), false);
            self.stored = Stored::OnDisk;
        }
        self.sent = Sent::default();
        true
    }
}

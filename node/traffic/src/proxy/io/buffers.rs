//! A worker's buffers for TLS and HTTP, some 800 KiB, which its connections use in turn.

use crate::http::{Filter, Output, Redirects, Refusal};
use crate::tls::{INPUT_LEN, Scratch};

/// How much memory the buffer for edited messages keeps between calls.
const EDITED_KEPT: usize = 64 * 1024;

pub(crate) struct Buffers {
    pub(crate) scratch: Scratch,
    /// The plaintext of one read.
    pub(crate) plain: Box<[u8]>,
    /// Messages that were changed on their way.
    pub(crate) edited: Vec<u8>,
    /// The output of one turn for a client whose requests are balanced.
    pub(crate) response: Vec<u8>,
    /// For decoding the fields of HTTP/3.
    pub(crate) fields: [Vec<u8>; 2],
    output: Output,
}

impl Default for Buffers {
    fn default() -> Self {
        let plain = vec![0; INPUT_LEN].into_boxed_slice();
        Self {
            scratch: Scratch::new(),
            plain,
            edited: Vec::new(),
            response: Vec::new(),
            fields: Default::default(),
            output: Output::default(),
        }
    }
}

/// The result of a read into [`Buffers::plain`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Read {
    pub(crate) count: usize,
    /// Whether the input ends after these bytes.
    pub(crate) eof: bool,
}

impl Read {
    /// Whether the read brought neither bytes nor the end of stream.
    pub(crate) fn is_empty(self) -> bool {
        self.count == 0 && !self.eof
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    /// From the client to the server.
    Up,
    /// From the server to the client.
    Down,
}

impl Buffers {
    /// Presents plaintext that was read earlier as if it had been read now.
    pub(crate) fn replay(&mut self, bytes: &[u8]) -> Read {
        let count = bytes.len().min(self.plain.len());
        self.plain[..count].copy_from_slice(&bytes[..count]);
        Read { count, eof: false }
    }

    /// Redirects the requests of a read. Returns the responses, the scratch buffer for writing them, and whether the
    /// connection stays open.
    pub(crate) fn redirect(&mut self, redirects: &mut Redirects, read: Read) -> (&[u8], &mut Scratch, bool) {
        self.edited.clear();
        self.edited.shrink_to(EDITED_KEPT);
        let keep_alive = redirects.respond(&self.plain[..read.count], &mut self.edited);
        (&self.edited, &mut self.scratch, keep_alive)
    }

    /// Passes a read through the HTTP filter. Returns the bytes to pass on, the scratch buffer for writing them, and the
    /// filter's refusal, if any.
    pub(crate) fn filter(
        &mut self,
        filter: Option<&mut Filter>,
        direction: Direction,
        read: Read,
    ) -> (&[u8], &mut Scratch, Option<Refusal>) {
        let bytes = &self.plain[..read.count];
        let Some(filter) = filter else { return (bytes, &mut self.scratch, None) };
        self.output.clear();
        let out = &mut self.output;
        let mut result = match direction {
            Direction::Up => filter.request(bytes, out),
            Direction::Down => filter.response(bytes, out),
        };
        if result.is_ok() && read.eof {
            result = match direction {
                Direction::Up => filter.request_end(out),
                Direction::Down => filter.response_end(out),
            };
        }
        if result.is_ok() && self.output.is_all_of(read.count) {
            return (bytes, &mut self.scratch, None);
        }
        self.edited.clear();
        self.edited.shrink_to(EDITED_KEPT);
        self.output.append_to(bytes, &mut self.edited);
        (&self.edited, &mut self.scratch, result.err())
    }
}

//! Follows the frame boundaries of the input, to find a burst of small DATA frames. Validation is left to `h2`.

use crate::http2::frame::{DATA, HEADER_LEN, Header, PADDED};

/// `h2` charges each unread DATA frame with less data than this to a budget, and ends the connection beyond it.
const SMALL_DATA: usize = 256;
/// The small frames that make a burst, well within that budget.
const BURST: usize = 1000;

#[derive(Debug, Default)]
pub(super) struct Bursts {
    header: [u8; HEADER_LEN],
    /// The bytes of `header` that have arrived.
    filled: usize,
    /// The bytes until the next frame header.
    remaining: usize,
    small_frames: usize,
}

impl Bursts {
    /// Reads `bytes` up to the end of a burst, and returns how many it has read.
    pub(super) fn scan(&mut self, bytes: &[u8]) -> usize {
        let mut at = 0;
        while at < bytes.len() && !self.is_after_burst() {
            let rest = &bytes[at..];
            if self.remaining > 0 {
                let count = self.remaining.min(rest.len());
                self.remaining -= count;
                at += count;
            } else {
                let count = (HEADER_LEN - self.filled).min(rest.len());
                self.header[self.filled..][..count].copy_from_slice(&rest[..count]);
                self.filled += count;
                at += count;
                if self.filled == HEADER_LEN {
                    self.begin_frame();
                }
            }
        }
        at
    }

    fn begin_frame(&mut self) {
        let header = Header::parse(&self.header);
        (self.filled, self.remaining) = (0, header.length);
        if header.kind == DATA && (header.length < SMALL_DATA || header.has(PADDED)) {
            self.small_frames += 1;
        }
    }

    /// Whether scanning has stopped until [`Self::resume`].
    pub(super) fn is_after_burst(&self) -> bool {
        self.small_frames >= BURST
    }

    pub(super) fn resume(&mut self) {
        self.small_frames = 0;
    }
}

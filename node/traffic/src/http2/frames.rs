//! Follows the frame boundaries of the input (RFC 9113 section 4.1), for facts that `h2` does not report: an incomplete
//! header block, the streams that the peer has opened, and a burst of small DATA frames. Validation is left to `h2`.

const HEADER_LEN: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;
const STREAM_MASK: u32 = u32::MAX >> 1;

/// `h2` charges each unread DATA frame with less data than this to a budget, and ends the connection beyond it.
const SMALL_DATA: usize = 256;
/// The small frames that make a burst: half the smallest budget in use.
const BURST: usize = 1000;

#[derive(Debug, Default)]
pub(super) struct Frames {
    header: [u8; HEADER_LEN],
    /// The bytes of `header` that have arrived.
    filled: usize,
    /// The bytes until the next frame header.
    remaining: usize,
    small_frames: usize,
    block: Option<Block>,
    blocks: u64,
    highest_stream: u32,
    /// The streams whose first header block is complete.
    opened: u64,
}

/// A header block that has begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Block {
    /// Tells it from the other blocks of the connection.
    pub(super) number: u64,
    /// The announced lengths of its frames so far.
    pub(super) length: usize,
    is_in_last_frame: bool,
    opens_stream: bool,
}

impl Frames {
    /// The first frame follows `offset` bytes.
    pub(super) fn after(offset: usize) -> Self {
        Self { remaining: offset, ..Self::default() }
    }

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
            if self.remaining == 0
                && let Some(block) = self.block.take_if(|block| block.is_in_last_frame)
            {
                self.opened += u64::from(block.opens_stream);
            }
        }
        at
    }

    fn begin_frame(&mut self) {
        let [high, middle, low, kind, flags, stream @ ..] = self.header;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        (self.filled, self.remaining) = (0, length);
        let is_in_last_frame = flags & END_HEADERS != 0;
        match (kind, &mut self.block) {
            (DATA, _) if length < SMALL_DATA || flags & PADDED != 0 => self.small_frames += 1,
            (HEADERS, _) => {
                self.blocks += 1;
                let stream = u32::from_be_bytes(stream) & STREAM_MASK;
                let opens_stream = stream > self.highest_stream;
                self.highest_stream = self.highest_stream.max(stream);
                self.block = Some(Block { number: self.blocks, length, is_in_last_frame, opens_stream });
            }
            (CONTINUATION, Some(block)) => {
                *block = Block { length: block.length.saturating_add(length), is_in_last_frame, ..*block };
            }
            _ => {}
        }
    }

    /// Whether scanning has stopped until [`Self::resume`].
    pub(super) fn is_after_burst(&self) -> bool {
        self.small_frames >= BURST
    }

    pub(super) fn resume(&mut self) {
        self.small_frames = 0;
    }

    pub(super) fn opened_streams(&self) -> u64 {
        self.opened
    }

    pub(super) fn incomplete_block(&self) -> Option<Block> {
        self.block
    }
}

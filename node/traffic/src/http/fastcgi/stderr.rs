//! Keeps the beginning and the end of a script's standard error. The fatal error comes last, after any number of warnings.

/// The bytes that are kept of each end.
const PART_MAX: usize = 4096;

/// The most bytes of standard error that one request yields: both ends, and the note on what lies between them.
pub const STDERR_MAX: usize = 2 * PART_MAX + 64;

#[derive(Debug, Default)]
pub(super) struct Stderr {
    /// The part of the beginning that is not taken yet.
    beginning: Vec<u8>,
    /// The latest bytes after the beginning.
    end: Vec<u8>,
    /// The bytes so far.
    length: usize,
    /// The bytes that were dropped before `end`.
    omitted: usize,
}

impl Stderr {
    pub(super) fn push(&mut self, bytes: &[u8]) {
        let (first, later) = bytes.split_at(bytes.len().min(PART_MAX.saturating_sub(self.length)));
        self.length = self.length.saturating_add(bytes.len());
        self.beginning.extend_from_slice(first);
        self.end.extend_from_slice(later);
        let excess = self.end.len().saturating_sub(PART_MAX);
        self.end.drain(..excess);
        self.omitted = self.omitted.saturating_add(excess);
    }

    /// The part of the beginning that has arrived since the last call.
    pub(super) fn take_beginning(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.beginning)
    }

    /// The end, once no more is read.
    pub(super) fn take_end(&mut self) -> Vec<u8> {
        let end = std::mem::take(&mut self.end);
        match std::mem::take(&mut self.omitted) {
            0 => end,
            omitted => [format!("[{omitted} bytes omitted] ").as_bytes(), &end].concat(),
        }
    }
}

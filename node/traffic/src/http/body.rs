//! Finds the end of a message's body (RFC 9112 sections 6 and 7). Its bytes are never changed.

use super::refusal::{Fault, bad};

/// The longest line before a chunk with its extensions, bytes. Extensions are hardly ever used, so 256 is
/// plenty.
pub(super) const CHUNK_LINE_MAX: usize = 256;
/// The longest chunk size, hexadecimal digits: more do not fit into 64 bits, leading zeros or not.
const CHUNK_DIGITS_MAX: u8 = 16;
/// The greatest length of a body or chunk. Programs with signed numbers would read a greater one differently.
pub(super) const LENGTH_MAX: u64 = i64::MAX as u64;

/// The rest of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Body {
    /// This many bytes.
    Length(u64),
    Chunked(Chunked),
    /// Everything until the connection ends.
    UntilClose,
}

/// The position in a chunked body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Chunked {
    phase: Phase,
    /// The chunk's size, and later the number of its remaining bytes.
    size: u64,
    digits: u8,
    /// The bytes of the line so far.
    line: u16,
    /// Whether blanks may follow the size, as old servers send them.
    padded: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Size,
    Blank,
    Extension,
    SizeLf,
    Data,
    DataCr,
    DataLf,
}

/// The part of the message that follows the scanned bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// More of this body.
    More,
    /// The next message.
    End,
    /// The trailer section.
    Trailer,
}

impl Body {
    /// A chunked body. `padded`: blanks may follow a chunk's size.
    pub(super) fn chunked(padded: bool) -> Self {
        Self::Chunked(Chunked::new(padded))
    }

    /// How many of the next bytes are data, whatever their values.
    pub(super) fn data(&self) -> u64 {
        match self {
            Self::Length(left) => *left,
            Self::Chunked(chunked) if chunked.phase == Phase::Data => chunked.size,
            Self::Chunked(_) => 0,
            Self::UntilClose => u64::MAX,
        }
    }

    /// Records that `count` bytes of data, at most [`Self::data`], have passed.
    pub(super) fn passed(&mut self, count: u64) -> Next {
        match self {
            Self::Length(left) => {
                *left = left.saturating_sub(count);
                if *left == 0 { Next::End } else { Next::More }
            }
            Self::Chunked(chunked) => {
                chunked.size = chunked.size.saturating_sub(count);
                if chunked.size == 0 {
                    chunked.phase = Phase::DataCr;
                }
                Next::More
            }
            Self::UntilClose => Next::More,
        }
    }

    /// Reads `input`. Returns how many of its bytes belong to this body, and the next state.
    pub(super) fn scan(&mut self, input: &[u8]) -> (usize, Result<Next, Fault>) {
        let mut at = 0;
        while at < input.len() {
            let data = usize::try_from(self.data()).unwrap_or(usize::MAX).min(input.len() - at);
            let next = if data > 0 {
                at += data;
                self.passed(data as u64)
            } else {
                let Self::Chunked(chunked) = self else { return (at, Ok(Next::End)) };
                match chunked.byte(input[at]) {
                    Ok(next) => {
                        at += 1;
                        next
                    }
                    Err(fault) => return (at, Err(fault)),
                }
            };
            if next != Next::More {
                return (at, Ok(next));
            }
        }
        (at, Ok(Next::More))
    }
}

impl Chunked {
    fn new(padded: bool) -> Self {
        Self { phase: Phase::Size, size: 0, digits: 0, line: 0, padded }
    }

    /// Reads one byte that is not data.
    fn byte(&mut self, byte: u8) -> Result<Next, Fault> {
        self.line += 1;
        if usize::from(self.line) > CHUNK_LINE_MAX {
            return Err(bad("the chunk size line is too long"));
        }
        match (self.phase, byte) {
            (Phase::Size, _) if byte.is_ascii_hexdigit() => self.digit(byte)?,
            (Phase::Size | Phase::Blank, b';') if self.digits > 0 => self.phase = Phase::Extension,
            (Phase::Size | Phase::Blank, b' ' | b'\t') if self.digits > 0 => self.phase = Phase::Blank,
            (Phase::Size, b'\r') if self.digits > 0 => self.phase = Phase::SizeLf,
            (Phase::Blank, b'\r') if self.padded => self.phase = Phase::SizeLf,
            (Phase::Size | Phase::Blank, _) => return Err(bad("a chunk size is not a hexadecimal number")),
            (Phase::Extension, b'\r') => self.phase = Phase::SizeLf,
            (Phase::Extension, b'\t' | b' '..=b'~' | 0x80..) => {}
            (Phase::Extension, _) => return Err(bad("a control character in a chunk extension")),
            (Phase::SizeLf, b'\n') if self.size == 0 => return Ok(Next::Trailer),
            (Phase::SizeLf, b'\n') => (self.phase, self.line) = (Phase::Data, 0),
            (Phase::DataCr, b'\r') => self.phase = Phase::DataLf,
            (Phase::DataLf, b'\n') => *self = Self::new(self.padded),
            (Phase::SizeLf, _) => return Err(bad("a bare CR in a chunk size line")),
            (Phase::Data | Phase::DataCr | Phase::DataLf, _) => {
                return Err(bad("a chunk is longer than its declared size"));
            }
        }
        Ok(Next::More)
    }

    fn digit(&mut self, byte: u8) -> Result<(), Fault> {
        let value = char::from(byte).to_digit(16).unwrap_or(0);
        self.digits += 1;
        self.size = self.size << 4 | u64::from(value);
        if self.digits > CHUNK_DIGITS_MAX || self.size > LENGTH_MAX {
            return Err(bad("a chunk size is too large"));
        }
        Ok(())
    }
}

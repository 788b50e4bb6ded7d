//! The frames of a stream (RFC 9114 section 7), and the integers of QUIC (RFC 9000 section 16).

pub(super) const DATA: u64 = 0x0;
pub(super) const HEADERS: u64 = 0x1;
pub(super) const CANCEL_PUSH: u64 = 0x3;
pub(super) const SETTINGS: u64 = 0x4;
pub(super) const GOAWAY: u64 = 0x7;
pub(super) const MAX_PUSH_ID: u64 = 0xd;

/// The longest header of a frame: two integers.
pub(super) const HEADER_MAX: usize = 16;

/// Whether HTTP/3 defines a type, or reserves it because HTTP/2 has it. All others are ignored.
pub(super) fn is_known(kind: u64) -> bool {
    matches!(kind, 0x0..=0x9 | MAX_PUSH_ID)
}

/// An integer that may arrive in pieces.
#[derive(Debug, Default)]
pub(super) struct Integer {
    value: u64,
    /// The bytes that are still to come; 0 before the first.
    missing: u8,
}

impl Integer {
    /// Returns the value once it is complete, and is then ready for the next.
    pub(super) fn read(&mut self, input: &mut &[u8]) -> Option<u64> {
        if self.missing == 0 {
            let first = *input.split_off_first()?;
            (self.value, self.missing) = (u64::from(first & 0x3f), (1 << (first >> 6)) - 1);
        }
        while self.missing > 0 {
            self.value = self.value << 8 | u64::from(*input.split_off_first()?);
            self.missing -= 1;
        }
        Some(self.value)
    }

    pub(super) fn is_incomplete(&self) -> bool {
        self.missing > 0
    }
}

/// `value` is below 2^62.
pub(super) fn write_integer(value: u64, out: &mut Vec<u8>) {
    match value {
        ..0x40 => out.push(value as u8),
        0x40..0x4000 => out.extend_from_slice(&(value as u16 | 0x4000).to_be_bytes()),
        0x4000..0x4000_0000 => out.extend_from_slice(&(value as u32 | 0x8000_0000).to_be_bytes()),
        _ => out.extend_from_slice(&(value | 0xc0 << 56).to_be_bytes()),
    }
}

pub(super) fn write(kind: u64, payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(HEADER_MAX + payload.len());
    write_integer(kind, &mut frame);
    write_integer(payload.len() as u64, &mut frame);
    frame.extend_from_slice(payload);
    frame
}

pub(super) enum Part<'a> {
    Header {
        kind: u64,
        length: u64,
    },
    /// Each frame has at least one. Only that of an empty frame is empty.
    Payload {
        kind: u64,
        bytes: &'a [u8],
        is_last: bool,
    },
}

/// Splits a stream into frames, and buffers nothing.
#[derive(Debug, Default)]
pub(super) struct Reader {
    integer: Integer,
    kind: Option<u64>,
    /// The rest of the payload, once the header is complete.
    left: Option<u64>,
}

impl Reader {
    /// `None`: the input is used up.
    pub(super) fn next<'a>(&mut self, input: &mut &'a [u8]) -> Option<Part<'a>> {
        let kind = match self.kind {
            Some(kind) => kind,
            None => *self.kind.insert(self.integer.read(input)?),
        };
        let Some(left) = self.left else {
            let length = *self.left.insert(self.integer.read(input)?);
            return Some(Part::Header { kind, length });
        };
        if input.is_empty() && left > 0 {
            return None;
        }
        let bytes = input.split_off(..left.min(input.len() as u64) as usize)?;
        self.left = Some(left - bytes.len() as u64).filter(|left| *left > 0);
        self.kind = self.left.and(self.kind);
        Some(Part::Payload { kind, bytes, is_last: self.left.is_none() })
    }

    /// The type of the frame that has begun.
    pub(super) fn kind(&self) -> Option<u64> {
        self.kind
    }

    /// Whether the stream may end here.
    pub(super) fn is_between_frames(&self) -> bool {
        self.kind.is_none() && !self.integer.is_incomplete()
    }
}

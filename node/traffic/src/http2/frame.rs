//! The layout of frames (RFC 9113 sections 4 and 6), and the checks that need no state.

use h2::Reason;

pub(super) const HEADER_LEN: usize = 9;
/// The initial SETTINGS_MAX_FRAME_SIZE, which the proxy never exceeds or raises.
pub(super) const PAYLOAD_MAX: usize = 16 * 1024;
/// The highest stream identifier, and the largest window.
pub(super) const MAX_31_BITS: u32 = u32::MAX >> 1;
pub(super) const INITIAL_WINDOW: u32 = 65_535;

pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
const PRIORITY: u8 = 2;
pub(super) const RST_STREAM: u8 = 3;
pub(super) const SETTINGS: u8 = 4;
const PUSH_PROMISE: u8 = 5;
pub(super) const PING: u8 = 6;
pub(super) const GOAWAY: u8 = 7;
pub(super) const WINDOW_UPDATE: u8 = 8;
pub(super) const CONTINUATION: u8 = 9;

pub(super) const END_STREAM: u8 = 1;
pub(super) const ACK: u8 = 1;
pub(super) const END_HEADERS: u8 = 4;
pub(super) const PADDED: u8 = 8;
const HAS_PRIORITY: u8 = 0x20;

pub(super) const HEADER_TABLE_SIZE: u16 = 1;
pub(super) const ENABLE_PUSH: u16 = 2;
pub(super) const MAX_CONCURRENT_STREAMS: u16 = 3;
pub(super) const INITIAL_WINDOW_SIZE: u16 = 4;
pub(super) const MAX_FRAME_SIZE: u16 = 5;
pub(super) const MAX_HEADER_LIST_SIZE: u16 = 6;

#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub(super) length: usize,
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) stream: u32,
}

impl Header {
    pub(super) fn parse(&[high, middle, low, kind, flags, stream @ ..]: &[u8; HEADER_LEN]) -> Self {
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        Self { length, kind, flags, stream: without_reserved_bit(stream) }
    }

    pub(super) fn to_bytes(self) -> [u8; HEADER_LEN] {
        let [_, high, middle, low] = (self.length as u32).to_be_bytes();
        let [a, b, c, d] = self.stream.to_be_bytes();
        [high, middle, low, self.kind, self.flags, a, b, c, d]
    }

    pub(super) fn has(self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

/// The payload of a client's frame, without padding.
#[derive(Clone, Copy, Debug)]
pub(super) enum Frame<'a> {
    Data(&'a [u8]),
    Headers(&'a [u8]),
    Continuation(&'a [u8]),
    Reset,
    Settings(&'a [[u8; 6]]),
    Ping([u8; 8]),
    WindowUpdate(u32),
    /// Priorities, an acknowledgement of settings, an extension, or GOAWAY, which only concerns pushed streams.
    Ignored,
}

impl<'a> Frame<'a> {
    /// Fails with the code of a connection error.
    pub(super) fn parse(header: Header, payload: &'a [u8]) -> Result<Self, Reason> {
        match (header.kind, header.stream) {
            (DATA | HEADERS | PRIORITY | RST_STREAM | CONTINUATION, 0)
            | (SETTINGS | PING | GOAWAY, 1..)
            | (PUSH_PROMISE, _) => Err(Reason::PROTOCOL_ERROR),
            (DATA, _) => unpadded(header, payload).map(Self::Data),
            (HEADERS, _) if header.has(HAS_PRIORITY) => {
                let (priority, fragment) =
                    unpadded(header, payload)?.split_first_chunk().ok_or(Reason::PROTOCOL_ERROR)?;
                check_priority(header, *priority).map(|()| Self::Headers(fragment))
            }
            (HEADERS, _) => unpadded(header, payload).map(Self::Headers),
            (CONTINUATION, _) => Ok(Self::Continuation(payload)),
            (PRIORITY, _) => check_priority(header, exactly(payload)?).map(|()| Self::Ignored),
            (RST_STREAM, _) => exactly::<4>(payload).map(|_| Self::Reset),
            (SETTINGS, _) if header.has(ACK) => exactly::<0>(payload).map(|_| Self::Ignored),
            (SETTINGS, _) => match payload.as_chunks() {
                (settings, []) => Ok(Self::Settings(settings)),
                _ => Err(Reason::FRAME_SIZE_ERROR),
            },
            (PING, _) => exactly(payload).map(Self::Ping),
            (GOAWAY, _) if payload.len() < 8 => Err(Reason::FRAME_SIZE_ERROR),
            (WINDOW_UPDATE, _) => exactly(payload).map(without_reserved_bit).map(Self::WindowUpdate),
            _ => Ok(Self::Ignored),
        }
    }
}

fn exactly<const N: usize>(payload: &[u8]) -> Result<[u8; N], Reason> {
    payload.try_into().map_err(|_| Reason::FRAME_SIZE_ERROR)
}

fn without_reserved_bit(bytes: [u8; 4]) -> u32 {
    u32::from_be_bytes(bytes) & MAX_31_BITS
}

fn unpadded(header: Header, payload: &[u8]) -> Result<&[u8], Reason> {
    if !header.has(PADDED) {
        return Ok(payload);
    }
    let (padding, rest) = payload.split_first().ok_or(Reason::FRAME_SIZE_ERROR)?;
    let length = rest.len().checked_sub(usize::from(*padding)).ok_or(Reason::PROTOCOL_ERROR)?;
    Ok(&rest[..length])
}

fn check_priority(header: Header, [dependency @ .., _weight]: [u8; 5]) -> Result<(), Reason> {
    if without_reserved_bit(dependency) == header.stream { Err(Reason::PROTOCOL_ERROR) } else { Ok(()) }
}

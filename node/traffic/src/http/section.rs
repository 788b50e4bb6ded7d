//! Heads and trailers: lines up to an empty one, in any number of pieces.
//!
//! Each line is read once, as soon as it is complete, so a slow sender costs no more than a fast one. A
//! section that arrives in one piece is not copied; otherwise the pieces are held, up to a limit, until it is
//! complete.

use std::mem;
use std::ops::Range;

use super::refusal::Fault;

/// Handles the lines of a section. They are passed without their line ends.
pub(super) trait Lines {
    /// Handles a line that is not empty.
    fn line(&mut self, line: &[u8]) -> Result<(), Fault>;
    /// Handles an empty line. Returns whether the section ends with it.
    fn empty(&mut self) -> Result<bool, Fault>;
    /// Called for a line that ends with a bare LF.
    fn bare_lf(&self) -> Result<(), Fault>;
    /// The error for a section that does not end within [`Lines::bytes_max`].
    fn too_long(&self) -> Fault;
    /// The longest section, bytes.
    fn bytes_max(&self) -> usize;
}

/// The location of a complete section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Location {
    /// The section is in the current input.
    Input(Range<usize>),
    /// The section is in [`Section::held`].
    Held,
}

/// A section that is being read.
#[derive(Debug, Default)]
pub(super) struct Section {
    held: Vec<u8>,
    /// There is no line end between the current line's start and this position.
    scanned: usize,
    /// The start of the current line.
    line: usize,
}

impl Section {
    /// The bytes of earlier inputs that are still held.
    pub(super) fn held(&self) -> &[u8] {
        &self.held
    }

    /// Whether the held bytes are more than empty lines.
    pub(super) fn has_text(&self) -> bool {
        self.held.iter().any(|byte| !matches!(byte, b'\r' | b'\n'))
    }

    /// Takes the held bytes out, and starts a new section.
    pub(super) fn take(&mut self) -> Vec<u8> {
        (self.scanned, self.line) = (0, 0);
        mem::take(&mut self.held)
    }

    /// Reads `input` from `at`. `Some`: the section is complete, and ends in the input before the returned
    /// position; call [`Section::take`] when it has been used. `None`: the section is incomplete, and all of
    /// the input is held. After an error the bytes held before are still held, but nothing of this input.
    pub(super) fn read(
        &mut self,
        input: &[u8],
        at: usize,
        lines: &mut impl Lines,
    ) -> Result<Option<(Location, usize)>, Fault> {
        let rest = &input[at..];
        if self.held.is_empty() {
            return Ok(match self.scan(rest, lines)? {
                Some(end) => Some((Location::Input(at..at + end), at + end)),
                None => {
                    self.held = rest.to_vec();
                    None
                }
            });
        }
        let mut held = mem::take(&mut self.held);
        let before = held.len();
        let more = &rest[..rest.len().min(lines.bytes_max().saturating_sub(before))];
        if held.capacity() - before < more.len() {
            // Doubles the capacity, as vectors do, but never beyond the limit of a section.
            held.reserve_exact(more.len().max(before.min(lines.bytes_max() - before)));
        }
        held.extend_from_slice(more);
        let end = self.scan(&held, lines);
        held.truncate(match end {
            Ok(Some(end)) => end,
            Ok(None) => held.len(),
            Err(_) => before,
        });
        self.held = held;
        Ok(end?.map(|end| (Location::Held, at + end - before)))
    }

    /// Reads the lines that are complete. `Some` is the end of the section.
    fn scan(&mut self, bytes: &[u8], lines: &mut impl Lines) -> Result<Option<usize>, Fault> {
        let bytes_max = lines.bytes_max();
        let bytes = &bytes[..bytes.len().min(bytes_max)];
        while let Some(found) = memchr::memchr(b'\n', &bytes[self.scanned..]) {
            let end = self.scanned + found;
            let line = match &bytes[self.line..end] {
                [line @ .., b'\r'] => line,
                line => {
                    lines.bare_lf()?;
                    line
                }
            };
            (self.scanned, self.line) = (end + 1, end + 1);
            if !line.is_empty() {
                lines.line(line)?;
            } else if lines.empty()? {
                return Ok(Some(end + 1));
            }
        }
        self.scanned = bytes.len();
        if bytes.len() == bytes_max { Err(lines.too_long()) } else { Ok(None) }
    }
}

/// The character classes of a byte (RFC 9110 section 5.6.2, RFC 9112 section 3.2).
const fn classes() -> [u8; 256] {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        let is = byte as u8;
        if is.is_ascii_alphanumeric()
            || matches!(is, b'!' | b'#'..=b'\'' | b'*' | b'+' | b'-' | b'.' | b'^'..=b'`' | b'|' | b'~')
        {
            table[byte] |= TOKEN;
        }
        if is.is_ascii_alphanumeric()
            || matches!(
                is,
                b'!' | b'$' | b'%'..=b'+' | b'-' | b'.' | b':' | b';' | b'=' | b'[' | b']' | b'_' | b'~'
            )
        {
            table[byte] |= HOST;
        }
        byte += 1;
    }
    table
}

const TOKEN: u8 = 1;
const HOST: u8 = 2;
static CLASSES: [u8; 256] = classes();

/// Whether all bytes are allowed in a method or a field's name; false when there are none.
pub(crate) fn is_token(bytes: &[u8]) -> bool {
    !bytes.is_empty() && bytes.iter().all(|byte| CLASSES[usize::from(*byte)] & TOKEN != 0)
}

/// Whether all bytes are allowed in a host with its port. Commas and user information are not.
pub(super) fn is_host(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| CLASSES[usize::from(*byte)] & HOST != 0)
}

/// Whether a line has a control character other than a tab, for example a bare CR or NUL.
pub(crate) fn has_control(bytes: &[u8]) -> bool {
    // Blocks of a fixed length without an early exit become a few vector instructions. The last block overlaps.
    let in_block = |block: &[u8]| {
        block.iter().fold(false, |found, byte| found | ((*byte < b' ') & (*byte != b'\t')) | (*byte == 0x7f))
    };
    match bytes.last_chunk::<16>() {
        Some(last) => in_block(last) || bytes.as_chunks::<16>().0.iter().any(|block| in_block(block)),
        None => in_block(bytes),
    }
}

/// Splits a field line. `None`: it has no colon, or the name before it is no token.
pub(super) fn field(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = line.iter().position(|byte| CLASSES[usize::from(*byte)] & TOKEN == 0)?;
    (end > 0 && line[end] == b':').then(|| (&line[..end], trim(&line[end + 1..])))
}

/// Removes the blanks and tabs around the text.
pub(super) fn trim(mut bytes: &[u8]) -> &[u8] {
    while let [b' ' | b'\t', rest @ ..] | [rest @ .., b' ' | b'\t'] = bytes {
        bytes = rest;
    }
    bytes
}

/// The elements of a list, trimmed; some may be empty.
pub(super) fn elements(value: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    value.split(|byte| *byte == b',').map(trim)
}

/// The fields that the filter evaluates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Name {
    Connection,
    ContentLength,
    Expect,
    Host,
    StrictTransportSecurity,
    TransferEncoding,
    Upgrade,
    XForwardedFor,
    XForwardedProto,
}

/// The byte of a header's name as servers may read it. CGI and its kin give `X-User` and `X_User` the same name
/// (`HTTP_X_USER`), and some do so for every character that is no letter or digit.
fn canonical(byte: u8) -> u8 {
    static CANONICAL: [u8; 256] = {
        let (mut table, mut byte) = ([b'-'; 256], 0_u8);
        while byte.is_ascii() {
            if byte.is_ascii_alphanumeric() {
                table[byte as usize] = byte.to_ascii_lowercase();
            }
            byte += 1;
        }
        table
    };
    CANONICAL[usize::from(byte)]
}

/// Whether a server may take two header names for the same, so that a client could forge one with the other.
pub(super) fn is_same_name(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len() && one.iter().zip(other).all(|(a, b)| canonical(*a) == canonical(*b))
}

/// Whether applications take a header for a proxy's description of the original request.
pub(super) fn is_forwarding(name: &[u8]) -> bool {
    const PREFIX: &[u8] = b"x-forwarded-";
    is_same_name(name, b"forwarded")
        || is_same_name(name, b"x-real-ip")
        || name.get(..PREFIX.len()).is_some_and(|start| is_same_name(start, PREFIX))
}

/// Finds the field by its name in any spelling, and returns whether another character stands for a hyphen.
pub(super) fn name_of(name: &[u8]) -> Option<(Name, bool)> {
    let (text, found): (&[u8], _) = match name.len() {
        4 => (b"host", Name::Host),
        6 => (b"expect", Name::Expect),
        7 => (b"upgrade", Name::Upgrade),
        10 => (b"connection", Name::Connection),
        14 => (b"content-length", Name::ContentLength),
        15 => (b"x-forwarded-for", Name::XForwardedFor),
        17 if matches!(name[0], b'x' | b'X') => (b"x-forwarded-proto", Name::XForwardedProto),
        17 => (b"transfer-encoding", Name::TransferEncoding),
        25 => (b"strict-transport-security", Name::StrictTransportSecurity),
        _ => return None,
    };
    let is_same = name.iter().zip(text).all(|(byte, wanted)| canonical(*byte) == *wanted);
    is_same.then(|| (found, name.iter().zip(text).any(|(byte, wanted)| *wanted == b'-' && *byte != b'-')))
}

/// The value of a Content-Length (RFC 9110 section 8.6): digits only, and within
/// [`LENGTH_MAX`](super::body::LENGTH_MAX).
pub(crate) fn content_length(value: &[u8]) -> Option<u64> {
    const DIGITS_MAX: usize = 19;
    if value.is_empty() || value.len() > DIGITS_MAX || !value.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let length = value.iter().fold(0, |length: u64, digit| length * 10 + u64::from(digit - b'0'));
    (length <= super::body::LENGTH_MAX).then_some(length)
}

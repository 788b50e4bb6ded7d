//! The ways in which servers read a request's path.
//!
//! A rule against `/admin` is worthless if the server takes `//admin`, `/%61dmin` or `/admin;x` for the same path. So rules
//! are matched against each [`Reading`], and a request is refused if they lead to different rules. The server still gets the
//! original bytes. Repeated slashes are merged instead, unless they hide a restricted path. Escapes, and parameters at
//! the end of a path, are refused only if one of the two rules is a guard. A segment `.` is removed, unless it is encoded.

use percent_encoding::percent_decode;

/// One way of reading a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reading {
    /// As it is. Only the bytes that cannot be sent otherwise are decoded: the space, and those beyond ASCII.
    Literal,
    /// Decoded once, up to a `#` or NUL, with `\` as `/`, without repeated slashes and without `;parameters`.
    Normalised,
    /// Like `Normalised`, but only a literal `/` ends a parameter, as in servers that remove parameters before decoding.
    ParametersFirst,
}

impl Reading {
    pub const ALL: [Self; 3] = [Self::Literal, Self::Normalised, Self::ParametersFirst];

    /// Replaces the content of `out` with this reading of `path`. It is never longer than `path`.
    pub fn read(self, path: &[u8], out: &mut Vec<u8>) {
        out.clear();
        let (mut rest, mut is_parameter) = (path, false);
        while let Some((byte, length)) = next_byte(rest, self) {
            let is_literal = length == 1;
            rest = &rest[length..];
            match byte {
                _ if self == Self::Literal => out.push(byte),
                b'#' if is_literal => break,
                _ if is_parameter && self == Self::ParametersFirst && !(is_literal && byte == b'/') => {}
                0 => break,
                b'/' | b'\\' => {
                    is_parameter = false;
                    if out.last() != Some(&b'/') {
                        out.push(b'/');
                    }
                }
                b';' if is_literal || self == Self::Normalised => is_parameter = true,
                _ if is_parameter => {}
                _ => out.push(byte),
            }
        }
    }
}

/// The first byte of a path after decoding, and its length before.
fn next_byte(path: &[u8], reading: Reading) -> Option<(u8, usize)> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).map(|digit| digit as u8);
    if let [b'%', high, low, ..] = path
        && let Some(byte) = digit(high).zip(digit(low)).map(|(high, low)| high << 4 | low)
        && (reading != Reading::Literal || byte == b' ' || !byte.is_ascii())
    {
        return Some((byte, 3));
    }
    path.first().map(|byte| (*byte, 1))
}

/// Whether all readings are the path itself, and it has no dot segment. Nearly all paths are like that.
#[must_use]
pub fn is_plain(path: &[u8]) -> bool {
    let mut previous = 0;
    !path.iter().any(|byte| {
        let follows_slash = std::mem::replace(&mut previous, *byte) == b'/';
        matches!(byte, b'%' | b'\\' | b';' | b'#' | 0) || (follows_slash && matches!(byte, b'/' | b'.'))
    })
}

/// Whether a reading has a segment `.` or `..`.
#[must_use]
pub fn has_dot_segment(reading: &[u8]) -> bool {
    reading.split(|byte| matches!(byte, b'/' | b'\\')).any(|segment| matches!(segment, b"." | b".."))
}

/// What follows the first `length` bytes of the literal reading, in the original bytes.
#[must_use]
pub fn after(path: &[u8], length: usize) -> &[u8] {
    (0..length)
        .fold(path, |rest, _| next_byte(rest, Reading::Literal).map_or(rest, |(_, used)| &rest[used..]))
}

/// Whether [`Reading::Normalised`] does nothing to a path but decode it.
pub(super) fn is_only_escaped(path: &[u8]) -> bool {
    let mut normalised = Vec::with_capacity(path.len());
    Reading::Normalised.read(path, &mut normalised);
    percent_decode(path).eq(normalised)
}

/// The length in the literal reading of the first `length` bytes of the decoded path.
pub(super) fn literal_length(path: &[u8], length: usize) -> usize {
    let mut rest = path;
    let mut total = 0;
    for _ in 0..length {
        let Some((_, used)) = next_byte(rest, Reading::Normalised) else { break };
        let is_decoded = next_byte(rest, Reading::Literal).is_some_and(|(_, literally)| literally == used);
        total += if is_decoded { 1 } else { used };
        rest = &rest[used..];
    }
    total
}

/// The path without the parameters at its end, such as `;jsessionid=1`. `None` if it has none, or a server could take
/// them for further segments.
pub(super) fn without_final_parameters(path: &[u8]) -> Option<&[u8]> {
    let (bare, parameters) = path.split_at(path.iter().position(|byte| *byte == b';')?);
    (!parameters.iter().any(|byte| matches!(byte, b'/' | b'%' | b'\\' | b'#' | 0))).then_some(bare)
}

/// The path without its segments `.` (RFC 3986 section 5.2.4), as apt sends them. `None` if it has none.
pub(super) fn without_single_dots(path: &[u8]) -> Option<Vec<u8>> {
    if !path.ends_with(b"/.") && !path.windows(3).any(|part| part == b"/./") {
        return None;
    }
    let segments: Vec<&[u8]> = path.split(|byte| *byte == b'/').filter(|segment| *segment != b".").collect();
    let mut shortened = segments.join(&b'/');
    if path.ends_with(b"/.") {
        shortened.push(b'/');
    }
    Some(shortened)
}

/// The path without repeated slashes.
pub(super) fn merge_slashes(path: &[u8]) -> Vec<u8> {
    let mut merged = path.to_vec();
    merged.dedup_by(|one, other| *one == b'/' && *other == b'/');
    merged
}

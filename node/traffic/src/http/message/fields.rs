//! The header fields of a head that has passed its parser, and the fields that concern only one connection.

use crate::http::section::{elements, name_of, trim};

/// The most headers that `Connection` may list. Each header of the message is compared with all of them.
const OPTIONS_MAX: usize = 16;

#[derive(Clone, Copy, Debug)]
pub struct Field<'a> {
    pub name: &'a [u8],
    pub value: &'a [u8],
    /// The whole line, without its end.
    line: &'a [u8],
}

impl Field<'_> {
    /// Whether the field has this name, in any case.
    #[must_use]
    pub fn is(&self, name: &str) -> bool {
        self.name.eq_ignore_ascii_case(name.as_bytes())
    }

    /// Whether the value is a list with this element, in any case.
    pub(super) fn lists(&self, element: &str) -> bool {
        elements(self.value).any(|listed| listed.eq_ignore_ascii_case(element.as_bytes()))
    }

    /// Whether the value names NTLM or Negotiate, which authenticate a connection and not a request (RFC 4559).
    pub(super) fn names_connection_scheme(&self) -> bool {
        let is_scheme =
            |start: &[u8]| start.eq_ignore_ascii_case(b"ntlm") || start.eq_ignore_ascii_case(b"nego");
        elements(self.value).any(|element| element.get(..4).is_some_and(is_scheme))
    }

    /// Whether the field concerns only one connection, whatever `Connection` lists (RFC 9110 section 7.6.1).
    pub(crate) fn is_hop_by_hop(&self) -> bool {
        match self.name.len() {
            2 => self.is("te"),
            7 => self.is("upgrade"),
            10 => self.is("connection") || self.is("keep-alive"),
            16 => self.is("proxy-connection"),
            17 => self.is("transfer-encoding"),
            _ => false,
        }
    }

    pub(in crate::http) fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.line);
        out.extend_from_slice(b"\r\n");
    }
}

/// The fields of header lines, up to the empty line if there is one.
pub fn fields(mut lines: &[u8]) -> impl Iterator<Item = Field<'_>> {
    std::iter::from_fn(move || {
        let line;
        (line, lines) = split_line(lines);
        let colon = find_near(b':', line)?;
        Some(Field { name: &line[..colon], value: trim(&line[colon + 1..]), line })
    })
}

/// The position of a byte that is expected within a few words, where a call of `memchr` costs more than it saves.
fn find_near(wanted: u8, bytes: &[u8]) -> Option<usize> {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    let (words, rest) = bytes.as_chunks();
    for (index, word) in words.iter().enumerate() {
        let differences = u64::from_le_bytes(*word) ^ (ONES * u64::from(wanted));
        // The lowest bit of the result lies in the first byte that is zero.
        let zeros = differences.wrapping_sub(ONES) & !differences & (ONES << 7);
        if zeros != 0 {
            return Some(index * 8 + zeros.trailing_zeros() as usize / 8);
        }
    }
    Some(words.len() * 8 + rest.iter().position(|byte| *byte == wanted)?)
}

/// Appends the field lines of a trailer, without those that only a head may have, and those that `removes` names.
pub fn write_trailers(lines: &[u8], removes: impl Fn(&[u8]) -> bool, out: &mut Vec<u8>) {
    for field in fields(lines) {
        if name_of(field.name).is_none() && !field.is_hop_by_hop() && !removes(field.name) {
            field.write(out);
        }
    }
}

/// The first line without its end, and the lines after it.
pub(super) fn split_line(lines: &[u8]) -> (&[u8], &[u8]) {
    let (line, rest) =
        memchr::memchr(b'\n', lines).map_or((lines, &[][..]), |end| (&lines[..end], &lines[end + 1..]));
    (line.strip_suffix(b"\r").unwrap_or(line), rest)
}

/// The elements of a `Connection` header that name a header which is not hop-by-hop anyway.
pub(super) fn listed_headers(value: &[u8]) -> impl Iterator<Item = &[u8]> {
    let is_usual = |option: &[u8]| {
        ["", "close", "keep-alive", "upgrade", "te"]
            .iter()
            .any(|usual| option.eq_ignore_ascii_case(usual.as_bytes()))
    };
    elements(value).filter(move |option| !is_usual(option))
}

/// The headers that the `Connection` headers of a message list, which are not passed on.
#[derive(Default)]
pub(super) struct ListedHeaders<'a> {
    names: [&'a [u8]; OPTIONS_MAX],
    count: usize,
}

impl<'a> ListedHeaders<'a> {
    pub(super) const MAX: usize = OPTIONS_MAX;

    pub(super) fn of(lines: &'a [u8]) -> Self {
        let mut listed = Self::default();
        let connections = fields(lines).filter(|field| field.is("connection"));
        for name in connections.flat_map(|field| listed_headers(field.value)).take(OPTIONS_MAX) {
            listed.names[listed.count] = name;
            listed.count += 1;
        }
        listed
    }

    pub(super) fn contains(&self, field: &Field<'_>) -> bool {
        self.names[..self.count].iter().any(|name| name.eq_ignore_ascii_case(field.name))
    }
}

//! Rewrites a head: unchanged byte for byte, without the lines that are dropped, and with our own lines at
//! its end.

use std::ops::Range;

use cygnet_config::model::Forwarded;

use super::output::Output;
use super::request::RequestHead;
use super::section::{Location, Name, elements, field, is_forwarding, name_of};

/// A complete head, and the output for it.
pub(super) struct Head<'a> {
    bytes: &'a [u8],
    /// The head's offset in the input; `None` if it was buffered, and has to be copied.
    input: Option<usize>,
    out: &'a mut Output,
}

impl<'a> Head<'a> {
    /// `held` is the content of the section's buffer.
    pub(super) fn new(input: &'a [u8], held: &'a [u8], location: &Location, out: &'a mut Output) -> Self {
        match location {
            Location::Input(range) => Self { bytes: &input[range.clone()], input: Some(range.start), out },
            Location::Held => Self { bytes: held, input: None, out },
        }
    }

    pub(super) fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Writes the head from `from` on, with `lines` before the empty line at its end.
    pub(super) fn with_lines(&mut self, from: usize, lines: &[&[u8]]) {
        let end = self.end();
        self.keep(from..end);
        lines.iter().for_each(|line| self.out.insert(line));
        self.keep(end..self.bytes.len());
    }

    /// Like [`Self::with_lines`], and applies `action` to each header line.
    pub(super) fn with_each<'b>(
        &mut self,
        from: usize,
        lines: &[&[u8]],
        mut action: impl FnMut(&[u8]) -> Action<'b>,
    ) {
        let end = self.end();
        let mut start = from;
        while start < end {
            let next = memchr::memchr(b'\n', &self.bytes[start..end]).map_or(end, |found| start + found + 1);
            let text = without_end(&self.bytes[start..next]);
            match action(text) {
                Action::Keep => self.keep(start..next),
                Action::Drop => {}
                Action::Extend(more) => {
                    self.keep(start..start + text.len());
                    more.iter().for_each(|bytes| self.out.insert(bytes));
                    self.keep(start + text.len()..next);
                }
            }
            start = next;
        }
        lines.iter().for_each(|line| self.out.insert(line));
        self.keep(end..self.bytes.len());
    }

    /// The start of the empty line at the end.
    fn end(&self) -> usize {
        self.bytes.len() - if self.bytes.ends_with(b"\r\n") { 2 } else { 1 }
    }

    fn keep(&mut self, range: Range<usize>) {
        match self.input {
            Some(at) => self.out.input(at + range.start..at + range.end),
            None => self.out.insert(&self.bytes[range]),
        }
    }
}

fn without_end(line: &[u8]) -> &[u8] {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    line.strip_suffix(b"\r").unwrap_or(line)
}

/// The change to a header line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action<'a> {
    Keep,
    Drop,
    /// Append these bytes to the line.
    Extend([&'a [u8]; 2]),
}

/// The lines that are added to each request of a connection.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnLines {
    /// `X-Forwarded-Proto: ...` and, after it, `X-Forwarded-For: ...`.
    bytes: Box<[u8]>,
    /// The start of the second line.
    middle: usize,
}

const FOR: &str = "X-Forwarded-For: ";
const LINE_END: &str = "\r\n";

impl OwnLines {
    pub(super) fn new(address: std::net::IpAddr, https: bool) -> Self {
        let proto = if https { "X-Forwarded-Proto: https\r\n" } else { "X-Forwarded-Proto: http\r\n" };
        let bytes = format!("{proto}{FOR}{address}{LINE_END}").into_bytes().into_boxed_slice();
        Self { bytes, middle: proto.len() }
    }

    fn proto(&self) -> &[u8] {
        &self.bytes[..self.middle]
    }

    fn client(&self) -> &[u8] {
        &self.bytes[self.middle..]
    }

    fn address(&self) -> &[u8] {
        &self.bytes[self.middle + FOR.len()..self.bytes.len() - LINE_END.len()]
    }
}

/// Writes the head of a request according to the rule. `from` is the start of its request line, or of the
/// empty lines before it that are kept.
pub(super) fn request(
    head: &mut Head<'_>,
    from: usize,
    parsed: &RequestHead,
    rule: Forwarded,
    own: &OwnLines,
) {
    let (there_for, there_proto) = (parsed.forwarded_for > 0, parsed.forwarded_proto);
    let dropped = rule == Forwarded::Replace;
    let adds = |there: bool| rule != Forwarded::Keep && (!there || dropped);
    let proto: &[u8] = if adds(there_proto) { own.proto() } else { b"" };
    let client: &[u8] = if adds(there_for) { own.client() } else { b"" };
    let touched = match rule {
        Forwarded::Keep | Forwarded::IfAbsent => false,
        Forwarded::Replace => there_for || there_proto || parsed.forwarded_alias || parsed.forwarded_other,
        Forwarded::Append => there_for || parsed.forwarded_alias,
    };
    if touched || parsed.superfluous {
        let mut editor = Editor { parsed, rule, own, lengths: 0, forwarded: 0 };
        head.with_each(from, &[proto, client], |line| editor.action(line));
    } else {
        head.with_lines(from, &[proto, client]);
    }
}

struct Editor<'a> {
    parsed: &'a RequestHead,
    rule: Forwarded,
    own: &'a OwnLines,
    /// How many Content-Length fields were read.
    lengths: u16,
    /// How many X-Forwarded-For fields were read.
    forwarded: u16,
}

impl<'a> Editor<'a> {
    fn action(&mut self, line: &[u8]) -> Action<'a> {
        let Some((name, value)) = field(line) else { return Action::Keep };
        match (name_of(name), self.rule) {
            (Some((Name::ContentLength, false)), _) if self.parsed.superfluous => {
                self.lengths += 1;
                if self.lengths > 1 { Action::Drop } else { Action::Keep }
            }
            (Some((Name::Upgrade, false)), _) if self.parsed.superfluous && carries_http(value) => {
                Action::Drop
            }
            (_, Forwarded::Replace) if is_forwarding(name) => Action::Drop,
            (Some((Name::XForwardedFor | Name::XForwardedProto, true)), Forwarded::Append) => Action::Drop,
            (Some((Name::XForwardedFor, false)), Forwarded::Append) => {
                self.forwarded += 1;
                let between: &[u8] = if value.is_empty() { b" " } else { b", " };
                if self.forwarded < self.parsed.forwarded_for {
                    Action::Keep
                } else {
                    Action::Extend([between, self.own.address()])
                }
            }
            _ => Action::Keep,
        }
    }
}

/// Whether an Upgrade header names a protocol that carries further requests: another version of HTTP, or TLS (RFC 2817).
pub(super) fn carries_http(value: &[u8]) -> bool {
    elements(value).any(|protocol| {
        let name = protocol.split(|byte| matches!(byte, b'/' | b'-')).next().unwrap_or_default();
        ["h2", "h2c", "http", "tls"].iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
    })
}

/// Writes the head of a response with `line` added, and without its Content-Length if that is to be ignored.
pub(super) fn response(head: &mut Head<'_>, drops_length: bool, line: &[u8]) {
    if drops_length {
        head.with_each(0, &[line], |line| match field(line).and_then(|(name, _)| name_of(name)) {
            Some((Name::ContentLength, false)) => Action::Drop,
            _ => Action::Keep,
        });
    } else {
        head.with_lines(0, &[line]);
    }
}

//! Turns the fields of a request into the text of HTTP/1.1 (RFC 9113 section 8). HTTP/3 has the same rules.
//!
//! Only fields that become exactly one line get through. All other checks are left to the parser of HTTP/1.1, unless the
//! text cannot show the fault.

use std::ops::Range;

use crate::http::{Fault, append_line, content_length, has_control, is_token};
use crate::http2::hpack::{Mark, field_size};
use crate::http2::{CHUNKED, EMPTY};

/// Above the limit of HTTP/1.1, whose parser responds with 431.
pub(crate) const TRAILER_MAX: usize = 16 * 1024;
/// The largest header list, bytes, as in HTTP/1.1.
pub(crate) const HEAD_MAX: usize = 128 * 1024;

/// Why a request is malformed (section 8.1.1). Its stream is reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Malformed {
    Name,
    Value,
    ConnectionField,
    PseudoField,
    Length,
    Trailer,
}

impl Malformed {
    pub(crate) fn reason(self) -> &'static str {
        match self {
            Self::Name => "a header name is invalid, or not in lower case",
            Self::Value => "a control character in a header field",
            Self::ConnectionField => {
                "a multiplexed request has a header of HTTP/1 connections, such as Connection"
            }
            Self::PseudoField => "a pseudo-header is missing, repeated, out of order or invalid",
            Self::Length => "Content-Length is invalid, or differs from the length of the body",
            Self::Trailer => "a trailer is too long, or does not end its stream",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pseudo {
    Method,
    Scheme,
    Authority,
    Path,
}

/// The meaning of a field, whatever its neighbours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    Pseudo(Pseudo),
    Host,
    Cookie,
    ContentLength,
    Other,
    /// The value begins or ends with white space, which the text would lose.
    Padded,
    Malformed(Malformed),
}

impl Mark for Class {
    fn of(name: &[u8], value: &[u8]) -> Self {
        let is_word = || !value.is_empty() && value.iter().all(|byte| *byte > b' ' && *byte != 0x7f);
        match name {
            b":method" if is_token(value) => Self::Pseudo(Pseudo::Method),
            b":scheme" if is_scheme(value) => Self::Pseudo(Pseudo::Scheme),
            b":authority" if is_word() => Self::Pseudo(Pseudo::Authority),
            b":path" if is_word() => Self::Pseudo(Pseudo::Path),
            [b':', ..] => Self::Malformed(Malformed::PseudoField),
            b"connection" | b"keep-alive" | b"proxy-connection" | b"transfer-encoding" | b"upgrade" => {
                Self::Malformed(Malformed::ConnectionField)
            }
            b"te" if !value.eq_ignore_ascii_case(b"trailers") => Self::Malformed(Malformed::ConnectionField),
            _ if !is_token(name) || name.iter().any(u8::is_ascii_uppercase) => {
                Self::Malformed(Malformed::Name)
            }
            _ if has_control(value) => Self::Malformed(Malformed::Value),
            b"content-length" => Self::ContentLength,
            _ if value.trim_ascii().len() < value.len() => Self::Padded,
            b"host" => Self::Host,
            b"cookie" => Self::Cookie,
            _ => Self::Other,
        }
    }
}

/// RFC 3986 section 3.1.
fn is_scheme(value: &[u8]) -> bool {
    value.first().is_some_and(u8::is_ascii_alphabetic)
        && value.iter().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.'))
}

/// The properties of a head that is not malformed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Head {
    pub(crate) content_length: Option<u64>,
    pub(crate) fault: Option<Fault>,
}

pub(crate) struct HeadWriter<'a> {
    text: &'a mut Vec<u8>,
    /// The values of the pseudo-headers, and then the joined cookies.
    values: &'a mut Vec<u8>,
    /// Ranges of `values`, indexed by [`Pseudo`]; empty for a field that is missing.
    pseudo: [Range<usize>; 4],
    cookies_at: Option<usize>,
    has_request_line: bool,
    size: usize,
    head: Head,
    malformed: Option<Malformed>,
}

impl<'a> HeadWriter<'a> {
    /// Appends to `text`.
    pub(crate) fn new(text: &'a mut Vec<u8>, scratch: &'a mut Vec<u8>) -> Self {
        scratch.clear();
        Self {
            text,
            values: scratch,
            pseudo: Default::default(),
            cookies_at: None,
            has_request_line: false,
            size: 0,
            head: Head::default(),
            malformed: None,
        }
    }

    pub(crate) fn field(&mut self, name: &[u8], value: &[u8], class: Class) {
        self.size += field_size(name, value);
        if self.size > HEAD_MAX {
            return;
        }
        if !self.has_request_line && !matches!(class, Class::Pseudo(_)) {
            self.write_request_line();
        }
        match class {
            Class::Other => append_line(name, value, self.text),
            Class::Pseudo(pseudo) if self.has_request_line || !self.value(pseudo).is_empty() => {
                self.malformed = Some(Malformed::PseudoField);
            }
            Class::Pseudo(pseudo) => {
                self.pseudo[pseudo as usize] = self.values.len()..self.values.len() + value.len();
                self.values.extend_from_slice(value);
            }
            Class::Host => match self.value(Pseudo::Authority) {
                b"" => append_line(name, value, self.text),
                authority if authority.eq_ignore_ascii_case(value) => {}
                _ => self.refuse(400, "Host differs from :authority"),
            },
            Class::Cookie => {
                match self.cookies_at {
                    Some(_) => self.values.extend_from_slice(b"; "),
                    None => self.cookies_at = Some(self.values.len()),
                }
                self.values.extend_from_slice(value);
            }
            Class::ContentLength => match content_length(value) {
                Some(length) if length == *self.head.content_length.get_or_insert(length) => {
                    append_line(name, value, self.text);
                }
                _ => self.malformed = Some(Malformed::Length),
            },
            Class::Padded => self.refuse(400, "a header value begins or ends with a space"),
            Class::Malformed(malformed) => self.malformed = Some(malformed),
        }
    }

    /// Whether a body follows the fields so far, for a stream that has neither ended nor brought data yet. `None`: only
    /// that can tell. A GET whose end is merely late must not reach the server as a chunked one.
    pub(crate) fn expects_body(&self) -> Option<bool> {
        let usually_has_one = matches!(self.value(Pseudo::Method), b"POST" | b"PUT" | b"PATCH" | b"CONNECT");
        match self.head.content_length {
            Some(length) => Some(length > 0),
            None => (usually_has_one || self.malformed.is_some()).then_some(true),
        }
    }

    pub(crate) fn finish(mut self, has_body: bool) -> Result<Head, Malformed> {
        if !self.has_request_line {
            self.write_request_line();
        }
        if let Some(start) = self.cookies_at {
            append_line(b"cookie", &self.values[start..], self.text);
        }
        match (self.head.content_length, has_body) {
            (Some(1..), false) => return Err(Malformed::Length),
            (None, true) => self.text.extend_from_slice(CHUNKED),
            // Some servers respond with 411 otherwise.
            (None, false) if matches!(self.value(Pseudo::Method), b"POST" | b"PUT" | b"PATCH") => {
                self.text.extend_from_slice(EMPTY);
            }
            _ => {}
        }
        self.text.extend_from_slice(b"\r\n");
        if let Some(malformed) = self.malformed {
            return Err(malformed);
        }
        match [Pseudo::Method, Pseudo::Scheme, Pseudo::Path].map(|pseudo| self.value(pseudo)) {
            _ if self.size > HEAD_MAX => self.refuse(431, "the request headers are too long"),
            [b"CONNECT", b"", b""] => self.refuse(501, "CONNECT is supported only over HTTP/1.1"),
            [b"CONNECT" | b"", ..] | [_, b"", _] | [.., b""] => return Err(Malformed::PseudoField),
            [.., [b'/', ..]] | [b"OPTIONS", _, b"*"] => {}
            _ => self.refuse(400, "invalid :path"),
        }
        Ok(self.head)
    }

    fn value(&self, pseudo: Pseudo) -> &[u8] {
        &self.values[self.pseudo[pseudo as usize].clone()]
    }

    fn refuse(&mut self, status: u16, reason: &'static str) {
        self.head.fault = Some(Fault { status, reason });
    }

    fn write_request_line(&mut self) {
        self.has_request_line = true;
        let [method, _, authority, path] = self.pseudo.clone().map(|range| &self.values[range]);
        self.text.extend_from_slice(method);
        self.text.push(b' ');
        // A fragment is no part of a target.
        self.text.extend_from_slice(&path[..memchr::memchr(b'#', path).unwrap_or(path.len())]);
        self.text.extend_from_slice(b" HTTP/1.1\r\n");
        if !authority.is_empty() {
            append_line(b"host", authority, self.text);
        }
    }
}

/// Turns the fields of a trailer into lines.
#[derive(Default)]
pub(crate) struct TrailerWriter {
    lines: Vec<u8>,
    malformed: Option<Malformed>,
}

impl TrailerWriter {
    pub(crate) fn field(&mut self, name: &[u8], value: &[u8], class: Class) {
        match class {
            Class::Malformed(malformed) => self.malformed = Some(malformed),
            Class::Pseudo(_) => self.malformed = Some(Malformed::PseudoField),
            _ if self.lines.len() + name.len() + value.len() > TRAILER_MAX => {
                self.malformed = Some(Malformed::Trailer);
            }
            _ => append_line(name, value, &mut self.lines),
        }
    }

    pub(crate) fn finish(self) -> Result<Vec<u8>, Malformed> {
        self.malformed.map_or(Ok(self.lines), Err)
    }
}

/// The status and the field lines of a response. Multiplexed connections have no status 101 (RFC 9113 section 8.6).
pub(crate) fn split_response(text: &[u8]) -> Option<([u8; 3], &[u8])> {
    let (status, rest) = text.strip_prefix(b"HTTP/1.1 ")?.split_first_chunk()?;
    let lines = &rest[memchr::memchr(b'\n', rest)? + 1..];
    (status != b"101").then_some((*status, lines))
}

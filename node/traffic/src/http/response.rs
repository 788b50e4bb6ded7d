//! Reads the head of a response, and determines its meaning together with the request (RFC 9112 section 6.3).

use super::body::Body;
use super::edit::carries_http;
use super::pending::Kind;
use super::refusal::{Fault, bad_response};
use super::section::{Lines, Name, content_length, elements, field, has_control, name_of};

/// The longest head of a response, bytes: cookies and security policies are long.
pub(super) const RESPONSE_HEAD_MAX: usize = 64 * 1024;
/// The most field lines of a head.
pub(super) const FIELDS_MAX: u16 = 256;

/// The state of a response head, from the lines read so far.
#[derive(Debug, Default)]
pub(super) struct ResponseHead {
    pub(super) status: u16,
    old: bool,
    fields: u16,
    length: Option<u64>,
    coded: Option<Coded>,
    /// Whether the server has sent its own Strict-Transport-Security.
    pub(super) hsts: bool,
}

/// The last transfer coding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Coded {
    Chunked,
    Other,
}

/// The part of the message that follows a complete head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Meaning {
    /// Another head for the same request.
    Interim,
    /// Another protocol, in both directions.
    Tunnel,
    /// The next response: this one has no body.
    Complete,
    Body(Body),
}

impl ResponseHead {
    /// Checks the complete head of a response to a request of this kind.
    pub(super) fn finish(&self, kind: Kind) -> Result<Meaning, Fault> {
        Ok(match (self.status, kind) {
            (101, Kind::Upgrade) | (200..=299, Kind::Connect) => Meaning::Tunnel,
            (101, _) => return Err(bad_response("the server switches protocols without an Upgrade request")),
            (100..=199, _) => Meaning::Interim,
            (204 | 304, _) | (_, Kind::Head) => Meaning::Complete,
            _ if self.old && self.coded.is_some() => {
                return Err(bad_response("the server sends Transfer-Encoding in HTTP/1.0"));
            }
            _ => match (self.coded, self.length) {
                (Some(Coded::Chunked), _) => Meaning::Body(Body::chunked(true)),
                (Some(Coded::Other), _) | (None, None) => Meaning::Body(Body::UntilClose),
                (None, Some(0)) => Meaning::Complete,
                (None, Some(length)) => Meaning::Body(Body::Length(length)),
            },
        })
    }

    /// Whether the Content-Length is overridden and has to be removed (RFC 9112 section 6.3, rule 3).
    pub(super) fn drops_length(&self) -> bool {
        self.coded.is_some() && self.length.is_some()
    }

    fn status_line(&mut self, line: &[u8]) -> Result<(), Fault> {
        let fault = bad_response("the server's response is not HTTP/1");
        let (version, rest) = line.split_at_checked(9).ok_or(fault)?;
        self.old = match version {
            b"HTTP/1.1 " => false,
            b"HTTP/1.0 " => true,
            _ => return Err(fault),
        };
        let (status, reason) = rest.split_at_checked(3).ok_or(fault)?;
        if !status.iter().all(u8::is_ascii_digit) || !matches!(reason, [] | [b' ', ..]) || has_control(reason)
        {
            return Err(fault);
        }
        self.status = status.iter().fold(0, |value, digit| value * 10 + u16::from(digit - b'0'));
        if self.status < 100 { Err(fault) } else { Ok(()) }
    }

    fn field(&mut self, line: &[u8]) -> Result<(), Fault> {
        self.fields += 1;
        if self.fields > FIELDS_MAX {
            return Err(bad_response("the server sends too many header fields"));
        }
        if matches!(line[0], b' ' | b'\t') {
            return Err(bad_response("the server sends a folded line"));
        }
        let Some((name, value)) = field(line) else {
            return Err(bad_response("the server sends an invalid header name"));
        };
        if has_control(line) {
            return Err(bad_response("the server sends a control character in a header field"));
        }
        match name_of(name) {
            Some((Name::ContentLength, false)) => {
                let length = content_length(value)
                    .filter(|length| self.length.is_none_or(|other| other == *length))
                    .ok_or(bad_response("the server sends an invalid or duplicate Content-Length"))?;
                self.length = Some(length);
            }
            Some((Name::TransferEncoding, false)) => self.transfer_encoding(value)?,
            Some((Name::StrictTransportSecurity, false)) => self.hsts = true,
            // The server may have read more into the request's Upgrade than we did.
            Some((Name::Upgrade, false)) if self.status == 101 && carries_http(value) => {
                return Err(bad_response(
                    "the server switches to a protocol that carries unchecked requests",
                ));
            }
            _ => {}
        }
        Ok(())
    }

    fn transfer_encoding(&mut self, value: &[u8]) -> Result<(), Fault> {
        for coding in elements(value) {
            if self.coded == Some(Coded::Chunked) {
                return Err(bad_response("the server sends a transfer coding after chunked"));
            }
            let chunked = coding.eq_ignore_ascii_case(b"chunked");
            self.coded = Some(if chunked { Coded::Chunked } else { Coded::Other });
        }
        Ok(())
    }
}

impl Lines for ResponseHead {
    fn line(&mut self, line: &[u8]) -> Result<(), Fault> {
        if self.status == 0 { self.status_line(line) } else { self.field(line) }
    }

    fn empty(&mut self) -> Result<bool, Fault> {
        if self.status == 0 {
            Err(bad_response("the server sends an empty line instead of a response"))
        } else {
            Ok(true)
        }
    }

    /// Accepted: servers are trusted more than clients.
    fn bare_lf(&self) -> Result<(), Fault> {
        Ok(())
    }

    fn too_long(&self) -> Fault {
        bad_response("the server's response headers are too long")
    }

    fn bytes_max(&self) -> usize {
        RESPONSE_HEAD_MAX
    }
}

/// The index of a status's class, from 0 for 1xx to 4 for 5xx. Clients treat a higher status as 5xx (RFC 9110 section
/// 15).
#[must_use]
pub fn status_class(status: u16) -> usize {
    usize::from(status / 100).clamp(1, 5) - 1
}

/// Whether a response can begin with these bytes.
pub(super) fn could_begin(bytes: &[u8]) -> bool {
    bytes.iter().zip(b"HTTP/1.").all(|(byte, wanted)| byte == wanted)
}

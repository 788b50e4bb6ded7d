//! Removes the framing of a body, and adds it again (RFC 9112 sections 6 and 7).

use std::io::Write;

use super::Part;
use crate::http::body::{Body, Next};
use crate::http::refusal::Fault;
use crate::http::request::Trailer;
use crate::http::section::{Location, Section};

/// The length of a body, as far as its head states it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BodyLength {
    /// The message has no body, or an empty one.
    #[default]
    None,
    Known(u64),
    /// The body is chunked, or ends with its connection or stream.
    Unknown,
}

impl BodyLength {
    pub(super) fn of(body: Option<Body>) -> Self {
        match body {
            None => Self::None,
            Some(Body::Length(length)) => Self::Known(length),
            Some(Body::Chunked(_) | Body::UntilClose) => Self::Unknown,
        }
    }
}

/// Reads one body of HTTP/1, in any number of pieces.
#[derive(Debug)]
pub struct BodyDecoder {
    body: Body,
    /// Set after the last chunk.
    section: Option<Section>,
    trailer: Trailer,
}

impl BodyDecoder {
    /// The decoder for a request's body, if it has one.
    #[must_use]
    pub fn of_request(length: BodyLength) -> Option<Self> {
        let body = match length {
            BodyLength::None => return None,
            BodyLength::Known(length) => Body::Length(length),
            BodyLength::Unknown => Body::chunked(false),
        };
        Some(Self::new(body, true))
    }

    pub(super) fn new(body: Body, strict: bool) -> Self {
        Self { body, section: None, trailer: Trailer { strict, fields: 0 } }
    }

    pub(super) fn ends_with_connection(&self) -> bool {
        self.body == Body::UntilClose
    }

    pub(crate) fn known_rest(&self) -> Option<u64> {
        if let Body::Length(rest) = self.body { Some(rest) } else { None }
    }

    /// Returns whether the body is complete.
    pub(crate) fn skip(&mut self, count: u64) -> bool {
        self.body.passed(count) == Next::End
    }

    /// Delivers the data and the end in `input` from `at` on, and advances `at`. Returns whether the body is complete.
    ///
    /// # Errors
    /// The chunks or the trailer are malformed.
    pub fn decode(
        &mut self,
        input: &[u8],
        at: &mut usize,
        deliver: &mut dyn FnMut(Part<'_>),
    ) -> Result<bool, Fault> {
        while *at < input.len() {
            if let Some(section) = &mut self.section {
                let Some((location, end)) = section.read(input, *at, &mut self.trailer)? else { break };
                let lines = match location {
                    Location::Input(range) => &input[range],
                    Location::Held => section.held(),
                };
                deliver(Part::End(lines.strip_suffix(b"\r\n").unwrap_or(lines)));
                *at = end;
                return Ok(true);
            }
            let data = usize::try_from(self.body.data()).unwrap_or(usize::MAX).min(input.len() - *at);
            let next = if data > 0 {
                deliver(Part::Data(&input[*at..*at + data]));
                self.body.passed(data as u64)
            } else {
                self.body.scan(&input[*at..=*at]).1?
            };
            *at += data.max(1);
            match next {
                Next::More => {}
                Next::Trailer => self.section = Some(Section::default()),
                Next::End => {
                    deliver(Part::End(b""));
                    return Ok(true);
                }
            }
        }
        *at = input.len();
        Ok(false)
    }
}

/// Checks the field lines of a request's trailer that did not come in chunks.
///
/// # Errors
/// The trailer would be refused after a chunked body.
pub fn check_trailers(lines: &[u8]) -> Result<(), Fault> {
    let mut trailer = Trailer { strict: true, fields: 0 };
    Section::default().read(&[lines, b"\r\n"].concat(), 0, &mut trailer).map(drop)
}

/// Appends `data` as a chunk. Empty data is skipped, because an empty chunk ends the body.
pub fn write_chunk(data: &[u8], out: &mut Vec<u8>) {
    if !data.is_empty() {
        // Writing to memory cannot fail.
        let _ = write!(out, "{:x}\r\n", data.len());
        out.extend_from_slice(data);
        out.extend_from_slice(b"\r\n");
    }
}

/// Appends the end of a chunked body, with the trailer's field lines.
pub fn write_last_chunk(trailers: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(b"0\r\n");
    out.extend_from_slice(trailers);
    out.extend_from_slice(b"\r\n");
}

//! Reads a server's response, and writes its head for a client.

use std::time::Duration;

use super::Part;
use super::body::{BodyDecoder, BodyLength};
use super::fields::{ListedHeaders, fields, listed_headers, split_line};
use super::request::RequestFacts;
use crate::http::body::Body;
use crate::http::lines;
use crate::http::pending::Kind;
use crate::http::refusal::{Fault, bad_response};
use crate::http::response::{Meaning, ResponseHead, could_begin};
use crate::http::section::{Location, Section, content_length, elements};

/// A header by which a server asks its proxy to send a file as the body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileHeader {
    /// Its value is the path of a URL.
    AccelRedirect,
    /// Its value is the path of a file.
    Sendfile,
}

impl FileHeader {
    const ALL: [Self; 2] = [Self::AccelRedirect, Self::Sendfile];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::AccelRedirect => "X-Accel-Redirect",
            Self::Sendfile => "X-Sendfile",
        }
    }

    #[must_use]
    pub fn has_name(name: &[u8]) -> bool {
        Self::ALL.iter().any(|header| name.eq_ignore_ascii_case(header.name().as_bytes()))
    }
}

/// The properties of a response that decide how it is forwarded, and what becomes of its connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResponseFacts {
    pub status: u16,
    /// Unknown after status 101, where the other protocol's bytes follow.
    pub body: BodyLength,
    /// Whether the server takes another request on this connection.
    pub keep_alive: bool,
    /// How long the server keeps an idle connection, by its `Keep-Alive` header.
    pub idle_timeout: Option<Duration>,
    /// Whether the response offers or continues NTLM or Negotiate.
    pub authenticates_connection: bool,
    has_file_header: bool,
    lists_headers: bool,
    drops_length: bool,
}

impl ResponseFacts {
    /// Whether another response to the same request follows.
    #[must_use]
    pub fn is_interim(&self) -> bool {
        self.status < 200 && !self.is_upgrade()
    }

    #[must_use]
    pub fn is_upgrade(&self) -> bool {
        self.status == 101
    }

    /// Whether the client is to continue NTLM or Negotiate on this connection.
    #[must_use]
    pub fn is_challenge(&self) -> bool {
        self.authenticates_connection && self.keep_alive && matches!(self.status, 401 | 407)
    }
}

/// A response's head that has passed all checks, from its status line to its empty line.
#[derive(Clone, Copy, Debug)]
pub struct ParsedResponse<'a> {
    head: &'a [u8],
    pub facts: ResponseFacts,
}

impl<'a> ParsedResponse<'a> {
    /// Checks the complete head of a response to `request`.
    ///
    /// # Errors
    /// The response is invalid.
    pub fn parse(head: &'a [u8], request: &RequestFacts) -> Result<Self, Fault> {
        let mut parsed = ResponseHead::default();
        match Section::default().read(head, 0, &mut parsed)? {
            Some((_, end)) if end == head.len() => Ok(Self::new(head, &parsed, request)?.0),
            _ => Err(bad_response("the server's response head is malformed")),
        }
    }

    /// Also returns the framing of the body.
    fn new(
        head: &'a [u8],
        parsed: &ResponseHead,
        request: &RequestFacts,
    ) -> Result<(Self, Option<Body>), Fault> {
        let kind = match request {
            RequestFacts { is_head: true, .. } => Kind::Head,
            RequestFacts { is_upgrade: true, .. } => Kind::Upgrade,
            _ => Kind::Plain,
        };
        let body = match parsed.finish(kind)? {
            Meaning::Body(body) => Some(body),
            Meaning::Tunnel => Some(Body::UntilClose),
            Meaning::Interim | Meaning::Complete => None,
        };
        let (line, lines) = split_line(head);
        let mut facts = ResponseFacts {
            status: parsed.status,
            body: BodyLength::of(body),
            drops_length: parsed.drops_length() || matches!(parsed.status, 100..=199 | 204),
            ..ResponseFacts::default()
        };
        // A server that frames a response in two ways may disagree with us on where it ends.
        let mut closes = body == Some(Body::UntilClose) || parsed.drops_length();
        let mut persists = line.starts_with(b"HTTP/1.1");
        for field in fields(lines) {
            match field.name.len() {
                10 if field.is("connection") => {
                    closes |= field.lists("close");
                    persists = persists || field.lists("keep-alive");
                    facts.lists_headers |= listed_headers(field.value).next().is_some();
                }
                10 if field.is("keep-alive") => facts.idle_timeout = idle_timeout(field.value),
                10 | 16 if FileHeader::has_name(field.name) => facts.has_file_header = true,
                16 | 18 if field.is("www-authenticate") || field.is("proxy-authenticate") => {
                    facts.authenticates_connection |= field.names_connection_scheme();
                }
                17 if field.is("transfer-encoding") && !field.value.eq_ignore_ascii_case(b"chunked") => {
                    return Err(bad_response("the server uses a transfer coding other than chunked"));
                }
                _ => {}
            }
        }
        facts.keep_alive = persists && !closes;
        Ok((Self { head, facts }, body))
    }

    /// The header lines as the server has sent them.
    #[must_use]
    pub fn lines(&self) -> &'a [u8] {
        split_line(self.head).1
    }

    /// The first header that names a file, and for which `is_exempt` returns false, with its value.
    pub fn file_header(&self, is_exempt: impl Fn(&[u8]) -> bool) -> Option<(FileHeader, &'a [u8])> {
        if !self.facts.has_file_header {
            return None;
        }
        FileHeader::ALL.into_iter().find_map(|header| {
            let name = header.name().as_bytes();
            let file = lines::values(self.lines(), name).find(|file| !file.is_empty())?;
            (!is_exempt(name)).then_some((header, file))
        })
    }

    /// Appends the status line and the header lines for a client, without the empty line. Headers that concern only
    /// the server's connection are dropped, and so are those for whose name `keeps` returns false.
    pub fn write(&self, mut keeps: impl FnMut(&[u8]) -> bool, out: &mut Vec<u8>) {
        let (line, lines) = split_line(self.head);
        out.extend_from_slice(b"HTTP/1.1");
        out.extend_from_slice(&line["HTTP/1.x".len()..]);
        // The space after the status is required, also without a reason phrase.
        out.extend_from_slice(if line.len() == "HTTP/1.x 200".len() { b" \r\n" } else { b"\r\n" });
        let listed = self.facts.lists_headers.then(|| ListedHeaders::of(lines));
        let mut skips_length = self.facts.drops_length;
        for field in fields(lines) {
            let is_kept = if field.is("content-length") {
                !std::mem::replace(&mut skips_length, true)
            } else if field.is_hop_by_hop() {
                field.is("upgrade") && matches!(self.facts.status, 101 | 426)
            } else {
                !listed.as_ref().is_some_and(|listed| listed.contains(&field)) && keeps(field.name)
            };
            if is_kept {
                field.write(out);
            }
        }
    }
}

/// The `timeout` parameter of a `Keep-Alive` header.
fn idle_timeout(value: &[u8]) -> Option<Duration> {
    elements(value).find_map(|parameter| {
        let (name, seconds) = parameter.split_at_checked("timeout=".len())?;
        name.eq_ignore_ascii_case(b"timeout=").then(|| content_length(seconds))?.map(Duration::from_secs)
    })
}

/// Reads the response to one request from an HTTP/1 connection, in any number of pieces.
#[derive(Debug, Default)]
pub struct ResponseReader {
    section: Section,
    head: ResponseHead,
    /// Set once the final head is complete.
    facts: Option<ResponseFacts>,
    body: Option<BodyDecoder>,
}

impl ResponseReader {
    /// Delivers the parts in `input`. Returns how many of its bytes belong to the response.
    ///
    /// # Errors
    /// The response is invalid.
    pub fn read(
        &mut self,
        input: &[u8],
        request: &RequestFacts,
        deliver: &mut dyn FnMut(Part<'_>),
    ) -> Result<usize, Fault> {
        let mut at = 0;
        while at < input.len() && self.facts.is_none() {
            self.read_head(input, &mut at, request, deliver)?;
        }
        if let Some(body) = &mut self.body
            && body.decode(input, &mut at, deliver)?
        {
            self.body = None;
        }
        Ok(at)
    }

    /// The bytes that remain of a body with a `Content-Length`.
    #[must_use]
    pub fn known_rest(&self) -> Option<u64> {
        self.body.as_ref()?.known_rest()
    }

    /// Records that `count` bytes of [`Self::known_rest`] have passed unread.
    pub fn skip(&mut self, count: u64) {
        self.body.take_if(|body| body.skip(count));
    }

    /// Handles an orderly end of the connection, which completes a body without a length.
    pub fn read_end(&mut self, deliver: &mut dyn FnMut(Part<'_>)) {
        if self.body.take_if(|body| body.ends_with_connection()).is_some() {
            deliver(Part::End(b""));
        }
    }

    /// The facts of the final head, once it is complete.
    #[must_use]
    pub fn facts(&self) -> Option<&ResponseFacts> {
        self.facts.as_ref()
    }

    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.facts.is_some() && self.body.is_none()
    }

    fn read_head(
        &mut self,
        input: &[u8],
        at: &mut usize,
        request: &RequestFacts,
        deliver: &mut dyn FnMut(Part<'_>),
    ) -> Result<(), Fault> {
        if self.section.held().is_empty() && !could_begin(&input[*at..]) {
            return Err(bad_response("the server's response is not HTTP/1"));
        }
        let Some((location, end)) = self.section.read(input, *at, &mut self.head)? else {
            *at = input.len();
            return Ok(());
        };
        *at = end;
        let bytes = match location {
            Location::Input(range) => &input[range],
            Location::Held => self.section.held(),
        };
        let (response, body) = ParsedResponse::new(bytes, &self.head, request)?;
        deliver(Part::Head(response));
        if !response.facts.is_interim() {
            self.facts = Some(response.facts);
            self.body = body.map(|body| BodyDecoder::new(body, false));
            if body.is_none() {
                deliver(Part::End(b""));
            }
        }
        self.section.take();
        self.head = ResponseHead::default();
        Ok(())
    }
}

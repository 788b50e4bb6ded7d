//! Responses that redirect a client to the same host and target over HTTPS (RFC 9110 section 15.4). No server
//! is involved, but requests are checked as strictly as if one were.

use super::date::write_date;
use super::exchange::Exchanges;
use super::filter::check_beginning;
use super::pending::Kind;
use super::refusal::{Fault, Refusal, bad};
use super::request::{RequestHead, hosts_agree};
use super::section::{Location, Section, elements, field};

/// Reads the requests of one connection, in any number of pieces. It holds at most one head, and only while
/// that is incomplete.
#[derive(Debug)]
pub struct Redirects {
    section: Section,
    head: RequestHead,
    /// The requests to be logged, or `None` if the service has no log.
    pub exchanges: Option<Box<Exchanges>>,
    /// The refusal that has ended the connection.
    pub refusal: Option<Refusal>,
    /// The time for `Date`, in seconds since 1970.
    pub unix: u32,
}

impl Default for Redirects {
    fn default() -> Self {
        Self {
            section: Section::default(),
            head: RequestHead::new(true),
            exchanges: None,
            refusal: None,
            unix: 0,
        }
    }
}

/// The parts of a request that the response needs.
struct Request<'a> {
    method: &'a [u8],
    /// Path and query.
    target: &'a [u8],
    /// The request's host, without its port.
    host: &'a [u8],
    /// Whether the connection ends after this response: the client has requested that, or its next bytes are
    /// a body.
    is_last: bool,
}

impl Redirects {
    /// Parses bytes of the client, and appends the responses to `out`. Returns false if the connection ends
    /// after them.
    pub fn respond(&mut self, input: &[u8], out: &mut Vec<u8>) -> bool {
        let mut at = 0;
        while at < input.len() {
            match self.next(input, &mut at, out) {
                Ok(true) => {}
                Ok(false) => return false,
                Err(fault) => {
                    let refusal = self.refusal.insert(Refusal::new(fault, true).dated(self.unix));
                    out.extend_from_slice(&refusal.response);
                    return false;
                }
            }
        }
        true
    }

    /// The number of bytes in an incomplete head.
    #[must_use]
    pub fn held(&self) -> usize {
        self.section.held().len()
    }

    /// Whether the head of a request has begun, and is incomplete.
    #[must_use]
    pub fn is_within_head(&self) -> bool {
        self.section.has_text()
    }

    fn next(&mut self, input: &[u8], at: &mut usize, out: &mut Vec<u8>) -> Result<bool, Fault> {
        check_beginning(self.section.held(), &input[*at..], true)?;
        let Some((location, next)) = self.section.read(input, *at, &mut self.head)? else {
            *at = input.len();
            return Ok(true);
        };
        *at = next;
        let bytes = match &location {
            Location::Input(range) => &input[range.clone()],
            Location::Held => self.section.held(),
        };
        let meaning = self.head.finish()?;
        if meaning.kind == Kind::Connect {
            return Err(bad("a tunnel cannot be redirected"));
        }
        if meaning.absolute && !hosts_agree(bytes) {
            return Err(bad("the request target and the Host header do not match"));
        }
        let mut request = Request::read(&bytes[self.head.leading_bytes()..])?;
        request.is_last |= meaning.body.is_some();
        let before = out.len();
        request.redirect(self.unix, out);
        if let Some(exchanges) = &mut self.exchanges {
            exchanges.on_request_head(&bytes[self.head.leading_bytes()..]);
            exchanges.on_request_bytes(bytes.len());
            exchanges.on_response_head(status_for(request.method));
            exchanges.on_response_bytes(out.len() - before);
            exchanges.on_response_end();
        }
        let goes_on = !request.is_last;
        self.section.take();
        self.head = RequestHead::new(true);
        Ok(goes_on)
    }
}

impl<'a> Request<'a> {
    /// Reads a head that has passed all checks.
    fn read(head: &'a [u8]) -> Result<Self, Fault> {
        let mut lines =
            head.split(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line));
        let mut words = lines.next().unwrap_or_default().split(|byte| *byte == b' ');
        let (method, target) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        let mut is_last = words.next() != Some(b"HTTP/1.1");
        let mut host = None;
        for (name, value) in lines.filter_map(field) {
            if name.eq_ignore_ascii_case(b"host") {
                host = Some(value);
            } else if name.eq_ignore_ascii_case(b"connection") {
                is_last |= elements(value).any(|option| option.eq_ignore_ascii_case(b"close"));
            }
        }
        let host = host.and_then(without_port).ok_or(bad("cannot redirect without a valid Host header"))?;
        Ok(Self { method, target: path(target)?, host, is_last })
    }

    fn redirect(&self, unix: u32, out: &mut Vec<u8>) {
        let status: &[u8] = match status_for(self.method) {
            301 => b"HTTP/1.1 301 Moved Permanently\r\nLocation: https://",
            _ => b"HTTP/1.1 308 Permanent Redirect\r\nLocation: https://",
        };
        let end: &[u8] = if self.is_last { b"Connection: close\r\n\r\n" } else { b"\r\n" };
        let parts = [status, self.host, self.target, b"\r\nContent-Length: 0\r\n"];
        parts.into_iter().for_each(|part| out.extend_from_slice(part));
        write_date(unix, out);
        out.extend_from_slice(end);
    }
}

/// The status of a permanent redirect after which a GET stays a GET, and any other method stays what it is.
pub(super) fn status_for(method: &[u8]) -> u16 {
    if matches!(method, b"GET" | b"HEAD") { 301 } else { 308 }
}

/// Path and query of a target in any form (RFC 9112 section 3.2).
fn path(target: &[u8]) -> Result<&[u8], Fault> {
    if target.starts_with(b"/") {
        return Ok(target);
    }
    if target == b"*" {
        return Ok(b"");
    }
    let authority =
        memchr::memmem::find(target, b"://").ok_or(bad("the request target cannot be redirected"))? + 3;
    let length = target[authority..].iter().position(|byte| matches!(byte, b'/' | b'?'));
    Ok(length.map_or(b"", |length| &target[authority + length..]))
}

/// The host of a `Host` field, if it is a valid name or address, with a valid port or none.
fn without_port(value: &[u8]) -> Option<&[u8]> {
    let end = match value.strip_prefix(b"[") {
        Some(v6) => memchr::memchr(b']', v6)? + 2,
        None => memchr::memchr(b':', value).unwrap_or(value.len()),
    };
    let (host, port) = value.split_at(end);
    let is_v6 =
        |text: &[u8]| std::str::from_utf8(text).is_ok_and(|text| text.parse::<std::net::Ipv6Addr>().is_ok());
    let is_host = match host {
        [b'[', v6 @ .., b']'] => is_v6(v6),
        [] => false,
        name => name.iter().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_')),
    };
    let is_port = matches!(port, [] | [b':', ..]) && port.iter().skip(1).all(u8::is_ascii_digit);
    (is_host && is_port).then_some(host)
}

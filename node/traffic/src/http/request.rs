//! Reads the head of a request line by line, and refuses it where needed (RFC 9112 sections 2 to 6).

use super::body::Body;
use super::edit::carries_http;
use super::pending::Kind;
use super::refusal::{Fault, bad};
use super::section::{
    Lines, Name, content_length, elements, field, has_control, is_forwarding, is_host, is_token, name_of,
};

/// The longest head of a request, bytes. A Kerberos ticket alone may have 64 KiB, and cookies come on top.
pub(super) const REQUEST_HEAD_MAX: usize = 128 * 1024;
/// The most field lines of a head.
pub(super) const FIELDS_MAX: u16 = 128;
/// How many empty lines before a request are ignored: old clients send one after a body (RFC 9112 section
/// 2.2).
const LEADING_LINES_MAX: u8 = 4;

/// The state of a request head, from the lines read so far.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each says whether a line of its own was there")]
pub(super) struct RequestHead {
    /// Whether a request has to be unambiguous for every reader.
    strict: bool,
    leading: u8,
    line: Option<RequestLine>,
    fields: u16,
    length: Option<u64>,
    chunked: bool,
    host: bool,
    upgrade: bool,
    expects: bool,
    /// The number of `X-Forwarded-For` fields.
    pub(super) forwarded_for: u16,
    /// Whether there is an `X-Forwarded-Proto`.
    pub(super) forwarded_proto: bool,
    /// Whether the request has an `X-Forwarded-*` header with another character for a hyphen.
    pub(super) forwarded_alias: bool,
    /// Whether it has another forwarding header, such as `X-Real-IP`.
    pub(super) forwarded_other: bool,
    /// Whether there are lines to be dropped: a repeated Content-Length, or an Upgrade to HTTP/2.
    pub(super) superfluous: bool,
}

#[derive(Clone, Copy, Debug)]
struct RequestLine {
    method: Method,
    old: bool,
    absolute: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    Head,
    Connect,
    Other,
}

/// The meaning of a complete head.
pub(super) struct Meaning {
    pub(super) kind: Kind,
    pub(super) body: Option<Body>,
    /// Whether the target names a host, which must be the same as in `Host`.
    pub(super) absolute: bool,
}

impl RequestHead {
    pub(super) fn new(strict: bool) -> Self {
        Self { strict, ..Self::default() }
    }

    /// Checks the complete head.
    pub(super) fn finish(&self) -> Result<Meaning, Fault> {
        let Some(line) = self.line else { return Err(bad("no request line")) };
        if self.chunked && self.length.is_some() {
            return Err(bad("both Content-Length and Transfer-Encoding"));
        }
        if self.chunked && line.old {
            return Err(bad("Transfer-Encoding in HTTP/1.0"));
        }
        if self.strict && !line.old && !self.host {
            return Err(bad("no Host"));
        }
        let kind = match line.method {
            Method::Connect if self.chunked || self.length.is_some_and(|length| length > 0) => {
                return Err(bad("CONNECT with a body"));
            }
            Method::Connect => Kind::Connect,
            // A HEAD request never gets status 101, so its Upgrade header is ignored.
            Method::Head => Kind::Head,
            Method::Other if self.upgrade => Kind::Upgrade,
            Method::Other => Kind::Plain,
        };
        let body = match self.length {
            _ if self.chunked => Some(Body::chunked(false)),
            None | Some(0) => None,
            Some(length) => Some(Body::Length(length)),
        };
        Ok(Meaning { kind, body, absolute: self.strict && line.absolute })
    }

    /// The length of the empty lines before the request line, bytes. (In strict mode they are all CR LF.)
    pub(super) fn leading_bytes(&self) -> usize {
        usize::from(self.leading) * 2
    }

    /// Whether the client sends the body only after 100 (Continue).
    pub(super) fn expects(&self) -> bool {
        self.expects
    }

    fn field(&mut self, line: &[u8]) -> Result<(), Fault> {
        if matches!(line[0], b' ' | b'\t') {
            return Err(bad("a folded line"));
        }
        self.fields += 1;
        if self.fields > FIELDS_MAX {
            return Err(Fault { status: 431, reason: "too many header fields" });
        }
        let Some((name, value)) = field(line) else {
            return Err(bad("invalid header name"));
        };
        if has_control(line) {
            return Err(bad("a control character in a header field"));
        }
        match name_of(name) {
            Some((Name::ContentLength | Name::TransferEncoding, true)) if self.strict => {
                Err(bad("Content-Length or Transfer-Encoding with another character for its hyphen"))
            }
            Some((Name::XForwardedFor | Name::XForwardedProto, true)) => {
                self.forwarded_alias = true;
                Ok(())
            }
            Some((name, false)) => self.known(name, value),
            _ => {
                self.forwarded_other |= is_forwarding(name);
                Ok(())
            }
        }
    }

    fn known(&mut self, name: Name, value: &[u8]) -> Result<(), Fault> {
        match name {
            Name::ContentLength => self.content_length(value)?,
            Name::TransferEncoding => self.transfer_encoding(value)?,
            Name::Host if self.strict => {
                if self.host {
                    return Err(bad("two Hosts"));
                }
                if !is_host(value) {
                    return Err(bad("invalid Host header"));
                }
                self.host = true;
            }
            Name::Connection if self.strict => connection(value)?,
            // Later requests would bypass the filter in the tunnel, so the server does not get the Upgrade.
            Name::Upgrade if self.strict && carries_http(value) => self.superfluous = true,
            Name::Upgrade => self.upgrade = true,
            Name::Expect => self.expects |= value.eq_ignore_ascii_case(b"100-continue"),
            Name::XForwardedFor => self.forwarded_for += 1,
            Name::XForwardedProto => self.forwarded_proto = true,
            Name::Host | Name::Connection | Name::StrictTransportSecurity => {}
        }
        Ok(())
    }

    fn content_length(&mut self, value: &[u8]) -> Result<(), Fault> {
        let length = content_length(value).ok_or(bad("invalid Content-Length header"))?;
        match self.length {
            Some(other) if other != length => return Err(bad("two different Content-Lengths")),
            // Equal values are unambiguous; one of them is passed on (RFC 9110 section 8.6).
            Some(_) if self.strict => self.superfluous = true,
            Some(_) => {}
            None => self.length = Some(length),
        }
        Ok(())
    }

    fn transfer_encoding(&mut self, value: &[u8]) -> Result<(), Fault> {
        if self.chunked {
            return Err(bad("two Transfer-Encodings"));
        }
        if value.eq_ignore_ascii_case(b"chunked") {
            self.chunked = true;
            return Ok(());
        }
        let is_chunked = |coding: &[u8]| coding.eq_ignore_ascii_case(b"chunked");
        let mut codings = elements(value);
        let last = codings.next_back().is_some_and(is_chunked);
        if last && !codings.any(|coding| is_chunked(coding) || !is_token(coding)) {
            return Err(Fault { status: 501, reason: "a transfer coding other than chunked" });
        }
        Err(bad("Transfer-Encoding must end with chunked, exactly once"))
    }

    /// Whether a target is valid although it is not visible ASCII. Clients send UTF-8 in a query as it is written. In a
    /// path, some servers strip U+0085 and U+00A0 as spaces, and would serve another path than the rules have seen.
    fn allows_beyond_ascii(&self, target: &[u8]) -> bool {
        let (path, query) = target.split_at(memchr::memchr(b'?', target).unwrap_or(target.len()));
        target.iter().all(|byte| byte.is_ascii_graphic() || !byte.is_ascii())
            && (!self.strict || path.is_ascii() && str::from_utf8(query).is_ok())
    }

    fn request_line(&self, line: &[u8]) -> Result<RequestLine, Fault> {
        if line == b"PRI * HTTP/2.0" {
            return Err(Fault { status: 505, reason: "HTTP/2 is not supported, only HTTP/1.1" });
        }
        let mut words = line.split(|byte| *byte == b' ');
        let (Some(method), Some(target), Some(version), None) =
            (words.next(), words.next(), words.next(), words.next())
        else {
            return Err(bad("malformed request line"));
        };
        let visible = target.iter().all(u8::is_ascii_graphic) || self.allows_beyond_ascii(target);
        if !is_token(method) || target.is_empty() || !visible {
            return Err(bad("invalid characters in the request line"));
        }
        let old = match version {
            b"HTTP/1.1" => false,
            b"HTTP/1.0" => true,
            [b'H', b'T', b'T', b'P', b'/', b'0'..=b'9', b'.', b'0'..=b'9'] => {
                return Err(Fault { status: 505, reason: "neither HTTP/1.0 nor HTTP/1.1" });
            }
            _ => return Err(bad("invalid HTTP version in the request line")),
        };
        let method = match method {
            b"HEAD" => Method::Head,
            b"CONNECT" => Method::Connect,
            // Some servers treat it like the upper-case method and some do not, which changes the meaning of
            // the response.
            _ if self.strict
                && (method.eq_ignore_ascii_case(b"HEAD") || method.eq_ignore_ascii_case(b"CONNECT")) =>
            {
                return Err(bad("the method is not in upper case"));
            }
            _ if method.eq_ignore_ascii_case(b"HEAD") => Method::Head,
            _ => Method::Other,
        };
        let absolute = method != Method::Connect && !matches!(target[0], b'/' | b'*');
        Ok(RequestLine { method, old, absolute })
    }
}

/// The next proxy may remove a field that the sender lists in Connection. That must not happen to our own
/// fields, nor to those that determine the end of a message.
fn connection(value: &[u8]) -> Result<(), Fault> {
    if elements(value).any(|option| {
        name_of(option)
            .is_some_and(|(name, _)| !matches!(name, Name::Connection | Name::Expect | Name::Upgrade))
    }) {
        return Err(bad("the Connection header lists a header that must not be removed"));
    }
    Ok(())
}

impl Lines for RequestHead {
    fn line(&mut self, line: &[u8]) -> Result<(), Fault> {
        if self.line.is_some() {
            return self.field(line);
        }
        self.line = Some(self.request_line(line)?);
        Ok(())
    }

    fn empty(&mut self) -> Result<bool, Fault> {
        if self.line.is_none() {
            self.leading += 1;
            if self.leading > LEADING_LINES_MAX {
                return Err(bad("empty lines instead of a request"));
            }
        }
        Ok(self.line.is_some())
    }

    fn bare_lf(&self) -> Result<(), Fault> {
        if self.strict { Err(bad("a line that ends with a bare LF")) } else { Ok(()) }
    }

    fn too_long(&self) -> Fault {
        Fault { status: 431, reason: "the request headers are too long" }
    }

    fn bytes_max(&self) -> usize {
        REQUEST_HEAD_MAX
    }
}

/// Whether a request whose target names a host has the same one in `Host`. Otherwise two readers could
/// disagree on the host.
pub(super) fn hosts_agree(head: &[u8]) -> bool {
    let mut lines = head.split(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line));
    let Some(line) = lines.find(|line| !line.is_empty()) else { return false };
    let target = line.split(|byte| *byte == b' ').nth(1).unwrap_or_default();
    let Some(colon) = memchr::memmem::find(target, b"://") else { return false };
    let (scheme, rest) = (&target[..colon], &target[colon + 3..]);
    let authority = rest.split(|byte| matches!(byte, b'/' | b'?' | b'#')).next().unwrap_or_default();
    let port: &[u8] = if scheme.eq_ignore_ascii_case(b"https") { b":443" } else { b":80" };
    let plain = |host: &'_ [u8]| host.strip_suffix(port).unwrap_or(host).to_ascii_lowercase();
    let host = lines
        .filter_map(field)
        .find(|(name, _)| name.eq_ignore_ascii_case(b"host"))
        .map(|(_, value)| plain(value));
    // HTTP/1.0 does not require a `Host`.
    is_host(authority) && host.is_none_or(|host| host == plain(authority))
}

/// The trailer section after a chunked body. Some servers treat its fields as fields of the head.
#[derive(Debug)]
pub(super) struct Trailer {
    pub(super) strict: bool,
    pub(super) fields: u16,
}

/// The longest trailer section, bytes.
pub(super) const TRAILER_MAX: usize = 8 * 1024;

impl Lines for Trailer {
    fn line(&mut self, line: &[u8]) -> Result<(), Fault> {
        self.fields += 1;
        if self.fields > FIELDS_MAX {
            return Err(Fault { status: 431, reason: "too many trailer fields" });
        }
        let Some((name, _)) = field(line).filter(|(_, value)| !has_control(value)) else {
            return Err(bad("invalid trailer field"));
        };
        if self.strict && name_of(name).is_some() {
            return Err(bad("a header field that is not allowed in a trailer"));
        }
        Ok(())
    }

    fn empty(&mut self) -> Result<bool, Fault> {
        Ok(true)
    }

    fn bare_lf(&self) -> Result<(), Fault> {
        Err(bad("a line of the trailer that ends with a bare LF"))
    }

    fn too_long(&self) -> Fault {
        Fault { status: 431, reason: "the trailer is too long" }
    }

    fn bytes_max(&self) -> usize {
        TRAILER_MAX
    }
}

//! Reads the head of a request, and writes it for a server.

use std::io::Write;
use std::net::{IpAddr, SocketAddr};

use cygnet_config::model::Forwarded;

use super::body::BodyLength;
use super::checked::CheckedHeaders;
use super::fields::{Field, ListedHeaders, fields, listed_headers, split_line};
use crate::http::edit::carries_http;
use crate::http::filter::check_beginning;
use crate::http::lines;
use crate::http::pending::Kind;
use crate::http::refusal::{Fault, bad};
use crate::http::request::{RequestHead, hosts_agree};
use crate::http::section::{Location, Name, Section, name_of};

/// The properties of a request that decide how it is forwarded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent properties")]
pub struct RequestFacts {
    pub body: BodyLength,
    pub is_head: bool,
    /// Whether the method allows the request to be sent twice (RFC 9110 section 9.2.2).
    pub is_idempotent: bool,
    pub is_http10: bool,
    /// Whether the client may send another request on its connection.
    pub keep_alive: bool,
    pub is_upgrade: bool,
    pub expects_continue: bool,
    pub is_grpc: bool,
    /// Whether the body is a stream of messages, which may pause for any time.
    pub is_streaming: bool,
    /// Whether the request has credentials for NTLM or Negotiate.
    pub authenticates_connection: bool,
    lists_headers: bool,
    /// The offsets of the target, of the header lines, and of the `Host` line.
    target: u32,
    fields: u32,
    host: Option<u32>,
}

/// A request's head that has passed all checks, from its request line to its empty line.
#[derive(Clone, Copy, Debug)]
pub struct ParsedRequest<'a> {
    pub head: &'a [u8],
    pub facts: RequestFacts,
}

/// The differences between the head that a client has sent and the head for the server.
pub struct RequestChanges<'a> {
    /// Replaces the request target.
    pub target: Option<&'a [u8]>,
    /// Whether a header is dropped, by its name. The proxy does not add its own line of that name either.
    pub removes: &'a dyn Fn(&[u8]) -> bool,
    /// Whether the client's header is dropped, unless the message needs it.
    pub filters: &'a dyn Fn(&[u8]) -> bool,
    pub checked: &'a CheckedHeaders,
    /// Makes further changes to the head, which lacks its empty line.
    pub edit: &'a dyn Fn(&mut Vec<u8>),
    /// The length of a body that the proxy has read completely.
    pub buffered: Option<u64>,
    pub forwarded: Forwarded,
    pub client: IpAddr,
    pub is_https: bool,
    /// The address that the client has connected to. It becomes the `Host` of an HTTP/1.0 request that names none.
    pub destination: &'a dyn Fn() -> Option<SocketAddr>,
}

/// Reads the request heads of one HTTP/1 connection, in any number of pieces.
#[derive(Debug)]
pub struct RequestReader {
    section: Section,
    head: RequestHead,
}

impl Default for RequestReader {
    fn default() -> Self {
        Self { section: Section::default(), head: RequestHead::new(true) }
    }
}

impl RequestReader {
    /// Reads `input` from `at`, and advances `at`. Passes a complete head to `take`, and returns its result.
    ///
    /// # Errors
    /// The request is refused, and the connection cannot be read any further.
    pub fn read<T>(
        &mut self,
        input: &[u8],
        at: &mut usize,
        take: impl FnOnce(ParsedRequest<'_>) -> T,
    ) -> Result<Option<T>, Fault> {
        check_beginning(self.section.held(), &input[*at..], true)?;
        let Some((location, end)) = self.section.read(input, *at, &mut self.head)? else {
            *at = input.len();
            return Ok(None);
        };
        *at = end;
        let bytes = match location {
            Location::Input(range) => &input[range],
            Location::Held => self.section.held(),
        };
        let taken = take(ParsedRequest::new(bytes, &self.head)?);
        *self = Self::default();
        Ok(Some(taken))
    }

    /// The bytes of an incomplete head.
    #[must_use]
    pub fn held_bytes(&self) -> &[u8] {
        self.section.held()
    }

    /// The number of bytes in an incomplete head.
    #[must_use]
    pub fn held(&self) -> usize {
        self.section.held().len()
    }

    /// Whether a request has begun. Empty lines before it do not count: old clients send one after a body.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        self.section.has_text()
    }
}

impl<'a> ParsedRequest<'a> {
    /// Checks a complete head.
    ///
    /// # Errors
    /// The request is refused.
    pub fn parse(head: &'a [u8]) -> Result<Self, Fault> {
        let mut parsed = RequestHead::new(true);
        check_beginning(b"", head, true)?;
        match Section::default().read(head, 0, &mut parsed)? {
            Some((_, end)) if end == head.len() => Self::new(head, &parsed),
            _ => Err(bad("the request's head is malformed")),
        }
    }

    fn new(bytes: &'a [u8], parsed: &RequestHead) -> Result<Self, Fault> {
        let meaning = parsed.finish()?;
        let head = &bytes[parsed.leading_bytes()..];
        if meaning.absolute && !hosts_agree(head) {
            return Err(bad("the request target and the Host header do not match"));
        }
        let (line, lines) = split_line(head);
        let method = line.split(|byte| *byte == b' ').next().unwrap_or_default();
        let is_http10 = line.ends_with(b"0");
        let mut facts = RequestFacts {
            body: BodyLength::of(meaning.body),
            is_head: meaning.kind == Kind::Head,
            is_idempotent: is_idempotent(method),
            is_http10,
            is_upgrade: meaning.kind == Kind::Upgrade && !is_http10,
            expects_continue: parsed.expects() && meaning.body.is_some() && !is_http10,
            // The channels of Exchange's RPC over HTTP, and of Remote Desktop Gateway.
            is_streaming: matches!(method, b"RPC_IN_DATA" | b"RDG_IN_DATA"),
            target: method.len() as u32 + 1,
            fields: (head.len() - lines.len()) as u32,
            ..RequestFacts::default()
        };
        let (mut closes, mut persists, mut upgrades, mut listed) = (false, !is_http10, false, 0);
        for field in fields(lines) {
            match field.name.len() {
                4 if field.is("host") => {
                    facts.host = Some((field.name.as_ptr().addr() - head.as_ptr().addr()) as u32);
                }
                10 if field.is("connection") => {
                    closes |= field.lists("close");
                    persists = persists || field.lists("keep-alive");
                    upgrades |= facts.is_upgrade && field.lists("upgrade");
                    listed += listed_headers(field.value).count();
                }
                12 if field.is("content-type") => {
                    facts.is_grpc = is_grpc(field.value);
                    facts.is_streaming |= facts.is_grpc || field.value.starts_with(b"application/connect+");
                }
                13 | 19 if field.is("authorization") || field.is("proxy-authorization") => {
                    facts.authenticates_connection |= field.names_connection_scheme();
                }
                _ => {}
            }
        }
        if listed > ListedHeaders::MAX {
            return Err(bad("the Connection header lists too many headers"));
        }
        (facts.keep_alive, facts.is_upgrade, facts.lists_headers) =
            (persists && !closes, upgrades, listed > 0);
        Ok(Self { head, facts })
    }

    #[must_use]
    pub fn method(&self) -> &'a [u8] {
        &self.head[..self.facts.target as usize - 1]
    }

    #[must_use]
    pub fn target(&self) -> &'a [u8] {
        &self.head[self.facts.target as usize..self.facts.fields as usize - " HTTP/1.1\r\n".len()]
    }

    /// The header lines, with the empty line.
    #[must_use]
    pub fn lines(&self) -> &'a [u8] {
        &self.head[self.facts.fields as usize..]
    }

    /// The value of `Host`; empty if there is none.
    #[must_use]
    pub fn host(&self) -> &'a [u8] {
        let field = self.facts.host.and_then(|at| fields(&self.head[at as usize..]).next());
        field.map_or(b"", |field| field.value)
    }

    /// Appends the head for a server: always HTTP/1.1, so that a truncated response can be noticed, and without the
    /// headers that concern only the client's connection.
    pub fn write(&self, changes: &RequestChanges<'_>, out: &mut Vec<u8>) {
        let (authority, path) = split_target(self.target());
        let target = changes.target.unwrap_or(path);
        out.extend_from_slice(&self.head[..self.facts.target as usize]);
        if matches!(target.first(), None | Some(b'?')) {
            out.push(b'/');
        }
        out.extend_from_slice(target);
        out.extend_from_slice(b" HTTP/1.1\r\n");
        if self.facts.host.is_none() && !(changes.removes)(b"host") {
            out.extend_from_slice(b"Host: ");
            // Writing to memory cannot fail.
            let _ = match (authority, (changes.destination)()) {
                (Some(authority), _) => out.write_all(authority),
                (None, Some(address)) => {
                    write!(out, "{}", SocketAddr::new(address.ip().to_canonical(), address.port()))
                }
                (None, None) => out.write_all(b"localhost"),
            };
            out.extend_from_slice(b"\r\n");
        }
        self.write_fields(changes, out);
        (changes.edit)(out);
        if self.facts.is_upgrade {
            out.extend_from_slice(b"Connection: Upgrade\r\n");
        }
        if let Some(length) = changes.buffered {
            let _ = write!(out, "Content-Length: {length}\r\n");
        } else if self.facts.body == BodyLength::Unknown {
            out.extend_from_slice(b"Transfer-Encoding: chunked\r\n");
        }
        out.extend_from_slice(b"\r\n");
    }

    fn write_fields(&self, changes: &RequestChanges<'_>, out: &mut Vec<u8>) {
        let listed = self.facts.lists_headers.then(|| ListedHeaders::of(self.lines()));
        let (mut has_length, mut has_client, mut has_scheme, mut has_host) = (false, false, false, false);
        for field in fields(self.lines()) {
            let keeps = match (name_of(field.name), changes.forwarded) {
                (Some((Name::ContentLength | Name::Expect, _)), _) if changes.buffered.is_some() => false,
                (Some((Name::ContentLength, _)), _) => !std::mem::replace(&mut has_length, true),
                _ if (changes.removes)(field.name) => false,
                (None | Some((Name::XForwardedFor | Name::XForwardedProto, _)), _)
                    if (changes.filters)(field.name) =>
                {
                    false
                }
                (Some((Name::Upgrade, _)), _) => self.facts.is_upgrade && !carries_http(field.value),
                (Some((Name::Expect, _)), _) => !self.facts.is_http10,
                (Some((Name::XForwardedFor | Name::XForwardedProto, _)), Forwarded::Replace)
                | (Some((Name::XForwardedFor | Name::XForwardedProto, true)), Forwarded::Append) => false,
                (Some((Name::XForwardedFor, false)), rule) => {
                    has_client = true;
                    rule != Forwarded::Append
                }
                (Some((Name::XForwardedProto, false)), _) => {
                    has_scheme = true;
                    true
                }
                _ if field.is_hop_by_hop() => {
                    // gRPC servers require it, and trailers do pass.
                    if field.is("te") && field.lists("trailers") {
                        out.extend_from_slice(b"TE: trailers\r\n");
                    }
                    false
                }
                _ if changes.checked.is_alias(field.name) => false,
                _ if listed.as_ref().is_some_and(|listed| listed.contains(&field)) => {
                    changes.checked.contains(field.name)
                }
                _ => true,
            };
            if keeps {
                has_host |= field.is("x-forwarded-host");
                field.write(out);
            }
        }
        if changes.forwarded == Forwarded::Keep {
            return;
        }
        if changes.forwarded == Forwarded::Replace && !has_host && !(changes.removes)(b"x-forwarded-host") {
            let host = self.host();
            if !host.is_empty() {
                lines::append(b"X-Forwarded-Host", host, out);
            }
        }
        if !has_scheme && !(changes.removes)(b"x-forwarded-proto") {
            let scheme: &[u8] = if changes.is_https { b"https\r\n" } else { b"http\r\n" };
            out.extend_from_slice(b"X-Forwarded-Proto: ");
            out.extend_from_slice(scheme);
        }
        if (!has_client || changes.forwarded == Forwarded::Append) && !(changes.removes)(b"x-forwarded-for") {
            out.extend_from_slice(b"X-Forwarded-For: ");
            let is_earlier = |field: &Field<'_>| field.is("x-forwarded-for") && !field.value.is_empty();
            for earlier in fields(if has_client { self.lines() } else { b"" }).filter(is_earlier) {
                out.extend_from_slice(earlier.value);
                out.extend_from_slice(b", ");
            }
            write_address(changes.client.to_canonical(), out);
            out.extend_from_slice(b"\r\n");
        }
    }
}

/// `write!` takes a thousand instructions for an IPv4 address.
fn write_address(address: IpAddr, out: &mut Vec<u8>) {
    let IpAddr::V4(address) = address else {
        // Writing to memory cannot fail.
        let _ = write!(out, "{address}");
        return;
    };
    for octet in address.octets() {
        let text = [b'0' + octet / 100, b'0' + octet / 10 % 10, b'0' + octet % 10, b'.'];
        out.extend_from_slice(&text[usize::from(octet < 100) + usize::from(octet < 10)..]);
    }
    out.pop();
}

/// The authority of a target in absolute form, and the path with the query (RFC 9112 section 3.2).
fn split_target(target: &[u8]) -> (Option<&[u8]>, &[u8]) {
    let is_absolute = !matches!(target.first(), Some(b'/' | b'*'));
    let Some(colon) = is_absolute.then(|| memchr::memmem::find(target, b"://")).flatten() else {
        return (None, target);
    };
    let rest = &target[colon + 3..];
    let (authority, path) = rest.split_at(memchr::memchr2(b'/', b'?', rest).unwrap_or(rest.len()));
    (Some(authority), path)
}

/// Whether a content type is gRPC's. gRPC-Web is ordinary HTTP.
fn is_grpc(content_type: &[u8]) -> bool {
    matches!(content_type.strip_prefix(b"application/grpc"), Some([] | [b'+' | b';', ..]))
}

/// The methods that IANA's registry calls idempotent, without those that only version control uses.
fn is_idempotent(method: &[u8]) -> bool {
    matches!(method, b"GET" | b"HEAD" | b"OPTIONS" | b"TRACE" | b"PUT" | b"DELETE" | b"QUERY")
        || matches!(method, b"PROPFIND" | b"PROPPATCH" | b"REPORT" | b"SEARCH" | b"ACL" | b"UNLOCK")
        || matches!(method, b"MKCOL" | b"MKCALENDAR" | b"COPY" | b"MOVE")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_written_as_it_is_displayed() {
        for address in (0..=255).flat_map(|byte| [IpAddr::from([byte, 0, !byte, byte]), [byte; 16].into()]) {
            let mut text = Vec::new();
            write_address(address, &mut text);
            assert_eq!(text, address.to_string().as_bytes());
        }
    }
}

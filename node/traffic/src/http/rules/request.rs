//! A request, as rules see it.

use std::borrow::Cow;
use std::net::SocketAddr;

use percent_encoding::percent_decode;

use super::history::History;
use crate::http::lines;
use crate::tls::ClientFacts;

/// A request whose head has passed the checks against smuggling.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    pub method: &'a [u8],
    /// The request target in any form (RFC 9112 section 3.2).
    pub target: &'a [u8],
    /// The value of `Host`; empty if there is none.
    pub host: &'a [u8],
    /// The header lines, each with its CRLF.
    pub fields: &'a [u8],
    pub content_length: Option<u64>,
    pub origin: Origin,
    /// `None` without TLS.
    pub tls: Option<ClientFacts<'a>>,
    pub history: &'a History,
}

/// The client of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    pub client: SocketAddr,
    /// The other end of the connection: the client, or a trusted proxy.
    pub peer: SocketAddr,
    pub is_https: bool,
    /// Whether the connection is that of a trusted proxy.
    pub is_proxied: bool,
}

impl Origin {
    /// The peer of the connection.
    #[must_use]
    pub fn direct(client: SocketAddr, is_https: bool) -> Self {
        Self { client, peer: client, is_https, is_proxied: false }
    }
}

/// The parts of a request's URL.
#[derive(Clone, Copy, Debug, Default)]
pub struct Url<'a> {
    /// The host without a final dot. An IPv6 address is in brackets.
    pub host: &'a [u8],
    pub(super) port: &'a [u8],
    /// The host and the port, as the client has sent them.
    pub(super) authority: &'a [u8],
    pub path: &'a [u8],
    /// The query with its `?`, or nothing.
    pub query: &'a [u8],
    /// Whether `path` lacks repeated slashes or segments `.` that the request target has.
    pub(super) is_normalised: bool,
}

impl<'a> Request<'a> {
    /// The URL, or `None` if the target has no form that a request to a server may have.
    #[must_use]
    pub fn url(&self) -> Option<Url<'a>> {
        Url::parse(self.method, self.target, self.host)
    }

    /// The values of the header lines with this name.
    pub(super) fn header(&self, name: &[u8]) -> impl DoubleEndedIterator<Item = &'a [u8]> {
        lines::values(self.fields, name)
    }
}

/// The host in a complete head of HTTP/1, as [`Url::name`] has it. An absolute target overrides `Host`.
#[must_use]
pub fn host_in(head: &[u8]) -> &[u8] {
    let mut words = head.trim_ascii_start().split(|byte| *byte == b' ');
    let target = words.nth(1).unwrap_or_default();
    let host = lines::values(head, b"host").next().unwrap_or_default();
    Url::parse(b"", target, host).or_else(|| Url::parse(b"", b"/", host)).unwrap_or_default().name()
}

impl<'a> Url<'a> {
    pub(crate) fn parse(method: &[u8], target: &'a [u8], host: &'a [u8]) -> Option<Self> {
        let (authority, rest): (&[u8], &[u8]) = match target {
            [b'/', ..] => (host, target),
            b"*" if method == b"OPTIONS" => (host, b""),
            [b'h' | b'H', ..] => {
                let rest = &target[memchr::memmem::find(target, b"://")? + 3..];
                rest.split_at(memchr::memchr2(b'/', b'?', rest).unwrap_or(rest.len()))
            }
            _ => return None,
        };
        let (path, query) = rest.split_at(memchr::memchr(b'?', rest).unwrap_or(rest.len()));
        let end = match authority {
            [b'[', ..] => memchr::memchr(b']', authority).map(|bracket| bracket + 1),
            _ => memchr::memchr(b':', authority),
        };
        let (host, port) = authority.split_at(end.unwrap_or(authority.len()));
        Some(Self {
            host: host.strip_suffix(b".").unwrap_or(host),
            port: port
                .strip_prefix(b":")
                .filter(|port| port.iter().all(u8::is_ascii_digit))
                .unwrap_or_default(),
            path: if path.is_empty() { b"/" } else { path },
            query,
            authority,
            is_normalised: false,
        })
    }

    /// The values of the query's parameters with this name, still encoded.
    pub(super) fn parameter(self, name: &str) -> impl Iterator<Item = &'a [u8]> {
        self.query.get(1..).unwrap_or_default().split(|byte| *byte == b'&').filter_map(move |pair| {
            let mut parts = pair.splitn(2, |byte| *byte == b'=');
            (*decode_parameter(parts.next()?) == *name.as_bytes()).then(|| parts.next().unwrap_or_default())
        })
    }

    /// The one spelling of the host and the port (RFC 3986 section 6.2): in lower case, and without a final dot, leading zeros
    /// or the scheme's default port.
    pub(super) fn normal_authority(&self, is_https: bool) -> Vec<u8> {
        let mut authority = self.host.to_ascii_lowercase();
        let default_port: &[u8] = if is_https { b"443" } else { b"80" };
        let zeros = self.port.iter().take_while(|digit| **digit == b'0').count();
        let port = &self.port[zeros..];
        if !port.is_empty() && port != default_port {
            authority.push(b':');
            authority.extend_from_slice(port);
        }
        authority
    }

    /// The host as the configuration writes it: an IPv6 address without brackets.
    #[must_use]
    pub fn name(&self) -> &'a [u8] {
        self.host.strip_prefix(b"[").and_then(|host| host.strip_suffix(b"]")).unwrap_or(self.host)
    }
}

/// Decodes a name or a value of a query.
pub(super) fn decode_parameter(text: &[u8]) -> Cow<'_, [u8]> {
    if !text.contains(&b'+') {
        return percent_decode(text).into();
    }
    let spaced: Vec<u8> = text.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }).collect();
    percent_decode(&spaced).collect()
}

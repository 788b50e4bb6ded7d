//! A request, as rules see it.

use std::io::Write;
use std::net::SocketAddr;

use cygnet_config::model::{Piece, Template, Variable};

use crate::http::section::field;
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
    pub client: SocketAddr,
    /// `None` without TLS.
    pub tls: Option<ClientFacts<'a>>,
    /// Whether the request has waited for a password check, and so has been counted already.
    pub is_resumed: bool,
}

/// The parts of a request's URL.
#[derive(Clone, Copy, Debug, Default)]
pub struct Url<'a> {
    /// The host without a final dot. An IPv6 address is in brackets.
    pub host: &'a [u8],
    port: &'a [u8],
    pub path: &'a [u8],
    /// The query with its `?`, or nothing.
    pub query: &'a [u8],
}

impl<'a> Request<'a> {
    /// The URL, or `None` if the target has no form that a request to a server may have.
    #[must_use]
    pub fn url(&self) -> Option<Url<'a>> {
        Url::parse(self.method, self.target, self.host)
    }

    /// The values of the header lines with this name.
    pub(super) fn header(&self, name: &[u8]) -> impl Iterator<Item = &'a [u8]> {
        header_in(self.fields, name)
    }
}

fn header_in<'a>(fields: &'a [u8], name: &[u8]) -> impl Iterator<Item = &'a [u8]> {
    let lines = fields.split(|byte| *byte == b'\n');
    let named = lines.filter(move |line| {
        line.get(name.len()) == Some(&b':') && line[..name.len()].eq_ignore_ascii_case(name)
    });
    named.filter_map(|line| field(line.strip_suffix(b"\r").unwrap_or(line))).map(|(_, value)| value)
}

/// The host in a complete head of HTTP/1, as [`Url::name`] has it. An absolute target overrides `Host`.
#[must_use]
pub fn host_in(head: &[u8]) -> &[u8] {
    let mut words = head.trim_ascii_start().split(|byte| *byte == b' ');
    let target = words.nth(1).unwrap_or_default();
    let host = header_in(head, b"host").next().unwrap_or_default();
    Url::parse(b"", target, host).or_else(|| Url::parse(b"", b"/", host)).unwrap_or_default().name()
}

impl<'a> Url<'a> {
    fn parse(method: &[u8], target: &'a [u8], host: &'a [u8]) -> Option<Self> {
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
        })
    }

    /// The host as the configuration writes it: an IPv6 address without brackets.
    #[must_use]
    pub fn name(&self) -> &'a [u8] {
        self.host.strip_prefix(b"[").and_then(|host| host.strip_suffix(b"]")).unwrap_or(self.host)
    }
}

/// The values of the variables for one request. None of them has a control character.
#[derive(Clone, Copy)]
pub(super) struct Variables<'a> {
    pub(super) request: &'a Request<'a>,
    pub(super) url: Url<'a>,
    /// What follows the matched prefix of the path: nothing, or a text that begins with `/`.
    pub(super) rest: &'a [u8],
}

impl Variables<'_> {
    /// Appends a template with its variables replaced.
    pub(super) fn expand(&self, template: &Template, out: &mut Vec<u8>) {
        for piece in &template.0 {
            match piece {
                Piece::Text(text) => out.extend_from_slice(text.as_bytes()),
                Piece::Variable(variable) => self.write(*variable, out),
            }
        }
    }

    /// Appends the value of a variable.
    pub(super) fn write(&self, variable: Variable, out: &mut Vec<u8>) {
        let Self { request, url, mut rest } = *self;
        let certificate = request.tls.and_then(|tls| tls.certificate);
        let (scheme, default_port): (&[u8], &[u8]) =
            if request.tls.is_some() { (b"https", b"443") } else { (b"http", b"80") };
        let value = match (variable, certificate) {
            // Writing to a vector cannot fail.
            (Variable::Client, _) => return drop(write!(out, "{}", request.client.ip().to_canonical())),
            (Variable::ClientPort, _) => return drop(write!(out, "{}", request.client.port())),
            (Variable::Host, _) => return out.extend(url.host.iter().map(u8::to_ascii_lowercase)),
            (Variable::Scheme, _) => scheme,
            (Variable::Port, _) if url.port.is_empty() => default_port,
            (Variable::Port, _) => url.port,
            (Variable::Path, _) => url.path,
            (Variable::Query, _) => url.query,
            (Variable::Uri, _) => {
                out.extend_from_slice(url.path);
                url.query
            }
            (Variable::Rest, _) => {
                while let ([b'/', more @ ..], Some(b'/')) = (rest, out.last()) {
                    rest = more;
                }
                out.extend_from_slice(rest);
                url.query
            }
            (_, None) => b"",
            (Variable::ClientSubject, Some(certificate)) => certificate.subject.as_bytes(),
            (Variable::ClientIssuer, Some(certificate)) => certificate.issuer.as_bytes(),
            (Variable::ClientSerial, Some(certificate)) => certificate.serial.as_bytes(),
            (Variable::ClientFingerprint, Some(certificate)) => certificate.fingerprint.as_bytes(),
            (Variable::ClientCertificate, Some(certificate)) => certificate.der_base64.as_bytes(),
        };
        out.extend_from_slice(value);
    }
}

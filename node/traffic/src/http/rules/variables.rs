//! Expands the variables of templates.

use std::io::Write;

use cygnet_config::model::{Lookup, Piece, Template, Variable};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_encode};

use super::request::{Request, Url};
use super::{PolicySet, RuleSet};
use crate::http::files::Script;
use crate::http::section::trim;

/// The bytes that are encoded in the value of a parameter.
const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// The same for a part of a path, which is encoded already.
const PATH_IN_QUERY: &AsciiSet = &IN_QUERY.remove(b'%').remove(b'/');
/// The bytes that no URL has.
const IN_URL: &AsciiSet = &CONTROLS.add(b' ');

/// The values of the variables for one request. None of them has a control character other than a tab.
#[derive(Clone, Copy)]
pub(super) struct Variables<'a> {
    pub(super) request: &'a Request<'a>,
    pub(super) url: Url<'a>,
    /// The path after its matched prefix: nothing, or a text that begins with `/`.
    pub(super) rest: &'a [u8],
    /// The groups of `path_regex` from the first on, in the path's original bytes.
    pub(super) captures: &'a [&'a [u8]],
    /// The position of the rule that the request has matched.
    pub(super) rule: Option<usize>,
    /// The policies that the request has matched.
    pub(super) policies: PolicySet,
    /// The other rules whose restrictions hold for it.
    pub(super) restrictions: RuleSet,
    /// The script that the request runs, once that is known.
    pub(super) script: Option<&'a Script>,
    /// Whether it needs the service's login for that script, although its rule turns the login off.
    pub(super) keeps_login: bool,
}

impl<'a> Variables<'a> {
    /// The variables of a request that no rule has matched.
    pub(super) fn new(request: &'a Request<'a>, url: Url<'a>) -> Self {
        Self {
            request,
            url,
            rest: url.path,
            captures: &[],
            rule: None,
            policies: PolicySet::default(),
            restrictions: RuleSet::default(),
            script: None,
            keeps_login: false,
        }
    }

    /// Appends a template with its variables replaced. Returns whether the request has them all.
    pub(super) fn expand(&self, template: &Template, out: &mut Vec<u8>) -> bool {
        template.0.iter().all(|piece| self.write_piece(piece, out))
    }

    /// Appends a URL. In its query, each value is encoded so that it stays one parameter.
    pub(super) fn expand_url(&self, template: &Template, out: &mut Vec<u8>) {
        let start = out.len();
        for piece in &template.0 {
            let value = out.len();
            self.write_piece(piece, out);
            let is_in_query = || out[start..value].contains(&b'?');
            let encoded = match piece {
                Piece::Named(Lookup::Query, _) => continue,
                Piece::Capture(_) if is_in_query() => PATH_IN_QUERY,
                Piece::Named(..) | Piece::Variable(Variable::Url) if is_in_query() => IN_QUERY,
                Piece::Variable(_) if is_in_query() && !out[start..value].contains(&b'#') => IN_QUERY,
                Piece::Named(..) => IN_URL,
                _ => continue,
            };
            encode_from(value, encoded, out);
        }
    }

    /// Appends the query of a `fallback`, in which `{path}` stands for `path`. The script decodes each value once.
    pub(super) fn expand_query(&self, template: &Template, path: &[u8], out: &mut Vec<u8>) {
        let variables = Variables { url: Url { path, ..self.url }, ..*self };
        for piece in &template.0 {
            let value = out.len();
            variables.write_piece(piece, out);
            if !matches!(piece, Piece::Text(_)) {
                encode_from(value, PATH_IN_QUERY, out);
            }
        }
    }

    /// Returns whether the request has the value.
    pub(super) fn write_piece(&self, piece: &Piece, out: &mut Vec<u8>) -> bool {
        let value = match piece {
            Piece::Text(text) => Some(text.as_bytes()),
            Piece::Capture(number) => {
                Some(self.captures.get(usize::from(*number) - 1).copied().unwrap_or_default())
            }
            Piece::Named(source, name) => self.named(*source, name),
            // A parameter is encoded already.
            Piece::Encoded(inner) if matches!(**inner, Piece::Named(Lookup::Query, _)) => {
                return self.write_piece(inner, out);
            }
            Piece::Encoded(inner) => {
                let start = out.len();
                let has_value = self.write_piece(inner, out);
                encode_from(start, IN_QUERY, out);
                return has_value;
            }
            Piece::Variable(variable) => {
                self.write(*variable, out);
                return !variable.needs_certificate()
                    || self.request.tls.is_some_and(|tls| tls.certificate.is_some());
            }
        };
        out.extend_from_slice(value.unwrap_or_default());
        value.is_some()
    }

    fn named(&self, source: Lookup, name: &str) -> Option<&'a [u8]> {
        match source {
            Lookup::Header => self.request.header(name.as_bytes()).next(),
            Lookup::Query => self.url.parameter(name).next(),
            Lookup::Auth => self.request.history.auth.iter().rev().find_map(|response| response.header(name)),
            Lookup::Cookie => {
                let mut pairs =
                    self.request.header(b"cookie").flat_map(|line| line.split(|byte| *byte == b';'));
                pairs.find_map(|pair| trim(pair).strip_prefix(name.as_bytes())?.strip_prefix(b"="))
            }
        }
    }

    /// Appends the scheme and the authority of the request's URL.
    pub(super) fn write_base(&self, out: &mut Vec<u8>) {
        self.write(Variable::Scheme, out);
        out.extend_from_slice(b"://");
        out.extend_from_slice(self.url.authority);
    }

    /// Appends the value of a variable.
    pub(super) fn write(&self, variable: Variable, out: &mut Vec<u8>) {
        let Self { request, url, mut rest, .. } = *self;
        let certificate = request.tls.and_then(|tls| tls.certificate);
        let (scheme, default_port): (&[u8], &[u8]) =
            if request.origin.is_https { (b"https", b"443") } else { (b"http", b"80") };
        let value = match (variable, certificate) {
            // Writing to a vector cannot fail.
            (Variable::Client, _) => {
                return drop(write!(out, "{}", request.origin.client.ip().to_canonical()));
            }
            (Variable::ClientPort, _) => return drop(write!(out, "{}", request.origin.client.port())),
            (Variable::Host, _) => return out.extend(url.host.iter().map(u8::to_ascii_lowercase)),
            (Variable::RequestId, _) => return drop(write!(out, "{:032x}", request.history.id())),
            (Variable::Url, _) => {
                self.write_base(out);
                return self.write(Variable::Uri, out);
            }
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

/// Percent-encodes the end of `out`.
fn encode_from(start: usize, encoded: &'static AsciiSet, out: &mut Vec<u8>) {
    let value = out.split_off(start);
    percent_encode(&value, encoded).for_each(|part| out.extend_from_slice(part.as_bytes()));
}

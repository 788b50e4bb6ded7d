//! The responses that rules produce without a server.

use std::fmt;
use std::io::Write;
use std::time::Duration;

use bytes::Bytes;
use cygnet_config::model::{Piece, Template};

use super::content::{PLAIN_TEXT, Page};
use super::edits::Edits;
use super::variables::Variables;
use super::{AuthResponse, Output};
use crate::http::redirect::status_for;
use crate::outcome::Outcome;

/// A response of Cygnet itself.
#[derive(Debug)]
pub struct LocalResponse<'a> {
    pub status: u16,
    /// Header lines, each with its CRLF. Those that delimit the message are the sender's to add.
    pub headers: &'a [u8],
    /// Whether the sender is to add `Date`: no edit sets or removes it.
    pub needs_date: bool,
    pub body: Bytes,
    /// Why the request is refused; empty if a rule asks for this response.
    pub reason: &'static str,
    pub outcome: Outcome,
}

/// Why a request does not get what it asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial {
    InvalidTarget,
    DotSegment,
    AmbiguousPath,
    AmbiguousQuery,
    InvalidClient,
    NotReadOnly,
    Trace,
    AuthFailed,
    Unauthorized,
    ClientDenied,
    Banned,
    /// By `deny` or `allow_clients` of a policy.
    Forbidden,
    TooManyLogins,
    NoRule,
    NoScript,
    BodyTooLarge,
    UnknownHost,
    OtherHandshake,
    /// The TLS routes lead the host to another service.
    OtherRoute,
    /// The period of the limit.
    TooManyRequests(Duration),
    Connect,
    FileMissing,
    /// Final only once the request has waited too long for its password to be hashed.
    PasswordPending,
    /// Not final: the request is decided again when its rate limits permit it.
    Delayed,
}

impl Denial {
    fn outcome(self) -> Outcome {
        match self {
            Self::Unauthorized
            | Self::ClientDenied
            | Self::Banned
            | Self::Forbidden
            | Self::TooManyLogins
            | Self::Delayed
            | Self::NoRule
            | Self::TooManyRequests(_) => Outcome::Denied,
            Self::InvalidTarget
            | Self::DotSegment
            | Self::AmbiguousPath
            | Self::AmbiguousQuery
            | Self::InvalidClient
            | Self::NotReadOnly
            | Self::Trace
            | Self::BodyTooLarge
            | Self::UnknownHost
            | Self::OtherHandshake
            | Self::OtherRoute
            | Self::Connect => Outcome::Invalid,
            Self::NoScript => Outcome::NotFound,
            Self::AuthFailed => Outcome::Login,
            Self::FileMissing => Outcome::RuleFile,
            Self::PasswordPending => Outcome::Overloaded,
        }
    }

    /// The status, and the line of text that is the default body.
    pub(super) fn describe(self) -> (u16, &'static str) {
        match self {
            Self::InvalidTarget => (400, "invalid request target\n"),
            Self::DotSegment => (400, "the path has a dot segment\n"),
            Self::AmbiguousPath => {
                (400, "the path is ambiguous: it matches another rule once it is normalised\n")
            }
            Self::AmbiguousQuery => {
                (400, "the query is ambiguous: the values of a parameter match different rules\n")
            }
            Self::InvalidClient => (400, "the proxy in front has sent an invalid client address\n"),
            Self::NotReadOnly => (405, "files allow only GET and HEAD\n"),
            Self::Trace => (405, "TRACE is not allowed\n"),
            Self::AuthFailed => (503, "the authentication service is unavailable\n"),
            Self::Unauthorized => (401, "a valid user and password are required\n"),
            Self::ClientDenied => (403, "the access list of the service denies the client\n"),
            Self::Banned => (403, "the client is banned\n"),
            Self::Forbidden => (403, "a policy refuses the request\n"),
            Self::TooManyLogins => (403, "more than 15 rules with a login match the request\n"),
            Self::NoRule => (404, "no rule matches the request\n"),
            Self::NoScript => (404, "there is no such script\n"),
            Self::BodyTooLarge => (413, "the request body is too large\n"),
            Self::UnknownHost => (421, "no site has this host name\n"),
            Self::OtherHandshake => {
                (421, "this site has other rules for client certificates; use a new connection\n")
            }
            Self::OtherRoute => (421, "this host belongs to another service; use a new connection\n"),
            Self::TooManyRequests(_) | Self::Delayed => (429, "too many requests\n"),
            Self::Connect => (501, "CONNECT is not supported\n"),
            Self::FileMissing => (503, "a file that the rules need is not loaded\n"),
            Self::PasswordPending => (503, "too many passwords wait to be verified\n"),
        }
    }
}

impl From<Denial> for LocalResponse<'_> {
    fn from(denial: Denial) -> Self {
        let (status, line) = denial.describe();
        Self {
            status,
            headers: b"Content-Type: text/plain\r\n",
            needs_date: true,
            body: text_page(line).body,
            reason: line.trim_end(),
            outcome: denial.outcome(),
        }
    }
}

/// Writes the headers of one response.
pub(super) struct Responder<'a, 'r> {
    edits: Edits<'r>,
    variables: Variables<'r>,
    out: &'a mut Vec<u8>,
    values: &'a mut Vec<u8>,
}

impl<'a, 'r> Responder<'a, 'r> {
    pub(super) fn new(edits: Edits<'r>, variables: Variables<'r>, out: &'a mut Output) -> Self {
        out.clear();
        Self { edits, variables, out: &mut out.text, values: &mut out.values }
    }

    /// Passes on the refusal of an authentication service, or sends a browser to its login.
    pub(super) fn relay(mut self, response: &AuthResponse) -> LocalResponse<'a> {
        let reason = "the authentication service refuses the request";
        if let Some(login) = response.login(self.variables.request) {
            self.header("Cache-Control", "no-store");
            return LocalResponse { reason, outcome: Outcome::Denied, ..self.redirect(login, Some(302)) };
        }
        response.write_refusal(self.edits, self.out);
        LocalResponse {
            reason,
            outcome: Outcome::Denied,
            ..self.finish(response.status, response.body.clone())
        }
    }

    /// `page` is the operator's page for the status. `realm` is a service's name, which needs no escaping.
    pub(super) fn deny(
        mut self,
        denial: Denial,
        status: u16,
        page: Option<Page>,
        realm: &str,
    ) -> LocalResponse<'a> {
        match denial {
            Denial::Unauthorized => {
                self.header("WWW-Authenticate", format_args!("Basic realm=\"{realm}\", charset=\"UTF-8\""));
            }
            Denial::TooManyRequests(period) => self.header("Retry-After", period.as_secs()),
            Denial::NotReadOnly => self.header("Allow", "GET, HEAD"),
            _ => {}
        }
        let (_, line) = denial.describe();
        LocalResponse {
            reason: line.trim_end(),
            outcome: denial.outcome(),
            ..self.respond(status, page.unwrap_or_else(|| text_page(line)))
        }
    }

    pub(super) fn report_health(mut self, is_healthy: bool) -> LocalResponse<'a> {
        self.header("Cache-Control", "no-store");
        let (status, line) = if is_healthy { (200, "ok\n") } else { (503, "too few usable servers\n") };
        self.respond(status, text_page(line))
    }

    /// Without a `status`, a GET stays a GET and any other method stays what it is (RFC 9110 section 15.4).
    pub(super) fn redirect(self, location: &Template, status: Option<u16>) -> LocalResponse<'a> {
        self.out.extend_from_slice(b"Location: ");
        let start = self.out.len();
        self.variables.expand_url(location, self.out);
        // A path must not become `//host`, which would let a link send clients to any host.
        let names_host = matches!(location.0.first(), Some(Piece::Text(text)) if text.starts_with("//"));
        let slashes = self.out[start..].iter().take_while(|byte| matches!(byte, b'/' | b'\\')).count();
        let begins_with_capture = matches!(location.0.first(), Some(Piece::Capture(_)));
        if !names_host
            && (begins_with_capture || slashes > 1 || matches!(self.out.get(start), None | Some(b'?')))
        {
            self.out.splice(start..start + slashes, [b'/']);
        }
        self.out.extend_from_slice(b"\r\n");
        let by_method = status_for(self.variables.request.method);
        self.respond(status.unwrap_or(by_method), text_page(""))
    }

    pub(super) fn respond(mut self, status: u16, page: Page) -> LocalResponse<'a> {
        if !page.body.is_empty() {
            self.header("Content-Type", page.content_type);
        }
        self.finish(status, page.body)
    }

    fn finish(self, status: u16, body: Bytes) -> LocalResponse<'a> {
        let edits = self.edits.for_response(status, self.out);
        edits.expand(&self.variables, self.values);
        edits.apply_to_own(self.values, status, self.out);
        LocalResponse {
            status,
            headers: self.out,
            needs_date: !edits.removes(b"date"),
            body,
            reason: "",
            outcome: if status < 400 { Outcome::LocalResponse } else { Outcome::Denied },
        }
    }

    fn header(&mut self, name: &str, value: impl fmt::Display) {
        // Writing to a vector cannot fail.
        let _ = write!(self.out, "{name}: {value}\r\n");
    }
}

fn text_page(text: &'static str) -> Page {
    Page { content_type: PLAIN_TEXT, body: Bytes::from_static(text.as_bytes()) }
}

//! The log record of a connection or request that has ended.

use std::net::SocketAddr;
use std::time::Duration;

use cygnet_base::time::Time;

use crate::ending::{By, End, Phase};
use crate::http::LOGGED_VALUE_MAX;
use crate::http::rules::Login;
use crate::outcome::Outcome;

/// The subject of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A TCP connection.
    Connection,
    /// A request, with its response.
    Request,
    /// The datagrams of one client.
    Flow {
        /// An upgrade may have passed the flow on, so it may be older than this process's clock.
        lasted: Duration,
    },
    /// A TCP connection, or the datagrams of one client, that the kernel has forwarded.
    Forwarded {
        /// The connection began on another node, whose bytes are not counted.
        taken_over: bool,
        /// The connection may be older than this process's clock, so [`Record::begun`] cannot express its
        /// start.
        lasted: Duration,
    },
}

impl End {
    /// The client or the server has reset a connection that the kernel forwards; the kernel does not report
    /// which.
    pub const RESET: Self = Self { by: By::Completion, phase: Phase::Data };

    /// HAProxy's termination state for this end (section 8.5 of its manual).
    pub(super) fn codes(self) -> [u8; 2] {
        let by = match self.by {
            By::Completion => b'-',
            By::Client => b'C',
            By::Server => b'S',
            By::Proxy => b'P',
            By::LocalResponse => b'L',
            By::Exhausted => b'R',
            By::ServerDown => b'D',
            By::Operator => b'K',
            By::ClientTimeout => b'c',
            By::ServerTimeout => b's',
        };
        let phase = match self.phase {
            Phase::Done => b'-',
            Phase::Request => b'R',
            Phase::Queue => b'Q',
            Phase::Connect => b'C',
            Phase::Response => b'H',
            Phase::Data => b'D',
            Phase::Closing => b'L',
        };
        [by, phase]
    }
}

/// The duration of each step, or `None` if the step was not reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Spans {
    /// From the first byte of a request to the end of its head.
    pub request: Option<Duration>,
    /// The time in the queue.
    pub queue: Option<Duration>,
    /// The time to connect, including failed attempts.
    pub connect: Option<Duration>,
    /// From the connect or the request to the server's first byte.
    pub response: Option<Duration>,
}

/// The log record of one connection, request or flow.
#[derive(Clone, Copy, Debug)]
pub struct Record {
    pub kind: Kind,
    /// The connection, as `cygnet connections` names it.
    pub id: u64,
    /// 0.0.0.0:0 for a client of a Unix socket.
    pub client: SocketAddr,
    pub begun: Time,
    pub ended: Time,
    pub spans: Spans,
    /// The position of the server in its service.
    pub server: Option<u32>,
    /// Connects that failed.
    pub retries: u16,
    pub to_client: u64,
    pub from_client: u64,
    pub end: End,
    /// `None` for a connection that the kernel has forwarded, and for a UDP flow that got no server.
    pub outcome: Option<Outcome>,
    /// The status that the client got; 0: none.
    pub status: u16,
    /// The version of TLS with the client; empty: none.
    pub tls: &'static str,
}

impl Record {
    pub(super) fn lasted(&self) -> Duration {
        match self.kind {
            Kind::Flow { lasted } | Kind::Forwarded { lasted, .. } => lasted,
            _ => self.ended.since(self.begun),
        }
    }
}

/// The logged values that come from the client. They may contain any bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientText<'a> {
    /// The TLS server name (SNI).
    pub tls_name: &'a [u8],
    /// The first line of a request.
    pub request: &'a [u8],
    pub host: &'a [u8],
    pub referer: &'a [u8],
    pub agent: &'a [u8],
    /// The value of `{request_id}`, if a template has used it.
    pub request_id: &'a [u8],
    pub user: &'a [u8],
    /// Whether `user` was verified, or only claimed.
    pub login: Option<Login>,
    /// The values of the service's `log_request_headers` and `log_response_headers`, one line for each.
    pub request_headers: &'a [u8],
    pub response_headers: &'a [u8],
    /// Why the TLS handshake has failed.
    pub tls_error: &'a [u8],
}

/// The location of a record's [`ClientText`] in the text of its batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct TextRange {
    start: usize,
    lengths: [u16; 10],
    login: Option<Login>,
}

impl<'a> ClientText<'a> {
    fn all(&self) -> [&'a [u8]; 10] {
        let cut = |value: &'a [u8], max: usize| &value[..value.len().min(max)];
        let [tls_name, tls_error, request, host, referer, agent, request_id, user] = [
            self.tls_name,
            self.tls_error,
            self.request,
            self.host,
            self.referer,
            self.agent,
            self.request_id,
            self.user,
        ]
        .map(|value| cut(value, LOGGED_VALUE_MAX));
        let [request_headers, response_headers] =
            [self.request_headers, self.response_headers].map(|lines| cut(lines, usize::from(u16::MAX)));
        [
            tls_name,
            tls_error,
            request,
            host,
            referer,
            agent,
            request_id,
            user,
            request_headers,
            response_headers,
        ]
    }

    /// The total length of the values in bytes.
    pub(super) fn len(&self) -> usize {
        self.all().iter().map(|value| value.len()).sum()
    }

    pub(super) fn put(&self, text: &mut Vec<u8>) -> TextRange {
        let all = self.all();
        let start = text.len();
        all.iter().for_each(|value| text.extend_from_slice(value));
        TextRange { start, lengths: all.map(|value| value.len() as u16), login: self.login }
    }

    pub(super) fn at(text: &'a [u8], range: &TextRange) -> Self {
        let mut at = range.start;
        let [
            tls_name,
            tls_error,
            request,
            host,
            referer,
            agent,
            request_id,
            user,
            request_headers,
            response_headers,
        ] = range.lengths.map(|length| {
            let start = at;
            at += usize::from(length);
            text.get(start..at).unwrap_or_default()
        });
        Self {
            tls_name,
            request,
            host,
            referer,
            agent,
            request_id,
            user,
            login: range.login,
            request_headers,
            response_headers,
            tls_error,
        }
    }
}

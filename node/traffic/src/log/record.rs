//! What is known of a connection or request when it has ended.

use std::net::SocketAddr;
use std::time::Duration;

use cygnet_ha::time::Time;

use crate::ending::{By, End, Phase};
use crate::http::WORD_MAX;

/// What a record tells of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A TCP connection.
    Connection,
    /// A request, with its answer.
    Request,
    /// The datagrams of one client.
    Flow,
    /// A TCP connection, or the datagrams of one client, that the kernel has forwarded.
    Forwarded {
        /// It began on another node, whose bytes are not counted.
        taken_over: bool,
        /// It may be older than the clock of this process, so [`Record::begun`] cannot say when it began.
        lasted: Duration,
    },
}

impl End {
    /// Client or server has reset a connection that the kernel forwards; it does not say which of them.
    pub const RESET: Self = Self { by: By::Nobody, phase: Phase::Data };

    /// HAProxy's codes for it (section 8.5 of its manual).
    pub(super) fn codes(self) -> [u8; 2] {
        let by = match self.by {
            By::Nobody => b'-',
            By::Client => b'C',
            By::Server => b'S',
            By::Proxy => b'P',
            By::Answered => b'L',
            By::Exhausted => b'R',
            By::Down => b'D',
            By::Operator => b'K',
            By::SilentClient => b'c',
            By::SilentServer => b's',
        };
        let phase = match self.phase {
            Phase::Done => b'-',
            Phase::Request => b'R',
            Phase::Queue => b'Q',
            Phase::Connect => b'C',
            Phase::Answer => b'H',
            Phase::Data => b'D',
            Phase::Rest => b'L',
        };
        [by, phase]
    }
}

/// How long each step took; `None`: it did not come to that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Spans {
    /// From the first byte of a request to the end of its head.
    pub request: Option<Duration>,
    /// The wait for a server with a place.
    pub queue: Option<Duration>,
    /// The connects, with those that failed.
    pub connect: Option<Duration>,
    /// From then on to the first byte of the server.
    pub answer: Option<Duration>,
}

/// A record: see the module.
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
    /// The status that the client got; 0: none.
    pub status: u16,
    /// The version of TLS with the client; empty: none.
    pub tls: &'static str,
}

impl Record {
    pub(super) fn lasted(&self) -> Duration {
        match self.kind {
            Kind::Forwarded { lasted, .. } => lasted,
            _ => self.ended.since(self.begun),
        }
    }
}

/// What clients said. Anything may be in it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Words<'a> {
    /// The name that was asked for in TLS.
    pub tls_name: &'a [u8],
    /// The first line of a request.
    pub request: &'a [u8],
    pub host: &'a [u8],
    pub referer: &'a [u8],
    pub agent: &'a [u8],
}

/// Where the words of a record are in the text of its batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    start: usize,
    lengths: [u16; 5],
}

impl<'a> Words<'a> {
    fn all(&self) -> [&'a [u8]; 5] {
        let all = [self.tls_name, self.request, self.host, self.referer, self.agent];
        all.map(|word| &word[..word.len().min(WORD_MAX)])
    }

    /// How much text they take.
    pub(super) fn len(&self) -> usize {
        self.all().iter().map(|word| word.len()).sum()
    }

    pub(super) fn put(&self, text: &mut Vec<u8>) -> Place {
        let all = self.all();
        let start = text.len();
        all.iter().for_each(|word| text.extend_from_slice(word));
        Place { start, lengths: all.map(|word| word.len() as u16) }
    }

    pub(super) fn at(text: &'a [u8], place: &Place) -> Self {
        let mut at = place.start;
        let [tls_name, request, host, referer, agent] = place.lengths.map(|length| {
            let start = at;
            at += usize::from(length);
            text.get(start..at).unwrap_or_default()
        });
        Self { tls_name, request, host, referer, agent }
    }
}

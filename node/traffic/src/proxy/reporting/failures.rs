//! Describes the failures of a worker's clients, and keeps them for `cygnet why`.

use std::cell::RefCell;
use std::fmt::{self, Write};
use std::net::SocketAddr;

use cygnet_base::time::Time;

use crate::ending::By;
use crate::failures::{Failure, FailureFilter, Store};
use crate::outcome::Outcome;
use crate::plan::ServicePlan;

/// The entries of all workers together, and the least for one. An entry takes some 500 bytes, and at most 1.5 KiB.
const ENTRIES: usize = 8192;
const WORKER_ENTRIES_MIN: usize = 1024;

/// The longest texts, bytes.
const METHOD_MAX: usize = 16;
const HOST_MAX: usize = 128;
const PATH_MAX: usize = 200;
const REASON_MAX: usize = 300;

/// How far a client has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Tcp,
    Udp,
    Tls,
    /// The handshake of HTTP/3.
    Quic,
    Http1,
    Http2,
    Http3,
}

impl Protocol {
    fn name(self) -> &'static str {
        match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
            Self::Tls => "TLS",
            Self::Quic => "QUIC",
            Self::Http1 => "HTTP/1",
            Self::Http2 => "HTTP/2",
            Self::Http3 => "HTTP/3",
        }
    }
}

/// What is known about a failure where it occurs. An empty text or a status of 0 does not apply.
#[derive(Clone, Copy)]
pub(crate) struct Failed<'a> {
    pub(crate) client: SocketAddr,
    /// The site or service that the client has addressed, or else the port of sites.
    pub(crate) service: &'a ServicePlan,
    pub(crate) protocol: Protocol,
    pub(crate) outcome: Outcome,
    pub(crate) status: u16,
    pub(crate) upstream_service: &'a str,
    pub(crate) server: &'a str,
    /// Positions in the service.
    pub(crate) rule: Option<usize>,
    pub(crate) policy: Option<usize>,
    pub(crate) method: &'a [u8],
    pub(crate) host: &'a [u8],
    pub(crate) path: &'a [u8],
}

impl<'a> Failed<'a> {
    pub(crate) fn new(
        client: SocketAddr,
        service: &'a ServicePlan,
        protocol: Protocol,
        outcome: Outcome,
    ) -> Self {
        Self {
            client,
            service,
            protocol,
            outcome,
            status: 0,
            upstream_service: "",
            server: "",
            rule: None,
            policy: None,
            method: b"",
            host: b"",
            path: b"",
        }
    }

    /// Overwrites `out`, and reuses its memory.
    fn describe(&self, reason: impl fmt::Display, out: &mut Failure) {
        out.client = Some(self.client.ip().to_canonical()).filter(|address| !address.is_unspecified());
        // A port has the name of its first site, which the client need not have meant.
        match self.service.settings.listen.first().filter(|_| self.service.sites.is_some()) {
            Some(address) => {
                out.service.clear();
                set(&mut out.listen, address);
            }
            None => {
                set(&mut out.service, &self.service.name);
                out.listen.clear();
            }
        }
        set(&mut out.upstream_service, self.upstream_service);
        set(&mut out.server, self.server);
        out.rule = self.rule.map(|position| position + 1);
        out.policy = self.policy.map(|position| position + 1);
        set(&mut out.protocol, self.protocol.name());
        out.status = Some(self.status).filter(|status| *status != 0);
        set(&mut out.cause, self.outcome.cause());
        set(&mut out.reason, reason);
        out.reason.truncate(out.reason.floor_char_boundary(REASON_MAX));
        set_escaped(&mut out.method, self.method, METHOD_MAX);
        set_escaped(&mut out.host, self.host, HOST_MAX);
        // Parameters after a semicolon carry sessions, as queries do.
        let path = self.path.split(|byte| b"?#;".contains(byte)).next().unwrap_or_default();
        set_escaped(&mut out.path, path, PATH_MAX);
    }
}

fn set(text: &mut String, value: impl fmt::Display) {
    text.clear();
    // Writing to memory cannot fail.
    let _ = write!(text, "{value}");
}

/// Sets `text` to about `max` bytes of a client, with percent-encoding for all but visible ASCII.
fn set_escaped(text: &mut String, bytes: &[u8], max: usize) {
    text.clear();
    for &byte in bytes {
        if text.len() >= max {
            return text.push('…');
        }
        if byte.is_ascii_graphic() {
            text.push(char::from(byte));
        } else {
            let _ = write!(text, "%{byte:02X}");
        }
    }
}

/// The reason for an outcome about which no stage knows more.
pub(crate) fn usual_reason(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Response | Outcome::Rejected | Outcome::ServerError => "the server has sent this status",
        Outcome::Abandoned => "the client gave up waiting for the server's response",
        Outcome::NoResponse => "the server closed the connection without a valid response",
        Outcome::Timeout => "the server did not respond in time",
        _ => outcome.description(),
    }
}

/// Why a connection or a response has ended early; `None` if that is the client's wish, or a stage has reported it.
pub(crate) fn interruption(by: By) -> Option<&'static str> {
    match by {
        By::Server => Some("the server has broken the connection off"),
        By::ServerDown => Some("the server is down"),
        By::ServerTimeout => Some(usual_reason(Outcome::Timeout)),
        By::ClientTimeout => Some("the connection was idle for too long (`idle_timeout`)"),
        By::Operator => Some("a command, a ban, a changed configuration or a stop closed the connection"),
        By::Exhausted => Some(Outcome::Overloaded.description()),
        By::Completion | By::Client | By::Proxy | By::LocalResponse => None,
    }
}

/// The failures of one worker. It has a cell, because most stages that report only borrow their worker.
pub(crate) struct FailureLog(RefCell<Stores>);

struct Stores {
    proven: Store,
    /// The source of a datagram may be forged, so one sender can pose as any number of clients.
    unproven: Store,
    scratch: Failure,
}

impl FailureLog {
    pub(crate) fn per_worker(workers: usize) -> Self {
        let entries = (ENTRIES / workers.max(1)).max(WORKER_ENTRIES_MIN);
        Self(RefCell::new(Stores {
            proven: Store::new(entries),
            unproven: Store::new(entries / 4),
            scratch: Failure::default(),
        }))
    }

    #[cold]
    pub(crate) fn record(&self, failed: &Failed<'_>, reason: impl fmt::Display, now: Time) {
        let Stores { proven, unproven, scratch } = &mut *self.0.borrow_mut();
        failed.describe(reason, scratch);
        let store = if matches!(failed.protocol, Protocol::Udp | Protocol::Quic) { unproven } else { proven };
        store.record(scratch, now);
    }

    pub(crate) fn into_stores(self) -> [Store; 2] {
        let Stores { proven, unproven, .. } = self.0.into_inner();
        [proven, unproven]
    }

    pub(crate) fn list(&self, filter: &FailureFilter, now: Time) -> Vec<Failure> {
        let stores = self.0.borrow();
        let mut failures = stores.proven.list(filter, now);
        failures.extend(stores.unproven.list(filter, now));
        failures
    }
}

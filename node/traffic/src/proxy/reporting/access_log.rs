//! A worker's part of the access log: it collects the times of each connection, and queues a record for each
//! connection or HTTP request. The times are kept apart from the connections, because most services have no log.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;

use super::lifecycle::normal_end;
use crate::ending::{By, End, Phase};
use crate::http::{Exchange, Exchanges};
use crate::log::{ClientText, Kind, Queue, Record, Spans};
use crate::outcome::{Class, Outcome};
use crate::plan::ServicePlan;
use crate::proxy::io::slots::Key;

/// How many [`Exchanges`] are kept for reuse by later connections.
const SPARE_MAX: usize = 1024;

/// The status and the length of a response that the proxy has generated.
type OwnResponse = (u16, usize);

pub(crate) struct AccessLog {
    worker: usize,
    pub(crate) queue: Queue,
    /// Indexed by the slots of the connections.
    traces: Vec<Trace>,
    #[expect(clippy::vec_box, reason = "connections hold them in boxes")]
    spare: Vec<Box<Exchanges>>,
}

/// The times of one connection.
#[derive(Debug, Default)]
struct Trace {
    accepted: Time,
    /// The end of the handshake, after which a server could be selected.
    ready: Time,
    selected: Option<Time>,
    connected: Option<Time>,
    first_byte: Option<Time>,
    /// The number of failed connects.
    retries: u16,
    /// The server name that the client was routed by, or has sent in a failed handshake.
    tls_name: Option<Box<str>>,
    tls_error: Option<Box<str>>,
    /// A response that was sent before its request arrived, and is not logged yet.
    early_response: Option<OwnResponse>,
    /// Whether a record was queued for the connection or one of its requests.
    has_record: bool,
}

/// The connection that a record is about.
pub(crate) struct Subject<'a> {
    pub(crate) service: &'a Arc<ServicePlan>,
    pub(crate) key: Key,
    pub(crate) client: SocketAddr,
    /// The server's position in the service.
    pub(crate) server: Option<u32>,
    /// The TLS version and the server name (SNI); each is empty if unknown.
    pub(crate) tls: (&'static str, &'a str),
    pub(crate) bytes_in: u64,
    pub(crate) bytes_out: u64,
    pub(crate) known_end: Option<End>,
    /// The latest outcome on the connection.
    pub(crate) outcome: Option<Outcome>,
}

impl AccessLog {
    pub(crate) fn new(worker: usize, queue: Queue) -> Self {
        Self { worker, queue, traces: Vec::new(), spare: Vec::new() }
    }

    pub(crate) fn on_accept(&mut self, key: Key, now: Time) {
        if key.index() >= self.traces.len() {
            self.traces.resize_with(key.index() + 1, Trace::default);
        }
        self.traces[key.index()] = Trace { accepted: now, ready: now, ..Trace::default() };
    }

    fn update(&mut self, key: Key, change: impl FnOnce(&mut Trace)) {
        if let Some(trace) = self.traces.get_mut(key.index()) {
            change(trace);
        }
    }

    pub(crate) fn on_handshake(&mut self, key: Key, now: Time, tls_name: Option<String>) {
        self.update(key, |trace| (trace.ready, trace.tls_name) = (now, tls_name.map(Box::from)));
    }

    pub(crate) fn on_handshake_failure(&mut self, key: Key, tls_name: Option<&str>, reason: &str) {
        self.update(key, |trace| {
            trace.tls_name = tls_name.map(Box::from);
            trace.tls_error = Some(reason.into());
        });
    }

    /// Records when the first server was selected.
    pub(crate) fn on_select(&mut self, key: Key, now: Time) {
        self.update(key, |trace| trace.selected = trace.selected.or(Some(now)));
    }

    pub(crate) fn on_connect_failure(&mut self, key: Key) {
        self.update(key, |trace| trace.retries = trace.retries.saturating_add(1));
    }

    pub(crate) fn on_connect(&mut self, key: Key, now: Time) {
        self.update(key, |trace| trace.connected = Some(now));
    }

    pub(crate) fn on_first_byte(&mut self, key: Key, now: Time) {
        self.update(key, |trace| trace.first_byte = Some(now));
    }

    /// Records that a request of the connection is logged by itself, so that the connection needs no line.
    pub(crate) fn on_request(&mut self, key: Key) {
        self.update(key, |trace| trace.has_record = true);
    }

    /// Records a response that is sent before its request has arrived. [`AccessLog::late_request`] logs it.
    pub(crate) fn on_early_response(&mut self, key: Key, response: OwnResponse) {
        self.update(key, |trace| trace.early_response = Some(response));
    }

    /// An empty list for the requests of a connection.
    pub(crate) fn new_exchanges(&mut self) -> Box<Exchanges> {
        self.spare.pop().unwrap_or_default()
    }

    /// Keeps a list that is no longer needed for [`AccessLog::new_exchanges`].
    pub(crate) fn recycle(&mut self, exchanges: Option<Box<Exchanges>>) {
        if let Some(mut exchanges) = exchanges.filter(|_| self.spare.len() < SPARE_MAX) {
            exchanges.clear();
            self.spare.push(exchanges);
        }
    }

    /// Logs the requests that have their complete response.
    pub(crate) fn completed_requests(&mut self, subject: &Subject<'_>, exchanges: &mut Exchanges) {
        while let Some(exchange) = exchanges.next_done() {
            self.push_request(subject, exchanges, &exchange, normal_end(subject.service));
        }
        let missed = exchanges.missed();
        if missed > 0 {
            subject.service.state.shard(self.worker).unlogged.add(missed);
        }
    }

    /// Logs the remaining requests of a connection that ends with an error response.
    pub(crate) fn refused_request(
        &mut self,
        subject: &Subject<'_>,
        mut exchanges: Box<Exchanges>,
        end: End,
        (status, length): OwnResponse,
        now: Time,
    ) {
        self.completed_requests(subject, &mut exchanges);
        if exchanges.has_waiting() {
            self.aborted_requests(subject, &mut exchanges, end, (status, length));
        } else if let Some(trace) = self.traces.get_mut(subject.key.index()) {
            // The input was no valid request, so the record describes the connection.
            trace.has_record = true;
            let record =
                Record { to_client: length as u64, end, status, ..trace.record(subject, self.worker, now) };
            self.push(subject, &record, ClientText::default());
        }
        self.recycle(Some(exchanges));
    }

    /// Logs an HTTP client that no server takes. `request` is its raw input, which no filter has parsed.
    pub(crate) fn unserved_request(
        &mut self,
        subject: &Subject<'_>,
        request: &[u8],
        response: OwnResponse,
        now: Time,
    ) {
        let mut exchanges = self.new_exchanges();
        exchanges.set_time(now);
        if request.contains(&b'\n') {
            exchanges.on_request_head(request);
        }
        let end = subject.known_end.unwrap_or(End::new(By::Server, Phase::Connect));
        self.refused_request(subject, exchanges, end, response, now);
    }

    /// Logs `request` if its response was sent before it arrived.
    pub(crate) fn late_request(&mut self, subject: &Subject<'_>, request: &[u8], now: Time) {
        let trace = self.traces.get_mut(subject.key.index());
        if let Some(response) = trace.and_then(|trace| trace.early_response.take()) {
            self.unserved_request(subject, request, response, now);
        }
    }

    /// Logs the remaining requests of a connection that ends, or the connection itself if it had no requests.
    pub(crate) fn connection_end(
        &mut self,
        subject: &Subject<'_>,
        mut exchanges: Option<Box<Exchanges>>,
        end: End,
        now: Time,
    ) {
        self.late_request(subject, b"", now);
        if let Some(exchanges) = &mut exchanges {
            exchanges.set_time(now);
            self.completed_requests(subject, exchanges);
            self.aborted_requests(subject, exchanges, end, (0, 0));
        }
        if let Some(trace) = self.traces.get(subject.key.index()).filter(|trace| !trace.has_record) {
            let record = Record { end, ..trace.record(subject, self.worker, now) };
            self.push(subject, &record, ClientText::default());
        }
        self.recycle(exchanges);
    }

    /// Logs the requests that will not be completed. The first one is given the proxy's own response.
    fn aborted_requests(
        &mut self,
        subject: &Subject<'_>,
        exchanges: &mut Exchanges,
        end: End,
        (mut status, mut length): OwnResponse,
    ) {
        while let Some(mut exchange) = exchanges.next_aborted() {
            if exchange.status == 0 {
                exchange.status = std::mem::take(&mut status);
            }
            exchange.to_client += std::mem::take(&mut length) as u64;
            let phase = match end.phase {
                Phase::Data | Phase::Closing if exchange.response_head.is_none() => Phase::Response,
                phase => phase,
            };
            self.push_request(subject, exchanges, &exchange, End { phase, ..end });
        }
    }

    fn push_request(&mut self, subject: &Subject<'_>, exchanges: &Exchanges, exchange: &Exchange, end: End) {
        let Some(trace) = self.traces.get_mut(subject.key.index()) else { return };
        trace.has_record = true;
        let zero = Some(Duration::ZERO);
        // Queue and connect times count only for a request that began before the server was connected.
        let has_waited = trace.connected.is_none_or(|connected| connected >= exchange.begun);
        let (begun, queue, connect) = match has_waited {
            true => (trace.ready, trace.queue_time(), trace.connect_time()),
            false => (exchange.begun, zero, zero),
        };
        let spans = Spans {
            request: Some(exchange.request_head.since(exchange.begun)),
            queue,
            connect,
            response: exchange.response_head.map(|answered| answered.since(exchange.request_head)),
        };
        let outcome = match subject.outcome {
            _ if exchange.response_head.is_some() && end.by != By::LocalResponse => {
                Outcome::of_status(exchange.status)
            }
            Some(outcome) if outcome.class() != Class::Served => outcome,
            _ => Outcome::of_end(end.by),
        };
        let record = Record {
            kind: Kind::Request,
            outcome: Some(outcome),
            begun,
            spans,
            to_client: exchange.to_client,
            from_client: exchange.from_client,
            status: exchange.status,
            end,
            ..trace.record(subject, self.worker, exchange.ended)
        };
        let [request, host, referer, agent] = exchanges.logged_values(exchange);
        self.push(subject, &record, ClientText { request, host, referer, agent, ..ClientText::default() });
    }

    fn push(&mut self, subject: &Subject<'_>, record: &Record, client_text: ClientText<'_>) {
        let (tls, session_name) = subject.tls;
        let trace = self.traces.get(subject.key.index());
        let routed_name = trace.and_then(|trace| trace.tls_name.as_deref());
        let tls_error = trace.and_then(|trace| trace.tls_error.as_deref()).unwrap_or_default().as_bytes();
        let tls_name =
            if session_name.is_empty() { routed_name.unwrap_or_default() } else { session_name }.as_bytes();
        self.queue.push(
            subject.service,
            &Record { tls, ..*record },
            &ClientText { tls_name, tls_error, ..client_text },
        );
    }
}

impl Trace {
    fn queue_time(&self) -> Option<Duration> {
        self.selected.map(|selected| selected.since(self.ready))
    }

    fn connect_time(&self) -> Option<Duration> {
        self.connected.zip(self.selected).map(|(connected, selected)| connected.since(selected))
    }

    /// The record of the whole connection, if it ends normally at `ended`.
    fn record(&self, subject: &Subject<'_>, worker: usize, ended: Time) -> Record {
        let first_byte =
            self.first_byte.zip(self.connected).map(|(first_byte, connected)| first_byte.since(connected));
        Record {
            kind: Kind::Connection,
            id: subject.key.name(worker),
            client: subject.client,
            begun: self.accepted,
            ended,
            spans: Spans {
                request: None,
                queue: self.queue_time(),
                connect: self.connect_time(),
                response: first_byte,
            },
            server: subject.server,
            retries: self.retries,
            to_client: subject.bytes_out,
            from_client: subject.bytes_in,
            end: End::NORMAL,
            outcome: subject.outcome,
            status: 0,
            tls: "",
        }
    }
}

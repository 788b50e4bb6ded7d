//! The client's side of a connection: the state that all stages need, from accept to close.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use cygnet_base::time::Time;
use rustix::io::Errno;

use crate::access::{is_unix, may_pass};
use crate::balance::NoServer;
use crate::ending::End;
use crate::http::Refusal;
use crate::outcome::Outcome;
use crate::plan::ServicePlan;
use crate::proxy::io::proxy_protocol::{self, TlsFacts};
use crate::proxy::io::reactor::{Ready, Token};
use crate::proxy::io::slots::Key;
use crate::proxy::io::socket::Socket;
use crate::proxy::io::stream::Stream;
use crate::proxy::reporting::access_log::Subject;
use crate::proxy::reporting::failures::{Failed, Protocol};
use crate::proxy::reporting::lifecycle::Lifecycle;
use crate::proxy::reporting::stage::{Step, Termination};
use crate::proxy::reporting::{events, outcomes};
use crate::proxy::requests::client::{ClientFacts, ClientState, Transferred};
use crate::proxy::upstream::downstream::{Destination, Downstream, Presence};
use crate::proxy::worker_local::WorkerLocal;
use crate::proxy::worker_local::requester::Requester;
use crate::tls::{self, Session, TlsError};

/// Reads whose bytes are discarded before the other connections of the worker get their turn.
const DISCARDS_PER_TURN: usize = 4;

pub(crate) struct Client {
    pub(crate) stream: Stream,
    pub(crate) service: Arc<ServicePlan>,
    /// The client's address: that of the socket, or the one from a PROXY protocol header.
    pub(crate) peer: SocketAddr,
    /// Boxed, because most clients have none.
    details: Option<Box<Details>>,
    /// Bytes from the client so far.
    pub(crate) bytes_in: u64,
    /// Bytes to the client so far.
    pub(crate) bytes_out: u64,
    pub(crate) lifecycle: Lifecycle,
}

/// Information that was read from a client's first bytes.
#[derive(Default)]
struct Details {
    front: Option<SocketAddr>,
    destination: Option<SocketAddr>,
    /// The port of the listener, for servers with the port `*`.
    port: Option<u16>,
    sticky_key: Option<IpAddr>,
    /// The service whose TLS route the client has taken.
    routed_from: Option<Arc<ServicePlan>>,
    /// The service whose TLS routes decide which hosts the client may request.
    routed_by: Option<Arc<ServicePlan>>,
}

impl Client {
    pub(crate) fn new(socket: Socket, peer: SocketAddr, service: Arc<ServicePlan>) -> Self {
        let stream = Stream::new(socket);
        let lifecycle = Lifecycle::default();
        Self { stream, service, peer, details: None, bytes_in: 0, bytes_out: 0, lifecycle }
    }

    /// Records that the socket's peer is a proxy, with the source and destination from its PROXY protocol header.
    pub(crate) fn set_proxied(&mut self, addresses: Option<(SocketAddr, SocketAddr)>) {
        let details = self.details.get_or_insert_default();
        details.front = Some(self.peer);
        if let Some((source, destination)) = addresses {
            self.peer = source;
            details.destination = Some(destination);
        }
    }

    /// Hands the client to the service that a TLS route names.
    pub(super) fn take_route(&mut self, service: Arc<ServicePlan>) {
        self.details.get_or_insert_default().routed_from =
            Some(std::mem::replace(&mut self.service, service));
    }

    pub(crate) fn routed_from(&self) -> Option<&Arc<ServicePlan>> {
        self.details.as_ref()?.routed_from.as_ref()
    }

    /// Looks up the listener's port. The port in a PROXY protocol header does not count: it could be any port of a server.
    pub(super) fn read_port(&mut self) {
        let address = Destination::OfSocket(self.stream.socket.fd()).address().ok().flatten();
        self.details.get_or_insert_default().port = address.map(|address| address.port());
    }

    /// The result of [`Self::read_port`].
    pub(super) fn port(&self) -> Option<u16> {
        self.details.as_ref()?.port
    }

    /// The address of the proxy in front, if the connection began with a PROXY protocol header.
    pub(crate) fn front(&self) -> Option<SocketAddr> {
        self.details.as_ref()?.front
    }

    /// Whether the next bytes are the first of a peer that `accept_proxy` does not list, and so must not be a PROXY
    /// protocol header.
    pub(crate) fn is_proxy_header_forbidden(&self) -> bool {
        self.bytes_in == 0
            && self.service.fronts.is_some()
            && self.front().is_none()
            && self.stream.tls().is_none()
    }

    /// Reports that the client is refused for its PROXY protocol header.
    pub(crate) fn refuse_proxy_header(&self, local: &WorkerLocal) -> Step {
        self.report_refusal(Outcome::Invalid, proxy_protocol::UNTRUSTED, local);
        Step::End(Termination::Refused)
    }

    /// Reports that the client is refused without a response.
    pub(super) fn report_refusal(&self, outcome: Outcome, reason: &str, local: &WorkerLocal) {
        events::client_refused(&self.service, &local.worker, local.now, self.peer, reason);
        local.failures.record(&self.failed(outcome, None), reason, local.now);
    }

    /// Reports that a message of HTTP on a relayed connection is refused.
    pub(super) fn report_http_refusal(&self, refusal: &Refusal, server: Option<usize>, local: &WorkerLocal) {
        events::client_refused(&self.service, &local.worker, local.now, self.peer, refusal.reason);
        let outcome = if refusal.status == 502 { Outcome::NoResponse } else { Outcome::Invalid };
        let status = if refusal.response.is_empty() { 0 } else { refusal.status };
        let failed = Failed { status, protocol: Protocol::Http1, ..self.failed(outcome, server) };
        local.failures.record(&failed, refusal.reason, local.now);
    }

    /// Reports that TLS has failed after the handshake.
    pub(super) fn report_tls_error(&self, error: &TlsError, local: &WorkerLocal) {
        let failed = self.failed(Outcome::Left, None);
        events::client_tls_failed(failed.service, &local.worker, local.now, self.peer, &error.to_string());
        local.failures.record(&failed, error.explain_for_client(), local.now);
    }

    /// Describes a failure of the connection at the server in this position.
    pub(super) fn failed(&self, outcome: Outcome, server: Option<usize>) -> Failed<'_> {
        let name = self.server_name();
        let protocol = if name.is_some() { Protocol::Tls } else { Protocol::Tcp };
        let server = server.and_then(|position| self.service.servers.get(position));
        Failed {
            server: server.map_or("", |server| &server.name),
            host: name.unwrap_or_default().as_bytes(),
            ..Failed::new(self.peer, self.service.site_named(name), protocol, outcome)
        }
    }

    /// The server name (SNI) that the client has sent, whether or not its handshake is complete.
    pub(super) fn server_name(&self) -> Option<&str> {
        let session = self.stream.tls()?;
        session.requested_name().or(Some(session.version_and_name().1)).filter(|name| !name.is_empty())
    }

    /// Records the outcome of a connection that no server has decided.
    pub(super) fn record(&mut self, outcome: Outcome, local: &WorkerLocal) {
        self.record_at(None, (outcome, 0), local);
    }

    /// Records the outcome and the status of the connection, or of a request that it relays, at the server in this position.
    pub(super) fn record_at(&mut self, server: Option<usize>, result: (Outcome, u16), local: &WorkerLocal) {
        self.lifecycle.outcome = Some(result.0);
        let place = (self.requested_site(), server);
        outcomes::record_client(result, self.peer.ip(), place, local.worker.index, local.now);
    }

    /// Records that an access list, a ban or `client_rate` has refused the connection.
    pub(super) fn deny(&mut self, why: &NoServer, local: &WorkerLocal) {
        events::no_server(&self.service, &local.worker, local.now, self.peer, why, None);
        let outcome = self.lifecycle.blame_refusal(why, false);
        local.failures.record(&self.failed(outcome, None), why, local.now);
        if why.is_banned {
            self.lifecycle.outcome = Some(outcome);
            outcomes::record_ban(self.peer.ip(), &self.service, &local.worker, local.now);
        } else {
            self.record(outcome, local);
        }
    }

    /// Denies the connection if its client is banned, and returns whether it is.
    pub(super) fn deny_if_banned(&mut self, local: &WorkerLocal) -> bool {
        let is_banned = local.bans.refuses(self.peer.ip());
        if is_banned {
            self.deny(&NoServer::banned(), local);
        }
        is_banned
    }

    /// The site that a client has named in its handshake, or else the service or port that it has connected to.
    pub(super) fn requested_site(&self) -> &ServicePlan {
        self.service.site_named(self.stream.tls().and_then(Session::requested_name))
    }

    /// Describes the whole connection as the owner of an upstream. `early_data` was read during the handshake.
    pub(super) fn as_downstream(&mut self, key: Key, early_data: &[u8]) -> Downstream<'_> {
        let has_data = !early_data.is_empty();
        let socket = &self.stream.socket;
        let tls = self.stream.tls();
        // Clients of HTTP and TLS do not shut their direction down while they expect a response.
        let presence = if !self.has_closed() {
            Presence::Open
        } else if self.service.http.is_some() || tls.is_some() || has_data {
            Presence::Closed
        } else {
            Presence::HalfClosed(socket.fd())
        };
        Downstream {
            requester: Requester::Connection(key),
            service: &self.service,
            peer: self.peer,
            sticky_key: self.sticky_key(),
            destination: destination(self.details.as_deref(), socket),
            port: self.port(),
            presence,
            host: tls.map(|tls| tls.version_and_name().1),
            alpn: tls.and_then(Session::alpn),
            tls: tls.filter(|_| self.service.sends_tls_facts).map(|tls| {
                let (version, server_name) = tls.version_and_name();
                TlsFacts { version, server_name, certificate: tls.client_facts().certificate }
            }),
            has_data,
            lifecycle: &mut self.lifecycle,
            reuse: None,
        }
    }

    /// Applies the access list and `client_rate` to a connection for which no server of the service is selected.
    pub(crate) fn denial(&self, now: Time) -> Option<NoServer> {
        let service = &self.service;
        let peer = self.peer;
        if !may_pass(service.clients.as_ref(), peer) {
            return Some(NoServer { denied: true, ..NoServer::default() });
        }
        let rate = service.settings.client_rate?;
        if is_unix(peer) {
            return None;
        }
        let is_admitted = service.state.rates().admit(peer.ip(), rate, now);
        (!is_admitted).then(|| NoServer { rate_limited: Some(peer.ip()), ..NoServer::default() })
    }

    pub(crate) fn set_sticky_key(&mut self, key: IpAddr) {
        self.details.get_or_insert_default().sticky_key = Some(key);
    }

    /// Has the worker continue this connection in its next turn, without waiting for an event.
    pub(crate) fn reschedule(&mut self, key: Key, local: &mut WorkerLocal) {
        if !std::mem::replace(&mut self.stream.socket.is_rescheduled, true) {
            local.rescheduled.push(key);
        }
    }

    /// Reads and discards the client's input, and sets `eof` when it ends. Returns the number of bytes.
    pub(crate) fn discard_input(
        &mut self,
        eof: &mut bool,
        key: Key,
        local: &mut WorkerLocal,
    ) -> Result<usize, Errno> {
        let mut discarded = 0;
        for _ in 0..DISCARDS_PER_TURN {
            let socket = &mut self.stream.socket;
            if *eof || !socket.ready().any(Ready::READ) {
                // Input events may have been paused while the server took no more bytes.
                socket.update_interest(false, Token::Client(key), &local.reactor);
                return Ok(discarded);
            }
            let count = socket.recv_to_end(&mut local.buffer)?;
            discarded += count.unwrap_or(0);
            match count {
                Some(0) => *eof = true,
                Some(count) if self.service.is_logged => {
                    local.log.late_request(&self.log_subject(key, None), &local.buffer[..count], local.now);
                }
                _ => {}
            }
        }
        self.reschedule(key, local);
        Ok(discarded)
    }

    /// Describes the connection for the access log. `server` is a position in the service.
    pub(crate) fn log_subject(&self, key: Key, server: Option<u32>) -> Subject<'_> {
        Subject {
            service: &self.service,
            key,
            client: self.peer,
            server,
            tls: self.tls_version_and_name(),
            bytes_in: self.bytes_in,
            bytes_out: self.bytes_out,
            known_end: self.lifecycle.known_end(),
            outcome: self.lifecycle.outcome,
        }
    }
}

impl ClientFacts for Client {
    fn service(&self) -> &Arc<ServicePlan> {
        &self.service
    }

    fn routed_by(&self) -> Option<&Arc<ServicePlan>> {
        self.details.as_ref()?.routed_by.as_ref()
    }

    fn peer(&self) -> SocketAddr {
        self.peer
    }

    /// The client's address, or a hash of the name that `sticky_by` selects.
    fn sticky_key(&self) -> IpAddr {
        self.details.as_ref().and_then(|details| details.sticky_key).unwrap_or(self.peer.ip())
    }

    fn destination(&self) -> Destination<'_> {
        destination(self.details.as_deref(), &self.stream.socket)
    }

    fn local_ip(&self) -> Option<IpAddr> {
        self.stream.socket.local_ip()
    }

    fn tls(&self) -> Option<tls::ClientFacts<'_>> {
        self.stream.tls().map(Session::client_facts)
    }

    fn tls_version_and_name(&self) -> (&'static str, &str) {
        self.stream.tls().map_or(("", ""), Session::version_and_name)
    }

    fn has_closed(&self) -> bool {
        self.stream.socket.ready().any(Ready::READ_CLOSED)
    }

    fn transferred(&self) -> Transferred {
        Transferred { from_client: self.bytes_in, to_client: self.bytes_out }
    }
}

impl ClientState for Client {
    fn set_service(&mut self, service: Arc<ServicePlan>) {
        self.service = service;
    }

    fn set_routed_by(&mut self, front: Arc<ServicePlan>) {
        self.details.get_or_insert_default().routed_by = Some(front);
    }

    fn blame(&mut self, end: End) {
        self.lifecycle.blame(end.by, end.phase);
    }
}

fn destination<'a>(details: Option<&Details>, socket: &'a Socket) -> Destination<'a> {
    match details.and_then(|details| details.destination) {
        Some(address) => Destination::Known(address),
        None => Destination::OfSocket(socket.fd()),
    }
}

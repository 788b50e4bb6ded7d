//! Obtaining a connection to a server: selection, queueing, connect, retries, the PROXY protocol header and TLS.
//!
//! ```text
//!                 all servers are full     +--------+   a server is free, or timeout
//!              +-------------------------> | Queued | ------------------------------+
//!              |                           +--------+                               v
//!  --> select -+--> Connecting --> [ TlsHandshake ] --> ServerConnection         select
//!        ^     |        |                 |
//!        +-----|--------+-----------------+  failure or timeout: the next server
//!        |     v
//!        +-- Backoff   all servers or the client's own have refused, and `connect_retry` allows another round
//! ```
//!
//! An [`Upstream`] knows its owner only as a [`Downstream`], and reads no data from the client. So the owner may be a
//! whole connection or a single request. The owner passes events and timeouts on, and gets a [`Progress`] back.

pub(crate) mod downstream;
pub(crate) mod failure;
pub(crate) mod idlers;
pub(crate) mod results;
mod server;
pub(crate) mod source;

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use cygnet_config::model::{Endpoint, ProxyVersion};
use cygnet_netlink::sockets::stream::{self, Origin};

use self::downstream::Downstream;
use self::failure::{ConnectFailure, FailedConnect, is_exhaustion, is_refusal};
pub(crate) use self::server::{ServerConnection, start_keepalive};
use self::source::{connect_from, connect_from_any};
use crate::availability::{Change, Evidence};
use crate::balance::{Choice, NoServer, Pick, QueueEnd};
use crate::outcome::Outcome;
use crate::plan::{Lease, ServerPlan, ServicePlan, SourceAddress, Standing};
use crate::proxy::io::proxy_protocol;
use crate::proxy::io::reactor::Ready;
use crate::proxy::io::slots::Key;
use crate::proxy::io::socket::Socket;
use crate::proxy::io::stream::{HANDSHAKE_TIMEOUT, Stream};
use crate::proxy::reporting::events;
use crate::proxy::reporting::stage::{Stage, Status};
use crate::proxy::worker_local::WorkerLocal;
use crate::proxy::worker_local::requester::Requester;
use crate::tls::{self, Scratch, Session};

/// The pause before a retry. Timeouts are late by up to two ticks, so the pause lasts 200 to 300 ms.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The result of a call of [`Upstream`]. After any result but `Pending`, the `Upstream` holds nothing any more.
pub(crate) enum Progress {
    /// An event, a timeout or a free server is awaited.
    Pending,
    Connected(ServerConnection),
    /// The pool has a connection to the server at `position`. Only for an owner with [`Downstream::reuse`].
    Pooled {
        connection: Key,
        lease: Lease,
        position: usize,
    },
    Unavailable(Unavailable),
    /// The client closed its connection before it could enter the queue.
    ClientGone,
}

/// Why no server takes the client.
pub(crate) struct Unavailable {
    pub(crate) why: NoServer,
    /// An error on this node that prevented a connect, with the source address of the last attempt.
    pub(crate) local_error: Option<(io::Error, Option<SourceAddress>)>,
    pub(crate) last_failure: Option<Box<FailedConnect>>,
}

impl Unavailable {
    fn without_connect(why: NoServer) -> Self {
        Self { why, local_error: None, last_failure: None }
    }

    /// The name of the server that was tried last.
    pub(crate) fn failed_server(&self) -> Option<&str> {
        self.last_failure.as_ref().map(|failure| &*failure.server)
    }
}

impl fmt::Display for Unavailable {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let why = &self.why;
        if why.closed_port {
            return out.write_str(Outcome::ClosedPort.description());
        }
        if let Some(failure) = &self.last_failure {
            write!(out, "cannot connect to the server: {}; ", failure.error)?;
        }
        write!(out, "{}", why.in_full())
    }
}

/// The attempts to connect one client to a server. The owner calls [`Upstream::cancel`] before it drops a pending one.
pub(crate) struct Upstream {
    /// The servers that were tried.
    choice: Choice,
    /// The position in the service of the server that was selected last.
    position: u32,
    last_failure: Option<Box<FailedConnect>>,
    state: State,
}

#[derive(Default)]
enum State {
    #[default]
    Idle,
    /// The connection waits for its turn under `total_rate`.
    Delayed,
    Queued,
    Backoff,
    Connecting(Attempt),
    TlsHandshake(Attempt),
}

/// A connection to a server that is not established yet.
struct Attempt {
    stream: Stream,
    lease: Lease,
}

impl Upstream {
    /// Looks the client up in the sticky table, and counts it against `client_rate`.
    pub(crate) fn new(downstream: &Downstream<'_>, local: &WorkerLocal) -> Self {
        let (service, client) = (downstream.service, (downstream.peer, downstream.sticky_key));
        let mut choice =
            Choice::begin(service, &local.worker.clients, client, local.now, local.unix(service));
        choice.set_port(downstream.port);
        Self::with_choice(choice)
    }

    pub(crate) fn with_choice(choice: Choice) -> Self {
        Self { choice, position: 0, last_failure: None, state: State::Idle }
    }

    pub(crate) fn choice(&mut self) -> &mut Choice {
        &mut self.choice
    }

    /// Like [`Self::connect`], for a new connection of a client, which first waits for its turn under `total_rate`.
    pub(crate) fn begin(&mut self, downstream: &mut Downstream<'_>, local: &mut WorkerLocal) -> Progress {
        let Some(limit) = downstream.service.total_rate.as_ref().filter(|_| self.choice.is_permitted())
        else {
            return self.connect(downstream, local);
        };
        match limit.reserve(local.now) {
            Some(turn) if turn > local.now => {
                self.state = State::Delayed;
                local.set_timeout(downstream.requester, turn.since(local.now));
                Progress::Pending
            }
            Some(_) => self.connect(downstream, local),
            None => Progress::Unavailable(Unavailable::without_connect(NoServer::beyond_total_rate())),
        }
    }

    /// Selects the next server, and starts to connect to it.
    pub(crate) fn connect(&mut self, downstream: &mut Downstream<'_>, local: &mut WorkerLocal) -> Progress {
        let selected = self.select(downstream.service, local);
        self.try_servers(selected, downstream, local)
    }

    /// Handles an event of the server's socket.
    pub(crate) fn on_event(
        &mut self,
        ready: Ready,
        downstream: &mut Downstream<'_>,
        local: &mut WorkerLocal,
    ) -> Progress {
        match &mut self.state {
            State::Connecting(attempt) => {
                let socket = &mut attempt.stream.socket;
                socket.mark_ready(ready);
                // A failed connect sets one of these flags, so a successful one needs no getsockopt(2).
                let may_have_failed = socket.ready().any(Ready::ERROR.with(Ready::CLOSED));
                match may_have_failed.then(|| socket.take_error()).flatten() {
                    Some(error) => self.fail_over(&ConnectFailure::classify(error.into()), downstream, local),
                    None if socket.ready().any(Ready::WRITE) => self.on_connect(downstream, local),
                    None => Progress::Pending,
                }
            }
            State::TlsHandshake(attempt) => {
                attempt.stream.socket.mark_ready(ready);
                self.continue_tls(downstream, local)
            }
            State::Idle | State::Delayed | State::Queued | State::Backoff => Progress::Pending,
        }
    }

    /// Handles the expiry of the timeout that this `Upstream` has set.
    pub(crate) fn on_timeout(
        &mut self,
        downstream: &mut Downstream<'_>,
        local: &mut WorkerLocal,
    ) -> Progress {
        let settings = &downstream.service.settings;
        match self.state {
            State::Connecting(_) => {
                self.fail_over(&ConnectFailure::timeout(settings.connect_timeout), downstream, local)
            }
            State::TlsHandshake(_) => {
                self.fail_over(&ConnectFailure::tls("the handshake timed out"), downstream, local)
            }
            State::Queued => {
                self.cancel(downstream.service, local);
                let queue = Some(QueueEnd::TooLong(settings.queue_timeout));
                self.overflow(NoServer { queue, ..NoServer::default() }, downstream, local)
            }
            State::Idle | State::Delayed | State::Backoff => {
                self.state = State::Idle;
                self.connect(downstream, local)
            }
        }
    }

    /// Leaves the queue if a server has a free slot. Returns `None` if the client stays in the queue.
    pub(crate) fn try_dequeue(
        &mut self,
        downstream: &mut Downstream<'_>,
        local: &mut WorkerLocal,
    ) -> Option<Progress> {
        let selected = self.select(downstream.service, local);
        if selected.as_ref().is_err_and(|why| may_queue(downstream.service, why)) {
            return None;
        }
        self.cancel(downstream.service, local);
        Some(self.try_servers(selected, downstream, local))
    }

    /// Continues with a newer plan of the same service. Only allowed in the queue and before a retry.
    pub(crate) fn change_service(&mut self, old: &ServicePlan, new: &ServicePlan) {
        self.choice.change_service(old, new);
    }

    /// Leaves the queue, or closes the socket of the current attempt and releases its lease.
    pub(crate) fn cancel(&mut self, service: &ServicePlan, local: &mut WorkerLocal) {
        if let (State::Queued, Some(ticket)) = (&self.state, self.choice.ticket()) {
            local.queues.remove(local.worker.index, service.state.queue(), ticket);
        }
        self.take_attempt(local);
    }

    pub(crate) fn stage(&self) -> Stage {
        match self.state {
            State::Idle => Stage::New,
            State::Delayed | State::Queued => Stage::Queued,
            State::Backoff => Stage::Retrying,
            State::Connecting(_) => Stage::Connecting,
            State::TlsHandshake(_) => Stage::ServerHandshake,
        }
    }

    pub(crate) fn status(&self) -> Status<'static> {
        let status = Status::new(self.stage());
        let (State::Connecting(attempt) | State::TlsHandshake(attempt)) = &self.state else { return status };
        let server_fd = Some(attempt.stream.socket.fd().as_raw_fd());
        Status { server: Some(self.position), server_fd, pending_up: attempt.stream.pending(), ..status }
    }

    fn select(&mut self, service: &ServicePlan, local: &WorkerLocal) -> Result<Pick, NoServer> {
        self.choice.next(service, &local.worker.clients, local.now, local.unix(service))
    }

    fn server<'a>(&self, service: &'a ServicePlan) -> &'a ServerPlan {
        &service.servers[self.position as usize]
    }

    /// Tries `selected` and then further servers, until a connect has started or no server is left.
    fn try_servers(
        &mut self,
        mut selected: Result<Pick, NoServer>,
        downstream: &mut Downstream<'_>,
        local: &mut WorkerLocal,
    ) -> Progress {
        let (service, requester) = (downstream.service, downstream.requester);
        let mut local_error = None;
        loop {
            let Pick { server: position, mut lease, .. } = match selected {
                Ok(pick) => pick,
                Err(why) if may_queue(service, &why) => return self.enqueue(why, downstream, local),
                Err(_) if self.choice.retry(service, local.now) => {
                    self.state = State::Backoff;
                    local.set_timeout(requester, RETRY_PAUSE);
                    return Progress::Pending;
                }
                Err(why) => {
                    let server = service.servers.get(self.position as usize);
                    let source = server.and_then(|server| server.source.as_ref().ok().copied());
                    let local_error = local_error.map(|error| (error, source));
                    let last_failure = self.last_failure.take();
                    return Progress::Unavailable(Unavailable { why, local_error, last_failure });
                }
            };
            self.position = u32::try_from(position).unwrap_or(u32::MAX);
            if let Some(reuse) = downstream.reuse
                && let Some(connection) = local.requests.pool.checkout(service, position, reuse, local.now)
            {
                self.confirm(&mut lease, downstream, local);
                return Progress::Pooled { connection, lease, position };
            }
            downstream.lifecycle.on_select(local.now);
            if let Some(key) = downstream.logged() {
                local.log.on_select(key, local.now);
            }
            let server = self.server(service);
            match open_socket(server, downstream, local) {
                Ok(fd) => {
                    let is_unix = matches!(server.address, Endpoint::Unix(_));
                    let stream = Stream::new(Socket::connecting(fd, is_unix));
                    self.state = State::Connecting(Attempt { stream, lease });
                    local.connecting += 1;
                    if is_unix {
                        // A Unix socket is connected at once.
                        return self.on_connect(downstream, local);
                    }
                    local.set_timeout(requester, service.settings.connect_timeout);
                    return Progress::Pending;
                }
                Err(failure) => {
                    drop(lease);
                    if let Some(refusal) = self.closed_data_port(&failure, downstream) {
                        return refusal;
                    }
                    self.record_failure(&failure, downstream, local);
                    if let ConnectFailure::Local(error) = failure {
                        local_error = Some(error);
                    }
                }
            }
            selected = self.select(service, local);
        }
    }

    fn enqueue(
        &mut self,
        why: NoServer,
        downstream: &mut Downstream<'_>,
        local: &mut WorkerLocal,
    ) -> Progress {
        if downstream.presence.has_left() {
            return Progress::ClientGone;
        }
        let (settings, queue) = (&downstream.service.settings, downstream.service.state.queue());
        let Some((ticket, since)) = self.choice.enter(queue, settings.queue, local.now) else {
            return self.overflow(NoServer { queue: Some(QueueEnd::Full), ..why }, downstream, local);
        };
        let time_left = settings.queue_timeout.saturating_sub(local.now.since(since));
        self.state = State::Queued;
        local.queues.add(local.worker.index, queue, ticket, downstream.requester);
        local.set_timeout(downstream.requester, time_left.max(Duration::from_millis(1)));
        Progress::Pending
    }

    /// Tries the emergency server for a client that cannot wait in the queue.
    fn overflow(
        &mut self,
        why: NoServer,
        downstream: &mut Downstream<'_>,
        local: &mut WorkerLocal,
    ) -> Progress {
        self.choice.overflow();
        match self.select(downstream.service, local) {
            Ok(pick) => self.try_servers(Ok(pick), downstream, local),
            Err(_) => Progress::Unavailable(Unavailable::without_connect(why)),
        }
    }

    /// Continues after the connect: sends the PROXY protocol header and starts TLS, if the server expects them.
    fn on_connect(&mut self, downstream: &mut Downstream<'_>, local: &mut WorkerLocal) -> Progress {
        let server = self.server(downstream.service);
        let State::Connecting(attempt) = &mut self.state else { return Progress::Pending };
        if let Err(failure) = attempt.prepare(server, downstream) {
            return self.fail_over(&failure, downstream, local);
        }
        if server.tls.is_none() {
            return self.establish(downstream, local);
        }
        if let State::Connecting(attempt) = std::mem::take(&mut self.state) {
            self.state = State::TlsHandshake(attempt);
        }
        local.set_timeout(downstream.requester, HANDSHAKE_TIMEOUT);
        self.continue_tls(downstream, local)
    }

    fn continue_tls(&mut self, downstream: &mut Downstream<'_>, local: &mut WorkerLocal) -> Progress {
        let State::TlsHandshake(attempt) = &mut self.state else { return Progress::Pending };
        match local.with_buffers(|buffers, _| attempt.tls_handshake(&mut buffers.scratch)) {
            Ok(tls::Handshake::NeedsInput) => Progress::Pending,
            Ok(tls::Handshake::Done) => self.establish(downstream, local),
            Err(ConnectFailure::Server(error))
                if sends_host(self.server(downstream.service))
                    && !downstream.service.is_data_port(self.position as usize, downstream.port) =>
            {
                self.skip_for_host(&error, downstream, local)
            }
            Err(failure) => self.fail_over(&failure, downstream, local),
        }
    }

    /// Tries the next server without blacklisting this one: any client can request a host that its certificate lacks.
    fn skip_for_host(
        &mut self,
        error: &io::Error,
        downstream: &mut Downstream<'_>,
        local: &mut WorkerLocal,
    ) -> Progress {
        let service = downstream.service;
        events::request_failed(service, self.server(service), &local.worker, local.now, &error.to_string());
        downstream.lifecycle.last_attempt = Some(Outcome::ServerName);
        self.last_failure = Some(FailedConnect::new(self.server(service), error));
        self.take_attempt(local);
        self.choice.give_up(self.position as usize);
        self.connect(downstream, local)
    }

    /// Counts the successful attempt, and hands its connection to the owner.
    fn establish(&mut self, downstream: &mut Downstream<'_>, local: &mut WorkerLocal) -> Progress {
        let (service, position) = (downstream.service, self.position as usize);
        // Health checks may have taken the server out since it was selected.
        let is_admitted =
            !matches!(service.standing(position, local.now), Standing::Closed | Standing::Pending);
        let Some(Attempt { stream, mut lease }) = self.take_attempt(local).filter(|_| is_admitted) else {
            return self.connect(downstream, local);
        };
        if let Some(key) = downstream.logged() {
            local.log.on_connect(key, local.now);
        }
        let worker = local.worker.index;
        downstream.lifecycle.on_connect(local.now, service.http.is_some(), service.state.shard(worker));
        self.server(service).state.shard(worker).connected.add(1);
        self.confirm(&mut lease, downstream, local);
        Progress::Connected(ServerConnection::new(stream, lease, self.position, service, local))
    }

    /// Records that the client has got the selected server.
    fn confirm(&self, lease: &mut Lease, downstream: &Downstream<'_>, local: &WorkerLocal) {
        let (service, worker, position) = (downstream.service, &local.worker, self.position as usize);
        let has_failed_over =
            self.choice.connected(service, &worker.clients, position, lease, local.unix(service));
        if !service.is_data_port(position, downstream.port)
            && lease.server().report(Evidence::Works, &service.settings, local.now) == Change::Recovered
        {
            events::server_recovered(service, self.server(service), worker);
        }
        if has_failed_over {
            service.state.shard(worker.index).failovers.add(1);
        }
    }

    /// Gives up the current attempt, and tries the next server.
    fn fail_over(
        &mut self,
        failure: &ConnectFailure,
        downstream: &mut Downstream<'_>,
        local: &mut WorkerLocal,
    ) -> Progress {
        self.take_attempt(local);
        if let Some(refusal) = self.closed_data_port(failure, downstream) {
            return refusal;
        }
        self.record_failure(failure, downstream, local);
        self.connect(downstream, local)
    }

    /// The end of a client whose server has failed it at a data port. That says nothing about the server, and no other
    /// one has the client's session. A firewall may turn the refusal into a timeout.
    fn closed_data_port(
        &self,
        failure: &ConnectFailure,
        downstream: &mut Downstream<'_>,
    ) -> Option<Progress> {
        let is_data_port = downstream.service.is_data_port(self.position as usize, downstream.port);
        if !is_data_port || matches!(failure, ConnectFailure::Local(_)) {
            return None;
        }
        downstream.lifecycle.on_connect_failure(failure.blame());
        let why = NoServer { closed_port: true, ..NoServer::default() };
        Some(Progress::Unavailable(Unavailable::without_connect(why)))
    }

    fn record_failure(
        &mut self,
        failure: &ConnectFailure,
        downstream: &mut Downstream<'_>,
        local: &mut WorkerLocal,
    ) {
        let (service, position) = (downstream.service, self.position as usize);
        downstream.lifecycle.on_connect_failure(failure.blame());
        downstream.lifecycle.last_attempt = Some(failure.cause().outcome());
        if let Some(key) = downstream.logged() {
            local.log.on_connect_failure(key);
        }
        if matches!(failure, ConnectFailure::Local(error) if is_exhaustion(error)) {
            local.requests.pool.shrink();
        }
        let server = self.server(service);
        self.last_failure = Some(FailedConnect::new(server, failure));
        server.state.shard(local.worker.index).failed.add(1);
        match failure {
            ConnectFailure::Busy => self.choice.refused(service, position),
            ConnectFailure::Server(error) if is_refusal(error) => {
                self.choice.refused(service, position);
                if service.settings.needs_passed_check() {
                    server.state.suspect();
                }
            }
            _ => self.choice.give_up(position),
        }
        failure.record(service, position, &local.worker, local.now);
    }

    /// Returns to [`State::Idle`], with the attempt that was in progress.
    fn take_attempt(&mut self, local: &mut WorkerLocal) -> Option<Attempt> {
        let (State::Connecting(attempt) | State::TlsHandshake(attempt)) = std::mem::take(&mut self.state)
        else {
            return None;
        };
        local.connecting -= 1;
        Some(attempt)
    }
}

impl Attempt {
    /// Sends the PROXY protocol header, and creates the TLS session, as far as the server expects them.
    fn prepare(&mut self, server: &ServerPlan, downstream: &Downstream<'_>) -> Result<(), ConnectFailure> {
        if server.settings.proxy_protocol {
            self.send_proxy_header(server, downstream)?;
        }
        if let Some(context) = &server.tls {
            let context = &context.as_ref().map_err(ConnectFailure::tls)?.for_host(downstream.host);
            let alpn = match downstream.requester {
                Requester::Connection(_) => downstream.alpn,
                Requester::Exchange(_) if server.settings.http2 => Some(b"h2".as_slice()),
                Requester::Exchange(_) => Some(b"http/1.1".as_slice()),
            };
            let name = server.address.inet().map(|address| address.ip().to_string());
            let session = Session::connect_offering(context, name.as_deref(), alpn);
            self.stream.start_tls(session.map_err(ConnectFailure::tls)?);
        }
        Ok(())
    }

    /// A new socket can take the whole header, so a short write counts as a failure.
    fn send_proxy_header(
        &mut self,
        server: &ServerPlan,
        downstream: &Downstream<'_>,
    ) -> Result<(), ConnectFailure> {
        let destination = downstream.destination.address().map_err(ConnectFailure::Local)?;
        let version = server.settings.proxy_version;
        let mut header =
            proxy_protocol::client_header(version == ProxyVersion::V1, downstream.peer, destination);
        if let Some(tls) = downstream.tls.filter(|_| version == ProxyVersion::V2Tls) {
            tls.append_to(&mut header);
        }
        match self.stream.socket.send(&header, false) {
            Ok(count) if count == header.len() => Ok(()),
            Ok(_) => Err(ConnectFailure::Server(io::Error::other(
                "the PROXY protocol header could not be sent in full",
            ))),
            Err(error) => Err(ConnectFailure::classify(error.into())),
        }
    }

    /// Continues the TLS handshake as far as the socket allows.
    fn tls_handshake(&mut self, scratch: &mut Scratch) -> Result<tls::Handshake, ConnectFailure> {
        let closed = || ConnectFailure::tls("the server closed the connection during the handshake");
        loop {
            // The first step needs no input: it produces the ClientHello.
            if let tls::Handshake::Done = self.stream.handshake_step(scratch).map_err(ConnectFailure::tls)? {
                return Ok(tls::Handshake::Done);
            }
            self.stream.flush().map_err(|_| closed())?;
            if !self.stream.socket.ready().any(Ready::READ) {
                return Ok(tls::Handshake::NeedsInput);
            }
            match self.stream.socket.recv_to_end(scratch.space()) {
                Ok(None) => return Ok(tls::Handshake::NeedsInput),
                Ok(Some(0)) | Err(_) => return Err(closed()),
                Ok(Some(count)) => scratch.filled(count),
            }
        }
    }
}

fn sends_host(server: &ServerPlan) -> bool {
    server.settings.tls.as_ref().is_some_and(|tls| tls.name_from_host)
}

fn may_queue(service: &ServicePlan, why: &NoServer) -> bool {
    service.settings.queue > 0 && why.is_full()
}

/// Starts a connect to `server`, and registers the socket.
fn open_socket(
    server: &ServerPlan,
    downstream: &Downstream<'_>,
    local: &mut WorkerLocal,
) -> Result<OwnedFd, ConnectFailure> {
    // Servers without a source address are never selected, because the kernel might choose a virtual address.
    let source = *server
        .source
        .as_ref()
        .map_err(|reason| ConnectFailure::Local(io::Error::other(reason.to_string())))?;
    let fd = match &server.address {
        Endpoint::Inet(address) => {
            connect_tcp(server, server.target(*address, downstream.port), source, downstream, local)?
        }
        Endpoint::Unix(path) => stream::connect_unix(path).map_err(ConnectFailure::classify)?,
        Endpoint::Range(_) | Endpoint::Named(_) => {
            return Err(ConnectFailure::Local(io::ErrorKind::AddrNotAvailable.into()));
        }
    };
    local.reactor.add_connection(&fd, downstream.requester.token()).map_err(ConnectFailure::Local)?;
    Ok(fd)
}

fn connect_tcp(
    server: &ServerPlan,
    address: SocketAddr,
    source: SourceAddress,
    downstream: &Downstream<'_>,
    local: &mut WorkerLocal,
) -> Result<OwnedFd, ConnectFailure> {
    let (service, client) = (downstream.service, downstream.peer.ip().to_canonical());
    let is_same_family = client.is_ipv4() == address.is_ipv4() && !client.is_unspecified();
    let origin = match source {
        _ if service.settings.transparent && is_same_family => Origin::Foreign(client),
        SourceAddress::Fixed(source) => Origin::Address(source),
        SourceAddress::Kernel => Origin::Kernel,
    };
    let sends_first = server.settings.proxy_protocol
        || server.tls.is_some()
        || downstream.has_data
        // The ports of one server may differ in who speaks first.
        || (!server.settings.same_port && service.state.shard(local.worker.index).is_client_first());
    let connect = if sends_first { stream::connect_to_speak } else { stream::connect };
    let connect = |origin| connect(address, origin);
    let connected = match origin {
        Origin::Address(_) if !server.sources.is_empty() => {
            local.next_source = local.next_source.wrapping_add(1);
            connect_from_any(&server.sources, local.next_source, |source| connect(Origin::Address(source)))
        }
        _ => {
            let report = |error: &_| events::source_replaced(service, &local.worker, local.now, error);
            connect_from(service, [origin, Origin::Kernel], connect, report)
        }
    };
    connected.map_err(ConnectFailure::classify)
}

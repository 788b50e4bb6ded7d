//! From a client to a connected server: choose a server, connect, and choose another one if that fails.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::model::Endpoint;
use cygnet_ha::events::Severity;
use cygnet_ha::time::Time;
use cygnet_netlink::socket::{self, Origin};
use rustix::net::sockopt;

use super::connection::{Connection, Outcome, Stage};
use super::layers::End;
use super::local::Local;
use super::origin::{connect_from, connect_from_any, report_origin};
use super::reactor::{Ready, Token};
use super::refuse::cause;
use super::relay::refresh_ticks;
use super::side::Side;
use super::slots::Key;
use super::worker::Worker;
use crate::balance::{self, Choice, NoServer, Pick};
use crate::http::Filter;
use crate::plan::{Plan, ServerPlan, ServicePlan, Standing, Start};
use crate::tls::TlsError;

/// The shortest time between two events about the same server.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The pause before a retry. Timeouts are late by up to two ticks, so it lasts 200 to 300 ms.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Why a connect failed.
pub(super) enum Failure {
    /// The server refused, did not answer, or cannot be reached.
    Server(io::Error),
    /// This node could not even try: it lacks descriptors, ports or a source address. That is no fault of the
    /// server.
    Local(io::Error),
}

impl Connection {
    /// Chooses servers until a connect to one has begun. Refuses the client when none is left.
    pub(super) fn connect(&mut self, key: Key, local: &mut Local) -> Option<Outcome> {
        let chosen = self.choose(local);
        self.connect_to(chosen, key, local)
    }

    /// The same, where the first server was chosen already.
    pub(super) fn connect_to(
        &mut self,
        mut chosen: Result<Pick, NoServer>,
        key: Key,
        local: &mut Local,
    ) -> Option<Outcome> {
        let mut obstacle = None;
        loop {
            let Pick { server: position, lease, .. } = match chosen {
                Ok(pick) => pick,
                Err(why) if self.may_wait(&why) => return self.wait(why, key, local),
                Err(_) if self.pauses(key, local) => return None,
                Err(why) => return self.refuse(&why, obstacle.as_ref(), key, local),
            };
            self.lease = Some(lease);
            self.position = u32::try_from(position).unwrap_or(u32::MAX);
            self.course.is_chosen(local.now);
            if self.service.is_logged {
                local.traces.is_chosen(key, local.now);
            }
            match self.begin(position, key, local) {
                // A Unix socket is connected at once.
                Ok(true) => return self.begin_server_handshake(key, local),
                Ok(false) => return None,
                Err(failure) => {
                    self.failed(&failure, key, local);
                    if let Failure::Local(error) = failure {
                        obstacle = Some(error);
                    }
                }
            }
            chosen = self.choose(local);
        }
    }

    /// Starts the pause before a retry, if there is to be one.
    fn pauses(&mut self, key: Key, local: &mut Local) -> bool {
        let retries = self.choice.as_mut().is_some_and(|choice| choice.retry(&self.service, local.now));
        if retries {
            self.stage = Stage::Retrying;
            local.timeouts.set(key.index(), Some(RETRY_PAUSE));
        }
        retries
    }

    /// Ends the pause before a retry.
    pub(super) fn retry(&mut self, key: Key, local: &mut Local) -> Option<Outcome> {
        self.stage = Stage::New;
        self.connect(key, local)
    }

    /// Lets a client that has no server yet choose among those of `plan`.
    pub(super) fn renew(&mut self, plan: &Plan) {
        let same = plan.services.iter().find(|service| Arc::ptr_eq(&service.state, &self.service.state));
        let newer = same.filter(|service| !Arc::ptr_eq(service, &self.service));
        if let (Some(service), Some(choice)) = (newer, &mut self.choice) {
            choice.renew(&self.service, service);
            self.service = Arc::clone(service);
        }
    }

    pub(super) fn choose(&mut self, local: &Local) -> Result<Pick, NoServer> {
        let (service, clients) = (&*self.service, &*local.worker.clients);
        let (unix, client) = (local.unix(service), (self.peer, self.name()));
        let choice = self
            .choice
            .get_or_insert_with(|| Box::new(Choice::begin(service, clients, client, local.now, unix)));
        choice.next(service, clients, local.now, unix)
    }

    /// Starts to connect to a server. Returns true when the connection is already established.
    fn begin(&mut self, position: usize, key: Key, local: &mut Local) -> Result<bool, Failure> {
        let server = &self.service.servers[position];
        // Servers without a source address are never chosen. Without one the kernel might choose a virtual
        // address.
        let start = match &server.source {
            Ok(start) => *start,
            Err(reason) => return Err(Failure::Local(io::Error::other(reason.to_string()))),
        };
        let (socket, is_unix) = match &server.address {
            Endpoint::Inet(address) => {
                let origin = self.origin(*address, start);
                let shard = self.service.state.shard(local.worker.index);
                let begins = server.settings.proxy_protocol || server.tls.is_some() || self.up.backlog() > 0;
                let speaks = begins || shard.is_client_first();
                let connect = if speaks { socket::connect_to_speak } else { socket::connect };
                let connect = |origin| connect(*address, origin);
                let tell = |error: &_| report_origin(&self.service, &local.worker, local.now, error);
                let socket = match origin {
                    Origin::Address(_) if !server.sources.is_empty() => {
                        local.source_turn = local.source_turn.wrapping_add(1);
                        let connect = |source| connect(Origin::Address(source));
                        connect_from_any(&server.sources, local.source_turn, connect)
                    }
                    _ => connect_from(&self.service, [origin, Origin::Kernel], connect, tell),
                };
                let socket = socket.map_err(classify)?;
                if self.service.settings.keepalive {
                    sockopt::set_socket_keepalive(&socket, true)
                        .map_err(io::Error::from)
                        .map_err(Failure::Local)?;
                }
                (socket, false)
            }
            Endpoint::Unix(path) => (socket::connect_unix(path).map_err(classify)?, true),
            Endpoint::Named(_) => return Err(Failure::Local(io::ErrorKind::AddrNotAvailable.into())),
        };
        local.reactor.add_connection(&socket, Token::Server(key)).map_err(Failure::Local)?;
        self.server = Some(Side::connecting(socket, is_unix));
        self.stage = Stage::Connecting;
        local.connecting += 1;
        if !is_unix {
            local.timeouts.set(key.index(), Some(self.service.settings.connect_timeout));
        }
        Ok(is_unix)
    }

    /// The source of the connection to `server`.
    fn origin(&self, server: SocketAddr, start: Start) -> Origin {
        let client = self.peer.ip().to_canonical();
        let is_alike = client.is_ipv4() == server.is_ipv4() && !client.is_unspecified();
        match start {
            _ if self.service.settings.transparent && is_alike => Origin::Foreign(client),
            Start::At(source) => Origin::Address(source),
            Start::Kernel => Origin::Kernel,
        }
    }

    /// Handles an event of the socket whose connect is in progress.
    pub(super) fn connect_event(&mut self, key: Key, local: &mut Local) -> Option<Outcome> {
        let server = self.server.as_ref()?;
        // A failed connect also closes the socket. Asking for the error without that flag would cost a call
        // per client.
        let error = if server.ready().any(Ready::ERROR.with(Ready::CLOSED)) { server.error() } else { None };
        match error {
            Some(error) => {
                self.failed(&classify(error.into()), key, local);
                self.connect(key, local)
            }
            None if server.ready().any(Ready::WRITE) => self.begin_server_handshake(key, local),
            None => None,
        }
    }

    /// Handles a connect that took too long.
    pub(super) fn no_answer(&mut self, key: Key, local: &mut Local) -> Option<Outcome> {
        self.failed(&no_answer(self.service.settings.connect_timeout), key, local);
        self.connect(key, local)
    }

    /// Starts to relay: the server is connected, and its handshake is complete.
    pub(super) fn connected(&mut self, key: Key, local: &mut Local) -> Option<Outcome> {
        if self.was_closed_meanwhile(local.now) {
            self.drop_server(local);
            return self.connect(key, local);
        }
        self.leave_connecting(local);
        if self.service.is_logged {
            local.traces.is_connected(key, local.now);
        }
        let worker = &local.worker;
        let (service, position) = (&*self.service, self.position as usize);
        self.course.is_connected(local.now, service.http.is_some(), service.state.shard(worker.index));
        let server = &service.servers[position];
        server.state.shard(worker.index).connected.add(1);
        // The list of servers that were tried is freed: it is not needed any more.
        if let (Some(choice), Some(lease)) = (self.choice.take(), &mut self.lease) {
            let told = choice.connected(service, &worker.clients, position, lease, local.unix(service));
            if told.returned {
                report_return(service, server, worker);
            }
            if told.failed_over {
                service.state.shard(worker.index).failovers.add(1);
            }
        }
        local.timeouts.set(key.index(), service.settings.idle_timeout);
        self.refresh_at = local.timeouts.now().saturating_add(refresh_ticks(service));
        if let Some(http) = &service.http {
            let layers = self.layers.get_or_insert_default();
            let mut filter = Filter::new(http, self.peer.ip(), layers.client.tls.is_some());
            filter.exchanges = self.service.is_logged.then(|| local.traces.exchanges());
            layers.filter = Some(Box::new(filter));
        }
        self.stage = Stage::Relaying;
        if self.layers.is_none() && self.up.backlog() > 0 {
            // Bytes that pass through layers are counted there.
            self.count(self.up.backlog() as u64, 0, key, local);
        }
        self.relay(key, local)
    }

    /// Whether the server has lost its admission since it was chosen.
    fn was_closed_meanwhile(&self, now: Time) -> bool {
        matches!(self.service.standing(self.position as usize, now), Standing::Closed | Standing::Pending)
    }

    /// Handles a failed TLS handshake with the server. `reason` is for the operator.
    pub(super) fn server_handshake_failed(
        &mut self,
        reason: String,
        key: Key,
        local: &mut Local,
    ) -> Option<Outcome> {
        self.failed(&Failure::Server(io::Error::other(format!("TLS: {reason}"))), key, local);
        self.connect(key, local)
    }

    /// Records that the connect has failed.
    pub(super) fn failed(&mut self, failure: &Failure, key: Key, local: &mut Local) {
        self.drop_server(local);
        self.course.has_failed(failure);
        if self.service.is_logged {
            local.traces.has_failed(key);
        }
        let position = self.position as usize;
        let server = &self.service.servers[position];
        server.state.shard(local.worker.index).failed.add(1);
        if !matches!(failure, Failure::Server(error) if is_refusal(error)) {
            self.choice.iter_mut().for_each(|choice| choice.give_up(position));
        } else if self.service.settings.needs_passed_check() {
            server.state.suspect();
        }
        report_failure(&self.service, position, &local.worker, local.now, failure);
    }

    /// Drops the connection to this server, to choose another one.
    fn drop_server(&mut self, local: &mut Local) {
        self.leave_connecting(local);
        (self.server, self.lease) = (None, None);
        if let Some(layers) = &mut self.layers {
            layers.server = End::default();
        }
    }

    pub(super) fn leave_connecting(&mut self, local: &mut Local) {
        if matches!(self.stage, Stage::Connecting | Stage::ServerHandshake) {
            self.stage = Stage::New;
            local.connecting -= 1;
        }
    }
}

pub(super) fn no_answer(limit: Duration) -> Failure {
    Failure::Server(io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {limit:?}")))
}

pub(super) fn classify(error: io::Error) -> Failure {
    if is_local(&error) { Failure::Local(error) } else { Failure::Server(error) }
}

/// Whether nothing listens at the server's address, as during a restart.
fn is_refusal(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound)
}

/// Whether the error lies in this node and not in the server.
pub(crate) fn is_local(error: &io::Error) -> bool {
    is_exhaustion(error)
        || matches!(
            error.kind(),
            io::ErrorKind::AddrInUse
                | io::ErrorKind::AddrNotAvailable
                | io::ErrorKind::InvalidInput
                | io::ErrorKind::PermissionDenied
        )
}

/// Whether descriptors or memory are used up: ENFILE, EMFILE, ENOMEM, ENOBUFS.
pub(super) fn is_exhaustion(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(23 | 24 | 12 | 105))
}

pub(super) fn subject(service: &ServicePlan) -> String {
    format!("service {}", service.name)
}

pub(super) fn more(held_back: u64) -> String {
    if held_back == 0 { String::new() } else { format!(" (and {held_back} more)") }
}

pub(super) fn report_failure(
    service: &ServicePlan,
    position: usize,
    worker: &Worker,
    now: Time,
    failure: &Failure,
) {
    let error = match failure {
        Failure::Server(error) => error,
        Failure::Local(error) => return report_start(service, position, worker, now, error),
    };
    let (server, rest) = (&service.servers[position], service.settings.blacklist);
    if Choice::failed(service, position, now)
        && let Some(held_back) = server.state.reports.pass(now, REPORT_INTERVAL)
    {
        let (name, address) = (&server.name, &server.address);
        let own_words = service.observer.as_ref().and_then(|observer| observer.blacklisting(name, error));
        let what = own_words
            .unwrap_or_else(|| format!("server {name} ({address}) gets no new connections for {rest:?}"));
        let what = what + &more(held_back);
        worker.events.record(Severity::Warning, &subject(service), what, error.to_string());
    }
}

/// Reports a connection that could not even be started, for a reason that lies in this node.
fn report_start(service: &ServicePlan, position: usize, worker: &Worker, now: Time, error: &io::Error) {
    let Some(server) = service.servers.get(position) else { return };
    if let Some(held_back) = server.state.reports.pass(now, REPORT_INTERVAL) {
        let what = format!("no connection to server {} could be started{}", server.name, more(held_back));
        let why = cause(error, server.source.as_ref().ok().copied());
        worker.events.record(Severity::Warning, &subject(service), what, why);
    }
}

/// Reports TLS with a server that failed after the handshake.
pub(super) fn report_broken(
    service: &ServicePlan,
    position: usize,
    worker: &Worker,
    now: Time,
    error: &TlsError,
) {
    let Some(server) = service.servers.get(position) else { return };
    if let Some(held_back) = server.state.reports.pass(now, REPORT_INTERVAL) {
        let what = format!("an answer of server {} was cut off{}", server.name, more(held_back));
        worker.events.record(Severity::Warning, &subject(service), what, format!("TLS: {error}"));
    }
}

fn report_return(service: &ServicePlan, server: &ServerPlan, worker: &Worker) {
    let what = format!("server {} ({}) answers again", server.name, server.address);
    worker.events.record(Severity::Info, &subject(service), what, "");
}

impl Worker {
    /// Renews the sticky entry of a client that still has a connection to that server. Its newer connections
    /// may have gone to another one.
    pub(super) fn refresh(&self, service: &ServicePlan, client: IpAddr, server: usize) {
        if service.sticky.is_some() {
            balance::refresh(service, &self.clients, client, server, self.clock.unix());
        }
    }
}

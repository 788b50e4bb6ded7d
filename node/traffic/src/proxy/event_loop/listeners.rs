//! Accepting clients: the listeners of a worker.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::events::{CLIENT_REFUSED, Fault, Severity};
use cygnet_base::time::Time;
use cygnet_config::model::Endpoint;
use cygnet_netlink::sockets::stream;
use rustix::io::Errno;
use rustix::net::{SocketFlags, acceptfrom_with, sockopt};

use super::connections::Connections;
use crate::plan::{EventLimiter, ListenAt, ServicePlan};
use crate::proxy::io::reactor::Token;
use crate::proxy::io::slots::{Key, Slots};
use crate::proxy::io::socket::{Socket, set_inherited_keepalive_time};
use crate::proxy::limits::capacity::Permit;
use crate::proxy::tcp::client::Client;
use crate::proxy::upstream::failure::is_exhaustion;
use crate::proxy::worker_local::WorkerLocal;
use crate::proxy::worker_shared::WorkerShared;
use crate::proxy::worker_shared::plans::Plans;

/// How long a worker stops accepting after an error of accept(2), most likely because descriptors are used
/// up. The listener stays readable, and without a pause the worker would do nothing else.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How often the worker looks for free capacity when none is left. It notices at once when one of its own
/// connections ends, but not when another worker's does.
const CAPACITY_PAUSE: Duration = Duration::from_millis(5);
/// The shortest time between two events of a kind about the same listener.
const EVENT_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of clients accepted from a listener in one turn, unless the settings say otherwise. A listener begins with
/// one, and doubles that while more clients wait: an idle listener wastes no system call, and a burst takes few turns.
pub(crate) const ACCEPTS_PER_TURN: usize = 64;
/// Maximum number of clients accepted from a listener that is being closed: its backlog, and clients that connect
/// meanwhile.
const LAST_CLIENTS_MAX: usize = 65_536;

const NOT_ACCEPTING: Fault =
    Fault::alert("node", "cannot be accepted", "see `dmesg`, and restart the node if it lasts")
        .expiring(EVENT_INTERVAL.saturating_add(Duration::from_secs(2)));

/// How long the kernel keeps a client that has to speak first in its queue until it does
/// (`TCP_DEFER_ACCEPT`). A client that only connects costs nothing.
const DEFER_SECONDS: i32 = 5;

/// The value of `TCP_DEFER_ACCEPT` for the listeners of this service; 0 switches it off.
pub(crate) fn defer_seconds(service: &ServicePlan) -> i32 {
    if service.client_speaks_first() { DEFER_SECONDS } else { 0 }
}

/// One listening socket of a worker.
pub(crate) struct Listener {
    address: ListenAt,
    socket: OwnedFd,
    /// Whether other workers listen on the same socket instead of one of their own.
    shared: bool,
    /// The socket has `IP_TRANSPARENT`, because it serves a spread address.
    is_spread: bool,
    /// The service at this address, as of `generation`.
    service: Arc<ServicePlan>,
    generation: u64,
    /// How many clients to accept in the next turn.
    burst: usize,
    /// How many more clients may be accepted from the queue, while the listener is being closed.
    last: Option<usize>,
    limit_reports: EventLimiter,
    error_reports: EventLimiter,
}

impl Listener {
    pub(crate) fn new(
        address: ListenAt,
        socket: OwnedFd,
        shared: bool,
        service: Arc<ServicePlan>,
        generation: u64,
    ) -> Self {
        let limit_reports = EventLimiter::default();
        let error_reports = EventLimiter::default();
        Self {
            is_spread: stream::is_transparent(&socket),
            address,
            socket,
            shared,
            service,
            generation,
            burst: 1,
            last: None,
            limit_reports,
            error_reports,
        }
    }

    /// Starts to listen on the socket, which was only bound so far.
    pub(crate) fn open(&self, backlog: i32) -> io::Result<()> {
        Ok(rustix::net::listen(&self.socket, backlog)?)
    }

    /// The address, and a copy of the socket; `None` while it is being closed.
    fn copy(&self) -> Option<io::Result<(ListenAt, OwnedFd)>> {
        let socket = self.last.is_none().then(|| self.socket.try_clone())?;
        Some(socket.map(|socket| (self.address.clone(), socket)))
    }

    /// The service at this address in the current plan.
    fn service(&mut self, plans: &Plans) -> Arc<ServicePlan> {
        if plans.generation() != self.generation {
            let plan = plans.current();
            self.generation = plan.generation;
            // When the plan lacks this address, the listener is about to be closed, and its queue belongs to
            // the old service.
            if let Some(service) = plan.service_at(&self.address) {
                self.adapt(service);
                self.service = Arc::clone(service);
            }
        }
        Arc::clone(&self.service)
    }

    /// Updates the socket options that accepted connections inherit, where `service` differs from the service
    /// before.
    fn adapt(&self, service: &ServicePlan) {
        if self.is_unix() {
            return;
        }
        if defer_seconds(service) != defer_seconds(&self.service) {
            // In protocols in which the server speaks first, the clients would wait for nothing.
            let _ = stream::set_defer(&self.socket, defer_seconds(service));
        }
        if service.settings.keepalive_time != self.service.settings.keepalive_time {
            let _ = set_inherited_keepalive_time(&self.socket, service.settings.keepalive_time);
        }
        if service.probes_clients() != self.service.probes_clients() {
            let _ = sockopt::set_socket_keepalive(&self.socket, service.probes_clients());
        }
    }

    /// Marks the socket if it serves one of these addresses, and unmarks it otherwise.
    fn set_spread(&mut self, addresses: &[IpAddr]) -> io::Result<()> {
        let Some(own) = self.address.endpoint.inet().map(|at| at.ip()) else { return Ok(()) };
        let is_spread = addresses.iter().any(|address| own.is_unspecified() || own == *address);
        if is_spread != self.is_spread {
            stream::set_transparent(&self.socket, is_spread)?;
            self.is_spread = is_spread;
        }
        Ok(())
    }

    fn is_unix(&self) -> bool {
        matches!(self.address.endpoint, Endpoint::Unix(_))
    }

    /// The next client; `None` when the queue is empty.
    fn accept(&self) -> io::Result<Option<(OwnedFd, SocketAddr)>> {
        match acceptfrom_with(&self.socket, SocketFlags::NONBLOCK | SocketFlags::CLOEXEC) {
            Ok((socket, peer)) => {
                if self.is_spread {
                    // With the inherited mark, the socket would attract packets even in TIME-WAIT, when its client
                    // may use the same port with another node.
                    let _ = stream::set_transparent(&socket, false);
                }
                // The peer of a Unix socket has no such address.
                let unspecified = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
                Ok(Some((
                    socket,
                    peer.and_then(|peer| SocketAddr::try_from(peer).ok()).unwrap_or(unspecified),
                )))
            }
            Err(Errno::AGAIN) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// The event is a detail for this node: the alert comes from the condition `connection-limit`.
    fn report_limit(&self, worker: &WorkerShared, now: Time) {
        worker.capacity.exhausted.set_coarsely(now);
        if let Some(suppressed) = self.limit_reports.pass(now, EVENT_INTERVAL) {
            let what = format!("the connection limit is reached ({suppressed} times before)");
            let why = "new clients wait until other connections have ended";
            worker.events.record_kind(Severity::Warning, &self.subject(), CLIENT_REFUSED, what, why);
        }
    }

    fn report_error(&self, worker: &WorkerShared, now: Time, error: &io::Error) {
        let is_exhausted = is_exhaustion(error);
        if is_exhausted {
            worker.capacity.exhausted.set_coarsely(now);
        }
        let Some(suppressed) = self.error_reports.pass(now, EVENT_INTERVAL) else { return };
        if is_exhausted {
            let what = format!(
                "clients wait: descriptors or memory are used up at {} ({suppressed} times before)",
                self.address
            );
            worker.events.record_kind(
                Severity::Warning,
                &self.subject(),
                CLIENT_REFUSED,
                what,
                error.to_string(),
            );
        } else {
            worker.events.raise_for(&NOT_ACCEPTING, &format!("clients at {}", self.address), error);
        }
    }

    fn subject(&self) -> String {
        format!("service {}", self.service.name)
    }
}

/// The result of trying to accept a client.
enum Next {
    Client(Client, Permit),
    /// This client has given up; there may be others.
    Gone,
    /// No client waits.
    Empty,
    /// No client can be accepted for this time.
    Pause(Duration),
}

/// A worker's listeners for TCP and Unix sockets.
pub(super) struct Listeners {
    table: Slots<Listener>,
    plans: Arc<Plans>,
    /// The spread addresses. While they are unknown, inherited listeners keep their mark.
    spread: Option<Vec<IpAddr>>,
    /// Listeners that are closed as soon as their queue is empty.
    closing: Vec<Key>,
    /// Until when no clients are accepted, and how long that pause was.
    pause: Option<(Time, Duration)>,
}

impl Listeners {
    pub(super) fn new(plans: Arc<Plans>) -> Self {
        Self { table: Slots::default(), plans, spread: None, closing: Vec::new(), pause: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    pub(super) fn paused_until(&self) -> Option<Time> {
        self.pause.map(|(until, _)| until)
    }

    /// Whether [`Self::drain_closing`] has work.
    pub(super) fn is_draining(&self) -> bool {
        !self.closing.is_empty() && self.pause.is_none()
    }

    /// Starts to accept clients from a listener.
    pub(super) fn listen(&mut self, mut listener: Listener, local: &WorkerLocal) {
        if let Some(Err(error)) = self.spread.as_ref().map(|addresses| listener.set_spread(addresses)) {
            listener.report_error(&local.worker, local.now, &error);
        }
        let key = self.table.insert(listener);
        if self.pause.is_none() {
            self.watch(key, local);
        }
    }

    /// Marks the listeners of these addresses, and no others.
    pub(super) fn set_spread(&mut self, addresses: Vec<IpAddr>) -> io::Result<()> {
        let addresses = self.spread.insert(addresses);
        let keys: Vec<Key> = self.table.iter().map(|(key, _)| key).collect();
        keys.into_iter().try_for_each(|key| self.table.get(key).map_or(Ok(()), |it| it.set_spread(addresses)))
    }

    /// Copies of the sockets, for another process of this node.
    pub(super) fn sockets(&self) -> impl Iterator<Item = io::Result<(ListenAt, OwnedFd)>> {
        self.table.iter().filter_map(|(_, listener)| listener.copy())
    }

    fn watch(&mut self, key: Key, local: &WorkerLocal) {
        if let Some(listener) = self.table.get(key) {
            let token = Token::Listener(key);
            if let Err(error) = local.reactor.add_listener(&listener.socket, token, listener.shared) {
                listener.report_error(&local.worker, local.now, &error);
            }
        }
    }

    /// Closes a listener once its queue is empty. `None`: all listeners.
    pub(super) fn unlisten(&mut self, address: Option<&ListenAt>) {
        let concerned = |listener: &Listener| address.is_none_or(|address| listener.address == *address);
        let keys = self.table.iter().filter(|(_, listener)| concerned(listener)).map(|(key, _)| key);
        for key in keys.collect::<Vec<_>>() {
            if let Some(listener) = self.table.get(key)
                && listener.last.is_none()
            {
                listener.last = Some(LAST_CLIENTS_MAX);
                self.closing.push(key);
            }
        }
    }

    /// Applies a new plan to the listeners before the next client connects, because accepted sockets inherit
    /// their options.
    pub(super) fn follow_plan(&mut self) {
        let keys: Vec<Key> = self.table.iter().map(|(key, _)| key).collect();
        for key in keys {
            if let Some(listener) = self.table.get(key) {
                listener.service(&self.plans);
            }
        }
    }

    /// Accepts clients, at most as many as one turn allows.
    pub(super) fn accept(&mut self, key: Key, connections: &mut Connections, local: &mut WorkerLocal) {
        let Some(listener) = self.table.get(key) else { return };
        let burst = listener.burst;
        for _ in 0..burst {
            match self.next(key, local) {
                Next::Client(client, permit) => connections.admit(client, permit, local),
                Next::Gone => {}
                Next::Empty => {
                    if let Some(listener) = self.table.get(key) {
                        listener.burst = 1;
                        if listener.last.is_some() {
                            self.close(key, local);
                        }
                    }
                    return;
                }
                Next::Pause(time) => return self.pause(time, local),
            }
        }
        if let Some(listener) = self.table.get(key) {
            listener.burst = (burst * 2).min(local.worker.bounds.accepts());
            let over = listener.last.as_mut().is_some_and(|last| {
                *last = last.saturating_sub(burst);
                *last == 0
            });
            if over {
                self.close(key, local);
            }
        }
    }

    /// Accepts the clients that are still in the queues of closing listeners. No event reports an empty
    /// queue, so each is tried.
    pub(super) fn drain_closing(&mut self, connections: &mut Connections, local: &mut WorkerLocal) {
        if self.is_draining() {
            for key in self.closing.clone() {
                self.accept(key, connections, local);
            }
        }
    }

    fn next(&mut self, key: Key, local: &mut WorkerLocal) -> Next {
        let Some(listener) = self.table.get(key) else { return Next::Empty };
        let worker = &local.worker;
        if local.connecting >= worker.bounds.pending() {
            return Next::Pause(CAPACITY_PAUSE);
        }
        let Some(permit) = worker.capacity.acquire() else {
            listener.report_limit(worker, local.now);
            return Next::Pause(CAPACITY_PAUSE);
        };
        match listener.accept() {
            Ok(Some((socket, peer))) => {
                let socket = Socket::accepted(socket, listener.is_unix());
                let service = listener.service(&self.plans);
                Next::Client(Client::new(socket, peer, service), permit)
            }
            Ok(None) => Next::Empty,
            // A client that gave up while it was in the queue is no error of ours (accept(2) lists more
            // errors of this kind).
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => Next::Gone,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Next::Gone,
            Err(error) => {
                listener.report_error(worker, local.now, &error);
                local.requests.pool.shrink();
                Next::Pause(ACCEPT_PAUSE)
            }
        }
    }

    fn close(&mut self, key: Key, local: &WorkerLocal) {
        self.closing.retain(|closing| *closing != key);
        if let Some(listener) = self.table.remove(key) {
            local.reactor.remove_listener(&listener.socket);
        }
    }

    /// Closes all listeners at once, whatever is in their queues.
    pub(super) fn close_all(&mut self, local: &WorkerLocal) {
        let keys: Vec<Key> = self.table.iter().map(|(key, _)| key).collect();
        keys.into_iter().for_each(|key| self.close(key, local));
    }

    /// Accepts no clients for a while.
    fn pause(&mut self, time: Duration, local: &WorkerLocal) {
        if self.pause.is_none() {
            let sockets = self.table.iter().map(|(_, listener)| &listener.socket);
            sockets.for_each(|socket| local.reactor.remove_listener(socket));
        }
        self.pause = Some((local.now + time, time));
    }

    /// Accepts clients again when the pause is over, or earlier when the capacity that it waited for is free.
    pub(super) fn resume(&mut self, local: &WorkerLocal) {
        let Some((until, time)) = self.pause else { return };
        let worker = &local.worker;
        let has_room = local.connecting < worker.bounds.pending() && worker.capacity.has_room();
        if local.now < until && (time != CAPACITY_PAUSE || !has_room) {
            return;
        }
        if !has_room {
            self.pause = Some((local.now + CAPACITY_PAUSE, CAPACITY_PAUSE));
            return;
        }
        self.pause = None;
        let keys: Vec<Key> = self.table.iter().map(|(key, _)| key).collect();
        keys.into_iter().for_each(|key| self.watch(key, local));
    }
}

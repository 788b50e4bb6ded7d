//! A worker's thread: its event loop, its listeners, its connections.

pub(crate) mod command;
pub(crate) mod datagrams;
pub(crate) mod listeners;
pub(crate) mod open;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use cygnet_ha::time::Time;

use self::command::Command;
use self::listeners::Listener;
use crate::local_arc;
use crate::log::Queue;
use crate::plan::{self, ServerState, ServicePlan};
use crate::proxy::io::cursor::Cursor;
use crate::proxy::io::reactor::{Reactor, Ready, Token};
use crate::proxy::io::slots::{Key, Slots};
use crate::proxy::io::splice::PipeLimits;
use crate::proxy::reporting::stage::Outcome;
use crate::proxy::requests::{ExchangeId, Signal};
use crate::proxy::tcp::client::Client;
use crate::proxy::tcp::connection::Connection;
use crate::proxy::tcp::sweep::Sweeper;
use crate::proxy::udp::{self, Udp};
use crate::proxy::upstream::idlers::Idlers;
use crate::proxy::worker_local::WorkerLocal;
use crate::proxy::worker_local::requester::Requester;
use crate::proxy::worker_shared::WorkerShared;
use crate::proxy::worker_shared::plans::Plans;

/// Maximum number of connections to a removed server that are closed in one turn; each takes some 10 us.
const CLOSED_PER_TURN: usize = 256;

/// The most waiting clients of one queue that are offered a server in one turn. Several are only tried without success
/// if the servers are not the same for all clients.
const OFFERS_PER_TURN: usize = 256;

/// The rounds of wake-ups in one turn. A response from an HTTP/2 server takes two: its stream, then the client's session.
const WAKEUP_ROUNDS: usize = 4;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Pipes for splicing.
    pub(crate) pipes: PipeLimits,
    /// UDP flows.
    pub(crate) flows: udp::Limits,
}

pub(crate) struct EventLoop {
    pub(crate) local: WorkerLocal,
    pub(crate) connections: Slots<Connection>,
    pub(crate) listeners: Slots<Listener>,
    /// The spread addresses. While they are unknown, inherited listeners keep their mark.
    pub(crate) spread: Option<Vec<IpAddr>>,
    pub(crate) idlers: Idlers,
    /// Listeners that are closed as soon as their queue is empty.
    pub(crate) closing: Vec<Key>,
    /// Connections to a removed server, to be closed.
    to_close: Vec<Key>,
    /// Connections that an operator ends.
    pub(crate) to_end: Vec<Key>,
    sweeper: Sweeper,
    /// The connections whose sticky entries are renewed next.
    sticky_cursor: Cursor,
    /// Until when no clients are accepted, and how long that pause was.
    pub(crate) pause: Option<(Time, Duration)>,
    pub(crate) plans: Arc<Plans>,
    pub(crate) udp: Udp,
    /// Flows that are already counted among the connections.
    pub(crate) flows: usize,
    /// The generation of the plan that the flows use.
    pub(crate) flows_generation: u64,
    commands: Receiver<Command>,
    stopping: bool,
    /// Kept to reuse its memory.
    expired: Vec<usize>,
    /// Kept to reuse its memory.
    turns: Vec<Key>,
    /// Kept to reuse its memory.
    woken: Vec<u64>,
}

impl EventLoop {
    pub(crate) fn new(
        reactor: Reactor,
        worker: Arc<WorkerShared>,
        plans: Arc<Plans>,
        commands: Receiver<Command>,
        limits: &Limits,
        log: Queue,
    ) -> Self {
        let local = WorkerLocal::new(reactor, worker, Arc::clone(&plans), limits.pipes, log);
        let clients = Arc::clone(&local.worker.clients);
        let unix = local.worker.clock.unix();
        Self {
            udp: Udp::new(
                local.worker.index,
                clients,
                unix,
                limits.flows,
                Arc::clone(&local.worker.capacity),
            ),
            local,
            connections: Slots::default(),
            listeners: Slots::default(),
            spread: None,
            idlers: Idlers::default(),
            closing: Vec::new(),
            to_close: Vec::new(),
            to_end: Vec::new(),
            sweeper: Sweeper::default(),
            sticky_cursor: Cursor::default(),
            pause: None,
            flows: 0,
            flows_generation: 0,
            plans,
            commands,
            stopping: false,
            expired: Vec::new(),
            turns: Vec::new(),
            woken: Vec::new(),
        }
    }

    /// Runs until the worker is stopped and all connections have ended, or the deadline is over.
    pub(crate) fn run(mut self) {
        while self.turn() {}
        let left: Vec<Key> = self.connections.iter().map(|(key, _)| key).collect();
        self.local.worker.counters.cut.store(left.len(), Ordering::Relaxed);
        left.into_iter().for_each(|key| self.end(key, Outcome::Killed));
        self.close_listeners();
    }

    fn turn(&mut self) -> bool {
        if self.local.reactor.wait(self.timeout()).is_err() {
            // Cannot happen to an epoll instance that is open. If it does, no socket can be served any more.
            return false;
        }
        self.local.now = self.local.worker.clock.now();
        self.local.worker.counters.last_turn.store(self.local.now.0, Ordering::Relaxed);
        let (mut was_woken, has_ticked) = (false, self.local.reactor.has_ticked());
        if has_ticked {
            local_arc::release_unused();
            self.local.timeouts.tick();
            self.local.requests.timeouts.tick();
        }
        for n in 0..self.local.reactor.count() {
            match self.local.reactor.event(n) {
                Some((Token::Listener(key), _)) => self.accept(key),
                Some((Token::Client(key), ready)) => {
                    self.connection(key, |connection, local| connection.on_client_event(ready, key, local));
                }
                Some((Token::Server(key), ready)) => {
                    self.connection(key, |connection, local| connection.on_server_event(ready, key, local));
                }
                Some((Token::Exchange(key), ready)) => self.signal(key, Signal::Ready(ready)),
                Some((Token::Pooled(key), ready)) => self.on_pooled_event(key, ready),
                Some((Token::Session(key), ready)) => self.on_session_event(key, ready),
                Some((Token::Datagrams(number), _)) => self.datagrams(number),
                Some((Token::Idler(key), ready)) => self.idlers.on_event(key, ready, &self.local),
                Some((Token::Wake, _)) => was_woken = true,
                Some((Token::Tick, _)) | None => {}
            }
        }
        // Connections that need yet another turn go into the other list; both keep their memory.
        let mut again = std::mem::take(&mut self.turns);
        std::mem::swap(&mut again, &mut self.local.rescheduled);
        for key in again.drain(..) {
            self.connection(key, |connection, local| connection.on_rescheduled(key, local));
        }
        self.turns = again;
        if was_woken {
            self.local.disk.collect(&self.local.wakeups);
            self.run_commands();
        }
        if has_ticked {
            self.tick();
        }
        self.close_some();
        self.end_some();
        self.sweep_some();
        self.handle_wakeups();
        if !self.local.queues.is_empty() {
            // A drain frees connections of the drained server, which the waiting clients must not get.
            self.update_queued_clients();
            self.serve_queues(has_ticked);
        }
        while let Some(key) = self.local.requests.pool.next_orphan() {
            self.connection(key, |connection, local| connection.close_if_idle(key, local));
        }
        self.end_datagrams();
        self.resume();
        self.drain_closing_listeners();
        self.local.disk.dispatch(self.local.now);
        self.should_continue()
    }

    /// How long to wait for the kernel. The next tick ends the wait in any case.
    fn timeout(&self) -> Option<Duration> {
        let is_busy = !self.local.rescheduled.is_empty()
            || !self.local.wakeups.is_empty()
            || !self.to_close.is_empty()
            || !self.to_end.is_empty()
            || self.sweeper.is_due(self.local.now)
            || !self.closing.is_empty() && self.pause.is_none();
        if is_busy {
            return Some(Duration::ZERO);
        }
        self.pause.map(|(until, _)| until.since(self.local.now))
    }

    fn connection(
        &mut self,
        key: Key,
        work: impl FnOnce(&mut Connection, &mut WorkerLocal) -> Option<Outcome>,
    ) {
        // An event may be older than the end of its connection; then the key matches nothing.
        let Some(connection) = self.connections.get(key) else { return };
        if let Some(outcome) = work(connection, &mut self.local) {
            self.end(key, outcome);
        }
    }

    fn on_pooled_event(&mut self, key: Key, ready: Ready) {
        if let Some(exchange) = self.local.requests.pool.user_of(key) {
            self.signal(exchange, Signal::Ready(ready));
        } else {
            self.local.with_buffers(|buffers, local| local.requests.pool.on_idle_event(key, ready, buffers));
        }
    }

    fn on_session_event(&mut self, key: Key, ready: Ready) {
        self.local.with_buffers(|buffers, local| {
            local.requests.pool.sessions.on_event(key, ready, buffers, local.now);
        });
    }

    /// Continues the HTTP/2 streams that were woken in this turn, and writes the output of their sessions.
    fn handle_wakeups(&mut self) {
        let mut woken = std::mem::take(&mut self.woken);
        for _ in 0..WAKEUP_ROUNDS {
            self.local.wakeups.take(&mut woken);
            if woken.is_empty() {
                break;
            }
            for token in woken.iter().filter_map(|bits| Token::from_bits(*bits)) {
                match token {
                    Token::Exchange(key) => self.signal(key, Signal::Wake),
                    Token::Session(key) => self.on_session_event(key, Ready::default()),
                    Token::Client(key) => {
                        self.connection(key, |connection, local| {
                            connection.on_client_event(Ready::default(), key, local)
                        });
                    }
                    _ => {}
                }
            }
        }
        self.woken = woken;
    }

    /// Records an event of a request, and lets its client's connection continue.
    fn signal(&mut self, exchange: Key, signal: Signal) {
        if let Some(owner) = self.local.requests.signal(exchange, signal) {
            self.connection(owner.connection, |connection, local| connection.on_exchange(owner, local));
        }
    }

    /// Closes a connection.
    pub(crate) fn end(&mut self, key: Key, outcome: Outcome) {
        if let Some(connection) = self.connections.remove(key) {
            connection.end(key, outcome, &mut self.local);
            self.local.worker.counters.connections.fetch_sub(1, Ordering::Relaxed);
        }
    }

    fn tick(&mut self) {
        let plan = self.plans.current();
        self.idlers.tick(&plan, &self.local, self.stopping);
        if self.local.worker.index == 0 {
            plan.ticking().iter().for_each(|service| service.update_slow_start(self.local.now));
        }
        let mut expired = std::mem::take(&mut self.expired);
        self.local.timeouts.take_expired(&mut expired);
        for slot in expired.drain(..) {
            if let Some(key) = self.connections.key_at(slot) {
                self.connection(key, |connection, local| connection.on_timeout(&plan, key, local));
            }
        }
        self.expired = expired;
        for (exchange, signal) in self.local.requests.tick() {
            self.signal(exchange, signal);
        }
        while let Some((key, grace)) = self.local.reconnects.next_due(self.local.now) {
            if let Some(connection) = self.connections.get(key) {
                connection.reconnect(grace, key, &mut self.local);
            }
        }
        for key in std::mem::take(&mut self.local.pending_resets) {
            self.connection(key, |connection, local| connection.poll_reset(key, local));
        }
        let mut pipe_borrowers = std::mem::take(&mut self.local.pipe_borrowers);
        pipe_borrowers.retain(|key| {
            self.connections
                .get(*key)
                .is_some_and(|connection| connection.release_idle_pipes(&mut self.local))
        });
        self.local.pipe_borrowers = pipe_borrowers;
        let connections = &mut self.connections;
        self.local
            .handshakes
            .prune(|key| connections.get(key).is_none_or(|connection| !connection.is_in_handshake()));
        self.keep_sticky();
        self.tick_datagrams();
        self.local.log.queue.tick();
    }

    fn keep_sticky(&mut self) {
        for slot in self.sticky_cursor.advance(self.connections.slots()) {
            if let Some(key) = self.connections.key_at(slot)
                && let Some(connection) = self.connections.get(key)
            {
                connection.keep_sticky(key, &self.local);
            }
        }
    }

    /// Lets the waiting connections select among the servers of the current plan. Requests do that with each offer.
    fn update_queued_clients(&mut self) {
        let plan = self.plans.current();
        if std::mem::replace(&mut self.local.queues.generation, plan.generation) == plan.generation {
            return;
        }
        for requester in self.local.queues.requesters() {
            if let Requester::Connection(key) = requester
                && let Some(connection) = self.connections.get(key)
            {
                connection.adopt_plan(&plan);
            }
        }
    }

    /// Offers free servers to the waiting clients. With `force` that is also done without a notification, because a
    /// server may have become healthy.
    fn serve_queues(&mut self, force: bool) {
        // Backwards, because a queue that becomes empty is replaced by the last one.
        for index in (0..self.local.queues.len()).rev() {
            if let Some((queue, was_notified)) = self.local.queues.poll(index, self.local.worker.index, force)
            {
                self.serve_queue(&queue, was_notified);
            }
        }
    }

    /// Offers a server to the clients of one queue in their order, until none is free.
    fn serve_queue(&mut self, queue: &Arc<plan::Queue>, was_notified: bool) {
        let (mut skipped, mut offers, mut is_others_turn) = (0, 0, false);
        while offers < OFFERS_PER_TURN {
            let Some((ticket, requester)) = self.local.queues.client_at(queue, skipped) else { break };
            let service = match requester {
                Requester::Connection(key) => {
                    self.connections.get(key).map(|connection| &*connection.client().service)
                }
                Requester::Exchange(key) => self.local.requests.service_of(key),
            };
            let Some(is_fifo) = service.map(ServicePlan::has_same_servers_for_all) else { break };
            if is_fifo && !queue.is_first(self.local.worker.index, ticket) {
                is_others_turn = was_notified;
                break;
            }
            offers += 1;
            match self.offer_server(requester) {
                true => {}
                // No server is free for the clients behind this one either.
                false if is_fifo => return,
                false => skipped += 1,
            }
        }
        // More connections may be free than this worker has used.
        if is_others_turn || offers > skipped {
            queue.notify();
        }
    }

    /// Returns whether the client has left its queue.
    fn offer_server(&mut self, requester: Requester) -> bool {
        match requester {
            Requester::Connection(key) => {
                let left = self
                    .connections
                    .get(key)
                    .and_then(|connection| connection.try_dequeue(key, &mut self.local));
                if let Some(Some(outcome)) = left {
                    self.end(key, outcome);
                }
                left.is_some()
            }
            Requester::Exchange(key) => {
                let connection = self
                    .local
                    .requests
                    .owner_of(key)
                    .and_then(|owner| self.connections.get(owner.connection));
                let has_left = connection.is_some_and(|connection| {
                    ExchangeId(key).try_dequeue(connection.client(), &mut self.local)
                });
                if has_left {
                    self.signal(key, Signal::Wake);
                }
                has_left
            }
        }
    }

    /// Closes the oldest handshakes when there are too many.
    pub(crate) fn limit_handshakes(&mut self) {
        while let Some(key) = self.local.handshakes.pop_excess() {
            if self.connections.get(key).is_some_and(|connection| connection.is_in_handshake()) {
                self.end(key, Outcome::Aborted);
            }
        }
    }

    /// Accepts the clients that are still in the queues of closing listeners. No event reports an empty
    /// queue, so each is tried.
    fn drain_closing_listeners(&mut self) {
        if self.pause.is_none() {
            for key in self.closing.clone() {
                self.accept(key);
            }
        }
    }

    fn run_commands(&mut self) {
        while let Ok(command) = self.commands.try_recv() {
            match command {
                Command::Listen(listener) if !self.stopping => self.listen(*listener),
                Command::Receive(receiver) if !self.stopping => self.receive(*receiver),
                Command::Listen(_) | Command::Receive(_) => {}
                Command::Unlisten(address) => {
                    self.unlisten(Some(&address));
                    self.stop_receiving(Some(&address));
                }
                Command::Connections(limit, reply) => {
                    let index = self.local.worker.index;
                    let infos = self.connections.iter().map(|(key, connection)| connection.info(key, index));
                    // The caller may have given up waiting.
                    let _ = reply.try_send(infos.take(limit).collect());
                }
                Command::List(filter, limit, reply) => {
                    let _ = reply.try_send(self.open(&filter, limit));
                }
                Command::CloseMatching(filter, reply) => {
                    let _ = reply.try_send(self.close_matching(&filter));
                }
                Command::Sockets(reply) => {
                    let _ = reply.try_send(self.sockets());
                }
                Command::Close(slot, reply) => {
                    let key = self.connections.key_at(slot);
                    key.into_iter().for_each(|key| self.end(key, Outcome::Killed));
                    let _ = reply.try_send(key.is_some());
                }
                Command::CloseServer(server, reply) => {
                    let _ = reply.try_send(self.close_server(&server));
                }
                Command::CloseAddresses(addresses, reply) => {
                    let _ = reply.try_send(self.close_addresses(&addresses));
                }
                Command::Spread(addresses, reply) => {
                    let _ = reply.try_send(self.set_spread(addresses));
                }
                Command::Sweep(sweep) => self.sweeper.begin(&sweep, &self.connections),
                Command::HurryReconnects => {
                    self.local
                        .reconnects
                        .hurry(http_clients(&self.connections).map(|(key, _)| key), self.local.now);
                }
                Command::Moved(addresses) => {
                    let clients = http_clients(&self.connections)
                        .map(|(key, client)| (key, || client.stream.socket.local_ip()));
                    self.local.reconnects.set_moved(addresses, clients, self.local.now);
                }
            }
        }
    }

    /// Closes everything that goes to this server: flows and requests now, connections in the next turns. Returns how many
    /// there are.
    fn close_server(&mut self, server: &Arc<ServerState>) -> usize {
        let before = self.to_close.len();
        // A client that is still connecting is skipped: it gets another server if this one fails.
        let affected = self.connections.iter().filter(|(_, connection)| connection.relays_to(server));
        self.to_close.extend(affected.map(|(key, _)| key));
        let connections = self.to_close.len() - before;
        self.local.requests.pool.close_server(server);
        let requests = self.local.requests.to_server(server);
        requests.iter().for_each(|exchange| self.signal(*exchange, Signal::ServerDown));
        connections + requests.len() + self.udp.close_server(server, self.local.now)
    }

    fn close_addresses(&mut self, addresses: &[IpAddr]) -> usize {
        let is_affected = |connection: &Connection| {
            connection.client().stream.socket.local_ip().is_some_and(|own| addresses.contains(&own))
        };
        let affected = self.connections.iter().filter(|(_, connection)| is_affected(connection));
        let keys: Vec<Key> = affected.map(|(key, _)| key).collect();
        keys.iter().for_each(|key| self.end(*key, Outcome::Killed));
        keys.len()
    }

    fn close_some(&mut self) {
        let mut to_close = std::mem::take(&mut self.to_close);
        for key in to_close.drain(to_close.len().saturating_sub(CLOSED_PER_TURN)..) {
            self.connection(key, |connection, local| connection.abandon_server(key, local));
        }
        self.to_close = to_close;
    }

    fn sweep_some(&mut self) {
        if self.sweeper.is_due(self.local.now) {
            for key in self.sweeper.advance(&mut self.connections, self.local.now) {
                self.end(key, Outcome::Aborted);
            }
        }
    }

    /// Whether there will be another turn.
    fn should_continue(&mut self) -> bool {
        let Some(deadline) = self.local.worker.stops_at() else { return true };
        if !self.stopping {
            self.stopping = true;
            self.unlisten(None);
            self.stop_receiving(None);
            self.local.reconnects.stop(
                http_clients(&self.connections).map(|(key, _)| key),
                deadline,
                self.local.now,
            );
        }
        let at_rest = self.connections.is_empty() && self.listeners.is_empty();
        !at_rest && self.local.now < deadline
    }
}

/// The clients whose requests are balanced.
fn http_clients(connections: &Slots<Connection>) -> impl Iterator<Item = (Key, &Client)> {
    let clients = connections.iter().map(|(key, connection)| (key, connection.client()));
    clients.filter(|(_, client)| client.service.balances_requests())
}

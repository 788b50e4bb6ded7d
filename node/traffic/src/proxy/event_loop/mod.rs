//! A worker's thread: it waits for events, and passes them to its listeners, connections and flows.

pub(crate) mod command;
mod connections;
pub(crate) mod datagrams;
mod entry;
pub(crate) mod listeners;
pub(crate) mod open;
pub(crate) mod quic;
mod review;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use self::command::Command;
use self::connections::Connections;
use self::datagrams::Datagrams;
use self::entry::Entry;
use self::listeners::Listeners;
use self::open::ConnectionFilter;
use self::review::Reviewer;
use crate::local_arc;
use crate::log::Queue;
use crate::plan::{self, ServerState, ServicePlan};
use crate::proxy::io::cursor::Cursor;
use crate::proxy::io::reactor::{Reactor, Ready, Token};
use crate::proxy::io::slots::Key;
use crate::proxy::io::splice::PipeLimits;
use crate::proxy::io::timeouts::TICK;
use crate::proxy::reporting::stage::Termination;
use crate::proxy::requests::handle::Signal;
use crate::proxy::tcp::connection::Connection;
use crate::proxy::tcp::sweep::Sweeper;
use crate::proxy::udp;
use crate::proxy::upstream::idlers::Idlers;
use crate::proxy::worker_local::WorkerLocal;
use crate::proxy::worker_local::requester::Requester;
use crate::proxy::worker_shared::WorkerShared;
use crate::proxy::worker_shared::plans::Plans;

/// Maximum number of connections of one list that are closed in one turn; each takes some 10 us.
const CLOSED_PER_TURN: usize = 256;

/// The most waiting clients of one queue that are offered a server in one turn. Several are only tried without success
/// if the servers are not the same for all clients.
const OFFERS_PER_TURN: usize = 256;

/// The rounds of wake-ups in one turn. A response from an HTTP/2 server takes two: its stream, then the client's session.
const WAKEUP_ROUNDS: usize = 4;

/// The tick of a worker that has no timeout to count. A node wakes its workers each second to see that they run, which
/// then replaces the tick.
const IDLE_TICK: Duration = Duration::from_millis(1100);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Pipes for splicing.
    pub(crate) pipes: PipeLimits,
    /// UDP flows.
    pub(crate) flows: udp::Limits,
}

pub(crate) struct EventLoop {
    local: WorkerLocal,
    connections: Connections,
    listeners: Listeners,
    datagrams: Datagrams,
    idlers: Idlers,
    /// Connections to a removed server, to be closed.
    to_close: Vec<Key>,
    /// Connections that an operator ends.
    to_end: Vec<Key>,
    sweeper: Sweeper,
    reviewer: Reviewer,
    /// The connections whose sticky entries are renewed next.
    visit_cursor: Cursor,
    plans: Arc<Plans>,
    /// The generation of the plan that the listeners and the flows use.
    generation: u64,
    commands: Receiver<Command>,
    stopping: bool,
    has_idle_tick: bool,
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
        Self {
            datagrams: Datagrams::new(&local.worker, limits.flows),
            local,
            connections: Connections::default(),
            listeners: Listeners::new(Arc::clone(&plans)),
            idlers: Idlers::default(),
            to_close: Vec::new(),
            to_end: Vec::new(),
            sweeper: Sweeper::default(),
            reviewer: Reviewer::default(),
            visit_cursor: Cursor::default(),
            generation: 0,
            plans,
            commands,
            stopping: false,
            has_idle_tick: false,
            expired: Vec::new(),
            turns: Vec::new(),
            woken: Vec::new(),
        }
    }

    /// Runs until the worker is stopped and all connections have ended, or the deadline is over.
    pub(crate) fn run(mut self) {
        while self.turn() {}
        let left: Vec<Key> = self.connections.table.iter().map(|(key, _)| key).collect();
        self.local.worker.counters.cut.store(left.len(), Ordering::Relaxed);
        for key in left {
            self.connections.end(key, Termination::Killed, &mut self.local);
        }
        self.flush_quic();
        self.listeners.close_all(&self.local);
        let failures = self.local.failures.into_stores();
        self.local.worker.last_failures.get_or_init(|| failures);
    }

    fn turn(&mut self) -> bool {
        if self.local.reactor.wait(self.timeout()).is_err() {
            // Cannot happen to an epoll instance that is open. If it does, no socket can be served any more.
            return false;
        }
        self.local.now = self.local.worker.clock.now();
        self.local.worker.counters.last_turn.store(self.local.now.0, Ordering::Relaxed);
        let mut was_woken = false;
        let has_ticked = self.local.reactor.has_ticked();
        if has_ticked {
            self.local.timeouts.tick();
            self.local.requests.timeouts.tick();
        }
        for n in 0..self.local.reactor.count() {
            match self.local.reactor.event(n) {
                Some((Token::Listener(key), _)) => {
                    self.listeners.accept(key, &mut self.connections, &mut self.local);
                }
                Some((Token::Client(key), ready)) => {
                    self.connections.on_client_event(key, ready, &mut self.local);
                }
                Some((Token::Server(key), ready)) => {
                    self.connections.on_server_event(key, ready, &mut self.local);
                }
                Some((Token::Exchange(key), ready)) => {
                    self.connections.signal(key, Signal::Ready(ready), &mut self.local);
                }
                Some((Token::Pooled(key), ready)) => self.on_pooled_event(key, ready),
                Some((Token::Session(key), ready)) => self.on_session_event(key, ready),
                Some((Token::Datagrams(number), _)) => self.datagrams.on_event(number, &self.local),
                Some((Token::Idler(key), ready)) => self.idlers.on_event(key, ready, &self.local),
                Some((Token::Quic(key), _)) => {
                    quic::receive(Some(key), &mut self.connections, &mut self.local);
                }
                Some((Token::Forwarded, _)) => quic::receive(None, &mut self.connections, &mut self.local),
                Some((Token::Wake, _)) => was_woken = true,
                Some((Token::Tick, _)) | None => {}
            }
        }
        // Connections that need yet another turn go into the other list; both keep their memory.
        let mut again = std::mem::take(&mut self.turns);
        std::mem::swap(&mut again, &mut self.local.rescheduled);
        for key in again.drain(..) {
            self.connections.drive_tcp(key, &mut self.local, Connection::on_rescheduled);
        }
        self.turns = again;
        if was_woken {
            self.local.disk.collect(&self.local.wakeups);
            self.run_commands();
        }
        let replaces_tick = was_woken && self.has_idle_tick && self.local.reactor.set_tick(IDLE_TICK).is_ok();
        if has_ticked || replaces_tick {
            self.tick();
        }
        self.close_some();
        self.end_some();
        self.sweep_some();
        if self.reviewer.is_due() {
            self.reviewer.advance(&self.plans.current(), &mut self.connections, &mut self.local);
        }
        if self.connections.quic.is_some() {
            quic::run_timers(&mut self.connections, &mut self.local);
        }
        self.handle_wakeups();
        if !self.local.queues.is_empty() {
            // A drain frees connections of the drained server, which the waiting clients must not get.
            self.update_queued_clients();
            self.serve_queues(has_ticked);
        }
        while let Some(key) = self.local.requests.pool.next_orphan() {
            self.connections.drive_tcp(key, &mut self.local, Connection::close_if_idle);
        }
        self.follow_plan();
        self.flush_quic();
        self.datagrams.end_turn(&mut self.local);
        self.listeners.resume(&self.local);
        self.listeners.drain_closing(&mut self.connections, &mut self.local);
        self.local.disk.dispatch(self.local.now);
        // Only a tick slows the timer down, so that short connections do not set it twice each.
        if has_ticked || self.has_idle_tick {
            self.adjust_tick();
        }
        self.should_continue()
    }

    fn adjust_tick(&mut self) {
        let is_idle = self.is_idle();
        if is_idle != self.has_idle_tick
            && self.local.reactor.set_tick(if is_idle { IDLE_TICK } else { TICK }).is_ok()
        {
            self.has_idle_tick = is_idle;
        }
    }

    /// Whether nothing counts ticks, or waits for the next one.
    fn is_idle(&self) -> bool {
        self.connections.table.is_empty()
            && self.connections.exchanges.is_empty()
            && self.local.requests.pool.is_empty()
            && self.datagrams.udp.len() == 0
            && self.local.log.queue.is_flushed()
            && !self.connections.quic.as_ref().is_some_and(|quic| quic.network.has_peers())
            && self.plans.current().ticking().is_empty()
    }

    /// How long to wait for the kernel. The next tick ends the wait in any case.
    fn timeout(&self) -> Option<Duration> {
        let is_busy = !self.local.rescheduled.is_empty()
            || !self.local.wakeups.is_empty()
            || !self.to_close.is_empty()
            || !self.to_end.is_empty()
            || self.sweeper.is_due(self.local.now)
            || self.reviewer.is_due()
            || self.listeners.is_draining();
        if is_busy {
            return Some(Duration::ZERO);
        }
        let pause = self.listeners.paused_until().map(|until| until.since(self.local.now));
        let deadline = self.connections.quic.as_ref().and_then(|quic| quic.timeout(&self.local));
        pause.into_iter().chain(deadline).min()
    }

    fn flush_quic(&mut self) {
        if let Some(quic) = &mut self.connections.quic {
            quic.network.flush();
        }
    }

    fn on_pooled_event(&mut self, key: Key, ready: Ready) {
        if let Some(exchange) = self.local.requests.pool.user_of(key) {
            self.connections.signal(exchange, Signal::Ready(ready), &mut self.local);
        } else {
            self.local.with_buffers(|buffers, local| {
                local.requests.pool.on_event(key, ready, buffers, &mut local.disk, local.now);
            });
        }
    }

    fn on_session_event(&mut self, key: Key, ready: Ready) {
        self.local.with_buffers(|buffers, local| {
            local.requests.pool.sessions.on_event(key, ready, buffers, local.now);
        });
    }

    /// Continues the streams that were woken in this turn, and writes the output of their sessions.
    fn handle_wakeups(&mut self) {
        let mut woken = std::mem::take(&mut self.woken);
        for _ in 0..WAKEUP_ROUNDS {
            self.local.wakeups.take(&mut woken);
            if woken.is_empty() {
                break;
            }
            for token in woken.iter().filter_map(|bits| Token::from_bits(*bits)) {
                match token {
                    Token::Exchange(key) => self.connections.signal(key, Signal::Wake, &mut self.local),
                    Token::Pooled(key) => self.on_pooled_event(key, Ready::default()),
                    Token::Session(key) => self.on_session_event(key, Ready::default()),
                    Token::Client(key) => {
                        self.connections.on_client_event(key, Ready::default(), &mut self.local);
                    }
                    _ => {}
                }
            }
        }
        self.woken = woken;
    }

    fn tick(&mut self) {
        local_arc::release_unused();
        let plan = self.plans.current();
        self.idlers.tick(&plan, &self.local, self.stopping);
        if self.local.worker.index == 0 {
            plan.ticking().iter().for_each(|service| service.update_slow_start(self.local.now));
        }
        let mut expired = std::mem::take(&mut self.expired);
        self.local.timeouts.take_expired(&mut expired);
        for slot in expired.drain(..) {
            if let Some(key) = self.connections.table.key_at(slot) {
                self.connections.on_timeout(key, &plan, &mut self.local);
            }
        }
        self.expired = expired;
        for (exchange, signal) in self.connections.exchanges.tick(&mut self.local) {
            self.connections.signal(exchange, signal, &mut self.local);
        }
        while let Some((key, grace)) = self.local.reconnects.next_due(self.local.now) {
            if let Some(connection) = self.connections.table.get(key) {
                connection.reconnect(grace, key, &mut self.local);
            }
        }
        for key in std::mem::take(&mut self.local.pending_resets) {
            self.connections.drive_tcp(key, &mut self.local, |connection, key, _, local| {
                connection.poll_reset(key, local)
            });
        }
        let mut pipe_borrowers = std::mem::take(&mut self.local.pipe_borrowers);
        pipe_borrowers.retain(|key| {
            self.connections
                .table
                .get(*key)
                .and_then(Entry::tcp_mut)
                .is_some_and(|connection| connection.release_idle_pipes(&mut self.local))
        });
        self.local.pipe_borrowers = pipe_borrowers;
        let connections = &mut self.connections.table;
        self.local
            .handshakes
            .prune(|key| connections.get(key).is_none_or(|connection| !connection.is_in_handshake()));
        self.connections.limit_responses(&mut self.local);
        self.visit_connections();
        self.connections.exchanges.visit();
        self.follow_plan();
        if self.reviewer.tick(&plan, &self.connections) {
            self.datagrams.end_refused(&self.local);
            self.local.requests.pool.close_distrusted(&plan);
        }
        self.datagrams.tick(&mut self.local);
        quic::tick(&mut self.connections, &self.local);
        self.local.log.queue.tick();
    }

    /// Renews the sticky entries of some open connections, and samples their data.
    fn visit_connections(&mut self) {
        for slot in self.visit_cursor.advance(self.connections.table.slots()) {
            if let Some(key) = self.connections.table.key_at(slot)
                && let Some(connection) = self.connections.table.get(key)
            {
                connection.keep_sticky(key, &self.connections.exchanges, &self.local);
                if let Some(connection) = connection.tcp_mut() {
                    connection.visit(&self.local);
                }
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
                && let Some(Entry::Tcp(connection)) = self.connections.table.get(key)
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
        let mut skipped = 0;
        let mut offers = 0;
        let mut is_others_turn = false;
        while offers < OFFERS_PER_TURN {
            let Some((ticket, requester)) = self.local.queues.client_at(queue, skipped) else { break };
            let service = self.connections.service_of(requester);
            let Some(is_fifo) = service.map(ServicePlan::has_same_servers_for_all) else { break };
            if is_fifo && !queue.is_first(self.local.worker.index, ticket) {
                is_others_turn = was_notified;
                break;
            }
            offers += 1;
            match self.connections.offer_server(requester, &mut self.local) {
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

    fn run_commands(&mut self) {
        while let Ok(command) = self.commands.try_recv() {
            match command {
                Command::Listen(listener) if !self.stopping => self.listeners.listen(*listener, &self.local),
                Command::Receive(receiver) if !self.stopping => self.datagrams.listen(*receiver, &self.local),
                Command::Listen(_) | Command::Receive(_) => {}
                Command::Udp(command) => {
                    self.datagrams.run_command(command, &self.plans.current(), &self.local);
                }
                Command::Quic(command) => quic::run_command(command, &mut self.connections, &mut self.local),
                Command::Unlisten(address) => {
                    self.listeners.unlisten(Some(&address));
                    self.datagrams.unlisten(Some(&address), self.local.now);
                }
                Command::Connections(limit, reply) => {
                    let index = self.local.worker.index;
                    let infos = self
                        .connections
                        .table
                        .iter()
                        .filter_map(|(key, entry)| Some(entry.tcp()?.info(key, index)));
                    // The caller may have given up waiting.
                    let _ = reply.try_send(infos.take(limit).collect());
                }
                Command::List(filter, limit, reply) => {
                    let plan = self.plans.current();
                    let connections = filter.connections(&self.connections, &plan, &self.local);
                    let flows = filter.flows(&self.datagrams.udp, self.local.now);
                    let _ = reply.try_send(connections.chain(flows).take(limit).collect());
                }
                Command::Failures(filter, reply) => {
                    let _ = reply.try_send(self.local.failures.list(&filter, self.local.now));
                }
                Command::CloseMatching(filter, reply) => {
                    let _ = reply.try_send(self.close_matching(&filter));
                }
                Command::Describe(reply) => {
                    let _ = reply.try_send(review::describe_all(&self.plans.current(), &self.connections));
                }
                Command::Sockets(reply) => {
                    let quic = self.connections.quic.iter().flat_map(|quic| quic.network.ports.sockets());
                    let sockets = self.listeners.sockets().chain(self.datagrams.sockets()).chain(quic);
                    let _ = reply.try_send(sockets.collect());
                }
                Command::Close(slot, reply) => {
                    let key = self.connections.table.key_at(slot);
                    if let Some(key) = key {
                        self.connections.end(key, Termination::Killed, &mut self.local);
                    }
                    let _ = reply.try_send(key.is_some());
                }
                Command::CloseServer(server, reply) => {
                    let _ = reply.try_send(self.close_server(&server));
                }
                Command::CloseAddresses(addresses, reply) => {
                    let _ = reply.try_send(self.close_addresses(&addresses));
                }
                Command::Spread(addresses, reply) => {
                    let _ = reply.try_send(self.listeners.set_spread(addresses));
                }
                Command::SetBans { bans, close_open, reply } => {
                    self.local.bans = bans;
                    if close_open {
                        self.close_banned();
                    }
                    let _ = reply.try_send(Ok(()));
                }
                Command::Sweep(sweep) => {
                    self.sweeper.begin(&sweep, self.connections.table.iter().map(|(key, _)| key));
                }
                Command::HurryReconnects => {
                    let clients = self.connections.http_clients().map(|(key, _)| key);
                    self.local.reconnects.hurry(clients, self.local.now);
                }
                Command::Moved(addresses) => {
                    let clients =
                        self.connections.http_clients().map(|(key, entry)| (key, || entry.local_ip()));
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
        let affected = self
            .connections
            .table
            .iter()
            .filter(|(_, entry)| entry.tcp().is_some_and(|it| it.relays_to(server)));
        self.to_close.extend(affected.map(|(key, _)| key));
        let connections = self.to_close.len() - before;
        self.local.requests.pool.close_server(server);
        let requests = self.connections.exchanges.to_server(server);
        for exchange in &requests {
            self.connections.signal(*exchange, Signal::ServerDown, &mut self.local);
        }
        connections + requests.len() + self.datagrams.udp.close_server(server, self.local.now)
    }

    fn close_addresses(&mut self, addresses: &[IpAddr]) -> usize {
        let is_affected = |entry: &Entry| entry.local_ip().is_some_and(|own| addresses.contains(&own));
        let affected = self.connections.table.iter().filter(|(_, entry)| is_affected(entry));
        let keys: Vec<Key> = affected.map(|(key, _)| key).collect();
        for key in &keys {
            self.connections.end(*key, Termination::Killed, &mut self.local);
        }
        // The caller removes the addresses next.
        self.flush_quic();
        keys.len()
    }

    fn close_some(&mut self) {
        let mut to_close = std::mem::take(&mut self.to_close);
        for key in to_close.drain(to_close.len().saturating_sub(CLOSED_PER_TURN)..) {
            self.connections.drive_tcp(key, &mut self.local, Connection::abandon_server);
        }
        self.to_close = to_close;
    }

    fn end_some(&mut self) {
        for _ in 0..CLOSED_PER_TURN {
            let Some(key) = self.to_end.pop() else { return };
            self.connections.end(key, Termination::Killed, &mut self.local);
        }
    }

    /// Closes the matching connections and flows, in this turn and the next ones. Returns their number.
    fn close_matching(&mut self, filter: &ConnectionFilter) -> usize {
        let keys = filter.keys(&self.connections, &self.plans.current(), self.local.worker.index);
        let flows = self.datagrams.udp.end_flows(self.local.now, |client, service, server| {
            filter.has(None, client, service, Some(server))
        });
        let count = keys.len() + flows;
        self.to_end.extend(keys);
        count
    }

    /// Ends all that banned clients have open: flows and requests now, connections in this turn and the next ones.
    fn close_banned(&mut self) {
        let bans = &self.local.bans;
        let banned = self.connections.table.iter().filter(|(_, entry)| entry.is_banned(bans));
        self.to_end.extend(banned.map(|(key, _)| key));
        self.datagrams.udp.end_flows(self.local.now, |client, _, _| bans.refuses(client.ip()));
        let (requests, tunnels) = self.connections.exchanges.fail_banned(&mut self.local);
        self.to_end.extend(tunnels);
        for exchange in requests {
            self.connections.signal(exchange, Signal::Wake, &mut self.local);
        }
    }

    /// Applies a new plan to the listeners of TCP and UDP.
    fn follow_plan(&mut self) {
        let generation = self.plans.generation();
        if generation != self.generation {
            self.generation = generation;
            self.listeners.follow_plan();
            let plan = self.plans.current();
            self.datagrams.follow(&plan, self.local.now);
            quic::follow(&plan, &self.connections, &mut self.local);
        }
    }

    fn sweep_some(&mut self) {
        if self.sweeper.is_due(self.local.now) {
            // QUIC finds by itself that a client is gone, and does not need the address on this node.
            let socket_of = |key| Some(&self.connections.table.peek(key)?.tcp()?.client().stream.socket);
            for key in self.sweeper.advance(socket_of, self.local.now) {
                self.connections.end(key, Termination::Aborted, &mut self.local);
            }
        }
    }

    /// Whether there will be another turn.
    fn should_continue(&mut self) -> bool {
        let Some(deadline) = self.local.worker.stops_at() else { return true };
        if !self.stopping {
            self.stopping = true;
            self.listeners.unlisten(None);
            self.datagrams.unlisten(None, self.local.now);
            self.connections.quic.iter().for_each(|quic| quic.network.ports.retire(None));
            let clients = self.connections.http_clients().map(|(key, _)| key);
            self.local.reconnects.stop(clients, deadline, self.local.now);
        }
        let at_rest = self.connections.table.is_empty()
            && self.listeners.is_empty()
            && !self.local.requests.pool.has_finishing();
        !at_rest && self.local.now < deadline
    }
}

//! All workers: start them, apply plans, query them, stop them.

pub(crate) mod inherited;
pub(crate) mod quic;
pub(crate) mod stats;
mod thread;
pub(crate) mod udp;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::sync_channel;
use std::thread::JoinHandle;
use std::time::Duration;

use arc_swap::ArcSwap;
use cygnet_base::events::{EventLog, Fault};
use cygnet_base::time::Time;
use cygnet_config::model::{Endpoint, LogTo, Transport};
use cygnet_netlink::process::limits;
use cygnet_netlink::sockets::stream::{self, Listening};
use cygnet_netlink::tls::ssl::reusing_memory;
use parking_lot::Mutex;

use self::inherited::InheritedSockets;
use self::quic::{QuicControl, QuicPorts};
use self::stats::{ServiceTimings, Stats};
use self::thread::{REPLY_TIMEOUT, Thread};
use self::udp::UdpControl;

use crate::access::bans::BanList;
use crate::clients::ClientTable;
use crate::failures::{Failure, FailureFilter};
use crate::log::{Log, Queue, WriterContext};
use crate::plan::{Admitted, ListenAt, Plan, ServerState, ServicePlan};
use crate::proxy::disk::StateDir;
use crate::proxy::disk::spool::SpoolSpace;
use crate::proxy::dsr;
use crate::proxy::event_loop::command::{COMMANDS_QUEUED, Command};
use crate::proxy::event_loop::datagrams::Receiver;
use crate::proxy::event_loop::listeners::{ACCEPTS_PER_TURN, Listener, defer_seconds};
use crate::proxy::event_loop::open::{ConnectionFilter, OpenConnection};
use crate::proxy::event_loop::{EventLoop, Limits};
use crate::proxy::io::reactor::Reactor;
use crate::proxy::io::socket::set_inherited_keepalive_time;
use crate::proxy::io::splice::PipeLimits;
use crate::proxy::io::timeouts::TICK;
use crate::proxy::limits::body_budget::BodyBudget;
use crate::proxy::limits::capacity::Capacity;
use crate::proxy::limits::response_budget::ResponseBudget;
use crate::proxy::tcp::connection::ConnectionInfo;
use crate::proxy::tcp::sweep::Sweep;
use crate::proxy::udp::Limits as FlowLimits;
use crate::proxy::worker_shared::plans::Plans;
use crate::proxy::worker_shared::quic::{QuicSettings, QuicShared};
use crate::proxy::worker_shared::{Bounds, Clock, Storage, WorkerShared};

const NO_LOG_THREAD: Fault = Fault::alert(
    "log",
    "the log's thread cannot be started",
    "raise TasksMax= of the service unit, and restart the node",
);

/// The length of a listening socket's queue, per worker, unless the settings say otherwise. It is the most
/// that old kernels can count. The kernel limits it to `net.core.somaxconn` (4096 by default), so raising
/// that is enough. A client that finds the queue full tries again after a second.
pub const BACKLOG: i32 = 65_535;
/// Descriptors that are not for connections: listeners, pipes for splicing, the log, the API, the store.
const DESCRIPTORS_RESERVED: usize = 256;
/// The listeners of port ranges may take one in this many descriptors. An upgrade needs a copy of each.
const RANGES_SHARE: usize = 4;
/// The most connections, unless the limit on descriptors allows fewer. With two sockets and some 300 bytes of
/// our own memory for each, the kernel's memory runs out long before.
const CONNECTIONS_MAX: usize = 1 << 20;

/// How long the last lines of the log may take at the end.
const LOG_FLUSH_TIMEOUT: Duration = Duration::from_millis(500);
/// More threads than any machine has processors.
const WORKERS_MAX: usize = 1024;

#[derive(Clone, Default)]
pub struct Settings {
    /// Threads, 1..=1024; 0 counts as 1.
    pub workers: usize,
    /// Maximum number of connections over all workers; further clients wait in the kernel's queue. `None`: half of
    /// what the process may open (see `ulimit -n`), because a client takes two descriptors.
    pub connections_max: Option<usize>,
    /// Maximum number of connects in progress over all workers; further clients wait in the kernel's queue. `None`: no
    /// limit but that on connections.
    pub pending_max: Option<usize>,
    /// Maximum number of clients that a worker accepts from a listener in one turn. `None`: 64.
    pub accepts_max: Option<usize>,
    /// The length of a listening socket's queue. `None`: `net.core.somaxconn`.
    pub backlog: Option<i32>,
    /// The bytes of request bodies that HTTP/2 and HTTP/3 clients may hold together, beyond the allowance of each. `None`: 256 MiB.
    pub body_memory: Option<usize>,
    /// The same for responses that their clients have not read. `None`: a quarter of the memory of the process.
    pub response_memory: Option<usize>,
    /// The node's own directory, which takes buffered bodies, and whose files are never served.
    pub state_dir: Option<PathBuf>,
    /// Sockets are bound, but do not listen before [`Workers::open`]: for a caller that may still fail in
    /// between.
    pub closed: bool,
    pub events: EventLog,
    /// Listening sockets of the process before this one. They are used before new ones are opened.
    pub inherited: InheritedSockets,
    pub quic: QuicSettings,
}

/// An address on which a service cannot listen.
#[derive(Debug, thiserror::Error)]
#[error("service {service} cannot listen on {address}: {error}")]
pub struct ListenError {
    pub service: Arc<str>,
    pub address: ListenAt,
    pub error: io::Error,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StopReport {
    /// Connections that had not ended at the deadline and were cut.
    pub cut: usize,
}

/// The running workers. Dropping them cuts all connections; [`Workers::stop`] lets them end.
pub struct Workers {
    clock: Clock,
    plans: Arc<Plans>,
    bans: ArcSwap<BanList>,
    capacity: Arc<Capacity>,
    spool: Arc<SpoolSpace>,
    backlog: i32,
    threads: Vec<Thread>,
    /// Emptied by the first stop.
    joins: Mutex<Vec<JoinHandle<()>>>,
    /// The addresses that are listened on. The lock is held for a whole change, so there is one at a time.
    listeners: Mutex<BTreeSet<ListenAt>>,
    /// Commands that wait for [`Workers::open`]; `None` once it was called.
    held: Mutex<Option<Vec<Opened>>>,
    inherited: InheritedSockets,
    quic: Mutex<QuicPorts>,
    log: Log,
    kernel_log: Mutex<Option<Queue>>,
    events: EventLog,
}

/// An opened listener, with the command for each worker.
type Opened = (ListenAt, Vec<Command>);

impl Workers {
    /// Starts the threads. They serve nothing before the first [`Workers::apply`].
    pub fn start(settings: Settings, clients: &Arc<ClientTable>) -> io::Result<Self> {
        let clock = Clock::start();
        let count = settings.workers.clamp(1, WORKERS_MAX);
        let pipes = PipeLimits::per_worker(count, descriptors());
        let capacity = Arc::new(match settings.connections_max {
            Some(max) => Capacity::new(max.min(CONNECTIONS_MAX)),
            None => Capacity::new(connections_by_descriptors())
                .within(descriptors_for_clients() - pipes.extra_descriptors),
        });
        let plans = Arc::new(Plans::new(Arc::new(Plan::default())));
        let spool = Arc::new(SpoolSpace::new(settings.state_dir.clone().unwrap_or_else(std::env::temp_dir)));
        let storage = Storage {
            quic: Arc::new(QuicShared::new(&settings.quic)?),
            body_budget: Arc::new(BodyBudget::new(settings.body_memory)),
            response_budget: Arc::new(ResponseBudget::new(settings.response_memory)),
            state_dir: settings.state_dir.as_deref().map(StateDir::at).transpose()?.unwrap_or_default(),
            spool: Arc::clone(&spool),
        };
        let (pending, accepts) = (
            pending_per_worker(settings.pending_max, count),
            settings.accepts_max.unwrap_or(ACCEPTS_PER_TURN),
        );
        let limits =
            Limits { pipes, flows: FlowLimits::per_worker(count, settings.connections_max, descriptors()) };
        let (log, mut queues) = Log::new(count + 1);
        let kernel_log = Mutex::new(queues.pop());
        let threads = queues
            .into_iter()
            .enumerate()
            .map(|(index, queue)| {
                let (clients, events) = (Arc::clone(clients), settings.events.clone());
                let (capacity, bounds) = (Arc::clone(&capacity), Bounds::new(pending, accepts));
                let storage = storage.clone();
                let worker =
                    WorkerShared::new((index, count), clock, clients, events, capacity, storage, bounds);
                spawn(Arc::new(worker), &plans, &limits, queue)
            })
            .collect::<io::Result<Vec<_>>>()?;
        let (threads, joins) = threads.into_iter().unzip();
        Ok(Self {
            clock,
            plans,
            bans: ArcSwap::default(),
            capacity,
            spool,
            backlog: settings.backlog.unwrap_or(BACKLOG),
            threads,
            joins: Mutex::new(joins),
            listeners: Mutex::default(),
            held: Mutex::new(settings.closed.then(Vec::new)),
            inherited: settings.inherited,
            quic: Mutex::new(QuicPorts::new(settings.quic.relays)),
            log,
            kernel_log,
            events: settings.events,
        })
    }

    /// Starts to listen, where [`Settings::closed`] has delayed that.
    pub fn open(&self) -> Result<(), Vec<ListenError>> {
        let held = self.held.lock().take();
        let mut errors = Vec::new();
        let wanted = self.listening();
        for (address, commands) in held.into_iter().flatten() {
            if !wanted.contains(&address) {
                continue;
            }
            let opened = commands.iter().try_for_each(|command| match command {
                Command::Listen(listener) => listener.open(self.backlog),
                _ => Ok(()),
            });
            match opened {
                Ok(()) => self.send_each(commands),
                Err(error) => {
                    let service = self.plans.current().service_at(&address).map(|at| Arc::clone(&at.name));
                    errors.push(ListenError { service: service.unwrap_or_default(), address, error });
                }
            }
        }
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }

    /// Changes [`Settings::connections_max`] and [`Settings::pending_max`]. Open connections stay open. UDP
    /// flows keep the limit that they started with.
    pub fn limit(&self, connections_max: Option<usize>, pending_max: Option<usize>) {
        let connections = connections_max.unwrap_or_else(connections_by_descriptors);
        self.capacity.set_max(connections.min(CONNECTIONS_MAX));
        let pending = pending_per_worker(pending_max, self.threads.len());
        self.threads.iter().for_each(|thread| thread.worker.bounds.set_pending(pending));
    }

    /// Sends each worker one of these commands; if there are more than workers, it starts again with the
    /// first.
    fn send_each(&self, commands: Vec<Command>) {
        self.threads.iter().cycle().zip(commands).for_each(|(thread, command)| thread.send(command));
    }

    /// Makes `plan` the current one for all clients accepted from now on. Listeners that both plans have stay
    /// open; those that only the old one had accept the clients in their queue and close. Open connections
    /// continue unchanged.
    ///
    /// When some addresses cannot be listened on, the plan is in force without them; applying it again tries
    /// them again.
    pub fn apply(&self, plan: &Arc<Plan>) -> Result<(), Vec<ListenError>> {
        let mut listeners = self.listeners.lock();
        let (mut opened, mut errors) = (Vec::new(), Vec::new());
        let of_ranges = || plan.listeners().filter(|(at, service)| service.range_of(at).is_some());
        let range_sockets = of_ranges().count() * self.threads.len();
        let descriptors = descriptors();
        for (address, service) in plan.listeners().filter(|(address, _)| !listeners.contains(*address)) {
            let prepared = match service.range_of(address) {
                Some(_) if range_sockets > descriptors / RANGES_SHARE => Err(too_many_sockets(range_sockets)),
                _ => self.prepare(address, service, plan.generation),
            };
            match prepared {
                Ok(commands) => opened.push((address, commands)),
                Err(error) => {
                    errors.push(ListenError {
                        service: Arc::clone(&service.name),
                        address: address.clone(),
                        error,
                    });
                }
            }
        }
        if plan.services.iter().any(|service| service.is_logged) {
            self.start_log();
        }
        self.log.keep_files_of(plan);
        self.plans.set(Arc::clone(plan));
        self.wake();
        self.quic().listen(plan);
        listeners.retain(|address| {
            let keep = plan.service_at(address).is_some();
            if !keep {
                self.threads.iter().for_each(|thread| thread.send(Command::Unlisten(address.clone())));
            }
            keep
        });
        for (address, commands) in opened {
            listeners.insert(address.clone());
            match self.held.lock().as_mut() {
                Some(held) => held.push((address.clone(), commands)),
                None => self.send_each(commands),
            }
        }
        self.capacity.set_listeners(
            of_ranges().filter(|(at, _)| listeners.contains(*at)).count() * self.threads.len(),
        );
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }

    /// The calls that concern only HTTP/3.
    #[must_use]
    pub fn quic(&self) -> QuicControl<'_> {
        QuicControl { threads: &self.threads, ports: &self.quic, inherited: &self.inherited }
    }

    /// The calls that concern only UDP flows.
    #[must_use]
    pub fn udp(&self) -> UdpControl<'_> {
        UdpControl { threads: &self.threads }
    }

    fn start_log(&self) {
        let workers: Vec<Arc<WorkerShared>> =
            self.threads.iter().map(|thread| Arc::clone(&thread.worker)).collect();
        let busy =
            move || workers.iter().map(|worker| worker.counters.connections.load(Ordering::Relaxed)).sum();
        let context =
            || WriterContext { clock: self.clock(), busy: Arc::new(busy), events: self.events.clone() };
        self.events.set_fault(&NO_LOG_THREAD, self.log.start(context).err());
    }

    /// The number of open connections, while the workers can accept no more.
    #[must_use]
    pub fn reached_limit(&self) -> Option<usize> {
        self.capacity.reached_limit(self.now())
    }

    /// Why no large body of a request can be buffered. Blocks on the disk.
    #[must_use]
    pub fn spool_shortage(&self) -> Option<String> {
        self.spool.shortage()
    }

    /// The destinations of logs that cannot be written, with the error.
    #[must_use]
    pub fn log_faults(&self) -> Vec<(LogTo, String)> {
        self.log.faults()
    }

    /// The access log queue for connections that the kernel forwards. Only the first caller gets it.
    pub fn take_kernel_log(&self) -> Option<Queue> {
        self.kernel_log.lock().take()
    }

    /// The time by the workers' clock.
    #[must_use]
    pub fn now(&self) -> Time {
        self.clock.now()
    }

    /// The plan in force.
    #[must_use]
    pub fn plan(&self) -> Arc<Plan> {
        self.plans.current()
    }

    /// The addresses that are listened on.
    #[must_use]
    pub fn listening(&self) -> Vec<ListenAt> {
        self.listeners.lock().iter().cloned().collect()
    }

    /// The clock of the workers, for other parts of the data path ([`dsr::start`]).
    #[must_use]
    pub fn clock(&self) -> dsr::Clock {
        let clock = self.clock;
        Arc::new(move || clock.now())
    }

    /// Has each worker's loop run now. That of an idle worker otherwise runs only once a second.
    pub fn wake(&self) {
        self.threads.iter().for_each(|thread| thread.waker.wake());
    }

    /// When each worker's loop last ran, by the workers' clock.
    pub fn turned(&self) -> impl Iterator<Item = Time> {
        let turned = |thread: &Thread| thread.worker.counters.last_turn.load(Ordering::Relaxed);
        self.threads.iter().map(move |thread| Time(turned(thread)))
    }

    /// The current counters. Takes no lock that a connection needs.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.stats_of(|_| true)
    }

    /// The same with only some of the services.
    #[must_use]
    pub fn stats_of(&self, is_wanted: impl Fn(&ServicePlan) -> bool) -> Stats {
        let workers = self.threads.iter().map(|thread| &*thread.worker);
        stats::collect(&self.plans.current(), is_wanted, workers, self.clock.now())
    }

    /// How long connections take, and how they end. Takes no lock that a connection needs.
    #[must_use]
    pub fn timings(&self) -> Vec<ServiceTimings> {
        stats::timings(&self.plans.current())
    }

    /// How many connections to servers are kept open without a client (`idlers` in the configuration), without
    /// those whose connect is in progress.
    #[must_use]
    pub fn idlers(&self) -> usize {
        let idlers = |thread: &Thread| thread.worker.counters.idlers.load(Ordering::Relaxed);
        self.threads.iter().map(idlers).sum()
    }

    /// The open connections over TCP, at most `limit` of them. Those of a worker that does not reply within a second
    /// are missing.
    #[must_use]
    pub fn connections(&self, limit: usize) -> Vec<ConnectionInfo> {
        let mut infos = Vec::new();
        for thread in &self.threads {
            let left = limit - infos.len();
            infos.extend(thread.query(|reply| Command::Connections(left, reply)).unwrap_or_default());
        }
        infos
    }

    /// The matching connections and flows, at most `limit`. Those of a worker that does not reply within a
    /// second are missing.
    #[must_use]
    pub fn list(&self, filter: &ConnectionFilter, limit: usize) -> Vec<OpenConnection> {
        let mut all = Vec::new();
        for thread in &self.threads {
            let left = limit - all.len();
            all.extend(thread.query(|reply| Command::List(filter.clone(), left, reply)).unwrap_or_default());
        }
        all
    }

    /// The newest matching failures of each worker, and whether all workers have replied.
    #[must_use]
    pub fn failures(&self, filter: &FailureFilter) -> (Vec<Failure>, bool) {
        let ask = |thread: &Thread| {
            thread.query(|reply| Command::Failures(filter.clone(), reply)).or_else(|| {
                let stores = thread.worker.last_failures.get()?;
                Some(stores.iter().flat_map(|store| store.list(filter, self.now())).collect())
            })
        };
        let replies: Vec<_> = self.threads.iter().map(ask).collect();
        let is_complete = replies.iter().all(Option::is_some);
        (replies.into_iter().flatten().flatten().collect(), is_complete)
    }

    /// What has admitted each connection and request, with the id for [`Workers::close`]. `None` if a worker does not reply.
    #[must_use]
    pub fn admitted(&self) -> Option<Vec<(u64, Admitted)>> {
        let mut all = Vec::new();
        for (worker, thread) in (0_u64..)
            .zip(&self.threads)
            .filter(|(_, it)| it.worker.counters.connections.load(Ordering::Relaxed) > 0)
        {
            let described = thread.query(Command::Describe)?.into_iter();
            all.extend(described.map(|(slot, admitted)| (worker << 32 | slot as u64, admitted)));
        }
        Some(all)
    }

    /// Resets the matching connections, and ends the matching flows. Returns their number.
    pub fn close_matching(&self, filter: &ConnectionFilter) -> usize {
        let end = |thread: &Thread| thread.query(|reply| Command::CloseMatching(filter.clone(), reply));
        self.threads.iter().filter_map(end).sum()
    }

    /// Resets the connection with this [`ConnectionInfo::id`]; `false` if there is none.
    pub fn close(&self, id: u64) -> bool {
        let thread = usize::try_from(id >> 32).ok().and_then(|worker| self.threads.get(worker));
        let slot = (id & u64::from(u32::MAX)) as usize;
        thread.and_then(|thread| thread.query(|reply| Command::Close(slot, reply))).unwrap_or(false)
    }

    /// Resets all connections to a server and ends its UDP flows; their clients get another server with their
    /// next datagram. Returns how many there were. Waits for the workers, at most a second for each.
    pub fn close_server(&self, server: &Arc<ServerState>) -> usize {
        let close = |thread: &Thread| {
            // Unlike other queries, this one must not be dropped: a worker with a full queue gets it, too.
            let (sender, reply) = sync_channel(1);
            thread.send(Command::CloseServer(Arc::clone(server), sender));
            reply.recv_timeout(REPLY_TIMEOUT).unwrap_or(0)
        };
        self.threads.iter().map(close).sum()
    }

    /// Sets the virtual addresses that have moved to another node. Their clients reconnect within seconds, if their
    /// service balances by request. Tunnels and requests in progress go on.
    pub fn set_moved(&self, addresses: &[IpAddr]) {
        self.threads.iter().for_each(|thread| thread.send(Command::Moved(addresses.to_vec())));
    }

    /// Sets the addresses that all nodes serve at once. Their listeners, also later ones, get the mark by which the
    /// kernel's rules tell them from connections ([`cygnet_netlink::netfilter::spread`]). Call it before those rules are applied.
    ///
    /// # Errors
    /// A worker does not reply within a second, or the process lacks `CAP_NET_ADMIN`.
    pub fn set_spread(&self, addresses: &[IpAddr]) -> io::Result<()> {
        let set = |thread: &Thread| thread.try_query(|reply| Command::Spread(addresses.to_vec(), reply));
        self.threads.iter().try_for_each(set)
    }

    /// Replaces the banned clients. With `close_open`, the workers also go through their connections, flows and requests,
    /// and end those of banned clients.
    ///
    /// # Errors
    /// A worker does not reply within a second. The others have the list.
    pub fn set_bans(&self, bans: &Arc<BanList>, close_open: bool) -> io::Result<()> {
        self.bans.store(Arc::clone(bans));
        let mut result = Ok(());
        for thread in &self.threads {
            let set =
                thread.try_query(|reply| Command::SetBans { bans: Arc::clone(bans), close_open, reply });
            result = result.and(set);
        }
        result
    }

    /// The banned clients.
    #[must_use]
    pub fn bans(&self) -> Arc<BanList> {
        self.bans.load_full()
    }

    /// The connections, flows and requests that a ban has refused so far.
    #[must_use]
    pub fn ban_hits(&self) -> u64 {
        self.threads.iter().map(|thread| thread.worker.counters.ban_hits.load(Ordering::Relaxed)).sum()
    }

    /// Ends the connections whose clients are gone, within seconds. Waits only while a worker's queue is full.
    pub fn sweep(&self, sweep: Sweep) {
        let sweep = Arc::new(sweep);
        self.threads.iter().for_each(|thread| thread.send(Command::Sweep(Arc::clone(&sweep))));
    }

    /// Makes HTTP clients that are to reconnect do so within a second, now and from now on: the node is about to stop, or
    /// this process lacks their servers.
    pub fn hurry_reconnects(&self) {
        self.threads.iter().for_each(|thread| thread.send(Command::HurryReconnects));
    }

    /// Resets all connections to these local addresses, and returns their number. Waits at most a second for each worker.
    pub fn close_addresses(&self, addresses: &[IpAddr]) -> usize {
        let begin = |thread: &Thread| {
            let (sender, reply) = sync_channel(1);
            thread.send(Command::CloseAddresses(addresses.to_vec(), sender));
            reply
        };
        let replies: Vec<_> = self.threads.iter().map(begin).collect();
        replies.iter().filter_map(|reply| reply.recv_timeout(REPLY_TIMEOUT).ok()).sum()
    }

    /// Copies of all sockets on which the workers listen, for another process of this node.
    ///
    /// # Errors
    /// A worker does not reply within a second, or no descriptors are left.
    pub fn sockets(&self) -> io::Result<InheritedSockets> {
        let all = InheritedSockets::default();
        for thread in &self.threads {
            let sockets = thread.try_query(Command::Sockets)?;
            sockets.into_iter().for_each(|(at, socket)| all.add(at, socket));
        }
        Ok(all)
    }

    /// The number of open connections and flows.
    #[must_use]
    pub fn busy(&self) -> usize {
        let busy = |thread: &Thread| thread.worker.counters.connections.load(Ordering::Relaxed);
        self.threads.iter().map(busy).sum()
    }

    /// The number of open connections, without the UDP flows.
    #[must_use]
    pub fn streams(&self) -> usize {
        self.busy().saturating_sub(self.udp().count())
    }

    /// Sets another deadline, from now, while [`Workers::stop`] waits.
    pub fn stop_within(&self, deadline: Duration) {
        let deadline = self.clock.now() + deadline;
        for thread in &self.threads {
            thread.worker.stop_at(deadline);
            thread.waker.wake();
        }
    }

    /// Stops listening (clients in the backlogs are still served) and blocks until all connections have
    /// ended, at most for `deadline`. The rest is reset, so that no client takes half a response for a whole
    /// one. Plans that are applied afterwards have no effect.
    pub fn stop(&self, deadline: Duration) -> StopReport {
        self.listeners.lock().clear();
        self.stop_within(deadline);
        for join in std::mem::take(&mut *self.joins.lock()) {
            // A worker that has panicked has no connections any more.
            let _ = join.join();
        }
        self.log.stop(LOG_FLUSH_TIMEOUT);
        let cut = |thread: &Thread| thread.worker.counters.cut.load(Ordering::Relaxed);
        StopReport { cut: self.threads.iter().map(cut).sum() }
    }

    /// Opens one socket per worker. Workers share a Unix socket instead, because the kernel does not spread
    /// its clients over several.
    fn open_sockets(&self, at: &ListenAt, service: &ServicePlan) -> io::Result<Vec<OwnedFd>> {
        let is_closed = self.held.lock().is_some();
        let backlog = (!is_closed).then_some(self.backlog);
        match &at.endpoint {
            Endpoint::Inet(address) => {
                let how = Listening {
                    backlog,
                    both_families: service.settings.quirks.dual_stack,
                    keepalive: service.probes_clients(),
                    defer: defer_seconds(service),
                };
                let mut sockets = self.inherited.take(at);
                for socket in &sockets {
                    // The socket may be older than the plan. A missing option is no reason to lose its queue.
                    let _ = stream::set_defer(socket, how.defer);
                    let _ = rustix::net::sockopt::set_socket_keepalive(socket, how.keepalive);
                }
                for _ in sockets.len()..self.threads.len() {
                    sockets.push(stream::listen(*address, how)?);
                }
                for socket in &sockets {
                    let _ = set_inherited_keepalive_time(socket, service.settings.keepalive_time);
                }
                Ok(sockets)
            }
            Endpoint::Unix(path) => {
                let socket = match self.inherited.take(at).pop() {
                    Some(socket) => socket,
                    None => stream::listen_unix(path, backlog)?,
                };
                self.threads.iter().map(|_| socket.try_clone()).collect()
            }
            Endpoint::Range(_) | Endpoint::Named(_) => Err(io::ErrorKind::AddrNotAvailable.into()),
        }
    }

    /// Opens the sockets for this address, and returns the command for each worker.
    fn prepare(
        &self,
        at: &ListenAt,
        service: &Arc<ServicePlan>,
        generation: u64,
    ) -> io::Result<Vec<Command>> {
        if at.transport == Transport::Udp {
            let address = at.endpoint.inet().ok_or(io::ErrorKind::Unsupported)?;
            let receive = |socket| {
                let receiver = Receiver { at: address, socket, service: Arc::clone(service) };
                Command::Receive(Box::new(receiver))
            };
            let before = self.inherited.take(at).into_iter();
            let mut sockets: Vec<_> = before.map(cygnet_netlink::sockets::udp::Listener::succeed).collect();
            // With one more socket, the kernel would deliver the datagrams of the inherited flows to other sockets.
            let wanted = if sockets.is_empty() { self.threads.len() } else { sockets.len() };
            for _ in sockets.len()..wanted {
                sockets.push(cygnet_netlink::sockets::udp::listen(
                    address,
                    !service.settings.quirks.dual_stack,
                )?);
            }
            return Ok(sockets.into_iter().map(receive).collect());
        }
        let shared = matches!(at.endpoint, Endpoint::Unix(_));
        let listen = |socket| {
            let listener = Listener::new(at.clone(), socket, shared, Arc::clone(service), generation);
            Command::Listen(Box::new(listener))
        };
        Ok(self.open_sockets(at, service)?.into_iter().map(listen).collect())
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.stop(Duration::ZERO);
    }
}

fn spawn(
    worker: Arc<WorkerShared>,
    plans: &Arc<Plans>,
    limits: &Limits,
    log: Queue,
) -> io::Result<(Thread, JoinHandle<()>)> {
    let (commands, receiver) = sync_channel(COMMANDS_QUEUED);
    // Everything that can fail happens here; the rest belongs to the thread from its start.
    let reactor = Reactor::new(TICK)?;
    let waker = reactor.waker();
    let name = format!("worker-{}", worker.index);
    let (own, plans, limits) = (Arc::clone(&worker), Arc::clone(plans), *limits);
    let run = move || reusing_memory(|| EventLoop::new(reactor, own, plans, receiver, &limits, log).run());
    let join = std::thread::Builder::new().name(name).spawn(run)?;
    Ok((Thread { worker, commands, waker }, join))
}

fn too_many_sockets(sockets: usize) -> io::Error {
    io::Error::other(format!(
        "the port ranges need {sockets} sockets; raise the limit on open files (LimitNOFILE=) to {}, or write forward = \"kernel\"",
        sockets * RANGES_SHARE
    ))
}

/// One worker's part of the limit on connects in progress.
fn pending_per_worker(all: Option<usize>, workers: usize) -> usize {
    all.map_or(usize::MAX, |all| all.div_ceil(workers.max(1)))
}

/// How many connections fit into a limit on open files: each takes two, and some are reserved for other
/// things. At least one.
#[must_use]
pub fn connections_that_fit(open_files: u64) -> usize {
    let open_files = usize::try_from(open_files).unwrap_or(usize::MAX);
    (open_files.saturating_sub(DESCRIPTORS_RESERVED) / 2).clamp(1, CONNECTIONS_MAX)
}

/// How many connections fit into this process's limit.
fn connections_by_descriptors() -> usize {
    limits::open_files().map_or(CONNECTIONS_MAX, |limit| connections_that_fit(limit.soft))
}

/// The descriptors for connections and UDP flows together. With a tiny limit, the reserve shrinks.
fn descriptors_for_clients() -> usize {
    let all = descriptors();
    all.saturating_sub(DESCRIPTORS_RESERVED).max(all / 2)
}

/// How many descriptors this process may open.
fn descriptors() -> usize {
    limits::open_files().map_or(usize::MAX, |limit| usize::try_from(limit.soft).unwrap_or(usize::MAX))
}

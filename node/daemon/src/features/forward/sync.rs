//! The driver of `cygnet_ha::connections`: passes it the kernel's events and the other nodes' frames, and carries out
//! its changes to the conntrack table. The same events feed the log and [`Ports`].

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_base::events::Fault;
use cygnet_base::time::Time;
use cygnet_ha::connections::{Connections, Output, Step};
use cygnet_netlink::netfilter::conntrack::{
    Connection, Entry, Event, Events, Table, Timeouts, Transport, Usage,
};
use cygnet_netlink::netfilter::forward::find_endpoint;
use cygnet_traffic::outcome::{ClientResult, FailureCause};
use cygnet_traffic::plan::Plan;
use tokio::sync::{mpsc, watch};
use tokio::task::block_in_place;
use tokio::time::sleep;

use super::log::ConnectionLog;
use super::ports::Ports;
use super::rules::server_address;
use super::ruleset::{traffic_nodes, udp_ports};
use super::state::{Services, SyncState};
use super::{Handles, SUBJECT, held, is_private, samples};
use crate::features::health::ForwardedFlows;
use crate::types::forward::{FormerService, ScarcePorts};

const NOT_COPIED: Fault = Fault::alert(
    SUBJECT,
    "connections are not copied to the other nodes: they would break if this node died",
    "it is retried every second; see docs/reference/kernel-forwarding.md, \"Kernel requirements\"",
)
.expiring(RETRY.saturating_mul(2));

/// The interval for changes without a notification: of the connected nodes, and of the held addresses.
const POLL: Duration = Duration::from_millis(100);
/// The pause after events or frames, so that the next ones are handled in a batch. A copy waits for at most one pause.
const BATCH_DELAY: Duration = Duration::from_millis(10);
/// The interval at which the connections of each server are counted: there may be 100,000.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);
/// The table is listed regularly, because events can be lost. The interval grows with the number of connections.
const LIST_INTERVAL: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(300));
const LIST_INTERVAL_PER_CONNECTION: Duration = Duration::from_millis(2);
/// The delay of a second list after a move. A client that connects at that moment may get an entry on both nodes, and
/// the event of the replaced one is read after the first list.
const LIST_AFTER_MOVE: Duration = Duration::from_secs(1);
/// The most former services in a node's report, whose length is limited.
const FORMER_REPORTED: usize = 32;
/// The delay after an error.
const RETRY: Duration = Duration::from_secs(1);

type Frames = mpsc::Receiver<(u64, Vec<u8>)>;

/// Synchronizes conntrack entries with the other nodes until this future is dropped.
pub(crate) async fn run(handles: Handles) {
    let Handles { node, traffic, state, .. } = &handles;
    let (Some(mut frames), Some(mut log)) =
        (node.log.connection_frames(), ConnectionLog::new(&traffic.workers))
    else {
        return std::future::pending().await;
    };
    let mut services = state.changes();
    loop {
        while services.borrow_and_update().is_empty() {
            tokio::select! {
                _ = services.changed() => {}
                // Frames are discarded while there is no kernel service.
                frame = frames.recv() => if frame.is_none() { return std::future::pending().await },
            }
        }
        let result = synchronize(&handles, &mut frames, &mut services, &mut log).await;
        state.sync.send_replace(None);
        state.set_lacks_connections(result.is_err());
        let Err(error) = result else { continue };
        node.events.raise(&NOT_COPIED, error);
        sleep(RETRY).await;
    }
}

/// Runs until no service is left.
async fn synchronize(
    handles: &Handles,
    frames: &mut Frames,
    services: &mut watch::Receiver<Services>,
    log: &mut ConnectionLog<'_>,
) -> io::Result<()> {
    let mut driver = Driver::new(handles)?;
    // Subscribe before the first list, so that no change is missed in between.
    let (mut events, mut batch) = (Events::open(&driver.table)?, Vec::new());
    let mut is_busy = false;
    loop {
        let changed =
            Some(services.borrow_and_update()).filter(|it| **it != driver.services).map(|it| it.clone());
        if changed.as_ref().unwrap_or(&driver.services).is_empty() {
            return Ok(());
        }
        // One call for all, because each hands this thread's other tasks to another thread.
        block_in_place(|| {
            driver.take_batch(&mut batch, frames, log)?;
            driver.turn(changed, log)
        })?;
        if is_busy {
            sleep(BATCH_DELAY).await;
        }
        let wait = driver.machine.due().since(driver.now()).min(POLL);
        is_busy = true;
        tokio::select! {
            // Events come first, or they would wait for a further pause.
            biased;
            read = events.read(&mut batch) => read?,
            Some((from, bytes)) = frames.recv() => driver.machine.received(driver.now(), from, &bytes),
            _ = services.changed() => {}
            () = sleep(wait) => is_busy = false,
        }
    }
}

struct Driver<'h> {
    handles: &'h Handles,
    started: Instant,
    machine: Connections,
    ports: Ports,
    table: Table,
    /// Evictions use a separate socket, so that the kernel reports them as events.
    evictor: Table,
    timeouts: Timeouts,
    table_limit: usize,
    services: Services,
    /// The plan at the start of the current batch of events.
    plan: Arc<Plan>,
    /// The virtual addresses of the services, and all that this node holds.
    addresses: BTreeSet<IpAddr>,
    held: BTreeSet<IpAddr>,
    /// The number of other nodes that carry traffic.
    peers: usize,
    is_in_sync: bool,
    /// When to list the table next; `None` means now.
    next_list: Option<Instant>,
    /// The service addresses that had connections in the last list, including copies.
    listed: BTreeSet<(Transport, SocketAddr)>,
    /// The node has gained or lost addresses since the last list.
    has_moved: bool,
    next_count: Instant,
    /// The new connections since the last count, by service and server.
    begun: BTreeMap<((Transport, SocketAddr), SocketAddr), u64>,
    last_begun: Instant,
    /// The flows since the last turn, by service and server.
    flows: BTreeMap<((Transport, SocketAddr), SocketAddr), ForwardedFlows>,
    /// The UDP flows without a response in the last list, by service and server. The other nodes get no copies of them.
    one_way: BTreeMap<(String, SocketAddr), u64>,
}

impl<'h> Driver<'h> {
    fn new(handles: &'h Handles) -> io::Result<Self> {
        Ok(Self {
            handles,
            started: Instant::now(),
            machine: Connections::new(rand::random()),
            ports: Ports::new(udp_ports(&handles.node)),
            table: Table::open()?,
            evictor: Table::open()?,
            timeouts: Timeouts::read(),
            table_limit: usize::MAX,
            services: Services::default(),
            plan: handles.traffic.workers.plan(),
            addresses: BTreeSet::new(),
            held: BTreeSet::new(),
            peers: traffic_nodes(&handles.node).1.saturating_sub(1),
            is_in_sync: false,
            next_list: None,
            listed: BTreeSet::new(),
            has_moved: false,
            next_count: Instant::now(),
            begun: BTreeMap::new(),
            last_begun: Instant::now(),
            flows: BTreeMap::new(),
            one_way: BTreeMap::new(),
        })
    }

    fn now(&self) -> Time {
        Time::ZERO + self.started.elapsed()
    }

    fn is_shared(&self, connection: &Connection) -> bool {
        self.services.of(connection).is_some() && !is_private(&self.handles.node, connection)
    }

    /// Passes the kernel's events and the frames that have arrived to the machine.
    fn take_batch(
        &mut self,
        batch: &mut Vec<Event>,
        frames: &mut Frames,
        log: &mut ConnectionLog<'_>,
    ) -> io::Result<()> {
        // Take these first, because the kernel reports a reset by this node like any other end.
        self.take_ended(log);
        // The kernel forwards as soon as an address is here, so the batch may have the ends of connections taken over.
        self.follow_addresses(log);
        self.plan = self.handles.traffic.workers.plan();
        self.table.revoke_false_ends(batch, &self.timeouts)?;
        batch.drain(..).for_each(|event| log.take(&event, self.on_event(&event)));
        while let Ok((from, bytes)) = frames.try_recv() {
            self.machine.received(self.now(), from, &bytes);
        }
        Ok(())
    }

    fn take_ended(&mut self, log: &mut ConnectionLog<'_>) {
        let ended = std::mem::take(&mut self.handles.state.shared.lock().ended);
        for (counted, by) in ended {
            self.machine.ended(self.now(), &counted.connection);
            log.cut(counted, by);
        }
    }

    /// Returns whether a connection has begun that no node had before.
    fn on_event(&mut self, event: &Event) -> bool {
        let Some(connection) = event.connection() else {
            self.next_list = None;
            return false;
        };
        if !self.is_shared(connection) {
            return false;
        }
        let now = self.now();
        self.ports.on_event(now, event);
        let Connection { transport, service, server, .. } = *connection;
        match event {
            Event::New(_) if transport == Transport::Udp => {
                *self.begun.entry(((transport, service), server)).or_default() += 1;
                self.flows.entry(((transport, service), server)).or_default().begun += 1;
            }
            Event::Begun(_) | Event::Stream(_) if self.machine.begun(now, connection) => {
                let key = ((transport, service), server);
                if transport == Transport::Tcp {
                    *self.begun.entry(key).or_default() += 1;
                }
                self.flows.entry(key).or_default().responded += 1;
                self.last_begun = Instant::now();
                self.sample(connection, ClientResult::Served);
                return true;
            }
            Event::Closed { .. } | Event::Ended(_) => self.machine.ended(now, connection),
            Event::Unreplied(_) if transport == Transport::Tcp => {
                let (state, found) =
                    (&self.handles.state, find_endpoint(&self.services.listen, transport, service));
                state.shared.lock().unreplied.extend(found.map(|(_, name)| (name.clone(), server)));
                state.has_unreplied.notify_one();
            }
            Event::Unreplied(_) if self.held.contains(&service.ip()) => {
                self.sample(connection, ClientResult::Failed(FailureCause::Silence));
            }
            _ => {}
        }
        false
    }

    fn sample(&self, connection: &Connection, result: ClientResult) {
        if let Some(service) = self.services.of(connection).and_then(|name| self.plan.service(name)) {
            samples::add(service, connection, result);
        }
    }

    fn follow_addresses(&mut self, log: &mut ConnectionLog<'_>) {
        let held = held(&self.handles.node);
        if held != self.held {
            log.take_over(&self.machine.hold(self.now(), &held));
            (self.held, self.next_list, self.has_moved) = (held, None, true);
        }
    }

    /// `services`: the new ones, if they have changed.
    fn turn(&mut self, services: Option<Services>, log: &mut ConnectionLog<'_>) -> io::Result<()> {
        let Handles { node, state, .. } = self.handles;
        if let Some(services) = services {
            self.addresses = services.all().map(|((_, at), _)| at.ip()).collect();
            (self.services, self.next_list) = (services, None);
            log.forget_services();
        }
        for ((service, server), flows) in std::mem::take(&mut self.flows) {
            if let Some(service) = self.services.at(&service) {
                self.handles.health.count_forwarded(
                    service,
                    server,
                    flows,
                    self.handles.traffic.workers.now(),
                );
            }
        }
        log.turn(&self.table, &self.services)?;
        self.machine.connected(self.now(), &node.log.connected());
        self.follow_addresses(log);
        self.poll()?;
        self.evict()?;
        // A list removes the entries of connections that have ended while this node was away.
        let has_caught_up = !self.is_in_sync && self.machine.is_in_sync(&self.addresses, self.peers);
        if has_caught_up || self.next_list.is_none_or(|due| Instant::now() >= due) {
            self.list(log)?;
        }
        self.is_in_sync = self.machine.is_in_sync(&self.addresses, self.peers);
        let figures = self.machine.figures(self.now());
        // A peer that has just booted may not know yet that it lacks connections.
        let is_peer_behind =
            figures.own > 0 && figures.nodes.iter().any(|peer| peer.connected && !peer.answers);
        let lacks_rules =
            !state.shared.lock().has_peers_former && figures.nodes.iter().any(|peer| peer.connected);
        state.set_lacks_connections(!self.is_in_sync || is_peer_behind || lacks_rules);
        state.sync.send_replace(Some(SyncState {
            figures,
            last_begun: self.machine.all_know().then_some(self.last_begun),
            is_replaced: self.held.is_empty() && self.machine.peers_hold(&self.addresses),
        }));
        if Instant::now() >= self.next_count {
            self.next_count = Instant::now() + COUNT_INTERVAL;
            self.count();
        }
        Ok(())
    }

    /// Carries out the machine's output.
    fn poll(&mut self) -> io::Result<()> {
        let now = self.now();
        let Output { frames, steps } = self.machine.poll(now);
        for (node, frame) in frames {
            // The next comparison finds a lost frame.
            let _ = self.handles.node.log.send_connections(node, frame);
        }
        for step in steps {
            match step {
                Step::Insert(connections) => {
                    self.machine.refused(now, &self.table.insert(&connections, &self.timeouts)?);
                }
                Step::Delete(connections) => drop(self.table.delete(&connections)?),
            }
        }
        Ok(())
    }

    fn evict(&mut self) -> io::Result<()> {
        let evicted = self.ports.evict(self.now(), self.table_limit);
        let (tcp, udp): (Vec<_>, Vec<_>) = evicted.into_iter().partition(|it| it.transport == Transport::Tcp);
        self.evictor.delete(&udp)?;
        self.evictor.delete_closed(&tcp)
    }

    fn list(&mut self, log: &mut ConnectionLog<'_>) -> io::Result<()> {
        let Handles { node, state, .. } = self.handles;
        let connections = u32::try_from(self.machine.figures(self.now()).own).unwrap_or(u32::MAX);
        let regular = (LIST_INTERVAL_PER_CONNECTION * connections).clamp(LIST_INTERVAL.0, LIST_INTERVAL.1);
        let interval = if std::mem::take(&mut self.has_moved) { LIST_AFTER_MOVE } else { regular };
        // Directly after a change of the rules, a handshake may still be on its way.
        let is_settled =
            self.next_list.replace(Instant::now() + interval).is_some_and(|due| Instant::now() >= due);
        self.machine.list_begins();
        let entries = self.table.entries(|entry| self.is_shared(&entry.connection))?;
        let open: Vec<Connection> =
            entries.iter().filter(|it| it.is_open()).map(|it| it.connection).collect();
        let now = self.now();
        self.machine.listed(now, &open);
        self.listed = open.iter().map(|it| (it.transport, it.service)).collect();
        let is_held = |entry: &&Entry| self.held.contains(&entry.connection.service.ip());
        self.ports.on_list(now, udp_ports(node), entries.iter().filter(is_held));
        self.one_way.clear();
        let plan = self.handles.traffic.workers.plan();
        for Entry { connection, .. } in entries.iter().filter(is_held).filter(|entry| entry.is_one_way()) {
            if let Some(service) = self.services.of(connection) {
                let server = server_address(&plan, service, connection.service, connection.server);
                *self.one_way.entry((service.clone(), server)).or_default() += 1;
            }
        }
        log.listed(&open, &self.held);
        if is_settled {
            state.forget_unused(&self.services.former, &open);
        }
        self.poll()
    }

    /// Publishes the figures of each server, and reads the settings again.
    fn count(&mut self) {
        self.timeouts = Timeouts::read();
        self.table_limit = Usage::read()
            .ok()
            .and_then(|it| it.limit.try_into().ok())
            .filter(|it| *it > 0)
            .unwrap_or(usize::MAX);
        self.peers = traffic_nodes(&self.handles.node).1.saturating_sub(1);
        // A standby reports its copies, so that its report is complete at the moment of a take-over.
        let mut connections = self.one_way.clone();
        let mut in_use: BTreeSet<_> =
            self.listed.iter().filter_map(|at| Some(*self.services.find(at)?.0)).collect();
        let plan = self.handles.traffic.workers.plan();
        for ((transport, listen, server), count) in self.machine.by_server() {
            if let Some((ports, service)) = self.services.find(&(transport, listen)) {
                in_use.insert(*ports);
                let server = server_address(&plan, service, listen, server);
                *connections.entry((service.clone(), server)).or_default() += count;
            }
        }
        let mut scarce: Vec<ScarcePorts> = self.ports.scarce().collect();
        scarce.sort();
        let mut shared = self.handles.state.shared.lock();
        (shared.connections, shared.scarce_ports) = (connections, scarce);
        let former = self.services.former.iter().filter(|(at, _)| in_use.contains(at)).take(FORMER_REPORTED);
        shared.own_former = former
            .map(|(&(transport, range), name)| {
                FormerService::new(name.clone(), range, transport == Transport::Udp)
            })
            .collect();
        shared.begun.retain(|(service, _), _| self.services.all().any(|(_, known)| known == service));
        for ((at, server), count) in std::mem::take(&mut self.begun) {
            if let Some(service) = self.services.at(&at) {
                let server = server_address(&plan, service, at.1, server);
                *shared.begun.entry((service.clone(), server)).or_default() += count;
            }
        }
    }
}

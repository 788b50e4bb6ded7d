//! The state that the tasks of this feature share with each other, and with the rest of the node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_config::model::{ClusterConfig, DataPath, Endpoint, Service};
use cygnet_ha::connections::{CONNECTIONS_MAX, Figures};
use cygnet_netlink::netfilter::conntrack::{Connection, Counted, Transport, Usage};
use cygnet_netlink::netfilter::forward::{self, Counters, Rejected, TableCounters, find_endpoint};
use cygnet_traffic::ending::By;
use cygnet_traffic::plan::{ListenAt, Plan, ServicePlan};
use cygnet_traffic::proxy::Stats;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::bans::BanResult;
use super::readiness::Dropping;
use super::{PERMIT, rules};
use crate::shared::context::{APPLY_TIMEOUT, NodeContext};
use crate::types::forward::{FormerService, ForwardFacts, ScarcePorts};
use crate::types::tally::{self, Subject, Tally};

/// The longest TCP handshake that is waited for: one with a lost segment.
const HANDSHAKE: Duration = Duration::from_secs(2);
/// Packets still arrive for a moment after an address has moved. After this time without one, none will.
const QUIET: Duration = Duration::from_millis(300);
/// How long a planned move waits for the other nodes to have all connections. It is refused afterwards.
const MOVE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a stopping node waits for the other nodes to have its last connections.
pub(super) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct ForwardState {
    pub(super) services: watch::Sender<Services>,
    /// `None` while no connections are synchronized.
    pub(super) sync: watch::Sender<Option<SyncState>>,
    /// Whether a node lacks forwarded connections or their rules, so that a move would break them.
    pub(crate) lacks_connections: watch::Sender<bool>,
    /// The servers to which the kernel rejects segments.
    pub(super) rejected: watch::Sender<Rejected>,
    /// Wakes the task that maintains `rejected`.
    pub(super) rejected_is_stale: Notify,
    /// Wakes the task that tests the servers in [`Shared::unreplied`].
    pub(super) has_unreplied: Notify,
    /// Wakes the task that installs the rules.
    pub(super) has_blacklisted: Notify,
    /// Wakes that task too.
    pub(super) has_new_bans: Notify,
    pub(super) ban_result: watch::Sender<BanResult>,
    /// The generation of the last plan whose rules were installed, or have failed.
    pub(super) generation: watch::Sender<u64>,
    pub(super) shared: Mutex<Shared>,
    is_upgrade: bool,
}

/// The new connections that the kernel has forwarded and refused, as a reading for the statistics.
#[derive(Debug, Default)]
pub(crate) struct KernelTally {
    /// The counts of this process.
    pub(crate) own: Tally,
    /// The counters in the current tables; `None` until they have been read.
    pub(crate) current: Option<Tally>,
    /// The final counters of the tables that the old process of an upgrade has left.
    pub(crate) inherited: Tally,
}

/// The names of services, by their addresses.
pub(crate) type Listen = BTreeMap<forward::Endpoint, String>;

/// The services whose conntrack entries belong to Cygnet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Services {
    /// The rules were installed, or the attempt has failed: no address has to wait for them.
    pub(super) attempted: bool,
    /// The addresses at which the kernel forwards new clients.
    pub(super) listen: Listen,
    /// The addresses that the kernel forwarded earlier. Their remaining connections are synchronized, listed and logged
    /// like the others.
    pub(super) former: Listen,
    /// The serial numbers of the services that the names stand for.
    serials: BTreeMap<String, u64>,
}

/// The progress of the synchronization with the other nodes.
#[derive(Clone, Debug, Default)]
pub(super) struct SyncState {
    pub(super) figures: Figures,
    /// When the last connection began, if the other nodes have all of them.
    pub(super) last_begun: Option<Instant>,
    /// Other nodes hold all addresses, and this one none.
    pub(super) is_replaced: bool,
}

#[derive(Debug, Default)]
pub(super) struct Shared {
    /// Why the rules cannot be installed.
    pub(super) problem: Option<String>,
    pub(super) routing: Routing,
    pub(super) obstacles: Obstacles,
    /// The counters of each service, since its rules were first installed.
    pub(super) counters: BTreeMap<String, Counters>,
    /// The kernel's own counters at the same reading.
    pub(super) tables: BTreeMap<String, TableCounters>,
    /// The open connections, by service and server.
    pub(super) connections: BTreeMap<(String, SocketAddr), u64>,
    /// The connections that began through this node since its start, by service and server.
    pub(super) begun: BTreeMap<(String, SocketAddr), u64>,
    /// Since when the kernel has forwarded new clients of these addresses.
    pub(super) forwarded_since: BTreeMap<forward::Endpoint, Instant>,
    /// The packets that bans have refused since the start of this process.
    pub(super) ban_hits: u64,
    /// The services and servers of the TCP connections that have just ended without a handshake.
    pub(super) unreplied: BTreeSet<(String, SocketAddr)>,
    pub(super) scarce_ports: Vec<ScarcePorts>,
    /// The former services in this node's report, and in those of the other nodes.
    pub(super) own_former: Vec<FormerService>,
    pub(super) peers_former: Listen,
    /// Whether this process has the rules for the former services in another node's first report.
    pub(super) has_peers_former: bool,
    /// The connections that this node is resetting, with the cause for the log.
    pub(super) ended: Vec<(Counted, By)>,
}

/// The inputs of the readiness checks.
#[derive(Clone, Debug, Default)]
pub(super) struct Routing {
    /// The interfaces over which packets of clients and servers arrive.
    pub(super) interfaces: BTreeSet<String>,
    /// The virtual addresses whose packets pass the host's forward chains.
    pub(super) addresses: BTreeSet<IpAddr>,
    /// This node has no route to some server, or to the clients.
    pub(super) lacks_route: bool,
    /// Changes with the ruleset of other programs.
    pub(super) generation: u32,
    /// The connections that were translated, and those of them that did not leave the host.
    pub(super) begun: u64,
    pub(super) dropped: u64,
}

/// The results of the readiness checks.
#[derive(Clone, Debug, Default)]
pub(super) struct Obstacles {
    /// The chain of another firewall that drops the connections of each virtual address.
    pub(super) chains: BTreeMap<IpAddr, String>,
    pub(super) dropping: Dropping,
    /// The cause of `dropping` is no firewall, but the missing route to this client.
    pub(super) unrouted: Option<IpAddr>,
    pub(super) is_table_full: bool,
    pub(super) usage: Option<Usage>,
}

impl Services {
    /// The service of a connection, if it is ours.
    pub(crate) fn of(&self, connection: &Connection) -> Option<&String> {
        self.at(&(connection.transport, connection.service))
    }

    pub(super) fn at(&self, at: &(Transport, SocketAddr)) -> Option<&String> {
        self.find(at).map(|(_, name)| name)
    }

    /// The ports that include this one, and their service. A former range may overlap a current one.
    pub(super) fn find(
        &self,
        &(transport, address): &(Transport, SocketAddr),
    ) -> Option<(&forward::Endpoint, &String)> {
        find_endpoint(&self.listen, transport, address)
            .or_else(|| find_endpoint(&self.former, transport, address))
    }

    /// Whether all of these ports are known.
    pub(super) fn covers(&self, &(transport, range): &forward::Endpoint) -> bool {
        let found = self.find(&(transport, range.first()));
        self.former.contains_key(&(transport, range))
            || found.is_some_and(|((_, it), _)| it.last_port() >= range.last_port())
    }

    /// All addresses at which the kernel may have connections, with their services.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&forward::Endpoint, &String)> {
        self.listen.iter().chain(&self.former)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.listen.is_empty() && self.former.is_empty()
    }

    /// Records the addresses that the rules are for now. Returns whether that is a change.
    pub(super) fn update(&mut self, listen: Listen) -> bool {
        if self.attempted && self.listen == listen {
            return false;
        }
        self.former.append(&mut self.listen);
        self.former.retain(|at, _| !listen.contains_key(at));
        (self.attempted, self.listen) = (true, listen);
        true
    }

    /// Gives the addresses the names that their services have in a plan. Returns whether one has changed.
    pub(super) fn follow_names(&mut self, services: &[Arc<ServicePlan>]) -> bool {
        let names: BTreeMap<u64, &str> = services.iter().map(|it| (it.state.serial, &*it.name)).collect();
        let mut has_changed = false;
        for name in self.listen.values_mut().chain(self.former.values_mut()) {
            if let Some(new) =
                self.serials.get(name).and_then(|serial| names.get(serial)).filter(|new| *new != name)
            {
                (*name, has_changed) = ((*new).to_owned(), true);
            }
        }
        self.serials = names.into_iter().map(|(serial, name)| (name.to_owned(), serial)).collect();
        has_changed
    }

    fn includes(&self, cluster: &ClusterConfig) -> bool {
        let mut services = cluster.services.iter().filter(|service| service.data_path() == DataPath::Kernel);
        services.all(|service| {
            let transport = rules::transport(service.transport);
            let mut listen = service.listen.iter().filter_map(Endpoint::range);
            listen.all(|at| self.listen.contains_key(&(transport, at)))
        })
    }
}

impl ForwardState {
    pub(crate) fn ban_hits(&self) -> u64 {
        self.shared.lock().ban_hits
    }

    /// `is_upgrade`: the previous process has installed the rules, and maintains them until it hands over.
    pub(crate) fn new(is_upgrade: bool) -> Self {
        let services = watch::Sender::new(Services { attempted: is_upgrade, ..Services::default() });
        let (sync, rejected, rejected_is_stale, generation, shared) = Default::default();
        let (has_unreplied, has_blacklisted) = Default::default();
        Self {
            services,
            sync,
            lacks_connections: watch::Sender::new(false),
            rejected,
            rejected_is_stale,
            has_unreplied,
            has_blacklisted,
            has_new_bans: Notify::new(),
            ban_result: watch::Sender::default(),
            generation,
            shared,
            is_upgrade,
        }
    }

    pub(super) fn set_lacks_connections(&self, lacks: bool) {
        self.lacks_connections.send_if_modified(|known| std::mem::replace(known, lacks) != lacks);
    }

    pub(crate) fn services(&self) -> Services {
        self.services.borrow().clone()
    }

    /// Waits until the kernel forwards anything.
    pub(super) async fn wait_for_services(&self) -> Services {
        let mut services = self.services.subscribe();
        services.wait_for(|services| !services.is_empty()).await.map(|it| it.clone()).unwrap_or_default()
    }

    /// Records the cause of connections that this node is about to reset.
    pub(crate) fn record_ended(&self, connections: impl Iterator<Item = (Counted, By)>) {
        let mut shared = self.shared.lock();
        let room = CONNECTIONS_MAX.saturating_sub(shared.ended.len());
        shared.ended.extend(connections.take(room));
    }

    /// Forgets the addresses in `former` that have no connection among `listed`, which are all that the kernel has, and
    /// that no other node reports.
    pub(super) fn forget_unused(&self, former: &Listen, listed: &[Connection]) {
        let mut unused = former.clone();
        self.shared.lock().peers_former.keys().for_each(|at| _ = unused.remove(at));
        let services = self.services();
        for (at, _) in listed.iter().filter_map(|it| services.find(&(it.transport, it.service))) {
            unused.remove(at);
        }
        if !unused.is_empty() {
            self.services.send_modify(|services| services.former.retain(|at, _| !unused.contains_key(at)));
        }
    }

    /// The former services of which this node has connections or their copies, for its report.
    pub(crate) fn former_services(&self) -> Vec<FormerService> {
        self.shared.lock().own_former.clone()
    }

    /// Before a planned move: waits briefly until the other nodes have all connections.
    pub(crate) async fn wait_for_connection_sync(&self) {
        if self.services.borrow().is_empty() {
            return;
        }
        let is_synced = |sync: &Option<SyncState>| {
            sync.as_ref().is_some_and(|SyncState { figures, .. }| {
                figures.own == 0 || figures.nodes.iter().all(|node| node.knows_all || !node.connected)
            })
        };
        let _ = timeout(MOVE_TIMEOUT, self.sync.subscribe().wait_for(is_synced)).await;
    }

    /// At a stop: waits until the other nodes have the connections that began while this one gave its addresses up, and
    /// until packets no longer arrive here.
    pub(crate) async fn flush(&self) {
        if self.services.borrow().is_empty() {
            return;
        }
        let is_done = |sync: &Option<SyncState>| {
            sync.as_ref().is_some_and(|sync| {
                let is_alone = !sync.figures.nodes.iter().any(|node| node.answers);
                sync.last_begun.is_some_and(|last| last.elapsed() >= QUIET) && (sync.is_replaced || is_alone)
            })
        };
        let done = async { self.sync.subscribe().wait_for(is_done).await.is_ok() };
        let _ = tokio::join!(timeout(SHUTDOWN_TIMEOUT, done), sleep(QUIET));
    }

    /// Whether other nodes hold all addresses of the services, and this one none.
    pub(super) fn is_replaced(&self) -> bool {
        self.sync.borrow().as_ref().is_some_and(|sync| sync.is_replaced)
    }

    /// Waits until the rules follow the plan that the node runs now, at most for [`APPLY_TIMEOUT`].
    pub(crate) async fn wait_for_rules(&self, node: &NodeContext) {
        let wanted = node.running.borrow().generation;
        let _ = timeout(APPLY_TIMEOUT, self.generation.subscribe().wait_for(|done| *done >= wanted)).await;
    }

    /// Whether the kernel may still select the servers of an earlier plan than this one.
    pub(crate) fn is_behind(&self, plan: &Plan) -> bool {
        *self.generation.borrow() < plan.generation || self.shared.lock().problem.is_some()
    }

    /// Whether the rules for these services are installed, or the attempt has failed.
    pub(crate) fn has_rules(&self, cluster: &ClusterConfig) -> bool {
        self.services.borrow().includes(cluster)
    }

    /// Whether virtual addresses have to wait for the first rules.
    pub(crate) fn is_starting(&self) -> bool {
        !self.services.borrow().attempted
    }

    /// Notifies when [`ForwardState::is_starting`] or [`ForwardState::has_rules`] may have changed.
    pub(crate) fn changes(&self) -> watch::Receiver<Services> {
        self.services.subscribe()
    }

    /// Whether the kernel has forwarded new clients of this address long enough for all handshakes with a listener to have
    /// ended.
    pub(crate) fn has_taken_over(&self, at: &ListenAt) -> bool {
        let Some(address) = at.endpoint.inet() else { return false };
        find_endpoint(&self.shared.lock().forwarded_since, rules::transport(at.transport), address)
            .is_some_and(|(_, since)| since.elapsed() >= HANDSHAKE)
    }

    /// Why the kernel of this node could not forward a new client of a service now.
    pub(crate) fn problem(&self, service: &Service) -> Option<String> {
        if service.data_path() != DataPath::Kernel {
            return None;
        }
        let shared = self.shared.lock();
        if shared.problem.is_some() || service.direct_return {
            return shared.problem.clone();
        }
        let Obstacles { chains, dropping, unrouted, is_table_full, .. } = &shared.obstacles;
        if let Some(chain) = service.listen.iter().find_map(|at| chains.get(&at.inet()?.ip())) {
            return Some(format!("a firewall drops forwarded connections (chain `{chain}`)"));
        }
        match (dropping, is_table_full) {
            (Dropping::All, _) => Some(match unrouted {
                Some(client) => format!("no route to clients such as {client}"),
                None => "a firewall drops forwarded connections".to_owned(),
            }),
            (_, true) => {
                Some("the kernel's connection table is full (net.netfilter.nf_conntrack_max)".to_owned())
            }
            _ => None,
        }
    }

    /// The status of kernel forwarding; `None` if the kernel forwards no service.
    pub(crate) fn facts(&self) -> Option<ForwardFacts> {
        if self.services.borrow().is_empty() {
            return None;
        }
        let connections = self.sync.borrow().as_ref().map(|sync| sync.figures.clone()).unwrap_or_default();
        let shared = self.shared.lock();
        let Obstacles { chains, dropping, unrouted, usage, .. } = &shared.obstacles;
        let is_blocked = !chains.is_empty() || (*dropping != Dropping::None && unrouted.is_none());
        Some(ForwardFacts {
            problem: shared.problem.clone(),
            blocked: is_blocked.then(|| PERMIT.to_owned()),
            unanswered: Vec::new(),
            scarce_ports: shared.scarce_ports.clone(),
            connections,
            table_entries: usage.map_or(0, |usage| usage.entries),
            table_max: usage.map_or(0, |usage| usage.limit),
        })
    }

    pub(crate) fn tally(&self, plan: &Plan) -> KernelTally {
        let (shared, mut tally) = (self.shared.lock(), KernelTally::default());
        let events = |it: &Counters| tally::Counters::of_events(it.begun + it.refused, it.refused);
        for service in &plan.services {
            let Some(counters) = shared.counters.get(&*service.name) else { continue };
            let subject = || Subject::service(&service.name);
            tally.own.add(subject(), &events(counters));
            if let Some(tables) = shared.tables.get(&*service.name) {
                tally.current.get_or_insert_default().add(subject(), &events(&tables.current));
                // At a start, the tables may come from a saved ruleset.
                if self.is_upgrade {
                    tally.inherited.add(subject(), &events(&tables.inherited));
                }
            }
            for server in &service.servers {
                let begun =
                    server.address.inet().and_then(|at| shared.begun.get(&(service.name.to_string(), at)));
                let counters = tally::Counters::of_events(begun.copied().unwrap_or_default(), 0);
                tally.own.add(Subject::server(&service.name, &server.name), &counters);
            }
        }
        tally
    }

    /// Adds the kernel's counters to those of the proxy, which may still have older connections of the same service.
    pub(crate) fn add_counters(&self, stats: &mut Stats) {
        let shared = self.shared.lock();
        for service in &mut stats.services {
            let Some(counters) = shared.counters.get(&service.name) else { continue };
            service.accepted += counters.begun;
            service.refused += counters.refused;
            for server in &mut service.servers {
                let address = server.address.parse().ok();
                let Some(key) = address.map(|address| (service.name.clone(), address)) else { continue };
                let count = |of: &BTreeMap<_, u64>| of.get(&key).copied().unwrap_or_default();
                let connections = u32::try_from(count(&shared.connections)).unwrap_or(u32::MAX);
                server.connections = server.connections.saturating_add(connections);
                server.connected += count(&shared.begun);
            }
        }
    }
}

//! What the other parts of a node ask about the services that the kernel forwards.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cygnet_config::model::{ClusterConfig, Endpoint, Way};
use cygnet_ha::connections::{CONNECTIONS_MAX, Figures};
use cygnet_netlink::conntrack::{Connection, Counted, Transport, Usage};
use cygnet_netlink::forward::Counters;
use cygnet_traffic::ending::By;
use cygnet_traffic::plan::ListenAt;
use cygnet_traffic::proxy::Stats;
use tokio::sync::watch;
use tokio::time::timeout;

use super::rules;
use super::status::ForwardFacts;

/// A handshake that has begun is over after so long, with a lost segment.
const HANDSHAKE: Duration = Duration::from_secs(2);

/// Clients still come for a moment after an address has gone. When none has come for so long, none will.
const QUIET: Duration = Duration::from_millis(300);

/// The most that a planned move waits for the other nodes to know of all connections. It is refused afterwards.
const PREPARE: Duration = Duration::from_secs(1);

/// The most that the end of a node waits for the last of them.
pub(crate) const FAREWELL: Duration = Duration::from_secs(1);

/// Shared by the tasks of this module, and read by the status.
#[derive(Debug)]
pub(crate) struct ForwardState {
    begun: watch::Sender<bool>,
    /// What the kernel is to do; the other tasks need it to know which connections are ours.
    pub(super) task: watch::Sender<Task>,
    known: Mutex<Known>,
    /// What the nodes know of each other's connections; `None`: that is not known yet.
    figures: watch::Sender<Option<Figures>>,
    /// When the last connection began, if the other nodes know of all.
    told: watch::Sender<Option<Instant>>,
}

/// Virtual addresses with their ports, and the service of each.
pub(crate) type Listen = BTreeMap<(Transport, SocketAddr), String>;

/// What the rules are about.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Task {
    /// The rules are in the kernel, or it was tried in vain: no address has to wait for them.
    pub(super) tried: bool,
    /// The kernel leads new clients of these addresses.
    pub(super) listen: Listen,
    /// It did so before, and may still have connections of these. They are told, listed and logged like the others.
    pub(super) former: Listen,
}

/// For the status.
#[derive(Clone, Debug, Default)]
pub(super) struct Known {
    /// Why the kernel does not forward.
    pub(super) problem: Option<String>,
    /// How another firewall lets connections through, if it does not.
    pub(super) blocked: Option<&'static str>,
    /// What was done for each service since the rules were first laid.
    pub(super) counters: BTreeMap<String, Counters>,
    /// The connections of each server: service and address.
    pub(super) connections: BTreeMap<(String, SocketAddr), u64>,
    /// The connections that each server has got through this node since its start.
    pub(super) begun: BTreeMap<(String, SocketAddr), u64>,
    /// Since when the kernel has led new clients of these addresses.
    pub(super) led: BTreeMap<(Transport, SocketAddr), Instant>,
    /// The services whose servers answer no client.
    pub(super) unanswered: Vec<String>,
    /// Connections that this node has ended by itself, and that the other nodes still have to be told of.
    pub(super) ended: Vec<(Counted, By)>,
    /// How full the host's table of connections is.
    pub(super) usage: Option<Usage>,
}

impl Task {
    /// The service to which a connection belongs, if it is ours.
    pub(crate) fn service(&self, connection: &Connection) -> Option<&String> {
        self.service_at(&(connection.transport, connection.service))
    }

    pub(super) fn service_at(&self, at: &(Transport, SocketAddr)) -> Option<&String> {
        self.listen.get(at).or_else(|| self.former.get(at))
    }

    /// All addresses at which the kernel may have connections, and the service of each.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&(Transport, SocketAddr), &String)> {
        self.listen.iter().chain(&self.former)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.listen.is_empty() && self.former.is_empty()
    }

    /// The rules are for these addresses now. Returns whether that is new.
    pub(super) fn follow(&mut self, listen: Listen) -> bool {
        if self.tried && self.listen == listen {
            return false;
        }
        self.former.append(&mut self.listen);
        self.former.retain(|at, _| !listen.contains_key(at));
        (self.tried, self.listen) = (true, listen);
        true
    }

    /// Whether the services of this configuration are among them.
    fn has_all(&self, cluster: &ClusterConfig) -> bool {
        let mut services = cluster.services.iter().filter(|service| service.way() == Way::Kernel);
        services.all(|service| {
            let transport = rules::transport(service.transport);
            let mut listen = service.listen.iter().filter_map(Endpoint::inet);
            listen.all(|at| self.listen.contains_key(&(transport, at)))
        })
    }
}

impl Known {
    /// The kernel leads new clients of these services, or of none.
    pub(super) fn lead(&mut self, is_laid: bool, listen: &Listen) {
        self.led.retain(|at, _| is_laid && listen.contains_key(at));
        for at in listen.keys().filter(|_| is_laid) {
            self.led.entry(*at).or_insert_with(Instant::now);
        }
    }
}

impl ForwardState {
    /// `succeeds`: another process of this node has laid rules already, and cares for them until [`ForwardState::begin`].
    pub(crate) fn new(succeeds: bool) -> Self {
        let task = Task { tried: succeeds, ..Task::default() };
        let (begun, task) = (watch::Sender::new(false), watch::Sender::new(task));
        let (figures, told) = <(watch::Sender<_>, watch::Sender<_>)>::default();
        Self { begun, task, known: Mutex::default(), figures, told }
    }

    pub(super) fn known(&self) -> MutexGuard<'_, Known> {
        // Each change is an assignment, so a poisoned lock guards something whole.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This node has ended these connections. The kernel does not tell of that.
    pub(crate) fn has_ended(&self, connections: impl Iterator<Item = (Counted, By)>) {
        let mut known = self.known();
        let room = CONNECTIONS_MAX.saturating_sub(known.ended.len());
        known.ended.extend(connections.take(room));
    }

    /// Forgets those of the addresses in `former` that have no connection among `listed`, which are all that the kernel has.
    pub(super) fn forget_unused(&self, former: &Listen, listed: &[Connection]) {
        let mut unused = former.clone();
        listed.iter().for_each(|connection| _ = unused.remove(&(connection.transport, connection.service)));
        if !unused.is_empty() {
            self.task.send_modify(|task| task.former.retain(|at, _| !unused.contains_key(at)));
        }
    }

    /// This process is alone on its node from now on.
    pub(crate) fn begin(&self) {
        self.begun.send_replace(true);
    }

    pub(super) async fn begins(&self) {
        // The sender lives as long as the node.
        let _ = self.begun.subscribe().wait_for(|begun| *begun).await;
    }

    /// `last`: when the last connection began, if the other nodes know of all.
    pub(super) fn tell_last(&self, last: Option<Instant>) {
        self.told.send_if_modified(|told| std::mem::replace(told, last) != last);
    }

    pub(super) fn tell_figures(&self, figures: Option<Figures>) {
        self.figures.send_replace(figures);
    }

    /// Before a planned move: waits, though not long, until the other nodes know of all connections.
    pub(crate) async fn prepare_a_move(&self) {
        if self.task.borrow().is_empty() {
            return;
        }
        let is_known = |figures: &Option<Figures>| {
            figures.as_ref().is_some_and(|figures| {
                figures.own == 0 || figures.nodes.iter().all(|node| node.knows_all || !node.connected)
            })
        };
        // The sender lives as long as the node.
        let _ = timeout(PREPARE, self.figures.subscribe().wait_for(is_known)).await;
    }

    /// Waits until the other nodes know of the connections that have begun while this one gave its addresses up. The kernel goes
    /// on with them, but only for as long as their packets come to this node.
    pub(crate) async fn farewell(&self) {
        if self.task.borrow().is_empty() {
            return;
        }
        let mut told = self.told.subscribe();
        let all_told = async {
            loop {
                let quiet = told.borrow_and_update().map(|last| last.elapsed());
                let left = quiet.map(|quiet| QUIET.saturating_sub(quiet));
                if left.is_some_and(|left| left.is_zero()) {
                    return;
                }
                // The sender lives as long as the node.
                let _ = timeout(left.unwrap_or(FAREWELL), told.changed()).await;
            }
        };
        let _ = timeout(FAREWELL, all_told).await;
    }

    /// Waits until the kernel has the rules for these services, or was asked in vain.
    pub(crate) async fn follows(&self, cluster: &ClusterConfig) {
        // The sender lives as long as the node.
        let _ = self.task.subscribe().wait_for(|task| task.has_all(cluster)).await;
    }

    /// Whether the kernel has them, or was asked in vain.
    pub(crate) fn has_followed(&self, cluster: &ClusterConfig) -> bool {
        self.task.borrow().has_all(cluster)
    }

    /// Which connections are ours.
    pub(crate) fn task(&self) -> Task {
        self.task.borrow().clone()
    }

    /// Whether virtual addresses have to wait until the kernel has its rules.
    pub(crate) fn is_late(&self) -> bool {
        !self.task.borrow().tried
    }

    /// Notifies when [`ForwardState::is_late`] may have changed.
    pub(crate) fn changes(&self) -> watch::Receiver<Task> {
        self.task.subscribe()
    }

    /// Whether the kernel has led new clients of this address for long enough that no handshake with a listener is going on.
    pub(crate) fn leads(&self, at: &ListenAt) -> bool {
        let Some(address) = at.endpoint.inet() else { return false };
        let since = self.known().led.get(&(rules::transport(at.transport), address)).copied();
        since.is_some_and(|since| since.elapsed() >= HANDSHAKE)
    }

    /// Why the kernel does not forward.
    pub(crate) fn problem(&self) -> Option<String> {
        self.known().problem.clone()
    }

    /// For the status; `None`: no service needs the kernel.
    pub(crate) fn facts(&self) -> Option<ForwardFacts> {
        if self.task.borrow().is_empty() {
            return None;
        }
        let Known { problem, blocked, unanswered, usage, .. } = self.known().clone();
        Some(ForwardFacts {
            problem,
            blocked: blocked.map(str::to_owned),
            unanswered,
            connections: self.figures.borrow().clone().unwrap_or_default(),
            table_entries: usage.map_or(0, |usage| usage.entries),
            table_max: usage.map_or(0, |usage| usage.limit),
        })
    }

    /// Adds what the kernel has counted.
    pub(crate) fn complete(&self, stats: &mut Stats) {
        let known = self.known();
        for service in &mut stats.services {
            let Some(counters) = known.counters.get(&service.name) else { continue };
            // Those that the proxy still has, from before, are counted already.
            service.accepted += counters.begun;
            service.refused += counters.refused;
            for server in &mut service.servers {
                let address = server.address.parse().ok();
                let Some(key) = address.map(|address| (service.name.clone(), address)) else { continue };
                let count = |of: &BTreeMap<_, u64>| of.get(&key).copied().unwrap_or_default();
                let connections = u32::try_from(count(&known.connections)).unwrap_or(u32::MAX);
                server.connections = server.connections.saturating_add(connections);
                server.connected += count(&known.begun);
            }
        }
    }
}

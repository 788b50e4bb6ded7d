//! Connects the core to the name servers, the log and the state directory.

use std::sync::Arc;
use std::time::Duration;

use cygnet_base::resolved::ResolvedAddresses;
use cygnet_config::model::{ClusterConfig, Endpoint, Service};
use cygnet_netlink::network::kernel::{Kernel, Snapshot};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::core::{Action, Agreed, Inputs, POLL_INTERVAL, Tracker};
use super::pending::{FILE, Saved};
use super::resolver::Resolver;
use super::{Found, HostNames, LookupFailure, OwnAddresses};
use crate::base::task;
use crate::features::health::Monitor;
use crate::shared::context::NodeContext;
use crate::shared::network::sources::{NetworkView, source_towards, virtual_addresses};

/// The timeout of a lookup with all its queries: two rounds of three name servers, at the C library's defaults.
pub(super) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How soon pending addresses are proposed when the quorum returns. The returning node is about to get clients.
const QUORUM_POLL: Duration = Duration::from_millis(20);
/// How long reading this node's addresses may take.
const KERNEL_TIMEOUT: Duration = Duration::from_secs(2);

struct Driver {
    hosts: Arc<HostNames>,
    health: Arc<Monitor>,
    lookups: JoinSet<(String, Result<Found, LookupFailure>)>,
    /// Each yields whether it was committed.
    proposals: JoinSet<bool>,
}

/// Resolves host names until this future is dropped.
pub(crate) async fn watch(hosts: Arc<HostNames>, health: Arc<Monitor>) {
    let node = Arc::clone(&hosts.node);
    let (mut running, mut phase) = (node.running.clone(), node.phase.subscribe());
    let mut health_changes = health.changes();
    let mut driver = Driver { hosts, health, lookups: JoinSet::new(), proposals: JoinSet::new() };
    loop {
        let configured = Arc::clone(&running.borrow_and_update().configured);
        let had_quorum = node.log.status().quorum;
        if driver.turn(&configured).await {
            continue;
        }
        let is_used = driver.hosts.tracker.lock().is_used(&configured);
        tokio::select! {
            Ok(()) = running.changed() => {}
            Ok(()) = phase.changed() => {}
            Ok(()) = health_changes.changed(), if is_used => {}
            Some(first) = driver.lookups.join_next() => {
                let known = own_addresses(&node, &configured).await;
                let others = std::iter::from_fn(|| driver.lookups.try_join_next());
                let results = std::iter::once(first).chain(others).flatten().collect();
                driver.with_core(|tracker, inputs| tracker.on_lookups(results, &known, inputs));
            }
            Some(result) = driver.proposals.join_next() => {
                driver.hosts.tracker.lock().on_proposed(result.unwrap_or(false), node.now());
            }
            () = sleep(POLL_INTERVAL), if is_used => {}
            () = wait_for_quorum(&node), if !had_quorum && !driver.hosts.own().is_empty() => {}
            else => return std::future::pending().await,
        }
    }
}

async fn wait_for_quorum(node: &NodeContext) {
    while !node.log.status().quorum {
        sleep(QUORUM_POLL).await;
    }
}

impl Driver {
    fn with_core<T>(&self, call: impl FnOnce(&mut Tracker, Inputs<'_>) -> T) -> T {
        let node = &self.hosts.node;
        let (view, running) = (node.view(), Arc::clone(&node.running.borrow()));
        let health = |service: &str, server: &str| self.health.decision(service, server).health;
        let has_just_failed = &|service: &str, server: &str| self.health.has_just_failed(service, server);
        with_agreed(node, |agreed| {
            let (now, configured, version) = (node.now(), &*running.configured, running.version);
            let events = &node.events;
            let inputs = Inputs {
                now,
                view: &view,
                configured,
                version,
                agreed,
                health: &health,
                has_just_failed,
                events,
            };
            call(&mut self.hosts.tracker.lock(), inputs)
        })
    }

    /// Polls the core, and carries out its actions. Returns whether the next poll is due at once.
    async fn turn(&mut self, configured: &ClusterConfig) -> bool {
        let node = Arc::clone(&self.hosts.node);
        let actions = self.with_core(Tracker::poll);
        self.hosts.publish();
        let is_due = actions.iter().any(|action| matches!(action, Action::Restore));
        for action in actions {
            match action {
                Action::Restore => restore(&node, &mut self.hosts.tracker.lock()),
                Action::Save(saved) => self.save(saved).await,
                Action::LookUp(names) => self.look_up(names, configured).await,
                Action::Propose(set) => {
                    let log = node.log.clone();
                    self.proposals.spawn(async move {
                        let result = log.set_names(set).await;
                        result
                            .inspect_err(|error| tracing::debug!(%error, "host names were not committed"))
                            .is_ok()
                    });
                }
            }
        }
        is_due
    }

    async fn look_up(&mut self, names: Vec<(String, ResolvedAddresses)>, configured: &ClusterConfig) {
        let resolver = Arc::new(build_resolver(&self.hosts.node, configured).await);
        for (name, before) in names {
            let resolver = Arc::clone(&resolver);
            self.lookups.spawn(async move {
                let found = resolver.resolve(&name, &before, LOOKUP_TIMEOUT).await;
                (name, found)
            });
        }
    }

    async fn save(&self, saved: Saved) {
        let files = Arc::clone(&self.hosts.node.files);
        let written = task::spawn_blocking(move || files.write_json(FILE, &saved)).await;
        let error = written.unwrap_or_else(|error| Err(error.into())).err().map(|error| error.to_string());
        self.with_core(|tracker, inputs| tracker.on_saved(error, inputs));
    }
}

/// Passes the file to the core. Without a readable file, the addresses in the log apply until the first lookup.
pub(super) fn restore(node: &NodeContext, tracker: &mut Tracker) {
    let file = node.files.path(FILE);
    let age =
        file.metadata().and_then(|file| file.modified()).ok().and_then(|written| written.elapsed().ok());
    // A backup is restored without its log, and copying it renews the file's time.
    let age = age.filter(|_| !node.log.status().fetching);
    tracker.restore(node.files.read_json(FILE), age.unwrap_or(Duration::MAX));
}

pub(super) fn with_agreed<T>(node: &NodeContext, call: impl FnOnce(Agreed<'_>) -> T) -> T {
    let state = Arc::clone(&node.replicated.borrow());
    call(Agreed { names: &state.names, servers: &state.servers, machines: &state.machines })
}

async fn read_network() -> NetworkView {
    let read = async { Kernel::connect()?.interfaces().await };
    let read = timeout(KERNEL_TIMEOUT, read).await;
    read.ok().and_then(Result::ok).unwrap_or_else(Snapshot::default).into()
}

/// A resolver whose queries start from an address that stays on this node.
pub(super) async fn build_resolver(node: &NodeContext, cluster: &ClusterConfig) -> Resolver {
    let network = read_network().await;
    let (known, setting) =
        (virtual_addresses(cluster, &node.known_virtual(), &network), node.config.source.clone());
    Resolver::new(&cluster.dns, Box::new(move |to| source_towards(to, &setting, &network, &known).ok()))
}

pub(super) async fn own_addresses(node: &NodeContext, configured: &ClusterConfig) -> OwnAddresses {
    let listen = configured.services.iter().flat_map(Service::listeners);
    OwnAddresses {
        virtual_addresses: virtual_addresses(configured, &node.known_virtual(), &*read_network().await),
        listeners: listen.filter_map(Endpoint::range).collect(),
    }
}

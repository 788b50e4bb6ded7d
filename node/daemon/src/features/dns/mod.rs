//! Resolves the host names of servers.
//!
//! 1. One node resolves each name when `schedule` says so, and `validate` rejects absurd results.
//! 2. That node proposes changes to the replicated log, so that all nodes have the same servers. Each address gets a
//!    number there, which it keeps. Without a quorum each node uses its own results (`pending`), and proposes them later.
//! 3. The reconciler puts the known addresses into the configuration ([`cygnet_config::resolved`]), so nothing waits
//!    for DNS.
//!
//! New names of a configuration are resolved before it is applied (`preflight`).

mod failover;
mod pending;
mod preflight;
mod resolver;
mod schedule;
pub(crate) mod status;
mod uses;
mod validate;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cygnet_config::model::{ClusterConfig, Dns, Endpoint};
use cygnet_ha::consensus::Status;
use cygnet_ha::events::Severity;
use cygnet_ha::names::FirstNames;
use cygnet_ha::state::names::{ADDRESSES_PER_NAME_MAX, BATCH_NAMES_MAX, LARGE_POOL_MAX};
use cygnet_ha::state::{LARGE_POOLS_LEVEL, Names, ResolvedAddresses, SetNames};
use cygnet_ha::time::{Time, milliseconds};
use cygnet_netlink::kernel::{Kernel, Snapshot};
use cygnet_traffic::health::Health;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::features::health::Monitor;
use crate::shared::context::NodeContext;
use crate::shared::network::sources::{NetworkView, source_towards, virtual_addresses};
use crate::types::facts::NameFacts;
use crate::types::report::UNRESOLVED_REPORTED;
use failover::Failover;
use resolver::{Failure, Found, Resolver};
use schedule::{Schedule, Transition};
use uses::Uses;
use validate::{OwnAddresses, validate};

pub(crate) use pending::Pending;
pub(crate) use preflight::{commit_resolved, objection};

/// How many names are looked up at once.
const CONCURRENT_MAX: usize = 32;
/// The timeout of a lookup with all its queries: two rounds of three name servers, at the C library's defaults.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a node checks whether it is the one that resolves, and which servers are down.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How soon pending addresses are proposed when the quorum returns. The returning node is about to get clients.
const QUORUM_POLL: Duration = Duration::from_millis(20);
/// How long reading this node's addresses may take.
const KERNEL_TIMEOUT: Duration = Duration::from_secs(2);

/// The results of this node's own lookups that are not in the replicated log, and the names that fail.
pub(crate) struct HostNames {
    node: Arc<NodeContext>,
    own: watch::Sender<Arc<BTreeMap<String, Pending>>>,
    /// The addresses of the new names in a configuration that is about to be applied.
    found: Mutex<BTreeMap<String, ResolvedAddresses>>,
    failing: Mutex<Vec<(String, Time, String)>>,
}

impl HostNames {
    pub(crate) fn new(node: Arc<NodeContext>) -> Self {
        let own = watch::Sender::new(Arc::new(pending::read(&node.config.state_dir)));
        Self { node, own, found: Mutex::default(), failing: Mutex::default() }
    }

    /// The addresses of a name. `agreed` has those in the replicated log.
    pub(crate) fn addresses_of(&self, name: &str, agreed: &Names) -> Option<ResolvedAddresses> {
        let agreed = agreed.get(name);
        self.own.borrow().get(name).and_then(|own| own.current(agreed)).or(agreed).cloned()
    }

    /// The addresses that were found for a new name of a configuration that is about to be applied.
    pub(crate) fn found(&self, name: &str) -> Option<ResolvedAddresses> {
        lock(&self.found).get(name).cloned()
    }

    /// This node's results that are not committed yet.
    pub(crate) fn own(&self) -> Arc<BTreeMap<String, Pending>> {
        Arc::clone(&self.own.borrow())
    }

    async fn set_own(&self, own: BTreeMap<String, Pending>) {
        if *self.own() != own {
            self.own.send_replace(Arc::new(own));
            self.store().await;
        }
    }

    async fn store(&self) {
        let (own, config) = (self.own(), Arc::clone(&self.node.config));
        let _ = tokio::task::spawn_blocking(move || pending::write(&config.state_dir, &own)).await;
    }

    /// Notifies when this node's own results change.
    pub(crate) fn changes(&self) -> watch::Receiver<Arc<BTreeMap<String, Pending>>> {
        self.own.subscribe()
    }

    /// The names that this node cannot look up.
    pub(crate) fn failing(&self) -> Vec<NameFacts> {
        let now = self.now();
        let failing = lock(&self.failing);
        let facts = |(name, since, reason): &(String, Time, String)| NameFacts {
            name: name.clone(),
            for_ms: milliseconds(now.since(*since)),
            reason: reason.clone(),
        };
        failing.iter().map(facts).collect()
    }

    fn now(&self) -> Time {
        Time::ZERO + self.node.started.elapsed()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether this node resolves names for the cluster. That is the leader, or the first node with traffic if a witness
/// leads. Without a quorum each node resolves for itself.
pub(crate) fn is_resolver(status: &Status) -> bool {
    let carries = status.members.iter().filter(|member| !member.witness && member.connected);
    let carries: Vec<u64> = carries.map(|member| member.id).collect();
    !status.removed && is_designated_resolver(status.id, status.leader.filter(|_| status.quorum), &carries)
}

/// Whether `own` is the node that resolves. `leader`: `None` without a quorum. `carries`: the reachable nodes with
/// traffic, including this one.
fn is_designated_resolver(own: u64, leader: Option<u64>, carries: &[u64]) -> bool {
    match leader {
        None => true,
        Some(leader) if carries.contains(&leader) => leader == own,
        Some(_) => carries.iter().min() == Some(&own),
    }
}

struct Driver {
    node: Arc<NodeContext>,
    hosts: Arc<HostNames>,
    health: Arc<Monitor>,
    schedule: Schedule,
    lookups: JoinSet<(String, Result<Found, Failure>)>,
    failovers: BTreeMap<String, Failover>,
    /// The names whose pending addresses are from before a long absence. A lookup precedes their proposal.
    outdated: BTreeSet<String>,
    is_resolver: bool,
    /// The settings with which the names were looked up.
    dns: Dns,
}

/// Resolves host names until this future is dropped.
pub(crate) async fn watch(hosts: Arc<HostNames>, health: Arc<Monitor>) {
    let mut running = hosts.node.running.clone();
    let is_recent = pending::is_recent(&hosts.node.config.state_dir);
    let mut refresh = interval(pending::REFRESH_INTERVAL);
    refresh.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut driver = Driver {
        node: Arc::clone(&hosts.node),
        outdated: hosts.own().keys().filter(|_| !is_recent).cloned().collect(),
        hosts,
        health,
        schedule: Schedule::default(),
        lookups: JoinSet::new(),
        failovers: BTreeMap::new(),
        is_resolver: false,
        dns: Dns::default(),
    };
    loop {
        let configured = Arc::clone(&running.borrow_and_update().configured);
        let names = uses::by_name(&configured);
        let had_quorum = driver.node.log.status().quorum;
        driver.start_lookups(&names, &configured).await;
        let has_pending = !driver.hosts.own().is_empty();
        tokio::select! {
            changed = running.changed() => {
                if changed.is_err() {
                    // The reconciler has ended, and the node is about to.
                    return std::future::pending().await;
                }
            }
            Some(ended) = driver.lookups.join_next(), if !driver.lookups.is_empty() => {
                let mut all: Vec<_> = ended.into_iter().collect();
                while let Some(ended) = driver.lookups.try_join_next() {
                    all.extend(ended);
                }
                driver.apply_results(all, &names, &configured).await;
            }
            () = sleep(POLL_INTERVAL), if !names.is_empty() => {}
            () = wait_for_quorum(&driver.node), if has_pending && !had_quorum => {}
            _ = refresh.tick(), if has_pending && driver.outdated.is_empty() => driver.hosts.store().await,
        }
    }
}

async fn wait_for_quorum(node: &NodeContext) {
    while !node.log.status().quorum {
        sleep(QUORUM_POLL).await;
    }
}

impl Driver {
    /// Starts the lookups that are due, if this node is responsible for them.
    async fn start_lookups(&mut self, names: &BTreeMap<&str, Uses<'_>>, configured: &ClusterConfig) {
        if names.is_empty() && self.schedule.next().is_none() {
            return;
        }
        self.outdated.retain(|name| names.contains_key(name.as_str()));
        let status = self.node.log.status();
        let is_first = is_resolver(&status);
        // The first node may be the only one that has lost its name servers.
        let others = if is_first { Vec::new() } else { self.node.peer_reports() };
        // A name that fails stays here too, or its condition would end until the first node has found that out.
        let failing: BTreeSet<String> =
            lock(&self.hosts.failing).iter().map(|(name, ..)| name.clone()).collect();
        let is_ours = |name: &str| {
            let lacks = |unresolved: &[String]| {
                unresolved.len() >= UNRESOLVED_REPORTED || unresolved.iter().any(|other| other == name)
            };
            is_first
                || self.outdated.contains(name)
                || failing.contains(name)
                || others.iter().any(|peer| lacks(&peer.report.unresolved))
        };
        let names: BTreeMap<&str, &Uses<'_>> =
            names.iter().filter(|(name, _)| is_ours(name)).map(|(name, uses)| (*name, uses)).collect();
        let is_resolver = !names.is_empty() || is_first;
        if !std::mem::replace(&mut self.is_resolver, is_resolver) || self.dns != configured.dns {
            // The settings have changed, so all names are resolved again.
            self.dns.clone_from(&configured.dns);
            self.schedule = Schedule::default();
        }
        if status.quorum && !self.hosts.own.borrow().is_empty() {
            self.propose_changes(BTreeMap::new()).await;
        }
        if !is_resolver {
            lock(&self.hosts.failing).clear();
            return;
        }
        self.schedule.want(&names.keys().copied().collect());
        self.failovers.retain(|name, _| names.contains_key(name.as_str()));
        lock(&self.hosts.failing).retain(|(name, ..)| names.contains_key(name.as_str()));
        for (name, uses) in names {
            // A pool always contains replicas, so another role is not a failure here.
            let is_down = |(service, server): (&str, String)| self.health.is_down(service, &server);
            if uses
                .single_address_servers()
                .any(|(service, server)| self.is_down_or_other_role(service, server))
                || uses.numbered(&self.addresses_of(name)).any(is_down)
            {
                self.schedule.expedite(name);
            }
        }
        let due = self.schedule.due(self.hosts.now(), CONCURRENT_MAX.saturating_sub(self.lookups.len()));
        if due.is_empty() {
            return;
        }
        let resolver = Arc::new(build_resolver(&self.node, configured).await);
        for name in due {
            let (resolver, before) = (Arc::clone(&resolver), self.addresses_of(&name));
            self.lookups.spawn(async move {
                let found = resolver.resolve(&name, &before, LOOKUP_TIMEOUT).await;
                (name, found)
            });
        }
    }

    fn addresses_of(&self, name: &str) -> ResolvedAddresses {
        let agreed = Arc::clone(&self.node.replicated.borrow().names);
        self.hosts.addresses_of(name, &agreed).unwrap_or_default()
    }

    /// Whether a server is down from this node, or has another role: the name of a primary follows a promotion.
    fn is_down_or_other_role(&self, service: &str, server: &str) -> bool {
        matches!(self.health.decision(service, server).health, Health::Down | Health::OtherRole)
    }

    /// Applies the results of lookups.
    async fn apply_results(
        &mut self,
        ended: Vec<(String, Result<Found, Failure>)>,
        names: &BTreeMap<&str, Uses<'_>>,
        configured: &ClusterConfig,
    ) {
        let (known, now) = (own_addresses(&self.node, configured).await, self.hosts.now());
        let (mut renewed, mut transitions) = (BTreeMap::new(), Vec::new());
        for (name, found) in ended {
            let Some(uses) = names.get(name.as_str()) else { continue };
            let before = self.addresses_of(&name);
            let mut resolved = before.clone();
            let ttl = found.map_err(Failure::reason).and_then(|found| {
                resolved = accept_lookup(&self.node, &found, &before, uses, &known)?;
                Ok(found.ttl.min(configured.dns.max_ttl))
            });
            if self.outdated.remove(&name) && ttl.is_err() && self.node.log.status().quorum {
                // The other nodes may have resolved the name in the meantime.
                let mut own = (*self.hosts.own()).clone();
                own.remove(&name);
                self.hosts.set_own(own).await;
            }
            self.report_change(&name, &before, &resolved);
            // Just after a change, a server may still be down by the results of its former address.
            if resolved.first() == before.first() && !self.schedule.is_new(&name) {
                self.fail_over(&name, uses, &mut resolved);
            }
            if resolved != before {
                renewed.insert(name.clone(), resolved);
            }
            transitions.extend(self.schedule.record(&name, now, ttl).map(|transitions| (name, transitions)));
        }
        self.record_transitions(&transitions);
        if !renewed.is_empty() {
            self.propose_changes(renewed).await;
        }
    }

    /// Moves the servers that use one address of a name to its next address. The address must have failed for all of
    /// them and on all nodes. A drained server does not count as down, so a drain never moves.
    fn fail_over(&mut self, name: &str, uses: &Uses<'_>, resolved: &mut ResolvedAddresses) {
        let Some(dead) = resolved.first().map(|entry| entry.address) else { return };
        let state = Arc::clone(&self.node.replicated.borrow());
        let is_drained = |address: IpAddr| state.machines.get(address).is_some();
        let is_up_elsewhere = |service: &str, server: &str| {
            let view = self.health.cluster_view(&self.node.peer_reports(), service, server);
            view.is_some_and(|view| view.elsewhere.iter().any(|other| other.up))
        };
        let is_lost = |(service, server): (&str, &str)| {
            self.is_down_or_other_role(service, server) && !is_up_elsewhere(service, server)
        };
        if uses.single_address_servers().next().is_none() || !uses.single_address_servers().all(is_lost) {
            return;
        }
        let failover = self.failovers.entry(name.to_owned()).or_default();
        let Some(step) = failover.next(self.hosts.now(), resolved, is_drained) else { return };
        resolved.first = step.to;
        if let Some(next) = resolved.first().filter(|_| !step.is_retry) {
            let what = format!("{name} does not serve at {dead}; its servers move to {}", next.address);
            self.node.events.record(
                Severity::Info,
                "names",
                what,
                "resolve = \"all\" uses all its addresses at once",
            );
        }
    }

    /// Proposes new addresses, and those found without a quorum. Until they are committed, they apply to this node
    /// alone.
    async fn propose_changes(&self, renewed: BTreeMap<String, ResolvedAddresses>) {
        let (own, agreed) = (&self.hosts.own, Arc::clone(&self.node.replicated.borrow().names));
        let current =
            |(name, own): (&String, &Pending)| Some((name.clone(), own.current(agreed.get(name))?.clone()));
        let mut all: BTreeMap<String, ResolvedAddresses> = own.borrow().iter().filter_map(current).collect();
        all.extend(renewed);
        let mut confirmed = all.clone();
        confirmed.retain(|name, _| !self.outdated.contains(name));
        let has_quorum = self.node.log.status().quorum;
        let result = if has_quorum { propose(&self.node, &confirmed).await } else { Ok(()) };
        if let Err(error) = &result {
            tracing::debug!(%error, "the addresses of host names were not agreed on");
        }
        if result.is_ok() && has_quorum {
            all.retain(|name, _| self.outdated.contains(name));
        }
        let pending = |(name, resolved): (String, ResolvedAddresses)| {
            let base = agreed.get(&name).cloned();
            (name, Pending { resolved, base })
        };
        self.hosts.set_own(all.into_iter().map(pending).collect()).await;
    }

    /// Records an event if the addresses of a name have changed. A change of weights alone does not count, because some
    /// registries change them constantly.
    fn report_change(&self, name: &str, before: &ResolvedAddresses, now: &ResolvedAddresses) {
        let addresses = |resolved: &ResolvedAddresses| -> Vec<String> {
            let sorted: BTreeSet<IpAddr> = resolved.iter().map(|(_, entry)| entry.address).collect();
            sorted.iter().map(ToString::to_string).collect()
        };
        let (before, now) = (addresses(before), addresses(now));
        let what = match &before[..] {
            _ if before == now => return,
            [] => format!("{name} resolves to {}", FirstNames(&now)),
            _ => format!("{name} resolves to {} now, not {}", FirstNames(&now), FirstNames(&before)),
        };
        self.node.events.record(Severity::Info, "names", what, "its servers follow");
    }

    /// Records events for names that have begun to fail, or have recovered.
    fn record_transitions(&self, transitions: &[(String, Transition)]) {
        let of = |wanted: Transition| -> Vec<&str> {
            transitions
                .iter()
                .filter(|(_, transitions)| *transitions == wanted)
                .map(|(name, _)| name.as_str())
                .collect()
        };
        let failing: Vec<_> = self.schedule.failing().collect();
        let (fail, recover) = (of(Transition::Fails), of(Transition::Recovers));
        if let Some(first) = fail.first() {
            let reason =
                failing.iter().find(|(name, _)| name == first).map_or("", |(_, failing)| &failing.reason);
            let what =
                format!("DNS has no usable answer for {}; servers keep their addresses", FirstNames(&fail));
            self.node.events.record(Severity::Warning, "names", what, reason);
        }
        if !recover.is_empty() {
            let what = format!("DNS has usable answers again for {}", FirstNames(&recover));
            self.node.events.record(Severity::Info, "names", what, "");
        }
        *lock(&self.hosts.failing) = failing
            .into_iter()
            .map(|(name, failing)| (name.to_owned(), failing.since, failing.reason.clone()))
            .collect();
    }
}

async fn read_network() -> NetworkView {
    let read = async { Kernel::connect()?.interfaces().await };
    let read = timeout(KERNEL_TIMEOUT, read).await;
    read.ok().and_then(Result::ok).unwrap_or_else(Snapshot::default).into()
}

/// Validates the result of a lookup, and returns the new addresses of the name.
///
/// # Errors
/// Why the response cannot be used.
fn accept_lookup(
    node: &NodeContext,
    found: &Found,
    before: &ResolvedAddresses,
    uses: &Uses<'_>,
    known: &OwnAddresses,
) -> Result<ResolvedAddresses, String> {
    let count = found.resolved.len();
    if count > uses.capacity() {
        return Err(format!("it has {count} addresses, and {} is the limit", uses.capacity()));
    }
    validate(&found.resolved, found.is_own, &uses.ports(), known)?;
    let resolved = uses.renew(before, &found.resolved, &Arc::clone(&node.replicated.borrow()));
    let count = resolved.numbered.len();
    if count > LARGE_POOL_MAX {
        return Err(format!(
            "it has {count} addresses with the drained ones, and {LARGE_POOL_MAX} is the limit"
        ));
    }
    match &node.log.older_than(LARGE_POOLS_LEVEL)[..] {
        [older, ..] if count > ADDRESSES_PER_NAME_MAX => Err(format!(
            "it has {count} addresses, and {older} may be too old for more than {ADDRESSES_PER_NAME_MAX}"
        )),
        _ => Ok(resolved),
    }
}

/// Proposes addresses of names, in entries of a bounded size.
async fn propose(
    node: &NodeContext,
    names: &BTreeMap<String, ResolvedAddresses>,
) -> Result<(), cygnet_ha::consensus::ProposeError> {
    let all: Vec<(&str, &ResolvedAddresses)> =
        names.iter().map(|(name, resolved)| (name.as_str(), resolved)).collect();
    let largest = names.values().map(|resolved| resolved.numbered.len()).max().unwrap_or(0);
    for some in all.chunks((LARGE_POOL_MAX / largest.max(1)).clamp(1, BATCH_NAMES_MAX)) {
        node.log.set_names(SetNames::new(some.iter().copied())).await?;
    }
    Ok(())
}

/// A resolver whose queries start from an address that stays on this node.
async fn build_resolver(node: &NodeContext, cluster: &ClusterConfig) -> Resolver {
    let network = read_network().await;

    let (known, setting) =
        (virtual_addresses(cluster, &node.known_virtual(), &network), node.config.source.clone());
    Resolver::new(&cluster.dns, Box::new(move |to| source_towards(to, &setting, &network, &known).ok()))
}

async fn own_addresses(node: &NodeContext, configured: &ClusterConfig) -> OwnAddresses {
    let listen = configured.services.iter().flat_map(cygnet_config::model::Service::listeners);
    OwnAddresses {
        virtual_addresses: virtual_addresses(configured, &node.known_virtual(), &*read_network().await),
        listeners: listen.filter_map(Endpoint::inet).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_node_resolves_for_the_cluster_and_each_for_itself_without_a_quorum() {
        assert!(is_designated_resolver(1, Some(1), &[1, 2]) && !is_designated_resolver(2, Some(1), &[1, 2]));
        assert!(
            is_designated_resolver(1, Some(3), &[1, 2]) && !is_designated_resolver(2, Some(3), &[1, 2]),
            "a witness leads"
        );
        assert!(is_designated_resolver(2, Some(3), &[2]), "and the first one is gone");
        assert!(is_designated_resolver(1, None, &[1]) && is_designated_resolver(2, None, &[2]));
    }
}

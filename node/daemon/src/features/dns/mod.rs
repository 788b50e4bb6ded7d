//! Resolves the host names of servers.
//!
//! 1. One node resolves each name when `schedule` says so, and `validate` rejects absurd results.
//! 2. That node proposes changes to the replicated log, so that all nodes have the same servers. Each address gets a
//!    number there, which it keeps. Without a quorum each node uses its own results (`pending`), and proposes them later.
//! 3. The reconciler puts the known addresses into the configuration ([`cygnet_config::resolved`]), so nothing waits
//!    for DNS.
//!
//! [`core`] makes these decisions. New names of a configuration are resolved before it is applied (`preflight`).

mod cache;
pub mod core;
mod denials;
mod driver;
mod failover;
mod other_family;
pub mod pending;
mod preflight;
mod resolver;
mod schedule;
pub(crate) mod status;
pub(crate) mod update;
mod uses;
mod validate;

use std::collections::BTreeMap;
use std::sync::Arc;

use cygnet_base::resolved::ResolvedAddresses;
use cygnet_config::model::ClusterConfig;
use cygnet_ha::state::Names;
use parking_lot::Mutex;
use tokio::sync::watch;

use self::core::Tracker;
pub(crate) use cache::Cache;
use denials::{Addresses, Denials};
use other_family::Replacements;
use pending::Saved;
pub(crate) use preflight::{commit_resolved, objection};
pub use resolver::{Found, LookupFailure};
pub use validate::OwnAddresses;

use crate::features::health::Monitor;
use crate::shared::context::NodeContext;
use crate::shared::lifecycle::{End, Lifecycle};
use crate::shared::tasks::Tasks;
use crate::types::facts::NameFacts;

/// The other features' handle to the host names.
pub(crate) struct HostNames {
    node: Arc<NodeContext>,
    tracker: Mutex<Tracker>,
    own: Mutex<Arc<Saved>>,
    withdrawn: Mutex<Addresses>,
    /// Counts the changes of `own`, `withdrawn` and `replacements`.
    changed: watch::Sender<u64>,
    /// The addresses of the new names in a configuration that is about to be applied.
    found: Mutex<BTreeMap<String, ResolvedAddresses>>,
    replacements: Mutex<Replacements>,
}

impl HostNames {
    /// Reads the stored addresses at once, so that the first plan has them.
    pub(crate) fn new(node: Arc<NodeContext>) -> Self {
        let mut tracker = Tracker::default();
        driver::restore(&node, &mut tracker);
        let own = Mutex::new(Arc::new(tracker.pending().clone()));
        let withdrawn = node.inherited.of::<Self>();
        tracker.denials = match withdrawn.clone() {
            Some(withdrawn) => Denials::after_upgrade(withdrawn),
            None => Denials::after_start(stored_addresses(&tracker, &node.replicated.borrow().names)),
        };
        Self {
            node,
            withdrawn: Mutex::new(withdrawn.unwrap_or_default()),
            tracker: Mutex::new(tracker),
            own,
            changed: watch::Sender::new(0),
            found: Mutex::default(),
            replacements: Mutex::default(),
        }
    }

    /// The addresses of a name. `agreed` has those in the replicated log.
    fn addresses_of(&self, name: &str, agreed: &Names) -> Option<ResolvedAddresses> {
        pending::addresses_of(&self.own(), name, agreed).cloned()
    }

    /// A configuration with this node's addresses for its host names.
    pub(crate) fn resolved(&self, configured: &ClusterConfig, agreed: &Names) -> ClusterConfig {
        let mut cluster = cygnet_config::resolved(configured, &|name| self.addresses_of(name, agreed));
        denials::withdraw(&mut cluster, &self.withdrawn.lock());
        other_family::replace(&mut cluster, &self.replacements());
        cluster
    }

    /// Like [`Self::resolved`], for a configuration that is about to be applied.
    pub(crate) fn resolved_for_trial(&self, new: &ClusterConfig, agreed: &Names) -> ClusterConfig {
        let found = self.found.lock().clone();
        let addresses = |name: &str| found.get(name).cloned().or_else(|| self.addresses_of(name, agreed));
        let mut cluster = cygnet_config::resolved(new, &addresses);
        other_family::replace(&mut cluster, &self.replacements());
        cluster
    }

    fn replacements(&self) -> Replacements {
        self.replacements.lock().clone()
    }

    fn set_replacements(&self, new: Replacements) {
        if self.replacements() != new {
            *self.replacements.lock() = new;
            self.changed.send_modify(|count| *count += 1);
        }
    }

    /// This node's results that are not committed yet.
    fn own(&self) -> Arc<Saved> {
        Arc::clone(&self.own.lock())
    }

    /// Notifies when this node's own results change.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// The names that this node cannot look up.
    pub(crate) fn failing(&self) -> Vec<NameFacts> {
        self.tracker.lock().failing(self.node.now())
    }

    /// This node's part of the report to the others.
    pub(crate) fn unresolved(&self) -> Vec<String> {
        self.tracker.lock().unresolved()
    }

    fn publish(&self) {
        let tracker = self.tracker.lock();
        let withdrawn: Addresses =
            tracker.denials.withdrawn().map(|(name, all)| (name.clone(), all.clone())).collect();
        if *self.own() != *tracker.pending() || *self.withdrawn.lock() != withdrawn {
            *self.withdrawn.lock() = withdrawn;
            *self.own.lock() = Arc::new(tracker.pending().clone());
            self.changed.send_modify(|count| *count += 1);
        }
    }
}

impl Lifecycle for HostNames {
    const NAME: &'static str = "withdrawn-addresses";
    type UpgradeData = Addresses;

    fn upgrade_data(&self) -> Addresses {
        self.withdrawn.lock().clone()
    }

    /// The other state is in a file after each change.
    async fn close(self: Arc<Self>, _: End) {}
}

fn stored_addresses(tracker: &Tracker, agreed: &Names) -> Addresses {
    let names = agreed.names().chain(tracker.pending().keys().map(String::as_str));
    let addresses =
        |name: &str| tracker.addresses_of(name, agreed).iter().map(|(_, it)| it.address).collect();
    names.map(|name| (name.to_owned(), addresses(name))).collect()
}

pub(crate) fn start_tasks(tasks: &mut Tasks, names: &Arc<HostNames>, health: &Arc<Monitor>) {
    tasks.spawn(driver::watch(names.clone(), health.clone()));
    tasks.spawn(other_family::watch(names.clone(), health.clone()));
}

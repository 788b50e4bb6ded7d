//! Resolves the host names of servers.
//!
//! 1. One node resolves each name when `schedule` says so, and `validate` rejects absurd results.
//! 2. That node proposes changes to the replicated log, so that all nodes have the same servers. Each address gets a
//!    number there, which it keeps. Without a quorum each node uses its own results (`pending`), and proposes them later.
//! 3. The reconciler puts the known addresses into the configuration ([`cygnet_config::resolved`]), so nothing waits
//!    for DNS.
//!
//! [`core`] makes these decisions. New names of a configuration are resolved before it is applied (`preflight`).

pub mod core;
mod driver;
mod failover;
pub mod pending;
mod preflight;
mod resolver;
mod schedule;
pub(crate) mod status;
mod uses;
mod validate;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cygnet_ha::state::{Names, ResolvedAddresses};
use tokio::sync::watch;

use self::core::Tracker;
use crate::shared::context::NodeContext;
use crate::types::facts::NameFacts;
use pending::Saved;

pub(crate) use driver::watch;
pub(crate) use pending::Pending;
pub(crate) use preflight::{commit_resolved, objection};
pub use resolver::{Failure, Found};
pub use validate::OwnAddresses;

/// The other features' handle to the host names. It needs no hand-over: its state is in a file after each change.
pub(crate) struct HostNames {
    node: Arc<NodeContext>,
    tracker: Mutex<Tracker>,
    own: watch::Sender<Arc<Saved>>,
    /// The addresses of the new names in a configuration that is about to be applied.
    found: Mutex<BTreeMap<String, ResolvedAddresses>>,
}

impl HostNames {
    /// Reads the stored addresses at once, so that the first plan has them.
    pub(crate) fn new(node: Arc<NodeContext>) -> Self {
        let mut tracker = Tracker::default();
        driver::restore(&node, &mut tracker);
        let own = watch::Sender::new(Arc::new(tracker.pending().clone()));
        Self { node, tracker: Mutex::new(tracker), own, found: Mutex::default() }
    }

    /// The addresses of a name. `agreed` has those in the replicated log.
    pub(crate) fn addresses_of(&self, name: &str, agreed: &Names) -> Option<ResolvedAddresses> {
        pending::addresses_of(&self.own(), name, agreed).cloned()
    }

    /// The addresses that were found for a new name of a configuration that is about to be applied.
    pub(crate) fn found(&self, name: &str) -> Option<ResolvedAddresses> {
        lock(&self.found).get(name).cloned()
    }

    /// This node's results that are not committed yet.
    pub(crate) fn own(&self) -> Arc<Saved> {
        Arc::clone(&self.own.borrow())
    }

    /// Notifies when this node's own results change.
    pub(crate) fn changes(&self) -> watch::Receiver<Arc<Saved>> {
        self.own.subscribe()
    }

    /// The names that this node cannot look up.
    pub(crate) fn failing(&self) -> Vec<NameFacts> {
        lock(&self.tracker).failing(self.node.now())
    }

    /// This node's part of the report to the others.
    pub(crate) fn unresolved(&self) -> Vec<String> {
        lock(&self.tracker).unresolved()
    }

    fn publish(&self) {
        let tracker = lock(&self.tracker);
        if *self.own() != *tracker.pending() {
            self.own.send_replace(Arc::new(tracker.pending().clone()));
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

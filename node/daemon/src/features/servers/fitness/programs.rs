//! Has the peers repeat a `[vip.check]` that has begun to fail here. Once one passes it, the address need not wait.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cygnet_ha::vip::ranking::WORSE_FOR;
use cygnet_ha::vip::ranking::fitness::AddressFitness;
use tokio::task::JoinSet;

use crate::shared::peer::Peers;
use crate::shared::peer::comparison::{Comparison, TestKind, compare};
use crate::types::findings::VIP;

/// The names of peers, by the checks that they have passed.
type PassedBy = BTreeMap<String, BTreeSet<String>>;

#[derive(Default)]
pub(super) struct Programs {
    /// Has an entry for each check that fails here.
    passed_by: PassedBy,
    /// Each yields the peers that have responded, with the checks that they have passed.
    requests: JoinSet<Vec<Comparison>>,
}

impl Programs {
    /// Sends a request for the checks that have begun to fail, and returns the results so far.
    pub(super) fn update(&mut self, fitness: &AddressFitness, peers: &Arc<Peers>) -> PassedBy {
        self.passed_by.retain(|name, _| fitness.has_lost(name));
        let new: Vec<String> = fitness
            .lost()
            .filter(|name| name.starts_with(VIP) && !self.passed_by.contains_key(*name))
            .cloned()
            .collect();
        if !new.is_empty() {
            self.passed_by.extend(new.iter().map(|name| (name.clone(), BTreeSet::new())));
            self.requests.spawn(request(Arc::clone(peers), new));
        }
        self.passed_by.clone()
    }

    /// Waits for the responses to a request. Can be cancelled.
    pub(super) async fn receive(&mut self) {
        let Some(responses) = self.requests.join_next().await else { return std::future::pending().await };
        for Comparison { node, passed } in responses.unwrap_or_default() {
            for (_, peers) in self.passed_by.iter_mut().filter(|(name, _)| passed.contains(name)) {
                peers.insert(node.clone());
            }
        }
    }
}

async fn request(peers: Arc<Peers>, checks: Vec<String>) -> Vec<Comparison> {
    compare(&peers, TestKind::Program, checks, WORSE_FOR).await
}

//! Bans: clients that all nodes refuse for a time. They are in the log, but are no version of the configuration.
//!
//! | module | job |
//! |---|---|
//! | `routes` | checks a request, writes it, and collects the nodes' confirmations |
//! | `store` | commits the writes, or keeps them until there is a quorum |
//! | `enforcer` | compiles the bans in force, and passes them to each data path |
//! | `protected` | finds the addresses that no ban applies to |
//!
//! They make no plan either: each worker gets one sorted list, and the kernel one hash set for each prefix length. Like
//! drains, they are applied and stored without a quorum, and committed later unless the log has a newer write.

pub(crate) mod enforcer;
mod protected;
pub(crate) mod routes;
pub(crate) mod store;

use std::sync::Arc;
use std::time::Duration;

use cygnet_ha::state::BanWrite;

use self::enforcer::Enforcer;
use self::store::BanStore;

use crate::base::api::ApiResult;
use crate::features::verdict::Verdicts;
use crate::shared::context::NodeContext;
use crate::shared::deferred;
use crate::shared::peer::Peers;
use crate::shared::peer::message::PeerRequest;
use crate::shared::tasks::Tasks;

/// The time limit for another node, which may have to wait for its kernel and for old processes.
const PEER_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum number of networks in a message to another node.
const NETWORKS_PER_MESSAGE: usize = 16_384;

/// The handles of the commands.
pub(crate) struct BanCommands {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) store: Arc<BanStore>,
    pub(crate) verdicts: Arc<Verdicts>,
    /// `None` on a witness.
    pub(crate) enforcer: Option<Arc<Enforcer>>,
}

impl BanCommands {
    /// Enforces the change that another node has made: a `pending` write, or else a committed one.
    pub(crate) async fn serve_peer(&self, pending: Option<BanWrite>) -> ApiResult<Option<String>> {
        match pending {
            Some(write) => self.store.receive(write).await?,
            None => drop(self.node.log.agreed().await?),
        }
        match &self.enforcer {
            Some(enforcer) => Ok(enforcer.enforce().await),
            None => Ok(None),
        }
    }
}

/// Splits a write into parts that each fit into a message.
fn split_for_peers(write: &BanWrite) -> Vec<BanWrite> {
    let parts = write.networks.chunks(NETWORKS_PER_MESSAGE);
    parts.map(|part| BanWrite { ban: write.ban.clone(), networks: part.to_vec() }).collect()
}

/// Returns whether the node of this name has stored a pending write.
async fn send(peers: &Arc<Peers>, name: String, write: Arc<BanWrite>) -> bool {
    for part in split_for_peers(&write) {
        let request = PeerRequest::EnforceBans(Some(part));
        let results = peers.broadcast(Some(&name), request, PEER_TIMEOUT, |_| Some(())).await;
        if results.iter().any(Result::is_err) {
            return false;
        }
    }
    true
}

/// Runs until it is dropped.
async fn share_pending(node: Arc<NodeContext>, peers: Arc<Peers>, store: Arc<BanStore>) {
    deferred::share_pending(&node, store.pending(), |it| it, |name, write| send(&peers, name, write)).await;
}

pub(crate) fn start_tasks(tasks: &mut Tasks, bans: &BanCommands) {
    tasks.spawn_in_charge(bans.store.clone().commit_pending());
    tasks.spawn_in_charge(share_pending(bans.node.clone(), bans.peers.clone(), bans.store.clone()));
    if let Some(enforcer) = bans.enforcer.clone() {
        tasks.spawn_in_charge(enforcer.run());
    }
}

//! The state that the parts of a running node share.

use std::sync::Arc;
use std::time::Instant;

use cygnet_config::model::NodeConfig;
use cygnet_ha::consensus;
use cygnet_ha::events::EventLog;
use cygnet_ha::vip::driver::VipHandle;
use cygnet_traffic::clients::ClientTable;
use cygnet_traffic::plan::Registry;
use cygnet_traffic::proxy::{Stats, Workers};
use cygnet_traffic::tls::KeptCertificates;
use tokio::sync::watch;

use crate::certificates::expiry::Certificates;
use crate::cluster::catch_up::CaughtUp;
use crate::cluster::replica::Replicated;
use crate::conditions::ConditionsState;
use crate::dns::NamesState;
use crate::drain::Maintenance;
use crate::dsr::DirectState;
use crate::forward::ForwardState;
use crate::health::Monitor;
use crate::hooks::HooksState;
use crate::load::LoadState;
use crate::peer::Errands;
use crate::reconciler::running::Running;
use crate::upgrade;

pub(crate) struct Node {
    /// The node's own file.
    pub(crate) config: Arc<NodeConfig>,
    /// When the process started.
    pub(crate) started: Instant,
    pub(crate) events: EventLog,
    /// The node's certificate and key for connections to others; `None` if they are unencrypted.
    pub(crate) security: Option<Arc<consensus::Security>>,
    /// The replicated log.
    pub(crate) log: consensus::Handle,
    /// Whether the log has caught up since the start.
    pub(crate) caught_up: CaughtUp,
    /// The replicated state.
    pub(crate) replicated: watch::Receiver<Arc<Replicated>>,
    /// What runs on this node.
    pub(crate) running: watch::Receiver<Arc<Running>>,
    /// Whether the operator has drained this node.
    pub(crate) maintenance: Maintenance,
    /// The state of each server.
    pub(crate) health: Monitor,
    /// The services' certificates, as of the last check.
    pub(crate) certificates: Certificates,
    /// The certificates that the cluster stores with their keys.
    pub(crate) kept: Arc<KeptCertificates>,
    /// The host names of servers that this node looks up.
    pub(crate) names: NamesState,
    /// The hooks of this node.
    pub(crate) hooks: HooksState,
    /// The announcement of conditions.
    pub(crate) conditions: ConditionsState,
    /// Direct server return on this node.
    pub(crate) direct: DirectState,
    /// The services that the kernel forwards.
    pub(crate) forward: ForwardState,
    /// What the services had to do in the last hours.
    pub(crate) load: LoadState,
    /// The data path; none on a witness.
    pub(crate) traffic: Option<Traffic>,
    /// The virtual addresses; none on a witness.
    pub(crate) vips: Option<VipHandle>,
    /// The requests between nodes.
    pub(crate) errands: Arc<Errands>,
    /// Upgrades to a new program.
    pub(crate) upgrade: Arc<upgrade::UpgradeState>,
}

impl Node {
    /// The figures of all services; `None` on a witness.
    pub(crate) fn stats(&self) -> Option<Stats> {
        let mut stats = self.traffic.as_ref()?.workers.stats();
        self.forward.complete(&mut stats);
        self.upgrade.old.add_to(&mut stats);
        Some(stats)
    }

    /// Runs `work` on a thread that may block, as calls of the workers do; `None` on a witness.
    pub(crate) async fn with_traffic<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Traffic) -> T + Send + 'static,
    ) -> Option<T> {
        let node = Arc::clone(self);
        tokio::task::spawn_blocking(move || node.traffic.as_ref().map(work)).await.ok().flatten()
    }
}

pub(crate) struct Traffic {
    /// Makes plans, and keeps the counters.
    pub(crate) registry: Registry,
    /// Sticky clients and their servers.
    pub(crate) clients: Arc<ClientTable>,
    /// The threads that move bytes.
    pub(crate) workers: Workers,
}

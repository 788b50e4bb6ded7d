//! The handles that most features need. None of them belongs to a feature.
//!
//! A feature that needs more, such as the data path or another feature, has that in its own handle; `run/`
//! passes it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_base::events::EventLog;
use cygnet_base::time::{Time, milliseconds};
use cygnet_config::model::NodeConfig;
use cygnet_ha::consensus;
use cygnet_ha::spread::SpreadRole;
use cygnet_ha::vip::driver::VipHandle;
use cygnet_ha::vip::{Role, VipView};
use cygnet_traffic::clients::ClientTable;
use cygnet_traffic::plan::Registry;
use cygnet_traffic::proxy::Workers;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::base::api::ApiResult;
use crate::base::beat::Beat;
use crate::base::task;
use crate::shared::lifecycle::{End, Inherited, Lifecycle};
use crate::shared::meter::Meter;
use crate::shared::observer::Observer;
use crate::shared::replica::Replicated;
use crate::shared::running::Running;
use crate::shared::state_files::StateFiles;
use crate::shared::view::{ClusterView, Peer, Presence};
use crate::types::report::{NodeReport, Phase};

/// How long a command waits until this node runs its change. That normally takes milliseconds.
pub(crate) const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// The node's settings, its event log, the replicated log, and the elections.
pub(crate) struct NodeContext {
    /// The contents of the node file.
    pub(crate) config: Arc<NodeConfig>,
    /// When the process started.
    pub(crate) started: Instant,
    /// The timer of the periodic tasks.
    pub(crate) beat: Beat,
    pub(crate) events: EventLog,
    pub(crate) files: Arc<StateFiles>,
    /// The replicated log.
    pub(crate) log: consensus::Handle,
    /// The latest committed state.
    pub(crate) replicated: watch::Receiver<Arc<Replicated>>,
    /// The configuration that the reconciler has put into effect on this node.
    pub(crate) running: watch::Receiver<Arc<Running>>,
    /// The elections of the virtual addresses; `None` on a witness.
    pub(crate) vips: Option<VipHandle>,
    /// The phase of this process.
    pub(crate) phase: watch::Sender<Phase>,
    /// The source of [`Self::view`].
    pub(crate) observer: Mutex<Observer>,
    /// The state that the old process of an upgrade has left.
    pub(crate) inherited: Inherited,
}

impl Lifecycle for NodeContext {
    const NAME: &'static str = "lost_nodes";
    type UpgradeData = BTreeSet<u64>;

    fn upgrade_data(&self) -> BTreeSet<u64> {
        self.view().lost()
    }

    async fn close(self: Arc<Self>, _: End) {}
}

impl NodeContext {
    /// The time of the pure cores, which counts from the start of the process.
    pub(crate) fn now(&self) -> Time {
        Time::ZERO + self.started.elapsed()
    }

    /// The cluster as this process sees it now.
    pub(crate) fn view(&self) -> Arc<ClusterView> {
        let phase = *self.phase.borrow();
        self.observer.lock().observe(self.now(), &self.log, phase)
    }

    /// Whether this process has taken over from an old one, or is about to.
    pub(crate) fn is_upgrade(&self) -> bool {
        self.inherited.is_upgrade()
    }

    /// Waits until no earlier process of this node acts for it any more.
    pub(crate) async fn in_charge(&self) {
        // The sender is a field of `self`.
        let _ = self.phase.subscribe().wait_for(|phase| *phase != Phase::Starting).await;
    }

    /// Waits until the running configuration has a virtual address.
    pub(crate) async fn wait_for_vips(&self) {
        // An error means that the node is about to end.
        let _ = self.running.clone().wait_for(|running| !running.cluster.vips.is_empty()).await;
    }

    /// Changes the phase, unless another change has come first.
    pub(crate) fn change_phase(&self, from: Phase, to: Phase) {
        self.phase.send_modify(|phase| *phase = if *phase == from { to } else { *phase });
    }

    /// Passes the running version of the configuration to the view.
    pub(crate) fn set_running_version(&self, version: u64) {
        self.observer.lock().running = Some(version);
    }

    /// The current state of each virtual address; empty on a witness.
    pub(crate) fn vip_views(&self) -> Arc<Vec<VipView>> {
        self.vips.as_ref().map(|vips| Arc::clone(&vips.views().borrow())).unwrap_or_default()
    }

    /// Whether each address is on this node or on a connected one, and on no other. False on a witness.
    pub(crate) fn reaches_all_holders(&self) -> bool {
        let view = self.view();
        let is_reached = |vip: &VipView| {
            let mut roles =
                view.balancers().filter_map(Peer::report).filter_map(|it| it.roles.get(&vip.name));
            vip.rivals.is_empty() && (vip.role == Role::Active || roles.any(|role| *role == Role::Active))
        };
        self.vips.is_some() && self.vip_views().iter().all(is_reached)
    }

    /// The lost nodes that no client reaches through a virtual address.
    pub(crate) fn absent_nodes(&self) -> Vec<String> {
        let vips = self.vip_views();
        if vips.is_empty()
            || !self.reaches_all_holders()
            || vips.iter().any(|vip| vip.moved.sends_on.is_some())
        {
            return Vec::new();
        }
        let has_share = |peer: &Peer| {
            let mut parts = vips.iter().flat_map(|vip| &vip.spread).flat_map(|spread| &spread.nodes);
            parts.any(|it| {
                it.node == peer.name && matches!(it.role, SpreadRole::Serving | SpreadRole::Draining)
            })
        };
        let view = self.view();
        let lost = view.balancers().filter(|peer| peer.presence == Presence::Lost && !has_share(peer));
        lost.map(|peer| peer.name.clone()).collect()
    }

    /// The addresses that the elections know to be virtual, including those of other routers.
    pub(crate) fn known_virtual(&self) -> Arc<BTreeSet<IpAddr>> {
        self.vips.as_ref().map(VipHandle::known_virtual).unwrap_or_default()
    }

    /// The latest reports of the connected nodes that run the same configuration as this one.
    pub(crate) fn peer_reports(&self) -> Vec<PeerReport> {
        let (view, version) = (self.view(), self.running.borrow().version);
        let reports = view.peers.iter().filter_map(|peer| {
            let report = peer.report().filter(|report| report.config_version == version)?.clone();
            Some(PeerReport { node: peer.name.clone(), age_ms: milliseconds(peer.report_age), report })
        });
        reports.collect()
    }

    /// The last report of a member, however old.
    pub(crate) fn report_of(&self, id: u64) -> Option<Arc<NodeReport>> {
        self.view().peer(id)?.last_report.clone()
    }

    /// Waits until the reconciler has applied a change, at most for [`APPLY_TIMEOUT`]. After a timeout `status` shows
    /// the reason.
    pub(crate) async fn wait_until(&self, is_applied: impl Fn(&Running) -> bool) {
        let _ = timeout(APPLY_TIMEOUT, self.running.clone().wait_for(|running| is_applied(running))).await;
    }

    /// Waits until this node runs all changes that were committed before the call. A command needs that before it reports
    /// that there is nothing to do.
    ///
    /// # Errors
    /// No quorum confirms the state, and the other nodes could have changed it without this one.
    pub(crate) async fn refresh(&self) -> ApiResult<()> {
        let status = self.log.status();
        let other_voters = status.members.iter().filter(|member| member.voter && member.id != status.id);
        if other_voters.count() >= status.needed {
            self.log.agreed().await?;
        } else if status.quorum {
            // Only the news of the last commit can be missing here.
            let _ = self.log.agreed().await;
        }
        self.wait_until(|running| Arc::ptr_eq(&running.made_from, &self.replicated.borrow())).await;
        Ok(())
    }
}

/// The status report of another node.
pub(crate) struct PeerReport {
    pub(crate) node: String,
    pub(crate) age_ms: u64,
    pub(crate) report: NodeReport,
}

/// The data path. A witness has none.
pub(crate) struct Traffic {
    /// Builds plans, and keeps the counters that outlive them.
    pub(crate) registry: Registry,
    /// Sticky clients and their servers.
    pub(crate) clients: Arc<ClientTable>,
    /// The threads that move bytes.
    pub(crate) workers: Workers,
    /// The workers' counters at their last reading.
    pub(crate) meter: Meter,
}

impl Traffic {
    /// Runs `work` on a thread that may block, as calls to the workers do. `None`: there is no data path.
    pub(crate) async fn blocking<T: Send + 'static>(
        traffic: Option<&Arc<Self>>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Option<T> {
        let traffic = Arc::clone(traffic?);
        task::spawn_blocking(move || work(&traffic)).await.ok()
    }
}

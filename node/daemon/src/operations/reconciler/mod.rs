//! The reconciler: turns the replicated configuration and the state of the network into a plan for the
//! workers, settings for the elections, and readiness.
//!
//! The reconciler runs when the log has new entries, when addresses, links or routes change, and once a second for
//! conditions without a notification (a virtual address heard on the wire, a listener that could not be opened, a
//! worker that hangs). Traffic never waits for it: the workers run the last plan, forever if need be (invariant 1).

mod elections;
pub(crate) mod last_run;
mod planner;
mod survey;
mod versions;

use std::sync::Arc;
use std::time::Duration;

use cygnet_base::events::Fault;
use tokio::sync::watch;

use elections::Elections;
use planner::{Planner, spread_changes};
use survey::Survey;
use versions::Versions;

use crate::base::costly::{Throttle, aside};
use crate::base::process::heap;
use crate::features::agents::Agents;
use crate::features::dns::HostNames;
use crate::features::forward::ForwardState;
use crate::features::health::Monitor;
use crate::features::node_mode::file::Drained;
use crate::features::node_mode::watching;
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::network::NetworkState;
use crate::shared::replica::Replicated;
use crate::shared::running::{Running, Watchdog};
use crate::shared::tasks::Tasks;

const LOG_ENDED: Fault = Fault::alert(
    "cluster",
    "replication has stopped with an internal error",
    "restart the node when convenient",
);

/// How often conditions without a notification are checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The parts of the node that the reconciler reads or configures.
pub(crate) struct Inputs {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) traffic: Option<Arc<Traffic>>,
    pub(crate) health: Arc<Monitor>,
    pub(crate) names: Arc<HostNames>,
    pub(crate) agents: Arc<Agents>,
    pub(crate) forward: Arc<ForwardState>,
    pub(crate) drained: watch::Receiver<Option<Drained>>,
    pub(crate) caught_up: watch::Receiver<bool>,
}

/// Runs its four parts in their order, and publishes the result.
pub(crate) struct Reconciler {
    inputs: Inputs,
    replicated: watch::Receiver<Arc<Replicated>>,
    versions: Versions,
    survey: Survey,
    /// `None` on a witness.
    planner: Option<Planner>,
    elections: Elections,
    watchdog: Watchdog,
    /// The count of changes in this node's own results for host names.
    lookups: u64,
    /// Paces the new attempts with a configuration that does not run.
    evaluation: Throttle,
    running: Running,
    publish: watch::Sender<Arc<Running>>,
}

impl Reconciler {
    pub(crate) fn new(
        inputs: Inputs,
        network_state: NetworkState,
        publish: watch::Sender<Arc<Running>>,
    ) -> Self {
        let Inputs { node, traffic, health, names, agents, forward, .. } = &inputs;
        Self {
            replicated: node.replicated.clone(),
            versions: Versions { node: node.clone(), names: names.clone(), has_traffic: traffic.is_some() },
            survey: Survey::new(node.clone(), network_state),
            planner: traffic
                .clone()
                .map(|it| Planner::new(node.clone(), it, health.clone(), agents.clone(), forward.clone())),
            elections: Elections::new(node.clone(), forward.clone()),
            watchdog: Watchdog::default(),
            lookups: 0,
            evaluation: Throttle::default(),
            running: Running::default(),
            publish,
            inputs,
        }
    }

    /// Reconciles on every change until this future is dropped.
    async fn run(mut self) {
        let node = Arc::clone(&self.inputs.node);
        let mut tick = node.beat.every(POLL_INTERVAL);
        self.survey.network_state.refresh().await;
        let (mut forwarded, mut named) = (self.inputs.forward.changes(), self.inputs.names.changes());
        let mut reported = self.inputs.agents.changes();
        let mut has_log_ended = false;
        loop {
            self.reconcile();
            tokio::select! {
                new = self.replicated.changed(), if !has_log_ended => {
                    has_log_ended = new.is_err();
                    if has_log_ended {
                        self.inputs.node.events.raise(&LOG_ENDED, "the last configuration stays in effect");
                    }
                }
                // The sender lives as long as the node.
                _ = self.inputs.drained.changed() => {}
                _ = self.inputs.caught_up.changed() => {}
                _ = forwarded.changed() => {}
                _ = named.changed() => {}
                _ = reported.changed() => {}
                () = spread_changes(self.planner.as_ref(), &self.running.cluster) => {}
                () = self.survey.network_state.stale() => self.survey.network_state.refresh().await,
                () = tick.tick() => self.check_workers(),
            }
        }
    }

    /// Runs one round, which does nothing unless an input has changed.
    fn reconcile(&mut self) {
        // Read before the state, so that the state includes everything up to that moment.
        let caught_up = *self.inputs.caught_up.borrow_and_update();
        let replicated = Arc::clone(&self.replicated.borrow_and_update());
        let is_from_log = !Arc::ptr_eq(&self.running.made_from, &replicated);
        // The reason why a configuration does not run may be gone, for example a missing key file.
        let mut has_news = is_from_log || (self.running.problem.is_some() && self.evaluation.is_due());
        let has_new_version = has_news && self.evaluate(replicated);

        let drained = self.inputs.drained.borrow_and_update().clone();
        let watches = drained.as_ref().is_some_and(|drained| drained.watches);
        let has_new_vips =
            std::mem::replace(&mut self.running.watches, watches) != watches || has_new_version;
        let mut needs_plan = is_from_log || has_new_vips;
        needs_plan |= self.update_listening();
        needs_plan |= self.update_names(is_from_log);

        if let Some(planner) = &mut self.planner {
            let (has_new_addresses, has_new_sources) = self.survey.update(&mut self.running);
            has_news |= has_new_addresses;
            has_news |=
                planner.update(&mut self.running, &self.survey.all_sources, needs_plan || has_new_sources);
            has_news |= self.elections.update_readiness(&mut self.running, drained.as_ref(), caught_up);
        }
        self.elections.update_members();
        // Done after the plan, because a new address must not become active before its listeners are open.
        if has_new_vips {
            self.elections.configure(watches);
        }
        if has_news {
            self.publish.send_replace(Arc::new(self.running.clone()));
        }
        let has_files = self.running.made_from.configuration.current().is_some_and(|it| !it.files.is_empty());
        if has_new_vips && (has_files || self.running.size().is_large()) {
            heap::trim_soon();
        }
    }

    /// Returns whether a new version runs.
    fn evaluate(&mut self, replicated: Arc<Replicated>) -> bool {
        let (throttle, vips) =
            aside(|| Throttle::run(|| self.versions.apply_configuration(&mut self.running, replicated)));
        self.evaluation = throttle;
        let Some(vips) = vips else { return false };
        self.elections.vips = vips;
        true
    }

    /// Returns whether the addresses of servers have changed.
    fn update_names(&mut self, is_from_log: bool) -> bool {
        let lookups = *self.inputs.names.changes().borrow();
        let has_new_results = std::mem::replace(&mut self.lookups, lookups) != lookups;
        (is_from_log || has_new_results) && self.versions.apply_names(&mut self.running)
    }

    /// Decides whether the node may bind ports. Returns whether that has changed.
    fn update_listening(&mut self) -> bool {
        let Running { watches, listens: listened, .. } = self.running;
        self.running.listens =
            !watches || (listened && watching::may_get_clients(&self.inputs.node.vip_views()));
        self.running.listens != listened
    }

    fn check_workers(&mut self) {
        let Some(traffic) = &self.inputs.traffic else { return };
        self.watchdog.observe(traffic.workers.turned());
        traffic.workers.wake();
        let (stalls, hangs) = (self.watchdog.stalled(), self.watchdog.hung());
        if let (None, Some(worker)) = (self.running.hangs, hangs) {
            let why = "its share of the clients waits; a node that serves better takes over";
            self.inputs.node.events.record_detail("node", format!("worker {worker} hangs"), why);
        }
        if (stalls, hangs) != (self.running.stalls, self.running.hangs) {
            (self.running.stalls, self.running.hangs) = (stalls, hangs);
            self.publish.send_replace(Arc::new(self.running.clone()));
        }
    }
}

pub(crate) fn start_tasks(
    tasks: &mut Tasks,
    inputs: Inputs,
    network: NetworkState,
    running: watch::Sender<Arc<Running>>,
) {
    tasks.spawn(Reconciler::new(inputs, network, running).run());
    tasks.spawn(last_run::record(tasks.node()));
}

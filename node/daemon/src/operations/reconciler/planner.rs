//! Builds the plan for the workers, and reports the listeners and files that fail.

use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::Arc;

use cygnet_base::events::Severity;
use cygnet_config::divide_limits;
use cygnet_config::model::{Acl, ClusterConfig};
use cygnet_ha::vip::VipView;
use cygnet_traffic::access::geo::Countries;
use cygnet_traffic::plan::{Admin, ListenAt, Registry};

use crate::base::costly::{Throttle, aside};
use crate::features::agents::Agents;
use crate::features::forward::ForwardState;
use crate::features::health::Monitor;
use crate::features::spread::Participation;
use crate::features::{certificates, countries};
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::drained_machines;
use crate::shared::running::{ListenProblem, Running, added, withheld_listeners};
use crate::types::facts::NO_ADDRESS;

pub(super) struct Planner {
    node: Arc<NodeContext>,
    traffic: Arc<Traffic>,
    health: Arc<Monitor>,
    agents: Arc<Agents>,
    /// The count of changes in the reports of the agents that the plan has.
    agent_changes: u64,
    forward: Arc<ForwardState>,
    /// Addresses that are listened on until the kernel forwards them.
    lingering: Vec<ListenAt>,
    /// This node's part in the spread addresses.
    spread: Participation,
    /// Whether the workers have the spread addresses.
    has_marked_listeners: bool,
    /// Paces the new attempts with a plan that has faults.
    throttle: Throttle,
}

impl Planner {
    pub(super) fn new(
        node: Arc<NodeContext>,
        traffic: Arc<Traffic>,
        health: Arc<Monitor>,
        agents: Arc<Agents>,
        forward: Arc<ForwardState>,
    ) -> Self {
        let (lingering, spread, throttle) = Default::default();
        Self {
            node,
            traffic,
            health,
            agents,
            agent_changes: 0,
            forward,
            lingering,
            spread,
            has_marked_listeners: false,
            throttle,
        }
    }

    /// Builds a plan if `running` has changed, or one of the planner's own inputs. Returns whether it has built one.
    pub(super) fn update(
        &mut self,
        running: &mut Running,
        all_sources: &[IpAddr],
        has_changed: bool,
    ) -> bool {
        let has_faults = !running.listen_problems.is_empty() || !running.faults.is_empty();
        let is_handed_over = self.lingering.iter().any(|at| self.forward.has_taken_over(at));
        let has_new_shares = self.update_spread(running);
        let agent_changes = *self.agents.changes().borrow();
        let has_new_reports = std::mem::replace(&mut self.agent_changes, agent_changes) != agent_changes;
        let is_due = has_changed
            || has_new_reports
            || has_new_shares
            || is_handed_over
            || (has_faults && self.throttle.is_due());
        if is_due {
            self.traffic.registry.use_sources(all_sources);
            (self.throttle, ()) = aside(|| Throttle::run(|| self.build_plan(running)));
        }
        is_due
    }

    /// Passes the spread addresses to the workers, before the elections install their rules. Returns whether this
    /// node's parts of the limits have changed.
    fn update_spread(&mut self, running: &Running) -> bool {
        let spread = Participation::of(&self.node, &running.cluster, &self.node.vip_views());
        let before = std::mem::replace(&mut self.spread, spread);
        // Without a configuration, the listeners of the previous process stay as they are.
        if running.version > 0 && (!self.has_marked_listeners || before.addresses != self.spread.addresses) {
            let marked =
                self.traffic.workers.set_spread(&Vec::from_iter(self.spread.addresses.iter().copied()));
            self.has_marked_listeners =
                marked.inspect_err(|error| tracing::warn!(%error, "cannot mark the listeners")).is_ok();
        }
        !before.has_limits_of(&self.spread)
    }

    fn build_plan(&mut self, running: &mut Running) {
        let Traffic { registry, clients, workers, .. } = &*self.traffic;
        self.load_countries(running, registry);
        let machines = drained_machines::drained_servers(&running.cluster, &running.made_from.machines);
        let withdrawn = self.agents.withdrawn(&running.cluster);
        let Participation { shares, draining, .. } = &self.spread;
        let divided = (!shares.is_empty()).then(|| {
            let share = |vip: &str| shares.get(vip).copied();
            divide_limits(&running.cluster, share, |service, server| draining.count(service, server))
        });
        let mut plan = registry.plan(
            divided.as_ref().unwrap_or(&running.cluster),
            clients,
            &|service, server| {
                let by_operator = match machines.get(&(service, server)) {
                    Some(setting) if setting.moves => Admin::Away,
                    Some(_) => Admin::Drain,
                    None => running.made_from.admin(service, server),
                };
                by_operator.max(withdrawn.get(&(service, server)).copied().unwrap_or_default())
            },
            &|service, server| {
                if let Some(host) = server.address.named() {
                    return Err(format!("{} {NO_ADDRESS}", host.name));
                }
                let source = running.sources.get(&(service.name.clone(), server.name.clone()));
                source.cloned().unwrap_or_else(|| Err("the source has not been worked out yet".to_owned()))
            },
        );
        self.agents.apply_weights(&plan);
        self.lingering = plan.keep_listeners(&workers.plan(), |at| self.forward.has_taken_over(at));
        if !running.listens {
            plan.make_passive();
        }
        self.health.configure(&plan, &running.cluster, workers.now());
        running.generation = plan.generation;
        let plan = Arc::new(plan);
        let failed = workers.apply(&plan).err().unwrap_or_default();
        let before = &running.listen_problems;
        let mut problems = withheld_listeners(&plan);
        problems.extend(ListenProblem::of_all(failed, &plan, before));
        let known: HashSet<_> = running.faults.iter().collect();
        certificates::reload::record(&self.node.events, plan.faults.iter().filter(|it| !known.contains(it)));
        running.faults.clone_from(&plan.faults);
        running.faults.sort_by(|one, other| one.service.cmp(&other.service));
        self.report_listeners(running, problems);
    }

    /// Reads the country database, if access lists need one. `certificates::reload::watch` reads it again when its
    /// file has changed.
    fn load_countries(&self, running: &Running, registry: &Registry) {
        let wanted = running.cluster.acls.iter().any(Acl::names_countries);
        let Some(file) = self.node.config.countries.as_ref().filter(|_| wanted) else {
            return registry.use_countries(None);
        };
        if registry.countries().is_none() {
            let countries = Arc::new(Countries::of(file));
            countries::reload(&self.node.events, &countries);
            registry.use_countries(Some(countries));
        }
    }

    fn report_listeners(&self, running: &mut Running, now: Vec<ListenProblem>) {
        let before = std::mem::replace(&mut running.listen_problems, now);
        let now = &running.listen_problems;
        for problem in added(&before, now) {
            let subject = format!("service {}", problem.service);
            self.node.events.record_detail(&subject, problem.to_string(), "tried again every second");
        }
        for problem in before {
            let fails = now.iter().any(|other| other.address == problem.address);
            if !fails && running.wants(&problem.address) {
                let what = format!("the service listens on {} now", problem.address);
                self.node.events.record(Severity::Info, &format!("service {}", problem.service), what, "");
            }
        }
    }
}

/// Waits until this node's part in the spread addresses is no longer that of the plan.
pub(super) async fn spread_changes(planner: Option<&Planner>, cluster: &ClusterConfig) {
    if let Some(Planner { node, spread, .. }) = planner.filter(|it| !it.spread.addresses.is_empty())
        && let Some(vips) = &node.vips
    {
        let differs = |views: &Arc<Vec<VipView>>| Participation::of(node, cluster, views) != *spread;
        if vips.views().wait_for(differs).await.is_ok() {
            return;
        }
    }
    std::future::pending::<()>().await;
}

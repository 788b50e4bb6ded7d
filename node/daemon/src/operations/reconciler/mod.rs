//! The reconciler: turns the replicated configuration and the state of the network into a plan for the
//! workers, settings for the elections, and readiness.
//!
//! The reconciler runs when the log has new entries, when addresses, links or routes change, and once a second for
//! conditions without a notification (a virtual address heard on the wire, a listener that could not be opened, a
//! worker that hangs). Traffic never waits for it: the workers run the last plan, forever if need be (invariant 1).

pub(crate) mod last_run;

use std::collections::{BTreeSet, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_config::model::{Acl, ClusterConfig, DataPath, Endpoint, Service, Source};
use cygnet_config::{divide_limits, host_names, ineffective_settings, unused_sections};
use cygnet_ha::events::{Fault, Severity};
use cygnet_ha::vip::driver::Cluster;
use cygnet_ha::vip::{VipSettings, VipView};
use cygnet_netlink::network::kernel::Snapshot;
use cygnet_traffic::access::geo::Countries;
use cygnet_traffic::plan::{Admin, ListenAt, Registry, SourceAddress, guard_warnings};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use crate::base::costly::{Throttle, aside};
use crate::features::cluster::catch_up::CATCHING_UP;
use crate::features::cluster::{fitness, membership};
use crate::features::dns::HostNames;
use crate::features::forward::ForwardState;
use crate::features::health::Monitor;
use crate::features::node_mode::file::Drained;
use crate::features::node_mode::watching;
use crate::features::spread::Participation;
use crate::features::{certificates, countries};
use crate::operations::configuration::guard;
use crate::shared::context::{NodeContext, Traffic};
use crate::shared::drained_machines;
use crate::shared::network::NetworkState;
use crate::shared::network::address_check::AddressCheck;
use crate::shared::network::sources::{all_sources, source_towards, virtual_addresses};
use crate::shared::replica::Replicated;
use crate::shared::running::{
    Checked, ListenProblem, Running, Sources, Verdict, Watchdog, added, check, evaluate, lost,
    withheld_listeners,
};
use crate::types::facts::NO_ADDRESS;

const LOG_ENDED: Fault = Fault::alert(
    "cluster",
    "replication has stopped with an internal error",
    "restart the node when convenient",
);
const LOG_DISARMED: Fault = Fault::alert("config", "is not written", "write another path in `log`");

/// How often conditions without a notification are checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A plan with more services than this leaves enough free memory behind to return it to the kernel.
const TRIM_ABOVE_SERVICES: usize = 256;

/// The parts of the node that the reconciler reads or configures.
pub(crate) struct Inputs {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) traffic: Option<Arc<Traffic>>,
    pub(crate) health: Arc<Monitor>,
    pub(crate) names: Arc<HostNames>,
    pub(crate) forward: Arc<ForwardState>,
    pub(crate) drained: watch::Receiver<Option<Drained>>,
    pub(crate) caught_up: watch::Receiver<bool>,
}

pub(crate) struct Reconciler {
    node: Arc<NodeContext>,
    traffic: Option<Arc<Traffic>>,
    health: Arc<Monitor>,
    names: Arc<HostNames>,
    forward: Arc<ForwardState>,
    network_state: NetworkState,
    replicated: watch::Receiver<Arc<Replicated>>,
    drained: watch::Receiver<Option<Drained>>,
    caught_up: watch::Receiver<bool>,
    /// Whether the log has stopped, and will deliver no more entries.
    log_ended: bool,
    publish: watch::Sender<Arc<Running>>,
    running: Running,
    /// The source addresses of the current plan; `None` before the first plan.
    sources: Option<Arc<Sources>>,
    /// All addresses from which connections may start, if the node's file names them.
    all_sources: Vec<IpAddr>,
    watchdog: Watchdog,
    /// The count of changes in this node's own results for host names.
    found: u64,
    /// The nodes that were last passed to the elections.
    neighbours: Option<Cluster>,
    /// Addresses that are listened on until the kernel forwards them.
    lingering: Vec<ListenAt>,
    /// The virtual addresses of the running version.
    vips: Vec<VipSettings>,
    /// This node's part in the spread addresses.
    spread: Participation,
    /// Whether the workers have the spread addresses.
    has_marked_listeners: bool,
    /// The inputs of the last survey of addresses and routes. If only routes change, it is repeated at its throttle's pace.
    surveyed: (Arc<ClusterConfig>, Snapshot, BTreeSet<IpAddr>),
    surveyed_routes: Option<Instant>,
    survey: Throttle,
    /// Paces the new attempts with a configuration that does not run, and with a plan that has faults.
    evaluation: Throttle,
    planning: Throttle,
}

impl Reconciler {
    pub(crate) fn new(
        inputs: Inputs,
        network_state: NetworkState,
        publish: watch::Sender<Arc<Running>>,
    ) -> Self {
        let Inputs { node, traffic, health, names, forward, drained, caught_up } = inputs;
        Self {
            replicated: node.replicated.clone(),
            node,
            traffic,
            health,
            names,
            forward,
            network_state,
            drained,
            caught_up,
            log_ended: false,
            publish,
            running: Running::default(),
            sources: None,
            all_sources: Vec::new(),
            watchdog: Watchdog::default(),
            found: 0,
            neighbours: None,
            lingering: Vec::new(),
            vips: Vec::new(),
            spread: Participation::default(),
            has_marked_listeners: false,
            surveyed: Default::default(),
            surveyed_routes: None,
            survey: Throttle::default(),
            evaluation: Throttle::default(),
            planning: Throttle::default(),
        }
    }

    /// Reconciles on every change until this future is dropped.
    pub(crate) async fn run(mut self) {
        let mut tick = interval(POLL_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.network_state.refresh().await;
        let (mut forwarded, mut named) = (self.forward.changes(), self.names.changes());
        loop {
            self.reconcile();
            tokio::select! {
                new = self.replicated.changed(), if !self.log_ended => {
                    if new.is_err() {
                        self.log_has_ended();
                    }
                }
                // The sender lives as long as the node.
                _ = self.drained.changed() => {}
                _ = self.caught_up.changed() => {}
                _ = forwarded.changed() => {}
                _ = named.changed() => {}
                () = spread_changes(&self.node, &self.running.cluster, &self.spread) => {}
                () = self.network_state.stale() => self.network_state.refresh().await,
                _ = tick.tick() => {
                    if let Some(traffic) = &self.traffic {
                        self.watchdog.observe(traffic.workers.turned());
                    }
                }
            }
        }
    }

    fn log_has_ended(&mut self) {
        self.log_ended = true;
        self.node.events.raise(&LOG_ENDED, "traffic continues with the last configuration");
    }

    /// Runs one round, which does nothing unless an input has changed.
    fn reconcile(&mut self) {
        // Read before the state, so that the state includes everything up to that moment.
        let caught_up = *self.caught_up.borrow_and_update();
        let replicated = Arc::clone(&self.replicated.borrow_and_update());
        let from_log = !Arc::ptr_eq(&self.running.made_from, &replicated);
        // The reason why a configuration does not run may be gone, for example a missing key file.
        let evaluated = from_log || (self.running.problem.is_some() && self.evaluation.is_due());
        let mut vips = None;
        if evaluated {
            (self.evaluation, vips) = aside(|| Throttle::run(|| self.apply_configuration(replicated)));
        }
        let drained = self.drained.borrow_and_update().clone();
        let watches = drained.as_ref().is_some_and(|drained| drained.watches);
        let has_new_vips = std::mem::replace(&mut self.running.watches, watches) != watches || vips.is_some();
        if let Some(vips) = vips {
            self.vips = vips;
        }
        let new = self.update_listening() || from_log || has_new_vips;
        let traffic = self.traffic.is_some();
        let found = *self.names.changes().borrow();
        let is_found = found != self.found;
        self.found = found;
        let named = (from_log || is_found) && self.apply_names();
        let has_faults = !self.running.listen_problems.is_empty() || !self.running.faults.is_empty();
        let open_again = has_faults && self.planning.is_due();
        let (moved, has_new_sources) = if traffic { self.survey_network() } else { (false, false) };
        let handed_over = self.lingering.iter().any(|at| self.forward.has_taken_over(at));
        let has_new_shares = self.update_spread();
        let planned =
            traffic && (has_new_sources || new || has_new_shares || named || open_again || handed_over);
        if planned {
            (self.planning, ()) = aside(|| Throttle::run(|| self.build_plan()));
        }
        let readied = traffic && self.update_readiness(drained.as_ref(), caught_up);
        self.update_members();
        // Done after the listeners, because a new address must not become active before its listeners are open.
        if let Some(handle) = self.node.vips.as_ref().filter(|_| has_new_vips) {
            let vips = self.vips.iter().cloned();
            handle.configure(if watches { vips.map(watching::settings).collect() } else { vips.collect() });
        }
        if evaluated || planned || readied || moved {
            self.publish.send_replace(Arc::new(self.running.clone()));
        }
        if has_new_vips && self.running.cluster.services.len() > TRIM_ABOVE_SERVICES {
            tokio::task::spawn_blocking(cygnet_netlink::process::heap::trim);
        }
    }

    /// Passes the spread addresses to the workers, before the elections install their rules. Returns whether this
    /// node's parts of the limits have changed.
    fn update_spread(&mut self) -> bool {
        let spread = Participation::of(&self.node, &self.running.cluster, &self.node.vip_views());
        let before = std::mem::replace(&mut self.spread, spread);
        // Without a configuration, the listeners of the previous process stay as they are.
        if let Some(traffic) = self.traffic.as_ref().filter(|_| self.running.version > 0)
            && (!self.has_marked_listeners || before.addresses != self.spread.addresses)
        {
            let marked = traffic.workers.set_spread(&Vec::from_iter(self.spread.addresses.iter().copied()));
            self.has_marked_listeners =
                marked.inspect_err(|error| tracing::warn!(%error, "cannot mark the listeners")).is_ok();
        }
        !before.has_limits_of(&self.spread)
    }

    /// Decides whether the node may bind ports. Returns whether that has changed.
    fn update_listening(&mut self) -> bool {
        let Running { watches, listens: listened, .. } = self.running;
        self.running.listens = !watches || (listened && watching::may_get_clients(&self.node.vip_views()));
        self.running.listens != listened
    }

    /// Applies the replicated configuration. Returns the virtual addresses if it is a new one.
    fn apply_configuration(&mut self, replicated: Arc<Replicated>) -> Option<Vec<VipSettings>> {
        let verdict = evaluate(&self.node.config, &replicated, &self.running);
        let version = replicated.version();
        let by = author(&replicated);
        let before = std::mem::replace(&mut self.running.made_from, replicated);
        let configuration = &self.running.made_from.configuration;
        if before.configuration.current() != configuration.current() {
            self.running.digest = configuration.digest();
        }
        match verdict {
            Verdict::Known => None,
            Verdict::Runs(checked) => {
                self.running.problem = None;
                self.record(Severity::Info, "config", format!("configuration v{version} runs"), by);
                Some(self.apply_version(version, *checked))
            }
            Verdict::Refused(problem) => {
                let vips = if self.running.version == 0 { self.resume_last_version() } else { None };
                let known = before.version() == version && self.running.problem.as_ref() == Some(&problem);
                if !known || vips.is_some() {
                    let so = match self.running.version {
                        0 => "nothing is served".to_owned(),
                        old => format!("v{old} goes on"),
                    };
                    let what = format!("configuration v{version} does not run here; {so}");
                    self.record(Severity::Alert, "config", what, problem.clone());
                }
                self.running.problem = Some(problem);
                vips
            }
        }
    }

    /// Activates a version, and returns its virtual addresses.
    fn apply_version(&mut self, version: u64, mut checked: Checked) -> Vec<VipSettings> {
        for problem in guard::own_files(&self.node.config, &checked.cluster) {
            self.record(
                Severity::Warning,
                "config",
                format!("{}: {}", problem.key, problem.what),
                problem.remedy,
            );
        }
        self.node.events.resolve(&LOG_DISARMED);
        for service in guard::disarm(&self.node.config, &mut checked.cluster) {
            let why = "its file could be one of the node's state";
            self.node.events.raise_for(&LOG_DISARMED, &format!("the log of service {service}"), why);
        }
        let seals = |service: &Service| service.tls.is_some();
        let wanted = self.traffic.is_some() && checked.cluster.services.iter().any(seals);
        self.node.log.want_tickets(wanted);
        self.running.version = version;
        self.running.configured = checked.cluster;
        self.apply_names();
        self.warn_of_unused_sections();
        self.warn_of_guards();
        checked.vips
    }

    /// Substitutes the resolved addresses of host names into the configuration. Returns whether that has changed it.
    fn apply_names(&mut self) -> bool {
        let configured = &self.running.configured;
        let cluster = if host_names(configured).is_empty() {
            Arc::clone(configured)
        } else {
            Arc::new(self.names.resolved(configured, &self.running.made_from.names))
        };
        let changed = cluster != self.running.cluster;
        if changed {
            self.running.cluster = cluster;
        }
        changed
    }

    /// After a restart, continues with the version that ran before, if it is still valid.
    fn resume_last_version(&mut self) -> Option<Vec<VipSettings>> {
        let version = last_run::version(&self.node.files)?;
        let old = self.running.made_from.configuration.get(version)?;
        let checked = check(&self.node.config, &old.text).ok()?;
        Some(self.apply_version(version, checked))
    }

    /// These warnings are logged, and no events: a public page shows events, and must not show how to get in.
    fn warn_of_guards(&mut self) {
        let cluster = &self.running.configured;
        self.running.guard_warnings = guard_warnings(cluster).into();
        for warning in self.running.guard_warnings.iter().chain(&ineffective_settings(cluster)) {
            tracing::warn!("{}: {}; {}", warning.key, warning.what, warning.remedy);
        }
    }

    /// Unused sections do no harm, but their author may have expected an effect.
    fn warn_of_unused_sections(&self) {
        for problem in unused_sections(&self.node.config, &self.running.cluster) {
            let what = format!("this node's file, {}: {}", problem.key, problem.what);
            self.record(Severity::Warning, "config", what, problem.remedy);
        }
    }

    /// Returns whether the check of the addresses has another result, and whether the source addresses have changed.
    fn survey_network(&mut self) -> (bool, bool) {
        let (snapshot, known) = (&**self.network_state.snapshot(), self.known_virtual());
        let is_same = Arc::ptr_eq(&self.surveyed.0, &self.running.cluster)
            && (&self.surveyed.1, &self.surveyed.2) == (snapshot, &known);
        let routes = Some(self.network_state.snapshot().routes_since());
        if is_same && (routes == self.surveyed_routes || !self.survey.is_due()) {
            return (false, false);
        }
        self.surveyed_routes = routes;
        self.surveyed = (Arc::clone(&self.running.cluster), snapshot.clone(), known);
        let changes;
        (self.survey, changes) = aside(|| Throttle::run(|| (self.check_addresses(), self.update_sources())));
        changes
    }

    /// Computes the source addresses towards the servers; true if they have changed.
    fn update_sources(&mut self) -> bool {
        let sources = self.compute_sources();
        let all = all_sources(&self.node.config.source, self.network_state.snapshot(), &self.known_virtual());
        let same = std::mem::replace(&mut self.all_sources, all) == self.all_sources;
        if self.sources.as_deref() == Some(&sources) {
            return !same;
        }
        let lost = lost(&self.running.sources, &sources);
        for (service, server, reason) in self.node.events.first_of(lost, "servers have no source address") {
            let what = format!("no connection to {server} can be made: no source address");
            self.record(Severity::Warning, &format!("service {service}"), what, reason);
        }
        self.running.sources = Arc::new(sources);
        self.sources = Some(Arc::clone(&self.running.sources));
        true
    }

    /// Checks the configured addresses against this node's interfaces. Returns whether the result has changed.
    fn check_addresses(&mut self) -> bool {
        let (cluster, snapshot) = (&self.running.cluster, self.network_state.snapshot());
        let known = self.known_virtual();
        let config = &self.node.config;
        let address_check = AddressCheck::new(cluster, snapshot, &known, |vip, address| {
            config.address_interface(&vip.name, address).map(str::to_owned)
        });
        let changed = address_check != *self.running.address_check;
        if changed {
            self.running.address_check = Arc::new(address_check);
        }
        changed
    }

    fn known_virtual(&self) -> BTreeSet<IpAddr> {
        virtual_addresses(&self.running.cluster, &self.node.known_virtual(), self.network_state.snapshot())
    }

    fn compute_sources(&self) -> Sources {
        let cluster = &self.running.cluster;
        let (setting, snapshot) = (&self.node.config.source, self.network_state.snapshot());
        let known = self.known_virtual();
        let servers = cluster.services.iter().flat_map(|service| {
            let all = service.servers.iter().chain(&service.emergency).chain(&service.abuse);
            all.map(move |server| (service, server))
        });
        let sourced = servers.filter_map(|(service, server)| {
            // With kernel forwarding, `source` is the virtual address that servers see, and health checks must not use
            // it.
            let own = service.source.filter(|_| service.data_path() != DataPath::Kernel);
            let own = own.map(|address| Source::Fixed(vec![address]));
            let setting = own.as_ref().unwrap_or(setting);
            let source = match &server.address {
                Endpoint::Inet(address) => {
                    source_towards(address.ip(), setting, snapshot, &known).map(SourceAddress::Fixed)
                }
                Endpoint::Unix(_) => Ok(SourceAddress::Kernel),
                // The status reports the server as an unresolved name.
                Endpoint::Named(_) => return None,
            };
            Some(((service.name.clone(), server.name.clone()), source))
        });
        sourced.collect()
    }

    fn build_plan(&mut self) {
        let Some(Traffic { registry, clients, workers, .. }) = self.traffic.as_deref() else { return };
        self.load_countries(registry);
        registry.use_sources(&self.all_sources);
        let machines =
            drained_machines::drained_servers(&self.running.cluster, &self.running.made_from.machines);
        let Participation { shares, draining, .. } = &self.spread;
        let divided = (!shares.is_empty()).then(|| {
            let share = |vip: &str| shares.get(vip).copied();
            divide_limits(&self.running.cluster, share, |service, server| draining.count(service, server))
        });
        let mut plan = registry.plan(
            divided.as_ref().unwrap_or(&self.running.cluster),
            clients,
            &|service, server| match machines.get(&(service, server)) {
                Some(setting) if setting.moves => Admin::Away,
                Some(_) => Admin::Drain,
                None => self.running.made_from.admin(service, server),
            },
            &|service, server| {
                if let Some(host) = server.address.named() {
                    return Err(format!("{} {NO_ADDRESS}", host.name));
                }
                let sources = self.sources.as_ref();
                let source = sources.and_then(|all| all.get(&(service.name.clone(), server.name.clone())));
                source.cloned().unwrap_or_else(|| Err("the source has not been worked out yet".to_owned()))
            },
        );
        self.lingering = plan.keep_listeners(&workers.plan(), |at| self.forward.has_taken_over(at));
        if !self.running.listens {
            plan.make_passive();
        }
        self.health.configure(&plan, &self.running.cluster, workers.now());
        self.running.generation = plan.generation;
        let plan = Arc::new(plan);
        let failed = workers.apply(&plan).err().unwrap_or_default();
        let before = &self.running.listen_problems;
        let mut problems = withheld_listeners(&plan);
        problems.extend(failed.into_iter().map(|failed| ListenProblem::new(failed, before)));
        let known: HashSet<_> = self.running.faults.iter().collect();
        certificates::reload::record(&self.node.events, plan.faults.iter().filter(|it| !known.contains(it)));
        self.running.faults.clone_from(&plan.faults);
        self.running.faults.sort_by(|one, other| one.service.cmp(&other.service));
        self.report_listeners(problems);
    }

    /// Reads the country database, if access lists need one. `certificates::reload::watch` reads it again when its
    /// file has changed.
    fn load_countries(&self, registry: &Registry) {
        let wanted = self.running.cluster.acls.iter().any(Acl::names_countries);
        let Some(file) = self.node.config.countries.as_ref().filter(|_| wanted) else {
            return registry.use_countries(None);
        };
        if registry.countries().is_none() {
            let countries = Arc::new(Countries::of(file));
            countries::reload(&self.node.events, &countries);
            registry.use_countries(Some(countries));
        }
    }

    fn report_listeners(&mut self, now: Vec<ListenProblem>) {
        let before = std::mem::replace(&mut self.running.listen_problems, now);
        let now = &self.running.listen_problems;
        for problem in added(&before, now) {
            let subject = format!("service {}", problem.service);
            self.record(Severity::Warning, &subject, problem.text.as_str(), "tried again every second");
        }
        for problem in before {
            let fails = now.iter().any(|other| other.address == problem.address);
            if !fails && self.running.wants(&problem.address) {
                let what = format!("the service listens on {} now", problem.address);
                self.record(Severity::Info, &format!("service {}", problem.service), what, "");
            }
        }
    }

    /// Passes changes of the cluster's members to the elections.
    fn update_members(&mut self) {
        let Some(vips) = &self.node.vips else { return };
        // None if this node was removed: it holds no addresses then, and needs no peers.
        let Some(cluster) = membership::neighbours(&self.node.log.status()) else { return };
        if self.neighbours.as_ref() != Some(&cluster) {
            vips.set_cluster(cluster.clone());
            self.neighbours = Some(cluster);
        }
    }

    /// Passes to the elections whether this node is ready and fit. Returns whether the readiness or its reason has changed.
    fn update_readiness(&mut self, drained: Option<&Drained>, caught_up: bool) -> bool {
        let hung = self.watchdog.hung();
        self.running.hangs = hung;
        let drained = drained.map(Drained::reason);
        self.node.set_running_version(self.running.version);
        let view = self.node.view();
        let is_removed = view.is_removed;
        self.running.drained = drained.is_some() && !is_removed;
        let (ready, reason) = if is_removed {
            (false, "this node was removed from the cluster".to_owned())
        } else {
            drained.map_or_else(|| self.running.readiness(hung), |reason| (false, reason))
        };
        let (ready, reason) =
            if ready && !caught_up { (false, CATCHING_UP.to_owned()) } else { (ready, reason) };
        // Until the rules are installed, the kernel would reset the clients of a forwarded service.
        let (ready, reason) = match self.forward.is_starting() {
            true if ready => (false, "waits for the rules in the kernel".to_owned()),
            _ => (ready, reason),
        };
        if let Some(vips) = &self.node.vips {
            let has_rules = self.forward.has_rules(&self.running.cluster);
            vips.set_not_yet(if has_rules { "" } else { "its kernel has no rules for a new service yet" });
            // A node that is still catching up would go on yielding for a while after it has done so.
            vips.set_log_state(fitness::log_state(&view), fitness::handicap(&view).filter(|_| caught_up));
        }
        if (ready, &reason) == (self.running.ready, &self.running.ready_reason) {
            return false;
        }
        if self.running.ready && hung.is_some() {
            let why = "its share of the clients is lost; the other node takes over";
            self.record(Severity::Alert, "node", reason.as_str(), why);
        }
        if let Some(vips) = &self.node.vips {
            // A node that watches is in no election, and the clients of an address here are another program's.
            vips.set_ready(ready || self.running.watches, &reason);
        }
        (self.running.ready, self.running.ready_reason) = (ready, reason);
        true
    }

    fn record(&self, severity: Severity, subject: &str, what: impl Into<String>, why: impl Into<String>) {
        self.node.events.record(severity, subject, what, why);
    }
}

/// Waits until this node's part in the spread addresses is no longer `known`.
async fn spread_changes(node: &NodeContext, cluster: &ClusterConfig, known: &Participation) {
    let differs = |views: &Arc<Vec<VipView>>| Participation::of(node, cluster, views) != *known;
    if let Some(vips) = node.vips.as_ref().filter(|_| !known.addresses.is_empty())
        && vips.views().wait_for(differs).await.is_ok()
    {
        return;
    }
    std::future::pending::<()>().await;
}

fn author(replicated: &Replicated) -> String {
    let current = replicated.configuration.current();
    current.map_or_else(String::new, |version| match version.comment.as_str() {
        "" => format!("applied by {}", version.author),
        comment => format!("applied by {}: {comment}", version.author),
    })
}

//! Maintains the nftables rules: installs them when the plan or the servers' health changes, repairs them when another
//! program changes them, and removes them when no service needs them any more.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_base::events::Severity;
use cygnet_config::model::{DataPath, Endpoint, Transport};
use cygnet_ha::vip::VipView;
use cygnet_netlink::netfilter::conntrack::{Connection, Table};
use cygnet_netlink::netfilter::forward::{self, Change, Counters, Forward, RulesetChanges, Settings};
use cygnet_netlink::netfilter::spread::TUNNEL;
use cygnet_netlink::network::kernel::Kernel;
use cygnet_netlink::network::source::resolve_route;
use cygnet_traffic::outcome::{ClientResult, FailureCause, Outcome};
use cygnet_traffic::plan::{Plan, ServicePlan};
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::bans::KernelBans;
use super::failures::udp::UdpFailures;
use super::refusals::Refusals;
use super::rules::{self, Serving};
use super::state::{Listen, Routing, Shared};
use super::unreplied::Unreplied;
use super::{Handles, SUBJECT, held, journal, samples};
use crate::shared::context::NodeContext;
use crate::shared::running::Running;

/// The interval for changes without a notification: of the servers that get clients, and of sysctls.
const POLL: Duration = Duration::from_millis(200);
/// The interval for routes and counters, and for retries after an error.
const SLOW_POLL: Duration = Duration::from_secs(1);
/// Batches health changes: the update waits while further changes arrive within the first duration, at most for the
/// second. Resets are not delayed, and new clients retransmit after a second.
const HEALTH_DELAY: (Duration, Duration) = (Duration::from_millis(150), Duration::from_millis(600));
/// How long an update waits for the end of a server's resets.
const UNREJECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The same while the installed rules send writers to a former primary.
const URGENT_UNREJECT_TIMEOUT: Duration = Duration::from_millis(20);

/// How long a connection without an entry waits for its copy: the time to notice a split, to reconnect, and to send a
/// full table. A peer that seems complete is no reason for less, because its link may have been dead for seconds.
const COPY_TIMEOUT: Duration = Duration::from_secs(10);

/// Maintains the nftables rules until this future is dropped.
pub(crate) async fn run(handles: Handles) {
    let (mut running, mut health) = (handles.node.running.clone(), handles.health.changes());
    let mut tick = interval(POLL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut slow_tick = handles.node.beat.every(SLOW_POLL);
    // A node without CAP_NET_ADMIN has no rules.
    let mut transactions = RulesetChanges::open().ok();
    let mut ruleset = Ruleset::default();
    let mut is_slow_tick = false;
    loop {
        let start = Instant::now();
        let (current, plan) = (Arc::clone(&running.borrow_and_update()), handles.traffic.workers.plan());
        // The workers get a plan a moment before its configuration is published, which has the access lists.
        if current.generation == plan.generation {
            // One update adopts the former services of a report, and the next one installs their rules.
            let had_report = ruleset.has_report;
            ruleset.update(&handles, &current, &plan).await;
            handles.state.shared.lock().has_peers_former = had_report;
            handles.state.generation.send_replace(plan.generation);
        }
        let generation = plan.generation;
        drop((current, plan));
        // A ruleset that changes all the time, or a flood of samples, must not keep this task busy. The slow tick cannot,
        // so its pause needs no timer.
        let pause =
            if std::mem::take(&mut is_slow_tick) { Duration::ZERO } else { (start.elapsed() * 4).min(POLL) };
        // Without rules, only another node's report of former services can bring work.
        let is_unused = ruleset.has_traces == Some(false) && ruleset.named == generation;
        let transaction = async {
            handles.node.beat.until(handles.node.now() + pause).await;
            transactions.as_mut()?.changed().await.ok()
        };
        tokio::select! {
            new = running.changed() => {
                if new.is_err() {
                    // The reconciler has ended, and the node is about to.
                    return std::future::pending().await;
                }
            }
            _ = health.changed() => {
                // A new plan ends the batch: a command waits for its rules.
                tokio::select! {
                    () = batch(&mut health, ruleset.installed.as_ref(), &handles) => {}
                    _ = running.changed() => {}
                    () = failure(&handles, &ruleset.failures, pause) => {}
                }
            }
            () = failure(&handles, &ruleset.failures, pause) => {}
            () = handles.state.has_new_bans.notified() => {}
            // A saved ruleset can bring the rules of a removed service back.
            Some(()) = transaction => ruleset.has_traces = ruleset.has_traces.filter(|has| *has),
            _ = tick.tick(), if !is_unused => {}
            () = slow_tick.tick(), if is_unused && !handles.node.config.standalone => is_slow_tick = true,
        }
    }
}

/// Waits for news about a server that fails clients, but at least for `pause`.
async fn failure(handles: &Handles, udp: &UdpFailures, pause: Duration) {
    handles.node.beat.until(handles.node.now() + pause).await;
    tokio::select! {
        () = handles.state.has_blacklisted.notified() => {}
        Some(()) = udp.arrived() => {}
    }
}

/// Waits for further changes of health, unless new writers reach a server that is, or may be, the wrong one.
async fn batch(health: &mut watch::Receiver<u64>, installed: Option<&Serving>, handles: &Handles) {
    let (start, workers) = (Instant::now(), &handles.traffic.workers);
    let is_urgent = || {
        let plan = workers.plan();
        rules::forwarded(&plan).any(ServicePlan::is_pending)
            || installed.is_some_and(|it| it.misleads_writers(&plan, workers.now()))
    };
    while !is_urgent()
        && timeout(HEALTH_DELAY.0, health.changed()).await.is_ok()
        && start.elapsed() < HEALTH_DELAY.1
    {}
}

#[derive(Default)]
struct Ruleset {
    forward: Option<(RangeInclusive<u16>, Forward)>,
    /// The servers that the installed rules select; `None`: the rules have to be installed.
    installed: Option<Serving>,
    last_slow_poll: Option<Instant>,
    /// The generation of the plan that `paths` belongs to.
    generation: u64,
    /// The generation of the plan whose names the other tasks have.
    named: u64,
    /// The forwarded addresses of that plan.
    listen: Listen,
    paths: Paths,
    failures: UdpFailures,
    bans: KernelBans,
    refusals: Refusals,
    unreplied: Unreplied,
    /// Whether the host has rules or sysctls from this process or an earlier one; `None`: unknown.
    has_traces: Option<bool>,
    /// The addresses of the proxy, at which an earlier process may have left forwarded connections.
    inherited: Listen,
    /// Whether the former services of another node have been read.
    has_report: bool,
}

/// How this node reaches clients and servers.
#[derive(Debug, Default, PartialEq, Eq)]
struct Paths {
    interfaces: BTreeSet<String>,
    /// The addresses of servers that belong to this node.
    local: BTreeSet<IpAddr>,
    lacks_route: bool,
}

impl Ruleset {
    async fn update(&mut self, handles: &Handles, running: &Running, plan: &Plan) {
        let Handles { node, state, .. } = handles;
        if running.version == 0 || plan.generation == 0 {
            // There is no configuration yet.
            return;
        }
        if std::mem::replace(&mut self.named, plan.generation) != plan.generation {
            state.services.send_if_modified(|services| services.follow_names(&plan.services));
            self.listen = rules::listen(rules::forwarded(plan));
        }
        let is_first_report = !self.has_report && has_peer_report(node);
        self.has_report |= is_first_report;
        let is_slow_poll =
            is_first_report || self.last_slow_poll.is_none_or(|last| last.elapsed() >= SLOW_POLL);
        let has_traces = || forward::has_traces(Some(&journal(&node.config.state_dir)));
        if self.has_traces.is_none() && *self.has_traces.insert(has_traces()) && self.last_slow_poll.is_none()
        {
            let proxied =
                plan.services.iter().filter(|service| service.settings.data_path() == DataPath::Proxy);
            self.inherited = rules::listen(proxied.map(AsRef::as_ref));
        }
        if is_slow_poll {
            self.last_slow_poll = Some(Instant::now());
            self.adopt_former_services(handles);
        }
        let listen = self.listen.clone();
        if listen.is_empty() {
            // `block_in_place` costs a thread, which a node without rules need not have.
            match self.has_traces {
                Some(true) if is_slow_poll || self.installed.is_some() => {
                    self.paths.interfaces.extend(node.vip_views().iter().flat_map(VipView::all_interfaces));
                    block_in_place(|| self.bans.update(handles, plan, &self.paths.interfaces, true));
                    block_in_place(|| self.wind_down(handles));
                }
                Some(true) => self.forward.iter_mut().for_each(|(_, it)| _ = block_in_place(|| it.repair())),
                _ => self.publish(handles, listen),
            }
            return;
        }
        self.has_traces = Some(true);
        // A new plan may need other interfaces at once.
        if std::mem::replace(&mut self.generation, plan.generation) != plan.generation || is_slow_poll {
            let paths = Paths::find(node, plan).await;
            if paths != self.paths {
                (self.paths, self.installed) = (paths, None);
            }
        }
        block_in_place(|| self.failures.read(handles, plan, &listen));
        let serving = self.serving(handles, plan).await;
        let failed = state.shared.lock().problem.is_some();
        if self.installed.as_ref() != Some(&serving) && (!failed || is_slow_poll) {
            let result = block_in_place(|| self.install(handles, plan, running, &serving));
            self.installed = result.is_ok().then_some(serving);
            report(handles, result.err());
        } else if !failed {
            block_in_place(|| self.repair(handles, plan));
        }
        // After a reload of the firewall, a long list of bans must not delay the rules that serve all other clients.
        block_in_place(|| self.bans.update(handles, plan, &self.paths.interfaces, is_slow_poll));
        block_in_place(|| self.failures.end_flows(handles, plan, &listen, self.installed.as_ref()));
        if is_slow_poll {
            block_in_place(|| self.read_counters(handles, plan));
        }
        let mut shared = state.shared.lock();
        shared.forwarded_since.retain(|at, _| self.installed.is_some() && listen.contains_key(at));
        for at in listen.keys().filter(|_| self.installed.is_some()) {
            shared.forwarded_since.entry(*at).or_insert_with(Instant::now);
        }
        drop(shared);
        self.publish(handles, listen);
    }

    /// The servers that get new clients. One that returns must first leave the rules that reset its connections, which
    /// another task maintains.
    async fn serving(&mut self, Handles { traffic, state, .. }: &Handles, plan: &Plan) -> Serving {
        let serving = rules::serving_now(plan, traffic.workers.now());
        let mut rejected = state.rejected.subscribe();
        if self.installed.as_ref() == Some(&serving) || !serving.has_rejected(plan, &rejected.borrow()) {
            return serving;
        }
        state.rejected_is_stale.notify_one();
        let is_urgent =
            self.installed.as_ref().is_some_and(|it| it.misleads_writers(plan, traffic.workers.now()));
        let limit = if is_urgent { URGENT_UNREJECT_TIMEOUT } else { UNREJECT_TIMEOUT };
        let _ = timeout(limit, rejected.wait_for(|it| !serving.has_rejected(plan, it))).await;
        let mut serving = rules::serving_now(plan, traffic.workers.now());
        serving.hold_back_rejected_writers(plan, &rejected.borrow());
        serving
    }

    /// Adopts the former kernel services that other nodes report.
    fn adopt_former_services(&mut self, Handles { node, state, .. }: &Handles) {
        let reported = node.peer_reports().into_iter().flat_map(|peer| peer.report.former_services);
        let transport = |is_udp| rules::transport(if is_udp { Transport::Udp } else { Transport::Tcp });
        let former: Listen = reported.map(|it| ((transport(it.is_udp), it.range()), it.name)).collect();
        let services = state.services();
        let new: Listen = former.clone().into_iter().filter(|(at, _)| !services.covers(at)).collect();
        if !new.is_empty() {
            self.has_traces = Some(true);
            self.inherited.extend(new);
        }
        state.shared.lock().peers_former = former;
    }

    /// Passes all addresses to the other tasks in one step. The other nodes would take a part of the connections for all,
    /// and delete the rest.
    fn publish(&mut self, Handles { state, .. }: &Handles, listen: Listen) {
        if !(listen.is_empty() && self.inherited.is_empty()) && state.services.borrow().is_empty() {
            // Before the node becomes ready. The connection sync corrects it.
            state.set_lacks_connections(true);
        }
        state.services.send_if_modified(|services| {
            let inherits = !self.inherited.is_empty();
            services.former.append(&mut self.inherited);
            services.update(listen) || inherits
        });
    }

    /// Takes the connection to the kernel, or opens one.
    fn open(&mut self, node: &NodeContext) -> io::Result<(RangeInclusive<u16>, Forward)> {
        let udp_ports = udp_ports(node);
        match self.forward.take().filter(|(before, _)| *before == udp_ports) {
            Some(open) => Ok(open),
            None => {
                let journal = Some(journal(&node.config.state_dir));
                Ok((udp_ports.clone(), Forward::open(Settings { udp_ports, journal })?))
            }
        }
    }

    fn install(
        &mut self,
        handles: &Handles,
        plan: &Plan,
        running: &Running,
        serving: &Serving,
    ) -> io::Result<()> {
        let node = &handles.node;
        let ((ports, mut forward), Paths { interfaces, local, .. }) = (self.open(node)?, &self.paths);
        update_addresses(&mut forward, handles);
        forward.set_sampling(self.failures.sampling(plan));
        forward.exempt(rules::proxied(plan, &running.cluster));
        // Enable forwarding first, so that the host forwards as soon as the rules translate anything.
        let mut changes = forward.enable_forwarding(&Vec::from_iter(interfaces.iter().cloned()))?;
        forward.install(&rules::rules(plan, &running.cluster, serving, interfaces, local))?;
        changes.extend(forward.take_changes());
        report_changes(node, changes, "the kernel forwards services");
        self.forward = Some((ports, forward));
        Ok(())
    }

    fn repair(&mut self, handles: &Handles, plan: &Plan) {
        let Some((_, forward)) = &mut self.forward else { return };
        update_addresses(forward, handles);
        forward.set_sampling(self.failures.sampling(plan));
        match forward.repair() {
            Ok(false) => {}
            Ok(true) => {
                let why = "another program had changed them, such as a firewall that was reloaded (docs/services/forward.md)";
                handles.node.events.record(
                    Severity::Warning,
                    SUBJECT,
                    "the rules in the kernel were restored",
                    why,
                );
            }
            Err(error) => {
                self.installed = None;
                report(handles, Some(error));
            }
        }
        report_changes(&handles.node, forward.take_changes(), "the kernel forwards services");
    }

    fn read_counters(&mut self, handles: &Handles, plan: &Plan) {
        let (Some((_, forward)), Some(installed)) = (&mut self.forward, &self.installed) else { return };
        // `dropped` reads the kernel too, so it must not come between the counters and those of the tables.
        let (Ok(dropped), Ok(counters)) = (forward.dropped(), forward.counters()) else { return };
        let mut counters: BTreeMap<String, Counters> = installed.names().cloned().zip(counters).collect();
        let ban_hits = self.bans.add_refused(&mut counters);
        handles.state.shared.lock().ban_hits += ban_hits;
        for (name, counted) in &counters {
            if let Some(refused) = self.refusals.update(name, counted.refused, Instant::now()) {
                let what = format!("the kernel has refused clients ({refused} packets)");
                let why = "a ban, `clients` or `client_rate` does not admit them, or no server can serve";
                handles.node.events.record(Severity::Info, &format!("service {name}"), what, why);
            }
        }
        self.refusals.keep(|name| counters.contains_key(name));
        sample_unreplied(&mut self.unreplied, handles, plan, &counters);
        let translated = || rules::forwarded(plan).filter(|service| !service.settings.direct_return);
        let is_remote =
            |address: &Endpoint| address.inet().is_some_and(|at| !self.paths.local.contains(&at.ip()));
        let routed =
            translated().filter(|service| service.servers.iter().any(|server| is_remote(&server.address)));
        let mut shared = handles.state.shared.lock();
        shared.routing = Routing {
            interfaces: self.paths.interfaces.clone(),
            addresses: rules::listen(routed).keys().map(|(_, at)| at.ip()).collect(),
            lacks_route: self.paths.lacks_route,
            generation: forward.foreign_generation(),
            begun: translated().filter_map(|service| counters.get(&*service.name)).map(|it| it.begun).sum(),
            dropped,
        };
        shared.counters = counters;
        shared.tables = installed.names().cloned().zip(forward.table_counters()).collect();
    }

    /// Removes the rules as soon as no connection needs them.
    fn wind_down(&mut self, handles: &Handles) {
        let Handles { node, state, .. } = handles;
        // New clients are no longer translated; open connections continue.
        self.installed = None;
        self.failures = UdpFailures::default();
        state.shared.lock().forwarded_since.clear();
        self.publish(handles, Listen::new());
        let interfaces = Vec::from_iter(self.paths.interfaces.iter().cloned());
        let installed = self.open(node).and_then(|open| {
            let (_, forward) = self.forward.insert(open);
            update_addresses(forward, handles);
            forward.set_sampling(None);
            forward.install(&[])?;
            forward.enable_forwarding(&interfaces)
        });
        match installed {
            Ok(changes) => {
                report_changes(node, changes, "the kernel still forwards connections of a former service");
            }
            Err(error) => tracing::warn!(%error, "cannot remove the rules for new connections"),
        }
        let services = state.services();
        let left = Table::open().and_then(|table| table.list(|open| services.of(open).is_some()));
        let is_needed =
            left.is_ok_and(|left| !left.is_empty()) || !state.shared.lock().peers_former.is_empty();
        if self.forward.is_some() && is_needed {
            return;
        }
        match forward::remove(Some(&journal(&node.config.state_dir))) {
            Ok(removed) => report_changes(node, removed.settings, "the kernel forwards no service any more"),
            Err(error) => tracing::warn!(%error, "cannot remove the rules that no service needs"),
        }
        (self.forward, self.has_traces) = (None, Some(false));
        *state.shared.lock() = Shared::default();
        state.forget_unused(&services.former, &[]);
    }
}

impl Paths {
    async fn find(node: &NodeContext, plan: &Plan) -> Self {
        let servers = rules::forwarded(plan).flat_map(|service| &service.servers);
        let addresses: BTreeSet<_> = servers.filter_map(|server| Some(server.address.inet()?.ip())).collect();
        let (mut paths, mut indices) = (Self::default(), BTreeSet::new());
        for address in addresses {
            match resolve_route(address) {
                Ok(route) if route.is_local() => _ = paths.local.insert(address),
                Ok(route) => _ = indices.insert(route.interface),
                Err(_) => paths.lacks_route = true,
            }
        }
        let links = match Kernel::connect() {
            Ok(kernel) => kernel.interfaces().await.map(|found| found.links).unwrap_or_default(),
            Err(_) => Vec::new(),
        };
        // With `routed`, other nodes pass the packets of clients and servers on through the tunnel.
        let used = links.into_iter().filter(|link| indices.contains(&link.index) || link.name == TUNNEL);
        paths.interfaces.extend(used.map(|link| link.name));
        paths.interfaces.extend(node.vip_views().iter().flat_map(VipView::all_interfaces));
        paths
    }
}

/// Whether another node that carries traffic is connected, and has sent a report.
fn has_peer_report(node: &NodeContext) -> bool {
    node.view().balancers().any(|peer| peer.report().is_some())
}

/// Passes the held addresses, the wait for copies and the former services to the rules.
fn update_addresses(forward: &mut Forward, Handles { node, state, .. }: &Handles) {
    forward.set_held(held(node));
    forward.set_copy_timeout(if traffic_nodes(node).1 > 1 { COPY_TIMEOUT } else { Duration::ZERO });
    let former = state.services.borrow().former.clone();
    // The source of a former service is not known any more, so all virtual addresses of its family count.
    let is_used = |address: &IpAddr| former.keys().any(|(_, at)| at.ip().is_ipv4() == address.is_ipv4());
    let addresses =
        node.vip_views().iter().flat_map(|view| &view.addresses).copied().filter(is_used).collect();
    forward.set_former(former.into_keys(), addresses);
}

fn report_changes(node: &NodeContext, changes: Vec<Change>, why: &str) {
    for Change { setting, from, to } in changes {
        let what = format!("{setting} is {to} now, not {from}");
        node.events.record(Severity::Info, SUBJECT, what, format!("{why} (docs/services/forward.md)"));
    }
}

/// Counts the clients whose servers do not reply as failing.
fn sample_unreplied(
    unreplied: &mut Unreplied,
    handles: &Handles,
    plan: &Plan,
    counters: &BTreeMap<String, Counters>,
) {
    let established = handles.state.shared.lock().begun.clone();
    // Some datagrams need no response, and with direct return none passes this node.
    let has_replies =
        |it: &&ServicePlan| it.settings.transport == Transport::Tcp && !it.settings.direct_return;
    for service in rules::forwarded(plan).filter(has_replies) {
        let Some(counted) = counters.get(&*service.name) else { continue };
        let established = established.iter().filter(|((name, _), _)| **name == *service.name);
        let counts = (counted.begun, established.map(|(_, count)| count).sum());
        for connection in unreplied.update(&service.name, counts, || list_unreplied(handles, service)) {
            samples::add(service, &connection, ClientResult::Failed(FailureCause::Outcome(Outcome::Connect)));
        }
    }
    unreplied.keep(|name| counters.contains_key(name));
}

/// The connections of a service that wait for their server. Those of an address that has moved away do not count, because
/// their responses go to the new holder. Nor do those to data ports, which anyone can try while they are closed.
fn list_unreplied(Handles { node, state, .. }: &Handles, service: &ServicePlan) -> Vec<Connection> {
    let (services, held) = (state.services(), held(node));
    let matches = |it: &Connection| {
        held.contains(&it.service.ip())
            && services.of(it).is_some_and(|name| **name == *service.name)
            && !service.settings.has_data_port(it.service.port())
    };
    Table::open().and_then(|table| table.unreplied(matches)).unwrap_or_default()
}

/// Records why the rules cannot be installed, and when they can again.
fn report(Handles { node, state, .. }: &Handles, error: Option<io::Error>) {
    let problem = error.map(|error| error.to_string());
    let before = std::mem::replace(&mut state.shared.lock().problem, problem.clone());
    match problem {
        Some(problem) if before.as_ref() != Some(&problem) => {
            let what = "the kernel does not forward the services that it should";
            node.events.record(
                Severity::Alert,
                SUBJECT,
                what,
                format!("{problem}; tried again every second"),
            );
        }
        None if before.is_some() => {
            node.events.record(Severity::Info, SUBJECT, "the kernel forwards services again", "");
        }
        _ => {}
    }
}

/// This node's position among the nodes that carry traffic, and their number.
pub(super) fn traffic_nodes(node: &NodeContext) -> (usize, usize) {
    let members = node.log.status().members;
    let nodes = members.iter().filter(|member| !member.witness);
    (nodes.clone().filter(|member| member.name < node.config.name).count(), nodes.count())
}

/// The source ports of this node's UDP flows.
pub(super) fn udp_ports(node: &NodeContext) -> RangeInclusive<u16> {
    let (position, nodes) = traffic_nodes(node);
    rules::udp_ports(position, nodes)
}

//! Collects the results of this node's checks into its record of fitness ([`cygnet_ha::vip::ranking::fitness`]), and passes
//! that to the elections. A single node does so too, because a router outside of the cluster may stand by.

mod confirmations;
mod programs;
pub(crate) mod resources;
mod scope;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_ha::vip::ranking::fitness::{Check, CheckResult, CheckState, Elsewhere, Subject};
use cygnet_traffic::health::Health;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Servers;
use crate::base::costly::aside_if;
use crate::base::task;
use crate::features::cluster::fitness::unknown_services;
use crate::features::health::connect_test;
use crate::shared::peer::Peers;
use crate::shared::peer::comparison::{self, TestKind};
use crate::shared::running::Running;
use crate::shared::view::{ClusterView, Peer};
use confirmations::Confirmations;
use programs::Programs;
use resources::Resources;
use scope::Scope;

/// Delay after a change of health, so that servers that go down together are handled together.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// With many services, that delay is this many times the duration of the last pass.
const DELAY_FACTOR: u32 = 10;
/// How often a node that has just started looks whether it has all its first results.
const START_INTERVAL: Duration = Duration::from_millis(100);

/// Whether each check has had a result since the start or `node ready`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The node may be worked on, so no result counts afterwards.
    Drained,
    Awaiting,
    Complete,
}

/// The checks that only the record needs.
struct Collector {
    servers: Arc<Servers>,
    stage: Stage,
    confirmations: Confirmations,
    resources: Resources,
}

/// Runs until it is dropped.
pub(crate) async fn report(servers: Arc<Servers>, peers: Arc<Peers>) {
    let mut tick = servers.node.beat.every(connect_test::INTERVAL);
    let mut health = servers.health.changes();
    let mut running = servers.node.running.clone();
    let mut closed = servers.probes.changes();
    let mut paths = servers.probes.awaited();
    let mut tests = servers.verdicts.results();
    let mut rules = servers.forward.changes();
    let mut connections = servers.forward.lacks_connections.subscribe();
    // An upgrade passes all results on, but those of the site tests may be old.
    let is_complete = servers.node.is_upgrade() && !servers.verdicts.is_awaited();
    let mut collector = Collector {
        servers: Arc::clone(&servers),
        stage: if is_complete { Stage::Complete } else { Stage::Awaiting },
        confirmations: Confirmations::default(),
        resources: Resources::default(),
    };
    let mut programs = Programs::default();
    let mut scope = Scope::default();
    let mut requests = JoinSet::new();
    let mut delay = BATCH_DELAY;
    loop {
        let is_hurried = collector.stage == Stage::Awaiting && running.borrow().version > 0;
        tokio::select! {
            () = tick.tick() => collector.resources.test(&servers),
            () = sleep(delay.max(START_INTERVAL)), if is_hurried => {}
            // A new configuration must not wait: the kernel may lack its rules.
            Ok(()) = health.changed() => drop(timeout(delay, running.changed()).await),
            Ok(()) = running.changed() => {}
            Ok(()) = closed.changed() => {}
            Ok(()) = paths.changed() => {}
            Ok(()) = tests.changed() => {}
            Ok(()) = rules.changed() => {}
            Ok(()) = connections.changed() => {}
            () = programs.receive() => {}
            () = collector.resources.receive(&servers.shortages) => {}
            Some(Ok(results)) = requests.join_next() => {
                // A server that a peer has reached may have just returned.
                let (health, confirmed) = (servers.health.clone(), collector.confirmations.record(results));
                task::spawn(async move { connect_test::unreachable(&health, confirmed).await });
            }
        }
        let running = Arc::clone(&running.borrow_and_update());
        let began = Instant::now();
        let mut fitness = aside_if(running.size().is_large(), || {
            scope.assign(&running.cluster, &collector.results(&running))
        });
        delay = (began.elapsed() * DELAY_FACTOR).clamp(BATCH_DELAY, connect_test::INTERVAL);
        fitness.backlogs = running.backlogs.clone();
        fitness.passed_by = programs.update(&fitness.all, &peers);
        if let Some(vips) = &servers.node.vips {
            vips.set_fitness(fitness);
        }
        if let Some(services) = collector.confirmations.take_due(servers.node.now()) {
            requests.spawn(repeat_elsewhere(peers.clone(), services));
        }
    }
}

impl Collector {
    /// The checks that have not passed, in the order in which `cygnet why` would name them.
    fn results(&mut self, running: &Running) -> Vec<CheckResult> {
        if running.drained {
            self.stage = Stage::Drained;
        } else if self.stage == Stage::Drained {
            self.servers.health.await_new_results();
            self.servers.probes.await_new_results();
            self.resources.expire();
            self.stage = Stage::Awaiting;
        }
        // Read before the failures, which then include every result that is no longer awaited.
        let view = self.servers.node.view();
        let awaited =
            if self.stage == Stage::Awaiting { self.servers.health.awaited() } else { BTreeSet::new() };
        let mut first_results = self.first_results(running, &awaited);
        let mut pending = self.pending(running);
        let mut results = Vec::from_iter(running.backlogs.result());
        results.extend(self.failures(running, &view));
        results.extend(self.lost_elsewhere(&awaited, &view));

        if self.stage == Stage::Awaiting {
            let is_unrepeated = self.confirmations.states().any(|(_, state)| state == CheckState::Pending);
            first_results = first_results.or(is_unrepeated.then_some(Check::Servers));
            if first_results.is_none() {
                self.stage = Stage::Complete;
            }
        }
        pending.extend(first_results.map(|check| CheckResult::pending(Subject::Node, check)));
        results.append(&mut pending);
        results
    }

    /// A check that has had no result since the start or `node ready`. `awaited`: the services without one for their servers.
    fn first_results(&mut self, running: &Running, awaited: &BTreeSet<String>) -> Option<Check> {
        let servers = &self.servers;
        match self.stage {
            Stage::Drained => return Some(Check::Servers),
            Stage::Complete => return None,
            Stage::Awaiting => {}
        }
        if running.version == 0 || !awaited.is_empty() {
            // The check of the ports needs to know which checks of servers could not run.
            self.resources.expire();
            let has_program = awaited.iter().any(|it| matches!(Subject::listed_as(it), Subject::Address(_)));
            return Some(if has_program { Check::Program } else { Check::Servers });
        }
        if !self.resources.has_result() {
            self.resources.test(servers);
        }
        let awaits_files = servers.traffic.as_ref().is_some_and(|it| it.workers.plan().roots.is_awaited());
        let others = [
            (Check::SiteTest, servers.verdicts.is_awaited()),
            (Check::Certificate, servers.expiry.flaws.report(running.version).is_none()),
            (Check::Files, awaits_files),
            (Check::Listener, servers.forward.is_starting()),
        ];
        let missing = others.into_iter().find_map(|(check, is_missing)| is_missing.then_some(check));
        missing.or_else(|| self.resources.awaited(&servers.shortages))
    }

    /// The checks whose features know themselves that they have yet to pass.
    fn pending(&self, running: &Running) -> Vec<CheckResult> {
        let paths = match &*self.servers.probes.awaited().borrow() {
            Some(vips) => vips.iter().cloned().map(Subject::Address).collect(),
            None => vec![Subject::Node],
        };
        let mut pending: Vec<_> = paths.into_iter().map(|it| CheckResult::pending(it, Check::Path)).collect();
        if !self.servers.forward.has_rules(&running.cluster) {
            pending.push(CheckResult::pending(Subject::Node, Check::Rules));
        }
        if *self.servers.forward.lacks_connections.borrow() {
            pending.push(CheckResult::pending(Subject::Node, Check::Connections));
        }
        pending
    }

    fn failures(&mut self, running: &Running, view: &ClusterView) -> Vec<CheckResult> {
        if running.cluster.vips.is_empty() {
            self.confirmations.update(&[]);
            return Vec::new();
        }
        let servers = &self.servers;
        // Otherwise all losses count: a node that is cut off has to decide alone.
        let can_confirm = view.balancers().any(|peer| !peer.is_overdue());
        let (mut results, mut tested) = (Vec::new(), Vec::new());
        for (entry, inability) in servers.inabilities_with(running, running.stalls) {
            match inability.why.check {
                _ if !inability.is_here => {}
                Check::Servers if can_confirm && servers.health.fails_connect_tests(&entry) => {
                    tested.push(entry);
                }
                // It follows below, whatever else is wrong with the site.
                Check::SiteTest => {}
                // The probes have compared it.
                Check::Path => results.push(result(&entry, Check::Path, CheckState::FailsHere)),
                check => results.push(result(&entry, check, CheckState::Fails)),
            }
        }
        self.confirmations.update(&tested);
        // Among thousands of sites, some loss is always new. That must not keep a node waiting for ever.
        let repeated = self.confirmations.states().filter(|(_, state)| *state != CheckState::Pending);
        results.extend(repeated.map(|(service, state)| result(service, Check::Servers, state)));
        let unknown = unknown_services(view, &running.cluster);
        results.extend(unknown.map(|entry| result(entry, Check::Configuration, CheckState::Fails)));
        // A sole node has none to compare with, and may preempt other routers.
        if view.balancers().next().is_some() {
            results.extend(site_tests(servers, running));
            results.extend(servers.expiry.flaws.results(view));
        }
        results
    }

    /// A node without a result for a service must not seem better than one that cannot serve it.
    fn lost_elsewhere(&self, awaited: &BTreeSet<String>, view: &ClusterView) -> Vec<CheckResult> {
        let reports = view.balancers().filter_map(Peer::report).flat_map(|report| &report.unable);
        let lost = reports.flat_map(|unable| &unable.services);
        let unknown =
            lost.filter(|(entry, _)| awaited.contains(*entry) || self.servers.verdicts.awaits(entry));
        unknown.map(|(entry, why)| result(entry, why.check, CheckState::Fails)).collect()
    }
}

fn result(entry: &str, check: Check, state: CheckState) -> CheckResult {
    CheckResult { subject: Subject::listed_as(entry), check, state }
}

/// Nobody waits for the test of a site that is not meant to serve.
fn site_tests(servers: &Servers, running: &Running) -> Vec<CheckResult> {
    let tests = servers.verdicts.results().borrow().clone();
    let Some(plan) = servers.traffic.as_ref().filter(|_| !tests.is_empty()).map(|it| it.workers.plan())
    else {
        return Vec::new();
    };
    let idle = running.cluster.idle_services();
    let is_drained = |site: &str| {
        let all = plan.service(site).map(|it| it.regular()).unwrap_or_default();
        !all.is_empty()
            && all.iter().all(|it| servers.health.decision(site, &it.name).health == Health::Drained)
    };
    let expected = tests.iter().filter(|(site, test)| {
        !matches!(test.state, CheckState::Pending | CheckState::Untestable)
            || !(idle.contains_key(site.as_str()) || is_drained(site))
    });
    expected.map(|(site, test)| result(site, Check::SiteTest, test.state)).collect()
}

/// Has the peers run the connect tests of these services.
async fn repeat_elsewhere(peers: Arc<Peers>, services: Vec<String>) -> Vec<(String, Elsewhere)> {
    let responses =
        comparison::compare(&peers, TestKind::Connect, services.clone(), connect_test::INTERVAL).await;
    let result = |service: String| {
        let elsewhere = Elsewhere::of(responses.iter().map(|response| response.passed.contains(&service)));
        (service, elsewhere)
    };
    services.into_iter().map(result).collect()
}

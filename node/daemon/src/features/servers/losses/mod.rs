//! Passes the services that this node cannot serve to the ranking. A single node does so too, because a router outside of the
//! cluster may stand by.

mod confirmations;
mod programs;
mod scope;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_ha::vip::ranking::LostServices;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::Servers;
use crate::base::costly::aside;
use crate::base::task;
use crate::features::cluster::fitness::unknown_services;
use crate::features::health::connect_test;
use crate::shared::ability;
use crate::shared::peer::Peers;
use crate::shared::peer::comparison::{self, TestKind};
use crate::shared::running::Running;
use crate::shared::view::{ClusterView, Peer};
use crate::types::obstacle::Obstacle;
use confirmations::Confirmations;
use programs::Programs;
use scope::Scope;

/// Delay after a change of health, so that servers that go down together are handled together.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// With many services, that delay is this many times the duration of the last pass.
const DELAY_FACTOR: u32 = 10;
/// How often a node that has just started looks whether it has all its first results.
const START_INTERVAL: Duration = Duration::from_millis(100);

/// Runs until it is dropped.
pub(crate) async fn report(servers: Arc<Servers>, peers: Arc<Peers>) {
    let mut tick = interval(connect_test::INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut health = servers.health.changes();
    let mut running = servers.node.running.clone();
    let mut closed = servers.probes.changes();
    let mut tests = servers.verdicts.changes();
    let mut confirmations = Confirmations::default();
    let mut programs = Programs::default();
    let mut scope = Scope::default();
    let mut requests = JoinSet::new();
    let mut delay = BATCH_DELAY;
    // An upgrade passes all results on, but those of the site tests may be old.
    let mut is_incomplete = !servers.node.is_upgrade() || servers.verdicts.is_awaited();
    loop {
        let has_config = running.borrow().version > 0;
        tokio::select! {
            _ = tick.tick() => {}
            () = sleep(delay.max(START_INTERVAL)), if is_incomplete && has_config => {}
            Ok(()) = health.changed() => sleep(delay).await,
            Ok(()) = running.changed() => {}
            Ok(()) = closed.changed() => {}
            Ok(()) = tests.changed() => {}
            () = programs.receive() => {}
            Some(Ok(results)) = requests.join_next() => {
                // A server that a peer has reached may have just returned.
                let (health, confirmed) = (servers.health.clone(), confirmations.record(results));
                task::spawn(async move { connect_test::unreachable(&health, confirmed).await });
            }
        }
        let running = Arc::clone(&running.borrow_and_update());
        let began = Instant::now();
        let lost = aside(|| {
            // Read before the losses, which then include every result that is no longer awaited.
            let awaited = if is_incomplete { servers.health.awaited() } else { BTreeSet::new() };
            let awaits_more = is_incomplete && awaits_files_or_probes(&servers, &running);
            let is_awaited = |service: &str| awaited.contains(service) || servers.verdicts.awaits(service);
            let unknown = lost_elsewhere(is_awaited, &servers.node.view());
            let mut all = lost_services(&servers, &running, &mut confirmations);
            is_incomplete &= !awaited.is_empty() || awaits_more || confirmations.is_pending();
            all.extend(unknown);
            if all.is_empty() { LostServices::default() } else { scope.assign(&running.cluster, all) }
        });
        delay = (began.elapsed() * DELAY_FACTOR).clamp(BATCH_DELAY, connect_test::INTERVAL);
        let passed_by = programs.update(&lost.all, &peers);
        if let Some(vips) = &servers.node.vips {
            let defers_preemption =
                is_incomplete || confirmations.may_be_worse_here() || servers.verdicts.may_be_worse_here();
            vips.set_lost_services(LostServices { defers_preemption, passed_by, ..lost });
        }
        if let Some(services) = confirmations.take_due(servers.node.now()) {
            requests.spawn(compare(peers.clone(), services));
        }
    }
}

fn awaits_files_or_probes(servers: &Servers, running: &Running) -> bool {
    running.version == 0
        || servers.verdicts.is_awaited()
        || servers.expiry.flaws.report(running.version).is_none()
        || servers.traffic.as_ref().is_some_and(|traffic| traffic.workers.plan().roots.is_awaited())
        || servers.probes.report().is_some_and(|report| report.is_testing)
}

/// A node without a result for a service must not seem better than one that cannot serve it.
fn lost_elsewhere(is_awaited: impl Fn(&str) -> bool, view: &ClusterView) -> BTreeSet<String> {
    let reports = view.balancers().filter_map(Peer::report).flat_map(|report| &report.unable);
    let lost = reports.flat_map(|unable| unable.services.keys());
    lost.filter(|service| is_awaited(service)).cloned().collect()
}

fn lost_services(
    servers: &Servers,
    running: &Running,
    confirmations: &mut Confirmations,
) -> BTreeSet<String> {
    if running.cluster.vips.is_empty() {
        confirmations.update(&[]);
        return BTreeSet::new();
    }
    let (inabilities, view) = (servers.inabilities_with(running, running.stalls), servers.node.view());
    let can_confirm = can_confirm(&view);
    let (tested, certain): (Vec<_>, Vec<_>) = ability::lost(&inabilities).into_iter().partition(|service| {
        can_confirm
            && inabilities[service].why == Obstacle::NoServer
            && servers.health.fails_connect_tests(service)
    });
    confirmations.update(&tested);
    let mut lost = BTreeSet::from_iter(certain);
    lost.extend(confirmations.confirmed().cloned());
    lost.extend(servers.verdicts.local_failures());
    lost.extend(unknown_services(&view, &running.cluster).cloned());
    lost.extend(servers.expiry.flaws.better_elsewhere(&view));
    lost
}

/// Otherwise all losses count: a node that is cut off has to decide alone.
fn can_confirm(view: &ClusterView) -> bool {
    view.balancers().any(|peer| !peer.is_overdue())
}

/// Returns each service with whether a peer reaches it; nothing if no peer responds.
async fn compare(peers: Arc<Peers>, services: Vec<String>) -> Vec<(String, bool)> {
    let responses =
        comparison::compare(&peers, TestKind::Connect, services.clone(), connect_test::INTERVAL).await;
    let result = |service: String| {
        let is_reached = responses.iter().map(|response| response.passed.contains(&service)).max()?;
        Some((service, is_reached))
    };
    services.into_iter().filter_map(result).collect()
}

//! Passes the services that this node cannot serve to the ranking. A single node does so too, because a router outside of the
//! cluster may stand by.

mod confirmations;
mod scope;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_ha::vip::ranking::LostServices;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::Servers;
use crate::base::costly::aside;
use crate::features::cluster::fitness::unknown_services;
use crate::features::health::connect_test;
use crate::shared::ability;
use crate::shared::peer::Peers;
use crate::shared::peer::message::{PeerRequest, PeerResponse, RANKING_LEVEL};
use crate::shared::running::Running;
use crate::shared::view::{ClusterView, Peer};
use crate::types::obstacle::Obstacle;
use confirmations::Confirmations;
use scope::Scope;

/// Delay after a change of health, so that servers that go down together are handled together.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// With many services, that delay is this many times the duration of the last pass.
const DELAY_FACTOR: u32 = 10;

/// Runs until it is dropped.
pub(crate) async fn report(servers: Arc<Servers>, peers: Arc<Peers>) {
    let mut tick = interval(connect_test::INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut health, mut running) = (servers.health.changes(), servers.node.running.clone());
    let mut closed = servers.probes.changes();
    let (mut confirmations, mut scope) = (Confirmations::default(), Scope::default());
    let (mut requests, mut delay) = (JoinSet::new(), BATCH_DELAY);
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            Ok(()) = health.changed() => sleep(delay).await,
            Ok(()) = running.changed() => {}
            Ok(()) = closed.changed() => {}
            Some(Ok(results)) = requests.join_next() => {
                // A server that a peer has reached may have just returned.
                let (health, confirmed) = (servers.health.clone(), confirmations.record(results));
                tokio::spawn(async move { connect_test::unreachable(&health, confirmed).await });
            }
        }
        let (running, began) = (Arc::clone(&running.borrow_and_update()), Instant::now());
        let lost = aside(|| match lost_services(&servers, &running, &mut confirmations) {
            all if all.is_empty() => LostServices::default(),
            all => scope.assign(&running.cluster, all),
        });
        delay = (began.elapsed() * DELAY_FACTOR).clamp(BATCH_DELAY, connect_test::INTERVAL);
        if let Some(vips) = &servers.node.vips {
            vips.set_lost_services(lost);
        }
        if let Some(services) = confirmations.take_due(servers.node.now()) {
            requests.spawn(compare(peers.clone(), services));
        }
    }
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
    lost.extend(unknown_services(&view, &running.cluster).cloned());
    lost.extend(servers.expiry.flaws.better_elsewhere(&view));
    lost
}

/// Otherwise all losses count: a released version counts all of its own, and a node that is cut off has to decide alone.
fn can_confirm(view: &ClusterView) -> bool {
    let mut levels = view.balancers().filter_map(Peer::report).map(|report| report.request_level);
    view.balancers().any(|peer| !peer.is_overdue()) && levels.all(|level| level >= RANKING_LEVEL)
}

/// Returns each service with whether a peer reaches it; nothing if no peer responds.
async fn compare(peers: Arc<Peers>, services: Vec<String>) -> Vec<(String, bool)> {
    let body = |response| match response {
        PeerResponse::Unreachable(services) => Some(services),
        _ => None,
    };
    let request = PeerRequest::TestServices(services.clone());
    let responses = peers.broadcast(None, request, connect_test::INTERVAL, body).await;
    let result = |service: String| {
        let is_reached =
            responses.iter().flatten().map(|response| !response.body.contains(&service)).max()?;
        Some((service, is_reached))
    };
    services.into_iter().filter_map(result).collect()
}

//! The results of real requests. HTTP responses by status class, for each service and server: totals for the metrics,
//! and the last half minute for `cygnet top` and the page. For the status: the servers that respond with many errors or
//! not at all.

pub(crate) mod routes;
mod stalls;
pub(crate) mod status;
mod window;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cygnet_ha::time::milliseconds;
use cygnet_traffic::plan::ServicePlan;
use tokio::time::{MissedTickBehavior, interval};

use crate::features::health::Monitor;
use crate::shared::context::Traffic;
use crate::shared::peer::Peers;
use crate::shared::peer::message::{PeerRequest, PeerResponse};
use crate::types::responses::{ErringServer, RecentResponses, ResponseCount, sum};
use stalls::{Activity, Stalls};
use window::{PERIOD, STEP, Window};

/// The time limit for another node's counts.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// The most counts of one node. They fit into a message to another node, even with the longest names.
const COUNTS_MAX: usize = 3000;

pub(crate) struct ResponseMonitor {
    traffic: Option<Arc<Traffic>>,
    health: Arc<Monitor>,
    peers: Arc<Peers>,
    /// By the serial numbers of the services.
    windows: Mutex<BTreeMap<u64, Window>>,
    stalls: Mutex<Stalls>,
}

impl ResponseMonitor {
    pub(crate) fn new(traffic: Option<Arc<Traffic>>, health: Arc<Monitor>, peers: Arc<Peers>) -> Self {
        Self { traffic, health, peers, windows: Mutex::default(), stalls: Mutex::default() }
    }

    /// Samples the counters. Runs until it is dropped.
    pub(crate) async fn record(self: Arc<Self>) {
        let Some(traffic) = &self.traffic else { return std::future::pending().await };
        let mut tick = interval(STEP);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            let plan = traffic.workers.plan();
            let used: Vec<&ServicePlan> =
                plan.services.iter().filter(|it| it.state.is_used()).map(Arc::as_ref).collect();
            self.step_windows(plan.generation, &used);
            let activities = activities(&used);
            self.stalls().record(activities);
        }
    }

    fn step_windows(&self, generation: u64, services: &[&ServicePlan]) {
        let mut windows = self.windows();
        let mut before = std::mem::take(&mut *windows);
        for service in services.iter().filter(|service| service.settings.http.is_some()) {
            let mut window = before.remove(&service.state.serial).unwrap_or_default();
            if !window.has_sampled(generation) {
                self.forget_moved_servers(&mut window, service);
            }
            let total = counters(service).flat_map(|(_, by_class)| by_class).sum();
            window.step((generation, total), || totals(service));
            windows.insert(service.state.serial, window);
        }
    }

    fn forget_moved_servers(&self, window: &mut Window, service: &ServicePlan) {
        for server in service.servers.iter().filter(|it| !window.has_server(&it.name, &it.address)) {
            self.stalls().forget(&service.name, &server.name);
        }
        window.set_addresses(
            service.servers.iter().map(|it| (it.name.to_string(), it.address.clone())).collect(),
        );
    }

    /// The responses since the start of this process, of all HTTP services and their servers.
    pub(crate) fn totals(&self) -> Vec<ResponseCount> {
        let Some(traffic) = &self.traffic else { return Vec::new() };
        let plan = traffic.workers.plan();
        plan.services.iter().filter(|it| it.settings.http.is_some()).flat_map(|it| totals(it)).collect()
    }

    /// The recent responses through this node.
    pub(crate) fn recent_here(&self) -> Vec<ResponseCount> {
        let mut counts = sum(self.windows().values().filter(|it| it.is_active()).flat_map(Window::counts));
        counts.truncate(COUNTS_MAX);
        counts
    }

    /// The recent responses through all nodes.
    async fn recent(&self) -> RecentResponses {
        let body = |done| if let PeerResponse::Responses(counts) = done { Some(counts) } else { None };
        let (mut counts, mut silent) = (self.recent_here(), Vec::new());
        for other in self.peers.broadcast(None, PeerRequest::Responses, PEER_TIMEOUT, body).await {
            match other {
                Ok(response) => counts.extend(response.body),
                Err(node) => silent.push(node),
            }
        }
        RecentResponses { over_ms: milliseconds(PERIOD), counts: sum(counts), silent }
    }

    /// The servers that respond with many errors or not at all, by service. Those that are down or drained have been
    /// dealt with.
    pub(crate) fn erring_servers(&self) -> Vec<ErringServer> {
        let mut servers: Vec<ErringServer> = self.stalls().stalled_servers().collect();
        servers.extend(self.windows().values().filter(|it| it.is_active()).flat_map(Window::erring_servers));
        // A stall is kept rather than the timeouts that it causes.
        servers.sort_by(|one, other| (&one.service, &one.server).cmp(&(&other.service, &other.server)));
        servers.dedup_by(|one, other| (&one.service, &one.server) == (&other.service, &other.server));
        servers.retain(|it| self.health.decision(&it.service, &it.server).health.is_usable());
        servers.retain(|it| self.is_at_sampled_address(it));
        servers
    }

    /// Whether a server of this service has successes and no errors, so that those of another one are its own.
    pub(crate) fn has_sound_server(&self, service: &str) -> bool {
        let Some(traffic) = &self.traffic else { return false };
        let plan = traffic.workers.plan();
        let Some(service) = plan.service(service) else { return false };
        self.windows().get(&service.state.serial).is_some_and(Window::has_sound_server)
    }

    /// The samples lag behind a reload by up to a step.
    fn is_at_sampled_address(&self, erring: &ErringServer) -> bool {
        let Some(traffic) = &self.traffic else { return false };
        let plan = traffic.workers.plan();
        let Some(service) = plan.service(&erring.service) else { return false };
        let Some(server) = service.servers.iter().find(|it| *it.name == *erring.server) else { return false };
        self.windows()
            .get(&service.state.serial)
            .is_some_and(|it| it.has_server(&server.name, &server.address))
    }

    // A poisoned lock spoils half a minute at most.
    fn windows(&self) -> MutexGuard<'_, BTreeMap<u64, Window>> {
        self.windows.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn stalls(&self) -> MutexGuard<'_, Stalls> {
        self.stalls.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The responses of a service, and of each of its servers with its name.
fn counters(service: &ServicePlan) -> impl Iterator<Item = (Option<&str>, [u64; 5])> {
    let of_servers = service.servers.iter().map(|it| (Some(&*it.name), it.state.responses()));
    std::iter::once((None, service.state.responses())).chain(of_servers)
}

fn totals(service: &ServicePlan) -> Vec<ResponseCount> {
    counters(service)
        .map(|(server, by_class)| ResponseCount {
            service: service.name.to_string(),
            server: server.map(str::to_owned),
            by_class,
        })
        .collect()
}

fn activities(services: &[&ServicePlan]) -> Vec<((String, String), Activity)> {
    let mut activities = Vec::new();
    for service in services.iter().filter(|service| service.settings.http.is_some()) {
        for server in service.servers.iter().filter(|it| it.state.sum(|shard| &shard.abandoned) > 0) {
            let activity = Activity {
                abandoned: server.state.sum(|shard| &shard.abandoned),
                response_heads: server.state.sum(|shard| &shard.first_bytes),
                in_flight: server.state.connections().into(),
            };
            activities.push(((service.name.to_string(), server.name.to_string()), activity));
        }
    }
    activities
}

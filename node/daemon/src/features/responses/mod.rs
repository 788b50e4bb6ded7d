//! HTTP responses by status class, for each service and server: totals for the metrics, the last half minute for
//! `cygnet top` and the page, and the servers that respond with many errors or not at all.

pub(crate) mod routes;
mod stalls;
pub(crate) mod status;
mod window;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cygnet_ha::time::milliseconds;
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
    pub(crate) traffic: Option<Arc<Traffic>>,
    pub(crate) health: Arc<Monitor>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) window: Mutex<Window>,
    pub(crate) stalls: Mutex<Stalls>,
}

impl ResponseMonitor {
    /// Samples the counters. Runs until it is dropped.
    pub(crate) async fn record(self: Arc<Self>) {
        let mut tick = interval(STEP);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            let totals = self.totals();
            self.window().record(totals);
            let activities = self.activities();
            self.stalls().record(activities);
        }
    }

    fn activities(&self) -> Vec<((String, String), Activity)> {
        let Some(traffic) = &self.traffic else { return Vec::new() };
        let (plan, mut activities) = (traffic.workers.plan(), Vec::new());
        for service in plan.services.iter().filter(|service| service.settings.balances_requests()) {
            for server in &service.servers {
                let activity = Activity {
                    connects: server.state.sum(|shard| &shard.connected),
                    response_heads: server.state.sum(|shard| &shard.first_bytes),
                    in_flight: server.state.connections().into(),
                };
                activities.push(((service.name.to_string(), server.name.to_string()), activity));
            }
        }
        activities
    }

    /// The responses since the start of this process, of all HTTP services and their servers.
    pub(crate) fn totals(&self) -> Vec<ResponseCount> {
        let Some(plan) = self.traffic.as_ref().map(|traffic| traffic.workers.plan()) else {
            return Vec::new();
        };
        let mut totals = Vec::new();
        for service in plan.services.iter().filter(|service| service.settings.http.is_some()) {
            let count =
                |server, by_class| ResponseCount { service: service.name.to_string(), server, by_class };
            totals.push(count(None, service.state.responses()));
            totals.extend(
                service.servers.iter().map(|it| count(Some(it.name.to_string()), it.state.responses())),
            );
        }
        totals
    }

    /// The recent responses through this node.
    pub(crate) fn recent_here(&self) -> Vec<ResponseCount> {
        let mut counts = sum(self.window().counts());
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
        servers.extend(self.window().erring_servers());
        // A stall is kept rather than the timeouts that it causes.
        servers.sort_by(|one, other| (&one.service, &one.server).cmp(&(&other.service, &other.server)));
        servers.dedup_by(|one, other| (&one.service, &one.server) == (&other.service, &other.server));
        servers.retain(|it| self.health.decision(&it.service, &it.server).health.is_usable());
        servers
    }

    // A poisoned lock spoils half a minute at most.
    fn window(&self) -> MutexGuard<'_, Window> {
        self.window.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn stalls(&self) -> MutexGuard<'_, Stalls> {
        self.stalls.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

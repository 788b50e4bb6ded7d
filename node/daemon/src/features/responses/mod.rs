//! HTTP responses by status class, for each service and server: totals for the metrics, and the last half minute for
//! `cygnet top` and the page.

pub(crate) mod routes;
pub(crate) mod status;
mod window;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::milliseconds;
use cygnet_traffic::plan::ServicePlan;
use parking_lot::Mutex;

use window::{PERIOD, STEP, Window};

use crate::shared::context::{NodeContext, Traffic};
use crate::shared::peer::Peers;
use crate::shared::peer::message::{PeerRequest, PeerResponse};
use crate::shared::tasks::Tasks;
use crate::types::responses::{RecentResponses, ResponseCount, sum};

/// The time limit for another node's counts.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// The most counts of one node. They fit into a message to another node, even with the longest names.
const COUNTS_MAX: usize = 3000;

pub(crate) struct ResponseMonitor {
    traffic: Option<Arc<Traffic>>,
    peers: Arc<Peers>,
    /// By the serial numbers of the services.
    windows: Mutex<BTreeMap<u64, Window>>,
}

impl ResponseMonitor {
    pub(crate) fn new(traffic: Option<Arc<Traffic>>, peers: Arc<Peers>) -> Self {
        Self { traffic, peers, windows: Mutex::default() }
    }

    /// Samples the counters. Runs until it is dropped.
    async fn record(self: Arc<Self>, node: Arc<NodeContext>) {
        let Some(traffic) = &self.traffic else { return std::future::pending().await };
        let mut tick = node.beat.every(STEP);
        loop {
            tick.tick().await;
            let plan = traffic.workers.plan();
            let used: Vec<&ServicePlan> =
                plan.services.iter().filter(|it| it.state.is_used()).map(Arc::as_ref).collect();
            self.step_windows(plan.generation, &used);
        }
    }

    fn step_windows(&self, generation: u64, services: &[&ServicePlan]) {
        let mut windows = self.windows.lock();
        let mut before = std::mem::take(&mut *windows);
        for service in services.iter().filter(|service| service.settings.http.is_some()) {
            let mut window = before.remove(&service.state.serial).unwrap_or_default();
            if !window.has_sampled(generation) {
                let addresses = service.servers.iter().map(|it| (it.name.to_string(), it.address.clone()));
                window.set_addresses(addresses.collect());
            }
            let total = counters(service).flat_map(|(_, by_class)| by_class).sum();
            window.step((generation, total), || totals(service));
            windows.insert(service.state.serial, window);
        }
    }

    /// The responses since the start of this process, of all HTTP services and their servers.
    pub(crate) fn totals(&self) -> Vec<ResponseCount> {
        let Some(traffic) = &self.traffic else { return Vec::new() };
        let plan = traffic.workers.plan();
        plan.services.iter().filter(|it| it.settings.http.is_some()).flat_map(|it| totals(it)).collect()
    }

    /// The recent responses through this node.
    pub(crate) fn recent_here(&self) -> Vec<ResponseCount> {
        let mut counts =
            sum(self.windows.lock().values().filter(|it| it.is_active()).flat_map(Window::counts));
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

pub(crate) fn start_tasks(tasks: &mut Tasks, monitor: Arc<ResponseMonitor>) {
    tasks.spawn(monitor.record(tasks.node()));
}

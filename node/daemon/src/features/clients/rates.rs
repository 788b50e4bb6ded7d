//! Applies `client_rate` and `request_rate` across all nodes, using the counts that they report every half second.
//!
//! The report also has the servers that the holder has blacklisted. That list is only shown, because each node finds a dead server by its own health checks or connect tests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::{Time, milliseconds};
use cygnet_traffic::clients::Usage;
use cygnet_traffic::plan::{Plan, ServerPlan};
use parking_lot::Mutex;

use super::remote_counts::{CountKey, RemoteCounts};
use crate::shared::context::{NodeContext, PeerReport, Traffic};
use crate::shared::peer::random_id;
use crate::shared::running::Running;
use crate::types::traffic_report::{
    BLACKLISTED_REPORTED, CLIENTS_REPORTED, RATE_COUNTS_REPORTED, TrafficReport,
};

/// The interval of the reports.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The id of a `client_rate` is this, followed by the name of its service.
const CLIENT_RATE_PREFIX: &str = "service ";

/// The id of this process, and the counts that other processes have reported.
pub(crate) struct SharedRates {
    process: String,
    remote: Mutex<RemoteCounts>,
}

impl SharedRates {
    pub(crate) fn new() -> Self {
        let process = format!("{:016x}", random_id());
        Self { remote: Mutex::new(RemoteCounts::new(process.clone())), process }
    }
}

/// This node's traffic report. `holds`: whether the node holds a virtual address.
pub(crate) fn report(traffic: &Traffic, rates: &SharedRates, holds: bool) -> TrafficReport {
    let (plan, now) = (traffic.workers.plan(), traffic.workers.now());
    let mut report = TrafficReport::default();
    let (mut servers, mut clients) = (BLACKLISTED_REPORTED, CLIENTS_REPORTED);
    let mut counts = Vec::new();
    let own_key = |limit: String, client| CountKey { process: rates.process.clone(), limit, client };
    for service in &plan.services {
        if holds {
            let left = |(at, server): (usize, &ServerPlan)| {
                Some((server.name.to_string(), milliseconds(service.blacklisted_until(at, now)?.since(now))))
            };
            let blacklisted: BTreeMap<_, _> =
                service.regular().iter().enumerate().filter_map(left).take(servers).collect();
            servers -= blacklisted.len();
            if !blacklisted.is_empty() {
                report.blacklisted.insert(service.name.to_string(), blacklisted);
            }
        }
        if let Some(rate) = service.settings.client_rate {
            for (client, usage) in service.state.rates().busiest(rate, now, clients) {
                // A full report loses `rates` first, and must keep the clients that are near their limit.
                if usage.count >= rate.connections.div_ceil(2) {
                    report.clients.entry(service.name.to_string()).or_default().insert(client, usage.count);
                    clients -= 1;
                } else if counts.len() < RATE_COUNTS_REPORTED {
                    counts.push((own_key(format!("{CLIENT_RATE_PREFIX}{}", service.name), client), usage));
                }
            }
        }
    }
    for (limit, client, usage) in plan.request_limits.busiest(now, RATE_COUNTS_REPORTED) {
        counts.push((own_key(limit.to_owned(), client), usage));
    }
    counts.extend(rates.remote.lock().to_relay(now, RATE_COUNTS_REPORTED));
    for (key, usage) in counts {
        let remaining_ms = u32::try_from(usage.remaining.as_millis()).unwrap_or(u32::MAX);
        let clients = report.rates.entry(key.process).or_default().entry(key.limit).or_default();
        clients.insert(key.client, (usage.count, remaining_ms));
    }
    if !report.is_empty() {
        report.process = Some(rates.process.clone());
    }
    report
}

/// The id of a report's process, and its counts.
fn counts_in(peer: &PeerReport, plan: &Plan, now: Time) -> (String, Vec<(CountKey, Usage)>) {
    let report = &peer.report.traffic;
    // An empty report names no process.
    let reporter = report.process.as_ref().unwrap_or(&peer.node);
    let mut counts = Vec::new();
    for (service, clients) in &report.clients {
        let Some(rate) = plan.service(service).and_then(|it| it.settings.client_rate) else { continue };
        for (&client, &count) in clients {
            let key = CountKey {
                process: reporter.clone(),
                limit: format!("{CLIENT_RATE_PREFIX}{service}"),
                client,
            };
            counts.push((key, Usage::of_count(count, rate, now)));
        }
    }
    for (process, limits) in &report.rates {
        for (limit, clients) in limits {
            for (&client, &(count, remaining_ms)) in clients {
                let remaining = Duration::from_millis(u64::from(remaining_ms).saturating_sub(peer.age_ms));
                counts.push((
                    CountKey { process: process.clone(), limit: limit.clone(), client },
                    Usage { count, remaining },
                ));
            }
        }
    }
    (reporter.clone(), counts)
}

/// Adds the connections and requests that the other nodes report to the rate limits of this one. Runs until it is dropped.
pub(crate) async fn count_remote_clients(
    node: Arc<NodeContext>,
    traffic: Arc<Traffic>,
    rates: Arc<SharedRates>,
) {
    let mut running = node.running.clone();
    // The workers have the plan before it is published as running.
    let has_rates = |running: &Arc<Running>| {
        running.cluster.services.iter().any(|it| it.client_rate.is_some())
            || !traffic.workers.plan().request_limits.is_empty()
    };
    loop {
        if running.wait_for(has_rates).await.is_err() {
            // The reconciler has ended, and the node is about to.
            return std::future::pending().await;
        }
        node.beat.sleep(POLL_INTERVAL).await;
        let others = node.peer_reports();
        let (plan, now) = (traffic.workers.plan(), traffic.workers.now());
        let mut remote = rates.remote.lock();
        remote.update(others.iter().map(|peer| counts_in(peer, &plan, now)).collect(), now);
        for ((limit, client), usage) in remote.sums(now) {
            let Some(service) = limit.strip_prefix(CLIENT_RATE_PREFIX) else {
                plan.request_limits.record_remote(limit, client, usage, now);
                continue;
            };
            if let Some(service) = plan.service(service).filter(|it| it.settings.client_rate.is_some()) {
                service.state.rates().record_remote(client, usage, now);
            }
        }
    }
}

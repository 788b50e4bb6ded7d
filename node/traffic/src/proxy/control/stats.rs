//! The workers' counters, for status and metrics. Plain data; ages in milliseconds.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cygnet_base::time::Time;
use cygnet_config::model::{DataPath, Transport};
use serde::{Deserialize, Serialize};

use crate::availability::ServerFailure;
use crate::ending::By;
use crate::outcome::Outcome;
use crate::plan::{Admin, Distribution, Plan, Role, ServicePlan};
use crate::proxy::worker_shared::WorkerShared;
use crate::tls::HandshakeFailure;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stats {
    /// The generation of the plan in force.
    pub generation: u64,
    /// The services, in the order of the configuration.
    pub services: Vec<ServiceStats>,
    /// One entry for each worker thread.
    pub workers: Vec<WorkerStats>,
}

/// A service's counters since the start of the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceStats {
    pub name: String,
    /// The addresses on which the service listens.
    pub listen: Vec<String>,
    /// Clients accepted.
    pub accepted: u64,
    /// Clients for whom no server was left.
    pub refused: u64,
    /// Clients that got another server than the one tried first.
    pub failovers: u64,
    /// Connections closed by the idle timeout.
    pub idle: u64,
    /// Clients in the queue.
    pub waiting: u32,
    /// Connections that ended by a reset or an error.
    pub aborted: u64,
    /// The number of access log lines that were dropped.
    pub unlogged: u64,
    /// The HTTP responses to the service's clients, from 1xx to 5xx.
    #[serde(default)]
    pub responses: [u64; 5],
    /// The servers, in the order of the configuration.
    pub servers: Vec<ServerStats>,
}

/// A server's counters since the start of the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerStats {
    pub name: String,
    pub address: String,
    /// Whether the algorithm selects from this server: false for the emergency and the abuse server.
    pub regular: bool,
    #[serde(default)]
    pub on_demand: bool,
    pub weight: u16,
    /// The server's connection limit; 0 for none.
    pub max: u32,
    /// The source address of connections to the server; `None` for the reason in `source_missing`.
    pub source: Option<IpAddr>,
    pub source_missing: Option<String>,
    /// The server has a host name, for which no address is known.
    #[serde(skip)]
    pub is_unresolved: bool,
    /// Connections now, including those whose connect is in progress; requests in flight if those are balanced.
    pub connections: u32,
    /// Connects that succeeded.
    pub connected: u64,
    /// Connects that failed.
    pub failed: u64,
    /// Bytes from clients.
    pub to_server: u64,
    /// Bytes to clients.
    pub to_client: u64,
    /// The server's HTTP responses from 1xx to 5xx, with the 502 and 504 for requests that it has failed.
    #[serde(default)]
    pub responses: [u64; 5],
    pub drained: bool,
    /// During slow start: the percentage of its normal share of new connections that the server gets.
    pub starting: Option<u8>,
    /// The remaining time on the blacklist in ms; `None` if the server is not blacklisted.
    pub blacklisted_ms: Option<u64>,
    /// How the server has failed, unless it has worked since.
    pub failure: Option<ServerFailure>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerStats {
    /// Open connections and flows.
    pub connections: usize,
    /// Clients accepted since the start.
    pub accepted: u64,
    /// The time since the worker's last loop iteration in ms. More than a second means that it hangs.
    pub turned_ms: u64,
}

/// How long the connections of a service take, and how they end, since the start of the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceTimings {
    pub service: String,
    /// The time to connect to a server, including failed connects.
    pub connect: Distribution,
    /// The time from the connect, or with HTTP from each request, to the server's first byte.
    pub first_byte: Distribution,
    /// The durations of the connections that have ended.
    pub duration: Distribution,
    /// The number of connections for each value of the log's `end` field.
    pub ends: Vec<(&'static str, u64)>,
    /// The failed handshakes of clients, for each cause that has occurred.
    pub tls_failures: Vec<(&'static str, u64)>,
    /// The outcomes that have occurred, with their numbers.
    pub outcomes: Vec<(Outcome, u64)>,
    /// The bytes from and to clients that have passed no server.
    pub local_from_client: u64,
    pub local_to_client: u64,
}

/// The services whose connections go through this program.
pub(super) fn timings(plan: &Plan) -> Vec<ServiceTimings> {
    let proxied = plan.services.iter().filter(|service| service.settings.data_path() == DataPath::Proxy);
    let timing = |service: &Arc<ServicePlan>| {
        let state = &service.state;
        let ends = By::ALL.map(|by| (by.word(), state.sum(|shard| &shard.ends[by as usize])));
        let failures =
            HandshakeFailure::ALL.map(|(cause, word)| (word, state.tls_failures[cause as usize].get()));
        ServiceTimings {
            service: service.name.to_string(),
            connect: state.distribution(|shard| &shard.connect),
            first_byte: state.distribution(|shard| &shard.first_byte),
            duration: state.distribution(|shard| &shard.duration),
            ends: ends.to_vec(),
            outcomes: Outcome::ALL
                .iter()
                .copied()
                .zip(state.outcomes())
                .filter(|(_, count)| *count > 0)
                .collect(),
            local_from_client: state.sum(|shard| &shard.local_from_client),
            local_to_client: state.sum(|shard| &shard.local_to_client),
            tls_failures: failures.into_iter().filter(|(_, count)| *count > 0).collect(),
        }
    };
    proxied.map(timing).collect()
}

pub(super) fn collect<'a>(
    plan: &Plan,
    is_wanted: impl Fn(&ServicePlan) -> bool,
    workers: impl Iterator<Item = &'a WorkerShared>,
    now: Time,
) -> Stats {
    Stats {
        generation: plan.generation,
        services: plan.services.iter().filter(|it| is_wanted(it)).map(|it| service_stats(it, now)).collect(),
        workers: workers.map(|worker| worker_stats(worker, now)).collect(),
    }
}

fn service_stats(service: &ServicePlan, now: Time) -> ServiceStats {
    let state = &service.state;
    ServiceStats {
        name: service.name.to_string(),
        listen: listens(service),
        accepted: state.sum(|shard| &shard.accepted),
        refused: state.sum(|shard| &shard.refused),
        failovers: state.sum(|shard| &shard.failovers),
        idle: state.sum(|shard| &shard.idle),
        aborted: state.sum(|shard| &shard.aborted),
        unlogged: state.sum(|shard| &shard.unlogged),
        responses: state.responses(),
        waiting: state.queue().waiting(),
        servers: (0..service.servers.len()).map(|n| server_stats(service, n, now)).collect(),
    }
}

fn listens(service: &ServicePlan) -> Vec<String> {
    let direct = service.direct.iter().map(|direct| match service.settings.transport {
        Transport::Tcp => format!("dsr {}", direct.settings),
        Transport::Udp => format!("udp dsr {}", direct.settings),
    });
    let listens = service.addresses().map(|at| match service.settings.data_path() {
        DataPath::Kernel => format!("kernel {at}"),
        _ => at.to_string(),
    });
    listens.chain(direct).collect()
}

fn server_stats(service: &ServicePlan, position: usize, now: Time) -> ServerStats {
    let server = &service.servers[position];
    let state = &server.state;
    ServerStats {
        name: server.name.to_string(),
        address: server.address.to_string(),
        regular: service.role(position) == Role::Regular,
        on_demand: server.settings.on_demand,
        weight: server.settings.weight,
        max: server.settings.max,
        source: server.source.as_ref().ok().and_then(|start| start.address()),
        source_missing: server.source.as_ref().err().map(ToString::to_string),
        is_unresolved: server.address.named().is_some(),
        connections: state.connections(),
        connected: state.sum(|shard| &shard.connected) + state.sum(|shard| &shard.data_flows),
        failed: state.sum(|shard| &shard.failed),
        to_server: state.sum(|shard| &shard.to_server),
        to_client: state.sum(|shard| &shard.to_client),
        responses: state.responses(),
        drained: server.admin != Admin::Ready,
        starting: starting(service, position, now),
        blacklisted_ms: service
            .blacklisted_until(position, now)
            .map(|until| millis(until, now) + u64::from(until > now)),
        failure: state.outage(&service.settings).map(|outage| outage.failure),
    }
}

fn starting(service: &ServicePlan, position: usize, now: Time) -> Option<u8> {
    let is_there = !service.servers[position].is_away(now, &service.settings);
    let part = service.slow_start_fraction(position, now);
    (is_there && part < 1.0 && service.role(position) == Role::Regular).then_some((part * 100.0) as u8)
}

fn worker_stats(worker: &WorkerShared, now: Time) -> WorkerStats {
    let counters = &worker.counters;
    WorkerStats {
        connections: counters.connections.load(Ordering::Relaxed),
        accepted: counters.accepted.load(Ordering::Relaxed),
        turned_ms: millis(now, Time(counters.last_turn.load(Ordering::Relaxed))),
    }
}

fn millis(later: Time, earlier: Time) -> u64 {
    u64::try_from(later.since(earlier).as_millis()).unwrap_or(u64::MAX)
}

//! Machines that the operator has drained in all services at once. A machine is identified by its address.

pub mod routes;
pub(crate) mod status;
pub mod types;

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::all_servers;
use cygnet_config::model::{ClusterConfig, Server, Service};
use cygnet_ha::clock::unix_ms;
use cygnet_ha::events::Severity;
use cygnet_ha::state::command::MACHINES_LEVEL;
use cygnet_ha::state::{DrainedMachine, Machines, SetMachine as Entry};
use cygnet_traffic::plan::Admin as PlanAdmin;
use tokio::task::JoinSet;

use crate::api::types::{Admin, ApiError, ErrorCode};
use crate::connections::OpenConnections;
use crate::connections::counts::{Counts, CountsQuery, Upstream};
use crate::connections::sessions::Sessions;
use crate::context::{NodeContext, Traffic};
use crate::reconciler::running::Running;
use types::{MachineDrain, MachineFacts, SetMachine};

/// The reason that is reported for connections that `--move` closes.
pub(crate) const MOVED: &str = "its machine is drained, and its clients are to go elsewhere (--move)";

/// How often to repeat the closing: a connect may have been in progress when the machine was drained.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The servers whose machine is drained, by service and name.
pub(crate) fn drained_servers<'a>(
    cluster: &'a ClusterConfig,
    machines: &'a Machines,
) -> HashMap<(&'a str, &'a str), &'a DrainedMachine> {
    if machines.is_empty() {
        return HashMap::new();
    }
    let servers =
        cluster.services.iter().flat_map(|service| all_servers(service).map(move |server| (service, server)));
    let servers: Vec<(&Service, &Server)> = servers.collect();
    let has_any = |address: IpAddr| {
        let addresses = servers.iter().filter_map(|(_, server)| Some(server.address.inet()?.ip()));
        addresses.map(|at| at.to_canonical()).any(|at| at == address)
    };
    let left: Vec<&DrainedMachine> =
        machines.iter().filter(|(address, _)| !has_any(*address)).map(|(_, drain)| drain).collect();
    let drain = servers.iter().filter_map(|(service, server)| {
        // A machine with its own host name stays drained when it returns at another address.
        let is_it = |drain: &&&DrainedMachine| {
            let own_host = server.host.as_ref().filter(|_| !server.shares_host);
            own_host.is_some_and(|host| [&host.name, &server.name].contains(&&drain.name))
        };
        let drain = machines.get(server.address.inet()?.ip()).or_else(|| left.iter().find(is_it).copied())?;
        Some(((service.name.as_str(), server.name.as_str()), drain))
    });
    drain.collect()
}

pub(crate) fn view(drain: &DrainedMachine) -> MachineDrain {
    let DrainedMachine { name, author, comment, unix_ms: since, moves } = drain.clone();
    MachineDrain { machine: name, author, comment, for_ms: unix_ms().saturating_sub(since), moves }
}

/// The drained machines. Their connections are counted when a status is requested.
pub(crate) fn facts(running: &Running) -> Vec<MachineFacts> {
    let of = |(address, drain): (IpAddr, &DrainedMachine)| {
        let is_there = |at: SocketAddr| at.ip().to_canonical() == address;
        let has_it = |service: &&Service| {
            all_servers(service).filter_map(|server| server.address.inet()).any(is_there)
        };
        let services = running.cluster.services.iter().filter(has_it).map(|service| service.name.clone());
        MachineFacts {
            address,
            drain: view(drain),
            services: services.collect(),
            connections: 0,
            silent: Vec::new(),
        }
    };
    running.made_from.machines.iter().map(of).collect()
}

/// Commits the operator's setting, and waits until this node has applied it.
///
/// # Errors
/// A node does not support drained machines, or there is no quorum.
pub(crate) async fn set(node: &NodeContext, address: IpAddr, drain: &SetMachine) -> Result<(), ApiError> {
    let older = if drain.admin == Admin::Drain { node.older_than(MACHINES_LEVEL).await } else { Vec::new() };
    if !older.is_empty() {
        let what = format!("{} may be too old to drain a whole machine", older.join(", "));
        let remedy = "drain it in each service (`cygnet server drain SERVICE SERVER`); or update all nodes first, and have each \
                      connected once";
        return Err(ApiError::new(ErrorCode::Refused, what, remedy));
    }
    let SetMachine { machine: name, author, comment, moves, .. } = drain.clone();
    let entry = match drain.admin {
        Admin::Ready => Entry::ready(address),
        Admin::Drain => {
            Entry::drain(address, DrainedMachine { name, author, comment, unix_ms: unix_ms(), moves })
        }
    };
    node.log.set_machine(entry).await?;
    let expected = (drain.admin == Admin::Drain).then_some(moves);
    node.wait_until(|running| running.made_from.machines.get(address).map(|known| known.moves) == expected)
        .await;
    Ok(())
}

/// Sets the number of connections of each drained machine, from the counts of all nodes.
pub fn add_connections(machines: &mut [MachineFacts], counts: &Counts) {
    let sums = counts.sums(|count| count.upstream.machine());
    for machine in machines {
        machine.connections = sums.get(&Some(machine.address)).copied().unwrap_or(0);
        machine.silent.clone_from(&counts.silent);
    }
}

/// Ends the connections to machines that were drained with `--move`. Runs until it is dropped.
pub(crate) async fn close_sessions(node: Arc<NodeContext>, traffic: Arc<Traffic>, sessions: Arc<Sessions>) {
    let mut running = node.running.clone();
    loop {
        let mut closing = JoinSet::new();
        for service in &traffic.workers.plan().services {
            for server in service.servers.iter().filter(|server| server.admin == PlanAdmin::Away) {
                let (service, name, address) =
                    (Arc::clone(&service.name), Arc::clone(&server.name), server.address.clone());
                let (events, sessions) = (node.events.clone(), Arc::clone(&sessions));
                closing.spawn(async move {
                    let closed = sessions.close_server(&service, &name, &address).await;
                    if closed > 0 {
                        let what = format!("{closed} connections to server {name} were closed");
                        events.record(Severity::Info, &format!("service {service}"), what, MOVED);
                    }
                });
            }
        }
        let is_done = closing.join_all().await.is_empty();
        tokio::select! {
            Ok(()) = running.changed() => {}
            () = tokio::time::sleep(POLL_INTERVAL), if !is_done => {}
            else => return std::future::pending().await,
        }
    }
}

/// Ends the connections to machines that were drained with `--move` after they had left the configuration or DNS. No new
/// ones can begin, so this only runs after a change, and while it finds some. Runs until it is dropped.
pub(crate) async fn close_former_sessions(connections: Arc<OpenConnections>, sessions: Arc<Sessions>) {
    let mut running = connections.node.running.clone();
    loop {
        let state = Arc::clone(&running.borrow_and_update().made_from);
        let moves = |address| state.machines.get(address).is_some_and(|drain| drain.moves);
        let mut closed = 0;
        if state.machines.iter().any(|(_, drain)| drain.moves) {
            let counts = connections.count_here(&CountsQuery::default()).await;
            let removed = counts.servers.iter().filter(|count| count.removed).map(|count| &count.upstream);
            for upstream in removed.filter(|upstream| upstream.machine().is_some_and(moves)) {
                closed += close_former(&connections, &sessions, upstream).await;
            }
        }
        tokio::select! {
            Ok(()) = running.changed() => {}
            () = tokio::time::sleep(POLL_INTERVAL), if closed > 0 => {}
            else => return std::future::pending().await,
        }
    }
}

async fn close_former(connections: &OpenConnections, sessions: &Sessions, upstream: &Upstream) -> usize {
    let closed = sessions.close_removed(upstream).await + connections.end_forwarded(upstream).await;
    if closed > 0 {
        let what = format!("{closed} connections to {} were closed", upstream.address);
        connections.node.events.record(Severity::Info, &format!("service {}", upstream.service), what, MOVED);
    }
    closed
}

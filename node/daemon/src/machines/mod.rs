//! Machines that the operator has drained in all services at once: the servers that this concerns, and the clients that are to leave them.

pub mod types;

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::all_servers;
use cygnet_config::model::{ClusterConfig, Endpoint, Server, Service};
use cygnet_ha::clock::unix_ms;
use cygnet_ha::events::Severity;
use cygnet_ha::state::command::MACHINES_LEVEL;
use cygnet_ha::state::{DrainedMachine, Machines, SetMachine as Entry};
use cygnet_traffic::plan::Admin as PlanAdmin;
use tokio::task::JoinSet;

use crate::api::types::{Admin, ApiError, ErrorCode};
use crate::connections::close_server;
use crate::reconciler::running::Running;
use crate::run::api::refused;
use crate::run::node::Node;
use types::{MachineDrain, MachineFacts, SetMachine};

/// Why connections end.
pub(crate) const MOVED: &str = "its machine is drained, and its clients are to go elsewhere (--move)";

/// How often connections are looked for that had just been made to a server when its clients were sent elsewhere.
const LOOK_AGAIN: Duration = Duration::from_millis(500);

/// The servers whose machine is drained, by service and name.
pub(crate) fn wishes<'a>(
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
        machines.iter().filter(|(address, _)| !has_any(*address)).map(|(_, wish)| wish).collect();
    let wish = servers.iter().filter_map(|(service, server)| {
        // A machine with a host name of its own may come back at another address, and is drained still.
        let is_it = |wish: &&&DrainedMachine| {
            let own_host = server.host.as_ref().filter(|_| !server.shares_host);
            own_host.is_some_and(|host| [&host.name, &server.name].contains(&&wish.name))
        };
        let wish = machines.get(server.address.inet()?.ip()).or_else(|| left.iter().find(is_it).copied())?;
        Some(((service.name.as_str(), server.name.as_str()), wish))
    });
    wish.collect()
}

pub(crate) fn view(wish: &DrainedMachine) -> MachineDrain {
    let DrainedMachine { name, author, comment, unix_ms: since, moves } = wish.clone();
    MachineDrain { machine: name, author, comment, for_ms: unix_ms().saturating_sub(since), moves }
}

/// The drained machines. Their connections are counted when a status is requested.
pub(crate) fn facts(running: &Running) -> Vec<MachineFacts> {
    let of = |(address, wish): (IpAddr, &DrainedMachine)| {
        let is_there = |at: SocketAddr| at.ip().to_canonical() == address;
        let has_it = |service: &&Service| {
            all_servers(service).filter_map(|server| server.address.inet()).any(is_there)
        };
        let services = running.cluster.services.iter().filter(has_it).map(|service| service.name.clone());
        MachineFacts {
            address,
            drain: view(wish),
            services: services.collect(),
            connections: 0,
            silent: Vec::new(),
        }
    };
    running.made_from.machines.iter().map(of).collect()
}

/// Has the nodes agree on the operator's wish.
///
/// # Errors
/// A node does not know drained machines, or there is no quorum.
pub(crate) async fn set(node: &Node, address: IpAddr, wish: &SetMachine) -> Result<(), ApiError> {
    let older = node.log.older_than(MACHINES_LEVEL);
    if wish.admin == Admin::Drain && !older.is_empty() {
        let what = format!("{} may be too old to drain a whole machine", older.join(", "));
        let remedy = "drain it in each service (`cygnet server drain SERVICE SERVER`); or update all nodes first, and have each \
                      connected once";
        return Err(ApiError::new(ErrorCode::Refused, what, remedy));
    }
    let SetMachine { machine: name, author, comment, moves, .. } = wish.clone();
    let entry = match wish.admin {
        Admin::Ready => Entry::ready(address),
        Admin::Drain => {
            Entry::drain(address, DrainedMachine { name, author, comment, unix_ms: unix_ms(), moves })
        }
    };
    node.log.set_machine(entry).await.map_err(refused)?;
    Ok(())
}

/// Ends the connections to servers whose clients are to go elsewhere. Does not end.
pub(crate) async fn watch(node: Arc<Node>) {
    let mut running = node.running.clone();
    loop {
        let mut closing = JoinSet::new();
        if let Some(traffic) = &node.traffic {
            for service in &traffic.workers.plan().services {
                for server in service.servers.iter().filter(|server| server.admin == PlanAdmin::Away) {
                    let (service, name) = (Arc::clone(&service.name), Arc::clone(&server.name));
                    closing.spawn(close(Arc::clone(&node), service, name, server.address.clone()));
                }
            }
        }
        let is_done = closing.join_all().await.is_empty();
        tokio::select! {
            changed = running.changed() => if changed.is_err() {
                // The reconciler has ended, and the node is about to.
                return std::future::pending().await;
            },
            () = tokio::time::sleep(LOOK_AGAIN), if !is_done => {}
        }
    }
}

async fn close(node: Arc<Node>, service: Arc<str>, server: Arc<str>, address: Endpoint) {
    let closed = close_server(&node, &service, &server, &address).await;
    if closed > 0 {
        let what = format!("{closed} connections to server {server} were closed");
        node.events.record(Severity::Info, &format!("service {service}"), what, MOVED);
    }
}

//! The servers and services that the drains of whole machines affect.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};

use cygnet_base::clock::unix_ms;
use cygnet_config::all_servers;
use cygnet_config::model::{ClusterConfig, Server, Service};
use cygnet_ha::state::{DrainedMachine, Machines};

use crate::shared::running::Running;
use crate::types::machines::{MachineDrain, MachineFacts};

/// The reason that is reported for connections that `--move` closes.
pub(crate) const MOVED: &str = "its machine is drained, and its clients are to go elsewhere (--move)";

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

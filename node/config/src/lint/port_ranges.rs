//! Finds ranges of ports that are valid, but likely to fail some clients.

use std::ops::RangeInclusive;

use super::Place;
use crate::finding::{Cause, Finding};
use crate::model::{Algorithm, ClusterConfig, DataPath, Endpoint, PortRange, Role, Service};
use crate::parse::hostname::expands_to_many;
use crate::values::ports::show_data_ports;

/// The source ports of outgoing connections, by Linux's default.
const EPHEMERAL: RangeInclusive<u16> = 32768..=60999;

pub(super) fn findings(cluster: &ClusterConfig) -> impl Iterator<Item = Finding> {
    let of_service =
        |service| [undeclared_data_ports(service), split_clients(service), ephemeral_ports(service)];
    cluster.services.iter().flat_map(of_service).flatten()
}

/// Without the key, a second single port is a data port, although it is more likely an ordinary one.
fn undeclared_data_ports(service: &Service) -> Option<Finding> {
    if service.data_ports.is_some() {
        return None;
    }
    let listening = || service.listen.iter().filter_map(Endpoint::range);
    let single = listening().find(|range| range.is_single() && service.has_data_port(range.last_port()))?;
    let mut ranges: Vec<_> = listening().filter(|range| !range.is_single()).map(PortRange::ports).collect();
    ranges.sort_by_key(|ports| (*ports.start(), *ports.end()));
    ranges.dedup();
    let what = format!(
        "port {} counts as a data port, so its clients get no other server when theirs refuses them",
        single.last_port()
    );
    let remedy = format!("if the servers always listen there, add data_ports = {}", show_data_ports(&ranges));
    Some(Place::service(service).key("listen").finding(Cause::UndeclaredDataPort, what, remedy))
}

/// No outgoing connection starts from a virtual address, so only a wildcard competes with them.
fn ephemeral_ports(service: &Service) -> Option<Finding> {
    let mut ranges = service.listen.iter().filter_map(Endpoint::range);
    let range = ranges.find(|range| {
        let is_ephemeral =
            range.first().port() <= *EPHEMERAL.end() && range.last_port() >= *EPHEMERAL.start();
        is_ephemeral && !range.is_single() && range.ip().is_unspecified()
    })?;
    let what = format!(
        "{range} has ports that the node's own connections may occupy, from {} on",
        EPHEMERAL.start()
    );
    let remedy =
        "write a virtual address or lower ports, or reserve them with net.ipv4.ip_local_reserved_ports";
    Some(Place::service(service).key("listen").finding(Cause::FragileListener, what, remedy))
}

fn split_clients(service: &Service) -> Option<Finding> {
    lacks_affinity(service).then(|| {
        let remedy = match service.data_path() {
            DataPath::Proxy => "write algorithm = \"source-hash\", or add `sticky`",
            DataPath::Kernel | DataPath::Direct => "write algorithm = \"source-hash\"",
        };
        let what = "a client can get another server on each port, which breaks protocols such as FTP";
        Place::service(service).key("algorithm").finding(Cause::SplitClients, what, remedy)
    })
}

fn lacks_affinity(service: &Service) -> bool {
    let has_range = service.listen.iter().any(|at| matches!(at, Endpoint::Range(_)));
    let active: Vec<_> = service.servers.iter().filter(|server| server.tier == 0).collect();
    let has_choice = active.len() > 1 || active.iter().any(|server| expands_to_many(server));
    let binds = match service.algorithm {
        Algorithm::SourceHash { with_port: false } => true,
        Algorithm::Priority => {
            let best = active.iter().map(|server| server.priority).min();
            active.iter().filter(|server| Some(server.priority) == best).count() == 1
        }
        _ => false,
    };
    let is_bound = binds || service.sticky.is_some() || service.role() == Role::Primary;
    has_range && active.iter().any(|server| server.same_port) && has_choice && !is_bound
}

//! Finds ranges of ports that are valid, but likely to fail some clients.

use std::ops::RangeInclusive;

use super::Place;
use crate::finding::{Cause, Finding};
use crate::model::{Algorithm, ClusterConfig, DataPath, Endpoint, Role, Service};
use crate::parse::hostname::expands_to_many;

/// The source ports of outgoing connections, by Linux's default.
const EPHEMERAL: RangeInclusive<u16> = 32768..=60999;

pub(super) fn findings(cluster: &ClusterConfig) -> impl Iterator<Item = Finding> {
    let of_service = |service| [split_clients(service), ephemeral_ports(service)];
    cluster.services.iter().flat_map(of_service).flatten()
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

/// The default algorithm keeps a client on one server, but a file can name another.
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
    let has_data_ports = service.data_port_ranges().next().is_some();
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
    has_data_ports && active.iter().any(|server| server.same_port) && has_choice && !is_bound
}

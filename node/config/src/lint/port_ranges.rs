//! Finds the services whose ports may lead one client to different servers.

use crate::model::{Algorithm, ClusterConfig, DataPath, Endpoint, Role, Service};
use crate::{CLUSTER_FILE, Problem, expands_to_many};

pub(super) fn warnings(cluster: &ClusterConfig) -> impl Iterator<Item = Problem> {
    cluster.services.iter().filter(|service| splits_clients(service)).map(|service| {
        let remedy = match service.data_path() {
            DataPath::Proxy => "write algorithm = \"source-hash\", or add `sticky`",
            DataPath::Kernel | DataPath::Direct => "write algorithm = \"source-hash\"",
        };
        let what = "a client can get another server on each port, which breaks protocols such as FTP";
        Problem::new(CLUSTER_FILE, format!("service[{}].algorithm", service.name), what, remedy)
    })
}

fn splits_clients(service: &Service) -> bool {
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

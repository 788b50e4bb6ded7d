//! Finds the services of one `cookie_scope` that cannot follow each other's cookies.

use std::collections::{BTreeSet, HashMap};

use crate::model::{ClusterConfig, Service};
use crate::text::problem::{CLUSTER_FILE, Problem};

/// Compares each service with the first one of its scope.
pub(super) fn mismatches(cluster: &ClusterConfig) -> Vec<Problem> {
    let mut firsts = HashMap::new();
    let mut problems = Vec::new();
    for service in cluster.services.iter().filter(|it| cookie(it).is_some() && !it.servers.is_empty()) {
        let first = *firsts.entry(service.cookie_scope()).or_insert(service);
        let difference = if cookie(first) != cookie(service) {
            "another `cookie` or `cookie_domain`"
        } else if server_names(first) != server_names(service) {
            "other names for its servers"
        } else {
            continue;
        };
        problems.push(Problem::new(
            CLUSTER_FILE,
            format!("{}[{}].http.cookie_scope", service.table(), service.name),
            format!("{} has the same scope but {difference}, so clients can change their server", first.name),
            "write the same in both, or give each its own scope",
        ));
    }
    problems
}

/// The name and the domain, by which a browser identifies the cookie.
fn cookie(service: &Service) -> Option<(&str, Option<&str>)> {
    let http = service.http.as_ref()?;
    Some((http.cookie.as_deref()?, http.cookie_domain.as_deref()))
}

fn server_names(service: &Service) -> BTreeSet<&str> {
    service.servers.iter().map(|server| server.name.as_str()).collect()
}

//! Finds the services of one `cookie_scope` that cannot follow each other's cookies.

use std::collections::{BTreeSet, HashMap};

use super::Place;
use crate::finding::{Cause, Finding};
use crate::model::{ClusterConfig, Service};

/// Compares each service with the first one of its scope.
pub(super) fn findings(cluster: &ClusterConfig) -> Vec<Finding> {
    let mut firsts = HashMap::new();
    let mut found = Vec::new();
    for service in cluster.services.iter().filter(|it| cookie(it).is_some() && !it.servers.is_empty()) {
        let first = *firsts.entry(service.cookie_scope()).or_insert(service);
        let own_servers = server_names(service);
        let other_servers = server_names(first);
        let (cause, difference) = if cookie(first) != cookie(service) {
            (Cause::SplitCookieScope, "another `cookie` or `cookie_domain`")
        } else if own_servers.is_disjoint(&other_servers) {
            (Cause::SplitCookieScope, "other names for its servers")
        } else if own_servers != other_servers {
            // A service may run on only some of the machines, and a dead server may have left only one of the lists.
            (Cause::SplitClients, "not all the same servers")
        } else {
            continue;
        };
        let what =
            format!("{} has the same scope but {difference}, so clients can change their server", first.name);
        let remedy = "write the same in both, or remove `cookie_scope`, so that each has its own";
        let finding = Place::service(service).key("http.cookie_scope").finding(cause, what, remedy);
        // The order of the services decides which of the two gets the message.
        found.push(finding.about(format!("cookie_scope {}", service.cookie_scope())));
    }
    found
}

/// The name and the domain, by which a browser identifies the cookie.
fn cookie(service: &Service) -> Option<(&str, Option<&str>)> {
    let http = service.http.as_ref()?;
    Some((http.cookie.as_deref()?, http.cookie_domain.as_deref()))
}

fn server_names(service: &Service) -> BTreeSet<&str> {
    service.servers.iter().map(|server| server.name.as_str()).collect()
}

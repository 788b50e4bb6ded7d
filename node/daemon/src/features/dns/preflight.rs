//! Resolves the new host names of a configuration before it is applied, so that no server is missing for a moment.
//!
//! A standalone node resolves all its names, also at its start, so that no request goes to an outdated address.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::model::ClusterConfig;
use cygnet_config::{CLUSTER_FILE, Problem, host_names, locate_all};
use futures_util::future::join_all;

use super::core::batches;
use super::driver::{build_resolver, own_addresses, with_agreed};
use super::{HostNames, uses};
use crate::base::api::types::ApiError;
use crate::shared::running::{FILE, problem_lines};

/// How long the operator waits for the last name server.
const TIMEOUT: Duration = Duration::from_millis(2500);
/// The timeout for a name that has addresses to fall back on, or that the node can do without.
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time to wait for the name servers before the last one.
const FAILOVER_TIME_MAX: Duration = Duration::from_secs(10);

/// Resolves the host names that `running` lacks. A name that does not exist is an objection, except at a first start. A name
/// server that does not respond is not: the server stays down until it does.
pub(crate) async fn objection(hosts: &HostNames, text: &str, running: &ClusterConfig) -> Option<String> {
    // Another check reports syntax errors.
    let config = crate::shared::parsed::cluster(text, FILE).ok()?;
    if host_names(&config).is_empty() {
        return None;
    }
    let problems = look_up(hosts, &config, text, running).await;
    (!problems.is_empty()).then(|| problem_lines(&problems))
}

/// Returns the names that do not resolve, and keeps the addresses of the others for [`commit_resolved`].
async fn look_up(
    hosts: &HostNames,
    config: &ClusterConfig,
    text: &str,
    running: &ClusterConfig,
) -> Vec<Problem> {
    let state = Arc::clone(&hosts.node.replicated.borrow());
    let in_use = uses::by_name(running);
    let is_standalone = hosts.node.config.standalone;
    let is_first_start = is_standalone && running.services.is_empty();
    let mut wanted = uses::by_name(config);
    wanted.retain(|name, _| is_standalone || !in_use.contains_key(name));
    if wanted.is_empty() {
        hosts.found.lock().clear();
        return Vec::new();
    }
    let resolver = build_resolver(&hosts.node, config).await;
    let known = own_addresses(&hosts.node, config).await;
    let lookups = wanted.iter().map(async |(&name, uses)| {
        let stored = hosts.addresses_of(name, &state.names);
        let is_needed = stored.is_none() && !is_first_start && !in_use.contains_key(name);
        let timeout =
            if is_needed { resolver.failover_time().min(FAILOVER_TIME_MAX) + TIMEOUT } else { SHORT_TIMEOUT };
        let before = stored.unwrap_or_default();
        let resolved = match resolver.resolve(name, &before, timeout).await {
            Ok(found) => with_agreed(&hosts.node, |agreed| uses.accept(&found, &before, &known, agreed)),
            Err(failure) if failure.is_temporary() => return None,
            Err(failure) => {
                hosts.tracker.lock().denials.on_denied(name);
                Err(failure.reason())
            }
        };
        (resolved.is_ok() || is_needed).then_some(resolved)
    });
    let results = join_all(lookups).await;
    hosts.publish();
    let mut all = BTreeMap::new();
    let mut problems = Vec::new();
    for ((&name, uses), resolved) in wanted.iter().zip(results) {
        match resolved {
            Some(Ok(resolved)) => drop(all.insert(name.to_owned(), resolved)),
            Some(Err(reason)) => {
                let what = format!("{name} leads to no server: {reason}");
                let remedy = "correct the name here, or in DNS first; or write the address";
                problems.push(Problem::new(CLUSTER_FILE, uses.key(), what, remedy));
            }
            None => {}
        }
    }
    *hosts.found.lock() = all;
    locate_all(&mut problems, CLUSTER_FILE, FILE, text);
    problems
}

/// Commits the addresses that [`objection`] has found for the names of this configuration.
///
/// # Errors
/// There is no quorum.
pub(crate) async fn commit_resolved(hosts: &HostNames, config: &ClusterConfig) -> Result<(), ApiError> {
    let found = std::mem::take(&mut *hosts.found.lock());
    let agreed = hosts.node.replicated.borrow().names.clone();
    let is_new = |name: &str| agreed.get(name) != found.get(name);
    let wanted = host_names(config).into_iter().filter(|host| is_new(&host.name));
    let resolved: BTreeMap<_, _> = wanted.filter_map(|host| found.get_key_value(&host.name)).collect();
    let resolved: Vec<_> = resolved.into_iter().map(|(name, addresses)| (name.as_str(), addresses)).collect();
    for batch in batches(&resolved).collect::<Vec<_>>() {
        hosts.node.log.set_names(batch).await?;
    }
    // The first plan of a start must have them. The wait times out if a newer lookup has replaced them.
    let mut replicated = hosts.node.replicated.clone();
    let applied =
        replicated.wait_for(|state| resolved.iter().all(|(name, it)| state.names.get(name) == Some(it)));
    let _ = tokio::time::timeout(SHORT_TIMEOUT, applied).await;
    Ok(())
}

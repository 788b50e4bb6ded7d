//! Resolves the new host names of a configuration before it is applied, so that no server is missing for a moment.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::model::ClusterConfig;
use cygnet_config::{CLUSTER_FILE, Problem, host_names, locate_all, mistyped_addresses};
use cygnet_ha::state::ResolvedAddresses;
use cygnet_ha::state::command::NAMES_LEVEL;
use tokio::task::JoinSet;

use super::core::batches;
use super::driver::{build_resolver, own_addresses, with_agreed};
use super::{HostNames, lock, uses};
use crate::base::api::types::{ApiError, ErrorCode};
use crate::shared::running::{FILE, problem_lines};

/// How long the operator waits for the last name server.
const TIMEOUT: Duration = Duration::from_millis(2500);
/// Maximum time to wait for the name servers before the last one.
const FAILOVER_TIME_MAX: Duration = Duration::from_secs(10);

/// Resolves the new host names of a configuration. A name that does not exist is an objection. A name server that does
/// not respond is not: the server stays down until it does.
///
/// # Errors
/// Another node does not support host names.
pub(crate) async fn objection(hosts: &HostNames, text: &str) -> Result<Option<String>, ApiError> {
    // Another check reports syntax errors.
    let Ok(config) = crate::shared::parsed::cluster(text, FILE) else { return Ok(None) };
    if host_names(&config).is_empty() {
        return Ok(None);
    }
    let older = hosts.node.older_than(NAMES_LEVEL).await;
    if !older.is_empty() {
        let what = format!("{} may be too old for host names of servers", older.join(", "));
        let remedy = "update all nodes first, and have each connected once; or write the servers' addresses";
        return Err(ApiError::new(ErrorCode::Refused, what, remedy));
    }
    let mut problems = mistyped_addresses(&config, text, FILE);
    if problems.is_empty() {
        problems = look_up(hosts, &config, text).await;
    }
    Ok((!problems.is_empty()).then(|| problem_lines(&problems)))
}

/// Returns the names that do not resolve, and keeps the addresses of the others for [`commit_resolved`].
async fn look_up(hosts: &HostNames, config: &ClusterConfig, text: &str) -> Vec<Problem> {
    let state = Arc::clone(&hosts.node.replicated.borrow());
    let mut new = uses::by_name(config);
    new.retain(|name, _| hosts.addresses_of(name, &state.names).is_none());
    if new.is_empty() {
        return Vec::new();
    }
    let (resolver, known) =
        (Arc::new(build_resolver(&hosts.node, config).await), own_addresses(&hosts.node, config).await);
    let timeout = resolver.failover_time().min(FAILOVER_TIME_MAX) + TIMEOUT;
    let mut lookups = JoinSet::new();
    for name in new.keys() {
        let (resolver, name) = (Arc::clone(&resolver), (*name).to_owned());
        lookups.spawn(async move {
            (name.clone(), resolver.resolve(&name, &ResolvedAddresses::default(), timeout).await)
        });
    }
    let (mut all, mut problems) = (BTreeMap::new(), Vec::new());
    for (name, found) in BTreeMap::from_iter(lookups.join_all().await) {
        let uses = &new[name.as_str()];
        let resolved = match found {
            Ok(found) => with_agreed(&hosts.node, |agreed| {
                uses.accept(&found, &ResolvedAddresses::default(), &known, agreed)
            }),
            Err(failure) if failure.is_temporary() => continue,
            Err(failure) => Err(failure.reason()),
        };
        match resolved {
            Ok(resolved) => drop(all.insert(name, resolved)),
            Err(reason) => {
                let what = format!("{name} leads to no server: {reason}");
                let remedy = "correct the name here, or in DNS first; or write the address";
                problems.push(Problem::new(CLUSTER_FILE, uses.key(), what, remedy));
            }
        }
    }
    *lock(&hosts.found) = all;
    locate_all(&mut problems, CLUSTER_FILE, FILE, text);
    problems
}

/// Commits the addresses that [`objection`] has found for the names of this configuration.
///
/// # Errors
/// There is no quorum.
pub(crate) async fn commit_resolved(hosts: &HostNames, config: &ClusterConfig) -> Result<(), ApiError> {
    let found = std::mem::take(&mut *lock(&hosts.found));
    let agreed = hosts.node.replicated.borrow().names.clone();
    let is_new = |name: &str| agreed.get(name).is_none();
    let wanted = host_names(config).into_iter().filter(|host| is_new(&host.name));
    let resolved: BTreeMap<_, _> = wanted.filter_map(|host| found.get_key_value(&host.name)).collect();
    let resolved: Vec<_> = resolved.into_iter().map(|(name, addresses)| (name.as_str(), addresses)).collect();
    for batch in batches(&resolved).collect::<Vec<_>>() {
        hosts.node.log.set_names(batch).await?;
    }
    Ok(())
}

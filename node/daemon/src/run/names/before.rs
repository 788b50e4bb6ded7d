//! Host names of a configuration that is about to be applied. Their addresses are agreed on before it is, so that no server is
//! missing for a moment.

use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_config::model::ClusterConfig;
use cygnet_config::{CLUSTER_FILE, Problem, all_servers, host_names, locate, parse_cluster};
use cygnet_ha::state::Places;
use cygnet_ha::state::command::NAMES_LEVEL;
use tokio::task::JoinSet;

use super::ask::Failure;
use super::judge::judge;
use super::{asker, known, lock, ports, propose};
use crate::control::types::{ApiError, ErrorCode};
use crate::run::api::refused;
use crate::run::node::Node;
use crate::run::running::{FILE, told};

/// How long the administrator waits for a resolver that does not answer.
const PATIENCE: Duration = Duration::from_millis(2500);

/// Looks up the names that nobody knows yet. One that does not exist is an objection; one for which nobody answers is not: its server
/// is down until somebody does.
///
/// # Errors
/// Another node does not know host names.
pub(crate) async fn objection(node: &Node, text: &str) -> Result<Option<String>, ApiError> {
    // What cannot be read is told elsewhere.
    let Ok(config) = parse_cluster(text, FILE) else { return Ok(None) };
    if host_names(&config).is_empty() {
        return Ok(None);
    }
    let older = node.log.older_than(NAMES_LEVEL);
    if !older.is_empty() {
        let what = format!("{} may be too old for host names of servers", older.join(", "));
        let remedy = "update all nodes first, and have each connected once; or write the servers' addresses";
        return Err(ApiError::new(ErrorCode::Refused, what, remedy));
    }
    let problems = look_up(node, &config).await;
    let problems = problems.into_iter().map(|(name, reason)| problem(&config, &name, &reason, text));
    let problems: Vec<Problem> = problems.collect();
    Ok((!problems.is_empty()).then(|| told(&problems)))
}

/// The names that lead nowhere, with the reasons.
async fn look_up(node: &Node, config: &ClusterConfig) -> BTreeMap<String, String> {
    let agreed = node.replicated.borrow().names.clone();
    let names = host_names(config).into_iter().map(|host| host.name.clone());
    let new: Vec<String> = names.filter(|name| node.names.places(name, &agreed).is_none()).collect();
    let mut problems = BTreeMap::new();
    if new.is_empty() {
        return problems;
    }
    let Ok(asker) = asker(node, config).await.map(std::sync::Arc::new) else { return problems };
    let (mut lookups, known) = (JoinSet::new(), known(node, config).await);
    for name in new {
        let asker = std::sync::Arc::clone(&asker);
        lookups.spawn(async move { (asker.ask(&name, PATIENCE).await, name) });
    }
    let mut all = BTreeMap::new();
    while let Some(ended) = lookups.join_next().await {
        let Ok((found, name)) = ended else { continue };
        let found = match found {
            Ok(found) => {
                judge(&found.places, found.is_own, &ports(config, &name), &known).map(|()| found.places)
            }
            Err(Failure::Unknown(reason)) => Err(reason),
            Err(Failure::Unanswered(_)) => continue,
        };
        match found {
            Ok(places) => drop(all.insert(name, places)),
            Err(reason) => drop(problems.insert(name, reason)),
        }
    }
    *lock(&node.names.found) = all;
    problems
}

fn problem(config: &ClusterConfig, name: &str, reason: &str, text: &str) -> Problem {
    let all =
        config.services.iter().flat_map(|service| all_servers(service).map(move |server| (service, server)));
    let mut named = all.filter(|(_, server)| server.address.named().is_some_and(|host| host.name == name));
    let key = named.next().map_or_else(String::new, |(service, server)| {
        format!("service[{}].server[{}].address", service.name, server.name)
    });
    let what = format!("{name} leads to no server: {reason}");
    let remedy = "correct the name here, or in DNS first; or write the address";
    let mut problem = Problem::new(CLUSTER_FILE, key, what, remedy);
    locate(&mut problem, CLUSTER_FILE, FILE, text);
    problem
}

/// Has the nodes agree on the addresses that [`objection`] has found for the names of this configuration.
///
/// # Errors
/// The nodes cannot agree on anything now.
pub(crate) async fn agree_on_found(node: &Node, config: &ClusterConfig) -> Result<(), ApiError> {
    let found = std::mem::take(&mut *lock(&node.names.found));
    let agreed = node.replicated.borrow().names.clone();
    let is_new = |name: &str| agreed.get(name).is_none();
    let wanted = host_names(config).into_iter().filter(|host| is_new(&host.name));
    let places = wanted
        .filter_map(|host| Some((host.name.clone(), Places::default().renewed(found.get(&host.name)?))));
    propose(node, &places.collect()).await.map_err(refused)
}

//! Finds the rules and policies that look like a restriction, and keep nobody out.

use super::Place;
use crate::finding::{Cause, Finding};
use crate::keys::policy_line;
use crate::model::{Conditions, Listed, Policy, Rule, Service};
use crate::parse::rule::is_narrower;

pub(super) fn findings(service: &Service) -> Vec<Finding> {
    let mut found = Vec::new();
    for (position, rule) in service.rules.iter().enumerate() {
        if rule.unless.iter().any(covers_all_paths) {
            found.push(never_applies(&Place::rule(service, position), "rule"));
        }
        found.extend(idle_clients(service, position));
    }
    for (position, policy) in service.policies.iter().enumerate() {
        if policy.unless.iter().any(covers_all_paths) {
            // Many policies have no condition, so what they demand is a part of their identity.
            found
                .push(never_applies(&Place::policy(service, position).about(&policy_line(policy)), "policy"));
        }
    }
    found
}

fn never_applies(place: &Place, table: &str) -> Finding {
    let what = format!("the path \"/\" is a prefix of all paths, so this {table} never applies");
    let remedy = format!("write path_is = \"/\" to exempt the home page alone, or remove the {table}");
    place.key("unless").finding(Cause::VoidRestriction, what, remedy)
}

/// Whether the prefix `/` is among the paths, and nothing else is compared.
fn covers_all_paths(conditions: &Conditions) -> bool {
    let others = Conditions { path: Vec::new(), ..conditions.clone() };
    others == Conditions::default() && conditions.path.contains(&Listed::Value("/".to_owned()))
}

/// Finds a rule that selects clients, has no action, and is no exception to a later rule.
fn idle_clients(service: &Service, position: usize) -> Option<Finding> {
    let rule = &service.rules[position];
    let (key, clients) = [("clients", &rule.when.clients), ("unless_clients", &rule.unless_clients)]
        .into_iter()
        .find(|(_, clients)| !clients.is_empty())?;
    let only_conditions = Rule {
        when: rule.when.clone(),
        unless: rule.unless.clone(),
        unless_clients: rule.unless_clients.clone(),
        ignore_case: rule.ignore_case,
        ..Rule::default()
    };
    let requests = Conditions { clients: Vec::new(), ..rule.when.clone() };
    let later = &service.rules[position + 1..];
    if *rule != only_conditions || later.iter().any(|later| is_excepted(&requests, later)) {
        return None;
    }
    let policy = Policy {
        when: requests,
        unless: rule.unless.clone(),
        allow_clients: clients.clone(),
        ..Policy::default()
    };
    let what =
        "this keeps no client out: the requests of the other clients skip the rule, and are served too";
    let remedy = format!(
        "to admit only these clients, replace the rule with {}; to admit all, remove it",
        policy_line(&policy)
    );
    Some(Place::rule(service, position).key(key).finding(Cause::VoidRestriction, what, remedy))
}

/// Whether a rule for some clients' `requests` can be meant to spare them a `later` rule.
fn is_excepted(requests: &Conditions, later: &Rule) -> bool {
    let plain = |when: &Conditions| Conditions {
        header: Vec::new(),
        query: Vec::new(),
        clients: Vec::new(),
        ..when.clone()
    };
    let is_nested = is_narrower(requests, &plain(&later.when)) || is_narrower(&later.when, &plain(requests));
    let is_concerned = later.restricts() || is_nested || !is_by_kind(&later.when);
    is_concerned && !are_apart(requests, &later.when)
}

/// Whether a route is for a suffix or a host, whatever the directory is. It leaves all other requests to all clients.
fn is_by_kind(when: &Conditions) -> bool {
    let others = Conditions { path_ends: Vec::new(), host: Vec::new(), ..when.clone() };
    others == Conditions::default()
}

/// Whether no request has a path of both. When in doubt, one has.
fn are_apart(one: &Conditions, other: &Conditions) -> bool {
    let (Some(ones), Some(others)) = (prefixes(one), prefixes(other)) else { return false };
    ones.iter().all(|own| others.iter().all(|path| !includes(other, path, own) && !includes(one, own, path)))
}

/// Whether an `entry` of the [`prefixes`] of these conditions may match `path`.
fn includes(when: &Conditions, entry: &str, path: &str) -> bool {
    if when.path_is.is_empty() { path.starts_with(entry) } else { path == entry }
}

/// The paths of `path_is`, or else those of `path`, in lower case. `None` if there are none, or a file has some.
fn prefixes(when: &Conditions) -> Option<Vec<String>> {
    let paths = [&when.path_is, &when.path].into_iter().find(|paths| !paths.is_empty())?;
    paths.iter().map(|entry| entry.value().map(|path| path.to_ascii_lowercase())).collect()
}

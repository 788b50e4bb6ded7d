//! Everything that the files of a configuration prove without a node (`docs/reference/findings.md`).
//!
//! The lists are not shortened, because a change is judged by comparing those of two versions.

mod contents;
mod downloads;
mod listeners;
mod secrets;
#[cfg(test)]
mod tests;

use cygnet_config::finding::Finding;
use cygnet_config::model::ClusterConfig;

pub use contents::{emptied_lists, empty_files};
use secrets::RealPaths;

use crate::access::leaks;
use crate::http::rules::lint;
use crate::plan::files::lists::Lists;
use crate::plan::files::rule_state::RuleState;

/// The findings in the text, and in the files that it names. Blocks on those, and skips what it cannot read.
#[must_use]
pub fn findings(config: &ClusterConfig) -> Vec<Finding> {
    let mut found = empty_files(config);
    found.extend(contents::ignored_revocations(config));
    found.extend(of_text(config, &RealPaths::resolve(config)));
    found
}

/// The findings in the text alone. Touches no file, so it takes each path as it is written.
#[must_use]
pub fn findings_in_text(config: &ClusterConfig) -> Vec<Finding> {
    of_text(config, &RealPaths::default())
}

/// For each service, the positions of the rules that take requests of a later one, each with that one.
///
/// An importer knows that the order is meant, and can say so in the `unless` of the later rule.
#[must_use]
pub fn undeclared_exceptions(config: &ClusterConfig) -> Vec<Vec<(usize, usize)>> {
    let lists = Lists::new(&config.acls, None);
    let mut state = RuleState::default();
    let of_service =
        |service| lint::undeclared_exceptions(service, &mut state.resources(service, &lists, &|_| None));
    config.services.iter().map(of_service).collect()
}

/// The keys and password files that clients can download. Blocks on their paths.
#[must_use]
pub fn served_secrets(config: &ClusterConfig) -> Vec<Finding> {
    of_secrets(config, &RealPaths::resolve(config))
}

fn of_secrets(config: &ClusterConfig, paths: &RealPaths) -> Vec<Finding> {
    let lists = Lists::new(&config.acls, None);
    let mut state = RuleState::default();
    let mut found = Vec::new();
    for secret in secrets::below_roots(config, paths) {
        found.extend(secret.finding(&mut state.resources(secret.service, &lists, &|_| None)));
    }
    for overlap in downloads::overlaps(config, paths) {
        found.extend(overlap.finding(&mut state.resources(overlap.service, &lists, &|_| None)));
    }
    found
}

fn of_text(config: &ClusterConfig, paths: &RealPaths) -> Vec<Finding> {
    let lists = Lists::new(&config.acls, None);
    let mut state = RuleState::default();
    let mut found = of_secrets(config, paths);
    found.extend(secrets::as_pages(config));
    found.extend(config.acls.iter().flat_map(leaks::findings));
    for service in &config.services {
        found.extend(lint::find(service, &mut state.resources(service, &lists, &|_| None)));
    }
    found.extend(cygnet_config::findings(config));
    found.extend(listeners::findings(config));
    found
}

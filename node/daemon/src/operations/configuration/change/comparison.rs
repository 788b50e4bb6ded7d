//! The findings that the running and the new configuration alone show. Pure.

use std::collections::HashSet;

use cygnet_base::names::FirstNames;
use cygnet_config::finding::{Cause, Finding};
use cygnet_config::losses::{is_second_file, losses};
use cygnet_config::model::ClusterConfig;
use cygnet_config::removal::{excessive, renamed_sites, resets};

use super::Change;
use crate::types::configuration::ConfigDiff;
use crate::types::facts::ServiceFacts;

/// Maximum number of losses in a sentence.
const LOSSES_SHOWN: usize = 20;

/// The difference without its changes and findings, and those findings.
/// `services` gives the present state, which is needed only if the change removes much.
pub(super) fn compare(
    change: &Change,
    services: impl FnOnce() -> Vec<ServiceFacts>,
) -> (ConfigDiff, Vec<Finding>) {
    let Change { old, new, version, .. } = change;
    let (mut difference, mut findings) = harm(old, new);
    if !difference.excessive.is_empty()
        && excessive(&without_failed_servers(old, &services()), new).is_empty()
    {
        difference.excessive.clear();
        findings.retain(|finding| finding.cause != Cause::RemovesMost);
    }
    if !difference.losses.is_empty() {
        let mut lost: Vec<String> = difference.losses.iter().take(LOSSES_SHOWN).cloned().collect();
        if let Some(more @ 1..) = difference.losses.len().checked_sub(LOSSES_SHOWN) {
            lost.push(format!("and {more} more"));
        }
        let force = if harm(new, old).1.is_empty() { "" } else { " --force" };
        findings.push(Finding::general(
            Cause::ClientsLose,
            format!("clients lose {}", lost.join(", ")),
            format!("to undo this change: cygnet config rollback {version}{force}"),
        ));
    }
    (ConfigDiff { version: *version, changed: change.is_changed, ..difference }, findings)
}

/// To remove failed servers is a repair, however many they are.
fn without_failed_servers(config: &ClusterConfig, facts: &[ServiceFacts]) -> ClusterConfig {
    let failed: HashSet<(&String, &String)> =
        facts.iter().flat_map(|it| it.servers_failed.iter().map(move |server| (&it.name, server))).collect();
    let mut config = config.clone();
    for service in &mut config.services {
        service.servers.retain(|server| !failed.contains(&(&service.name, &server.name)));
    }
    config
}

fn harm(old: &ClusterConfig, new: &ClusterConfig) -> (ConfigDiff, Vec<Finding>) {
    let excessive: Vec<String> = excessive(old, new).iter().map(ToString::to_string).collect();
    let resets = resets(old, new);
    let losses = losses(old, new);
    let mut findings = renamed_sites(old, new);
    // A site that is only renamed has its own finding, and its clients lose nothing.
    if findings.is_empty() && !losses.is_empty() && is_second_file(old, new) {
        let what = "this replaces the whole configuration, and keeps none of the former sites and services";
        let remedy = "to keep them, put all files into one directory, and apply that";
        findings.push(Finding::general(Cause::KeepsNoService, what, remedy));
    }
    if !excessive.is_empty() {
        let what = format!("this change removes {}", excessive.join(", "));
        findings.push(Finding::general(
            Cause::RemovesMost,
            what,
            "check that it is the right file, and whole",
        ));
    }
    if !resets.is_empty() {
        let what = format!(
            "turning direct server return on or off resets the open connections of {}",
            FirstNames(&resets)
        );
        findings.push(Finding::general(Cause::ResetsConnections, what, "choose a quiet moment"));
    }
    (ConfigDiff { excessive, resets, losses, ..ConfigDiff::default() }, findings)
}

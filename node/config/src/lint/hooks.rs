//! Finds the hooks whose `about` names a subject that no event has, or whose `certificate` is never ordered.

use crate::finding::{Cause, Finding};
use crate::model::{ClusterConfig, HOOK, Hook};
use crate::text::problem::{CLUSTER_FILE, Problem};

/// The subjects of events that have no name.
const SUBJECTS: [&str; 11] = [
    "vip",
    "cluster",
    "node",
    "config",
    "command",
    "names",
    "log",
    "guard",
    "page",
    "kernel forwarding",
    "direct server return",
];

pub(super) fn findings(cluster: &ClusterConfig) -> Vec<Finding> {
    let mut found = unknown_subjects(cluster);
    found.extend(cluster.hooks.iter().filter_map(|hook| unknown_certificate(hook, cluster)));
    found
}

fn unknown_certificate(hook: &Hook, cluster: &ClusterConfig) -> Option<Finding> {
    let name = hook.certificate.as_ref()?;
    let wildcard = name.split_once('.').map(|(_, parent)| format!("*.{parent}"));
    let mut ordered = cluster.tls_listeners().flat_map(|(_, tls)| tls.ordered_names());
    if ordered.any(|it| it == *name || Some(&it) == wildcard.as_ref()) {
        return None;
    }
    let what = format!("no certificate is ordered for {name}, so the hook never runs");
    let key = format!("hook[{}].certificate", hook.name);
    let problem =
        Problem::new(CLUSTER_FILE, key.clone(), what, "add the name to a site, or to `acme:` of a service");
    Some(Finding::new(Cause::UnknownSubject, problem).about(format!("{key} {name}")))
}

fn unknown_subjects(cluster: &ClusterConfig) -> Vec<Finding> {
    if cluster.hooks.iter().all(|hook| hook.about.is_empty()) {
        return Vec::new();
    }
    let vips = cluster.vips.iter().map(|vip| format!("vip {}", vip.name));
    let services = cluster.services.iter().map(|service| format!("service {}", service.name));
    let known: Vec<String> = vips.chain(services).collect();
    let entries = cluster.hooks.iter().flat_map(|hook| hook.about.iter().map(move |about| (hook, about)));
    entries.filter_map(|(hook, about)| unknown_subject(hook, about, &known)).collect()
}

fn unknown_subject(hook: &Hook, about: &str, known: &[String]) -> Option<Finding> {
    let (kind, name) = about.split_once(' ').unwrap_or(("", about));
    if SUBJECTS.contains(&about) || [HOOK, "machine"].contains(&kind) || known.iter().any(|it| it == about) {
        return None;
    }
    let alike = known.iter().find(|known| known.split_once(' ').is_some_and(|(_, known)| known == name));
    let is_certain = alike.is_some() || ["vip", "service", "site"].contains(&kind);
    let cause = if is_certain { Cause::UnknownSubject } else { Cause::NoEffect };
    let effect = if hook.follows_holder(about) { ", and assigns no address at a failover" } else { "" };
    let what = format!("no event is about {about:?}, so the hook never runs for it{effect}");
    let example = alike.or(known.first()).map_or("cluster", String::as_str);
    let remedy = format!("write it as `cygnet events` does, such as {example:?}, or remove it");
    let key = format!("hook[{}].about", hook.name);
    let subject = format!("{key} {about}");
    Some(Finding::new(cause, Problem::new(CLUSTER_FILE, key, what, remedy)).about(subject))
}

//! Derives the conditions from the status data, feature by feature. Pure.

use cygnet_config::model::CLUSTER_CERTIFICATE;
use cygnet_ha::events::ConditionKind as Kind;

use super::conditions::{Findings, degraded};
use super::{Facts, local, services, vips};
use crate::{acme, cluster, configuration, dns, forward, hooks, machines, spread};

/// Collects all conditions.
pub(crate) fn findings(facts: &Facts) -> Findings {
    let mut found = Findings::default();
    check_node(facts, &mut found);
    dns::status::reasons(facts, &mut found);
    hooks::status::reasons(facts, &mut found);
    machines::status::reasons(facts, &mut found);
    cluster::status::reasons(facts, &mut found);
    vips::reasons(facts, &mut found);
    spread::status::reasons(facts, &mut found);
    services::reasons(facts, &mut found);
    acme::status::reasons(facts, &mut found);
    forward::status::reasons(facts, &mut found);
    local::reasons(facts, &mut found);
    found
}

/// The subject of conditions about a node.
pub(crate) fn node(name: &str) -> String {
    format!("node {name}")
}

fn check_node(facts: &Facts, found: &mut Findings) {
    let this_is_witness = facts.members.iter().any(|member| member.here && member.witness);
    if !facts.ready && !this_is_witness {
        let what = format!("{} is not ready to hold addresses: {}", facts.node, facts.ready_reason);

        found.add(
            Kind::NotReady,
            &node(&facts.node),
            degraded(what, if facts.drained { "cygnet node ready" } else { "cygnet events" }),
        );
    }
    configuration::status::reasons(facts, found);
    if let Some(problem) = &facts.countries_problem {
        found.add(
            Kind::CountriesUnusable,
            &node(&facts.node),
            degraded(problem.clone(), "put a whole one there: it is in use within seconds"),
        );
    }
}

/// The remedy for a certificate that expires, depending on where it is stored.
#[must_use]
pub fn renewal(file: &str) -> String {
    match file.strip_prefix(CLUSTER_CERTIFICATE) {
        None if acme::status::is_acme(file) => {
            "`cygnet certificate list` shows why it is not renewed".to_owned()
        }
        None => "renew it; a new file is in use within seconds".to_owned(),
        Some(name) => format!("renew it, and give it to the cluster: `cygnet certificate replace {name}`"),
    }
}

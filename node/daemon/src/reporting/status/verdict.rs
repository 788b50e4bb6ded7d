//! Derives the conditions from the status data, feature by feature. Pure.

use cygnet_base::events::ConditionKind as Kind;

use super::{local, services, vips};
use crate::features::{
    acme, certificates, cluster, dns, forward, hooks, http3, local_files, machines, probes, spread,
};
use crate::operations::configuration;
use crate::types::facts::Facts;
use crate::types::findings::{Findings, degraded, node};

/// Collects all conditions.
pub(crate) fn findings(facts: &Facts) -> Findings {
    let mut found = Findings::default();
    check_node(facts, &mut found);
    dns::status::reasons(&facts.node, &facts.names, &mut found);
    hooks::status::reasons(&facts.node, &facts.failing_hooks, &facts.members, &mut found);
    machines::status::reasons(&facts.machines, &mut found);
    cluster::status::reasons(facts, &mut found);
    vips::reasons(facts, &mut found);
    spread::status::reasons(&facts.node, &facts.vips, &mut found);
    services::reasons(facts, &mut found);
    probes::status::reasons(facts, &mut found);
    http3::status::reasons(facts, &mut found);
    certificates::status::reasons(facts, &mut found);
    local_files::status::reasons(facts, &mut found);
    acme::status::reasons(&facts.node, &facts.acme, &facts.certificate_flaws, &mut found);
    if let Some(forward) = &facts.forward {
        forward::status::reasons(&facts.node, forward, &facts.members, &mut found);
    }
    local::reasons(facts, &mut found);
    found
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

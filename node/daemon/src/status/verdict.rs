//! Finds the conditions in the facts. Those of the nodes and the cluster are here.

use std::net::IpAddr;

use cygnet_config::model::{CLUSTER_CERTIFICATE, HOOK};
use cygnet_ha::consensus::TicketStatus;
use cygnet_ha::events::ConditionKind as Kind;
use cygnet_ha::names::FirstNames;

use super::conditions::{Findings, degraded, note};
use super::{DRAINED, Facts, MemberFacts, NameFacts, age, local, services, vips};
use crate::forward;
use crate::hooks::types::FailingHook;

/// How long a node may take after its start to find the others, ms. They usually connect within a second.
const CONNECTING_MS: u64 = 3_000;

/// Smaller differences between clocks do not matter to readers of events from both nodes, ms.
const CLOCKS_MS: u64 = 5_000;

/// The subjects of conditions, as in events.
const CLUSTER: &str = "cluster";
const CONFIG: &str = "config";

/// Collects all conditions.
pub(crate) fn findings(facts: &Facts) -> Findings {
    let mut found = Findings::default();
    node_reasons(facts, &mut found);
    name_reasons(facts, &mut found);
    hook_reasons(facts, &mut found);
    machine_reasons(facts, &mut found);
    quorum_reasons(facts, &mut found);
    vips::reasons(facts, &mut found);
    services::reasons(facts, &mut found);
    forward::status::reasons(facts, &mut found);
    local::reasons(facts, &mut found);
    found
}

/// The subject of conditions about a node.
pub(crate) fn node(name: &str) -> String {
    format!("node {name}")
}

fn node_reasons(facts: &Facts, found: &mut Findings) {
    let this_is_witness = facts.members.iter().any(|member| member.here && member.witness);
    if !facts.ready && !this_is_witness {
        let what = format!("{} is not ready to hold addresses: {}", facts.node, facts.ready_reason);
        let drained = facts.ready_reason.starts_with(DRAINED);
        found.add(
            Kind::NotReady,
            &node(&facts.node),
            degraded(what, if drained { "cygnet node ready" } else { "cygnet events" }),
        );
    }
    if facts.config.committed == 0 {
        found.add(
            Kind::NoConfig,
            CONFIG,
            degraded("no configuration was ever applied".to_owned(), "cygnet config apply FILE"),
        );
    }
    if let Some(waiting) = &facts.config.confirmation {
        // An operator is at work and nothing is broken, so this does not change the verdict.
        let (version, back_to, left) = (waiting.version, waiting.back_to, age(waiting.left_ms));
        let what =
            format!("config v{version} is on trial: v{back_to} comes back in {left} unless it is confirmed");
        let remedy = "cygnet config confirm".to_owned();
        found.add(Kind::ConfigOnTrial, CONFIG, note(what, remedy));
    }
    if let Some(problem) = &facts.config.problem {
        let what = format!("config v{} does not run here: {problem}", facts.config.committed);
        let remedy =
            "it runs as soon as that is repaired here; or correct it with `cygnet config apply FILE`";
        found.add(Kind::ConfigBehind, &node(&facts.node), degraded(what, remedy));
    }
    if let Some(problem) = &facts.countries_problem {
        found.add(
            Kind::CountriesUnusable,
            &node(&facts.node),
            degraded(problem.clone(), "put a whole one there: it is in use within seconds"),
        );
    }
}

/// Adds host names that cannot be looked up. The servers are where they were, so this does not change the verdict.
fn name_reasons(facts: &Facts, found: &mut Findings) {
    let reason = |names: &[&str], failing: &NameFacts| {
        let (names, age) = (FirstNames(names), age(failing.for_ms));
        let what =
            format!("no usable answer for {names} for {age}, the last good one counts: {}", failing.reason);
        note(what, format!("look at the name, and at the resolvers of {}", facts.node))
    };
    let Some(longest) = facts.names.iter().max_by_key(|failing| failing.for_ms) else { return };
    let names: Vec<&str> = facts.names.iter().map(|failing| failing.name.as_str()).collect();
    found.add_line(reason(&names, longest));
    for failing in &facts.names {
        let subject = format!("name {}", failing.name);
        found.add_grouped(Kind::NameUnresolved, &subject, reason(&[&failing.name], failing));
    }
}

/// Adds the hooks that fail on any node. In a cloud, clients depend on the one that moves the address.
fn hook_reasons(facts: &Facts, found: &mut Findings) {
    let others = facts.members.iter().filter(|member| !member.here && member.connected);
    let others = others.filter_map(|member| Some((&member.name, &member.report.as_ref()?.failing_hooks)));
    for (node, hooks) in std::iter::once((&facts.node, &facts.failing_hooks)).chain(others) {
        for FailingHook { name, reason, for_ms } in hooks {
            let subject = format!("{HOOK} {name}");
            let what = format!("{subject}: fails on {node} for {}: {reason}", age(*for_ms));
            let remedy = format!("repair it, and try `cygnet hook test {name}` on {node}");
            found.add(Kind::FailingHook, &subject, degraded(what, remedy));
        }
    }
}

/// Adds drained machines. This is the operator's wish, so it does not change the verdict.
fn machine_reasons(facts: &Facts, found: &mut Findings) {
    for machine in &facts.machines {
        let name = &machine.drain.machine;
        let remedy = format!("cygnet server ready {name}");
        found.add(Kind::MachineDrained, &format!("machine {name}"), note(machine.describe(), remedy));
    }
}

fn quorum_reasons(facts: &Facts, found: &mut Findings) {
    if facts.insecure {
        // This is the operator's choice and nothing is broken, so it does not change the verdict.
        let what = "the links between the nodes are not encrypted (`insecure = true`)".to_owned();
        let remedy = "keep them on a network of their own, or begin with `cygnet cluster init`".to_owned();
        found.add(Kind::InsecureLinks, CLUSTER, note(what, remedy));
    }
    let quorum = &facts.quorum;
    if let Some(why) = &quorum.stopped {
        let what = format!("{} takes no part in the cluster any more: {why}; traffic goes on", facts.node);
        found.add(Kind::NoQuorum, CLUSTER, degraded(what, "see to the cause, and restart the node"));
    } else if !quorum.reached {
        let (what, remedy) = without_quorum(facts);
        found.add(Kind::NoQuorum, CLUSTER, degraded(what, remedy));
    }
    if let Some(TicketStatus { current: Some(key), late: true, .. }) = &facts.tickets {
        let (number, age) = (key.number, age(key.age_ms));
        let what = format!("session tickets are sealed with key {number} for {age} already");
        found.add(
            Kind::TicketKeyOld,
            CLUSTER,
            degraded(what, "it is replaced when there is a quorum; see `cygnet events`"),
        );
    }
    for contradiction in &facts.contradictions {
        found.add(Kind::StateConflict, CLUSTER, degraded(contradiction.what(), contradiction.remedy()));
    }
    for unusable in &facts.unusable {
        found.add(Kind::StateConflict, CLUSTER, degraded(unusable.what(), "cygnet events"));
    }
    own_address(facts, found);
    for member in facts.members.iter().filter(|member| !member.here) {
        member_reasons(facts, member, found);
    }
}

/// Adds a wrong address of this node itself, if it can be why another node is not connected.
fn own_address(facts: &Facts, found: &mut Findings) {
    let Some(here) = facts.members.iter().find(|member| member.here) else { return };
    let own = here.report.as_ref().and_then(|report| report.addresses.as_ref());
    let address = here.address.ip();
    // These two are never reported.
    let is_local =
        address.is_loopback() || matches!(address, IpAddr::V6(address) if address.is_unicast_link_local());
    let is_absent = !is_local && own.is_some_and(|own| !own.contains(&address));
    if is_absent && facts.members.iter().any(|member| !member.connected) {
        let what = format!("{} does not have its own address {address}, where the others call it", here.name);
        found.add(
            Kind::AddressMisplaced,
            &node(&facts.node),
            degraded(what, "correct `address` in [cluster] of its node file, or add the address"),
        );
    }
}

/// Adds a difference between clocks. It only affects readers of events from several nodes, so it does not
/// change the verdict.
fn clock_reasons(facts: &Facts, member: &MemberFacts, found: &mut Findings) {
    let clock = |member: &MemberFacts| {
        let report = member.report.as_ref().filter(|report| report.unix_ms > 0)?;
        Some(report.unix_ms.saturating_add(member.report_age_ms.unwrap_or(0)))
    };
    let here = facts.members.iter().find(|member| member.here).and_then(clock);
    let Some((here, there)) = here.zip(clock(member)) else { return };
    if here.abs_diff(there) >= CLOCKS_MS {
        let word = if there < here { "behind" } else { "ahead of" };
        let what = format!(
            "the clock of {} is {} {word} that of {}",
            member.name,
            age(here.abs_diff(there)),
            facts.node
        );
        let remedy = "set it, and have it kept right: chrony, or systemd-timesyncd".to_owned();
        found.add(Kind::ClockSkew, &node(&member.name), note(what, remedy));
    }
}

fn member_reasons(facts: &Facts, member: &MemberFacts, found: &mut Findings) {
    if member.connected {
        clock_reasons(facts, member, found);
        if let Some(via) = member.via {
            let what = format!("{} is silent at {}, and reached at {via} only", member.name, member.address);
            found.add(
                Kind::LinkLost,
                &node(&member.name),
                degraded(what, "check that link between the nodes: with the next one they lose each other"),
            );
        }
        if facts.contradictions.is_empty() && runs_another(facts, member) {
            let what = format!("{} runs another v{} than {}", member.name, facts.config.running, facts.node);
            found.add(Kind::StateConflict, CLUSTER, degraded(what, "compare `cygnet config show` on both"));
        }
        if let Some(version) = version_behind(facts, member) {
            let what = format!("{} runs config v{version}, not v{}", member.name, facts.config.committed);
            found.add(
                Kind::ConfigBehind,
                &node(&member.name),
                degraded(what, format!("cygnet events on {}", member.name)),
            );
        }
        return;
    }
    let heard = match member.heard_age_ms {
        Some(ms) => format!("last heard {} ago", age(ms)),
        // It is too early to say whether the node is missing.
        None if facts.uptime_ms < CONNECTING_MS => return,
        None => "never heard".to_owned(),
    };
    let what = format!("{} is not connected ({heard})", member.name);
    if let Some(refusal) = &member.refusal {
        let (why, remedy) = refusal.split_once("; ").unwrap_or((refusal, "cygnet events"));
        return found.add(Kind::NodeLost, &node(&member.name), degraded(format!("{what}: {why}"), remedy));
    }
    let remedy =
        format!("check `systemctl status cygnet` on {} and the way to {}", member.name, member.address);
    found.add(Kind::NodeLost, &node(&member.name), degraded(what, remedy));
}

/// Why nothing can be committed, and the remedy: it is not always a missing node.
fn without_quorum(facts: &Facts) -> (String, &'static str) {
    let quorum = &facts.quorum;
    if quorum.voters == 0 {
        let what = format!("{} has not heard from the cluster since it joined", facts.node);
        return (what, "wait a few seconds; if it stays so, check the way to the other nodes");
    }
    let voters = format!(
        "{} of {} voters connected, {} needed; traffic goes on",
        quorum.connected, quorum.voters, quorum.needed
    );
    if quorum.connected >= quorum.needed {
        let remedy = "wait a second; if it stays so, see `cygnet events`";
        (format!("the voters have no leader yet: {voters}, changes wait"), remedy)
    } else if facts.uptime_ms < CONNECTING_MS {
        let since = age(facts.uptime_ms);
        (format!("started {since} ago and not connected yet: {voters}, changes wait"), "wait a few seconds")
    } else {
        (format!("no quorum: {voters}, changes are refused"), "start the missing nodes")
    }
}

/// Whether a member runs another configuration with the same version number.
pub(crate) fn runs_another(facts: &Facts, member: &MemberFacts) -> bool {
    let here = facts.members.iter().find(|member| member.here).and_then(|member| member.report.as_ref());
    let Some((here, there)) = here.zip(member.report.as_ref()) else { return false };
    let told = here.config_digest != 0 && there.config_digest != 0;
    told && here.config_version == there.config_version && here.config_digest != there.config_digest
}

/// The version of a connected member with traffic that runs an old configuration.
pub(crate) fn version_behind(facts: &Facts, member: &MemberFacts) -> Option<u64> {
    let version = member.report.as_ref()?.config_version;
    (!member.witness && version < facts.config.committed).then_some(version)
}

/// The remedy for a certificate that expires, depending on where it is stored.
#[must_use]
pub fn renewal(file: &str) -> String {
    match file.strip_prefix(CLUSTER_CERTIFICATE) {
        None => "renew it; a new file is in use within seconds".to_owned(),
        Some(name) => format!("renew it, and give it to the cluster: `cygnet certificate replace {name}`"),
    }
}

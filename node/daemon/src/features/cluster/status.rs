//! The status lines of the quorum and the members. Pure.

use std::net::{IpAddr, SocketAddr};

use cygnet_ha::consensus::{OneWay, TicketStatus};
use cygnet_ha::events::ConditionKind as Kind;

use crate::base::age::age;
use crate::types::facts::{Facts, MemberFacts};
use crate::types::findings::{Findings, Reason, degraded, node, note};

/// How long a node may take after its start to find the others, ms. They usually connect within a second.
const CONNECT_GRACE_MS: u64 = 3_000;

/// Smaller differences between clocks do not matter to readers of events from both nodes, ms.
const CLOCK_SKEW_MAX_MS: u64 = 5_000;

/// The subject of conditions, as in events.
const CLUSTER: &str = "cluster";

pub(crate) fn reasons(facts: &Facts, found: &mut Findings) {
    if facts.insecure {
        // This is the operator's choice and nothing is broken, so it does not change the verdict.
        let what = "the links between the nodes are not encrypted (`insecure = true`)".to_owned();
        let remedy = "keep them on a network of their own, or begin with `cygnet cluster init`".to_owned();
        found.add(Kind::InsecureLinks, CLUSTER, note(what, remedy));
    }
    let quorum = &facts.quorum;
    if let Some(why) = &quorum.stopped {
        let what = format!("{} takes no part in the cluster any more: {why}; traffic goes on", facts.node);
        found.add(Kind::NoQuorum, CLUSTER, degraded(what, "fix the cause, and restart the node"));
    } else if !quorum.reached {
        let (what, remedy) = explain_missing_quorum(facts);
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
    check_own_address(facts, found);
    for member in facts.members.iter().filter(|member| !member.here) {
        check_member(facts, member, found);
    }
}

/// Reports a wrong cluster address of this node, if that may explain why another node is not connected.
fn check_own_address(facts: &Facts, found: &mut Findings) {
    let Some(here) = facts.members.iter().find(|member| member.here) else { return };
    let own = here.report.as_ref().and_then(|report| report.addresses.as_ref());
    let address = here.address.ip();
    // Reports never have loopback or link-local addresses.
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

/// Reports clock skew. Skew only confuses readers of events from several nodes, so it does not change the verdict.
fn check_clock_skew(facts: &Facts, member: &MemberFacts, found: &mut Findings) {
    let clock = |member: &MemberFacts| {
        let report = member.report.as_ref().filter(|report| report.unix_ms > 0)?;
        Some(report.unix_ms.saturating_add(member.report_age_ms.unwrap_or(0)))
    };
    let here = facts.members.iter().find(|member| member.here).and_then(clock);
    let Some((here, there)) = here.zip(clock(member)) else { return };
    if here.abs_diff(there) >= CLOCK_SKEW_MAX_MS {
        let word = if there < here { "behind" } else { "ahead of" };
        let what = format!(
            "the clock of {} is {} {word} that of {}",
            member.name,
            age(here.abs_diff(there)),
            facts.node
        );
        let remedy = "synchronise the clocks, with chrony or systemd-timesyncd".to_owned();
        found.add(Kind::ClockSkew, &node(&member.name), note(what, remedy));
    }
}

fn check_member(facts: &Facts, member: &MemberFacts, found: &mut Findings) {
    if member.connected {
        check_clock_skew(facts, member, found);
        if let Some(via) = member.via {
            let what = format!("{} is silent at {}, and reached at {via} only", member.name, member.address);
            found.add(
                Kind::LinkLost,
                &node(&member.name),
                degraded(what, "check that link between the nodes: with the next one they lose each other"),
            );
        }
        if facts.contradictions.is_empty() && runs_diverged_config(facts, member) {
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
    if let Some(one_way) = member.one_way.as_ref().filter(|_| member.refusal.is_none()) {
        return found.add(Kind::NodeLost, &node(&member.name), explain_one_way(facts, member, one_way));
    }
    let heard = match member.heard_age_ms {
        Some(ms) => format!("last heard {} ago", age(ms)),
        // Too soon after the start to report the node as missing.
        None if facts.uptime_ms < CONNECT_GRACE_MS => return,
        None => "never heard".to_owned(),
    };
    let what = format!("{} is not connected ({heard})", member.name);
    if let Some(refusal) = &member.refusal {
        let (why, remedy) = refusal.split_once("; ").unwrap_or((refusal, "cygnet events"));
        return found.add(Kind::NodeLost, &node(&member.name), degraded(format!("{what}: {why}"), remedy));
    }
    let mut remedy =
        format!("check `systemctl status cygnet` on {} and the way to {}", member.name, member.address);
    if member.heard_age_ms.is_none() {
        remedy += &format!("; firewalls must allow TCP port {}", member.address.port());
    }
    found.add(Kind::NodeLost, &node(&member.name), degraded(what, remedy));
}

fn explain_one_way(facts: &Facts, member: &MemberFacts, one_way: &OneWay) -> Reason {
    let (here, there) = (&facts.node, &member.name);
    let allow = |name: &str, address: SocketAddr| {
        format!("allow TCP port {} in the firewall of {name}, and in any between the nodes", address.port())
    };
    match one_way {
        OneWay::Outgoing { error } => degraded(
            format!(
                "{there} reaches {here}, but {here} cannot connect to {there} at {}: {error}",
                member.address
            ),
            allow(there, member.address),
        ),
        OneWay::Incoming => {
            let own = facts.members.iter().find(|it| it.here).unwrap_or(member).address;
            degraded(
                format!("{here} reaches {there}, but nothing from {there} arrives at {own}"),
                format!("{}; if it is open, check whether {there} hangs", allow(here, own)),
            )
        }
    }
}

/// Why nothing can be committed, and the remedy: it is not always a missing node.
fn explain_missing_quorum(facts: &Facts) -> (String, &'static str) {
    let quorum = &facts.quorum;
    if quorum.voters == 0 {
        let what = format!("{} has not heard from the cluster since it joined", facts.node);
        return (what, "wait a few seconds; if it stays so, check the firewalls between the nodes");
    }
    let voters = format!(
        "{} of {} voters connected, {} needed; traffic goes on",
        quorum.connected, quorum.voters, quorum.needed
    );
    if quorum.connected >= quorum.needed {
        let remedy = "wait a second; if it stays so, see `cygnet events`";
        (format!("the voters have no leader yet: {voters}, changes wait"), remedy)
    } else if facts.uptime_ms < CONNECT_GRACE_MS {
        let since = age(facts.uptime_ms);
        (format!("started {since} ago and not connected yet: {voters}, changes wait"), "wait a few seconds")
    } else {
        let is_blocked = facts.members.iter().any(|member| member.one_way.is_some());
        let remedy =
            if is_blocked { "restore the link between the nodes" } else { "start the missing nodes" };
        (format!("no quorum: {voters}, changes are refused"), remedy)
    }
}

/// Whether a member runs another configuration with the same version number.
pub(crate) fn runs_diverged_config(facts: &Facts, member: &MemberFacts) -> bool {
    let here = facts.members.iter().find(|member| member.here).and_then(|member| member.report.as_ref());
    let Some((here, there)) = here.zip(member.report.as_ref()) else { return false };
    let reported = here.config_digest != 0 && there.config_digest != 0;
    reported && here.config_version == there.config_version && here.config_digest != there.config_digest
}

/// The version of a connected member with traffic that runs an old configuration.
pub(crate) fn version_behind(facts: &Facts, member: &MemberFacts) -> Option<u64> {
    let version = member.report.as_ref()?.config_version;
    (!member.witness && version < facts.config.committed).then_some(version)
}

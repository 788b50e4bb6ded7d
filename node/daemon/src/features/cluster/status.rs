//! The status lines of the quorum and the members. Pure.

use std::net::{IpAddr, SocketAddr};

use cygnet_base::events::ConditionKind as Kind;
use cygnet_ha::consensus::{OneWay, TicketStatus};

use crate::base::age::age;
use crate::shared::view::ABSENCES_MIN;
use crate::types::facts::{Facts, MemberFacts, Presence};
use crate::types::findings::{Findings, Reason, degraded, node, note};
use crate::types::report::{Phase, Unfit};

/// Smaller differences between clocks do not matter to readers of events from both nodes, ms.
const CLOCK_SKEW_MAX_MS: u64 = 5_000;

/// The subject of conditions, as in events.
const CLUSTER: &str = "cluster";

const STALL_REMEDY: &str = "check the disk of its `state_dir`, and its CPU load; it recovers by itself";

pub(crate) fn reasons(facts: &Facts, found: &mut Findings) {
    if facts.insecure {
        // This is the operator's choice and nothing is broken, so it does not change the verdict.
        let what = "the links between the nodes are not encrypted (`insecure = true`)".to_owned();
        let remedy = "keep them on a network of their own, or begin with `cygnet cluster init`".to_owned();
        found.add(Kind::InsecureLinks, CLUSTER, note(what, remedy));
    }
    if facts.removed {
        let what = format!("{} was removed from the cluster", facts.node);
        let remedy = "stop it and clear its state directory; then disable it, or join it again";
        return found.add(Kind::NoQuorum, CLUSTER, degraded(what, remedy));
    }
    let quorum = &facts.quorum;
    if quorum.upgrading {
        found.add_line(note(format!("{} is upgrading", facts.node), ""));
    } else if let Some(why) = &quorum.stopped {
        let what = format!("{} takes no part in the cluster any more: {why}", facts.node);
        let remedy = if quorum.is_stalled { STALL_REMEDY } else { "fix the cause, and restart the node" };
        found.add(Kind::NoQuorum, CLUSTER, degraded(what, remedy));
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
    check_own_fitness(facts, found);
    for member in facts.members.iter().filter(|member| !member.here) {
        check_member(facts, member, found);
    }
}

/// Adds the conditions that the other nodes have about this one, if it is unfit.
fn check_own_fitness(facts: &Facts, found: &mut Findings) {
    let Some(here) = facts.members.iter().find(|member| member.here) else { return };
    match &here.unfit {
        // The line is that of the missing quorum.
        Some(Unfit::LogStopped { reason, is_stalled }) => {
            found.add_grouped(
                Kind::LogStopped,
                &node(&here.name),
                explain_stopped_log(here, reason, *is_stalled),
            );
        }
        // A version that is refused here has its own explanation.
        Some(unfit @ Unfit::Behind { .. }) if facts.config.problem.is_none() => {
            let what = format!("{} {}", here.name, unfit.describe());
            found.add(Kind::ConfigBehind, &node(&here.name), degraded(what, "cygnet events"));
        }
        _ => {}
    }
}

fn explain_stopped_log(member: &MemberFacts, reason: &str, is_stalled: bool) -> Reason {
    let name = &member.name;
    let effect = if member.witness { "cannot vote" } else { "serves only as the last resort" };
    let what = format!("{name} takes no part in the cluster any more, and {effect}");
    match reason {
        "" => degraded(what, format!("cygnet status on {name}")),
        reason if is_stalled => degraded(format!("{what}: {reason}"), STALL_REMEDY),
        reason => degraded(format!("{what}: {reason}"), format!("fix the cause, and restart {name}")),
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
    if member.is_unsteady {
        let name = &member.name;
        let what = format!("{name} keeps disappearing: at least {ABSENCES_MIN} times in quick succession");
        let remedy = format!(
            "see `journalctl -u cygnet` on {name}; if it does not crash, check the link between the nodes"
        );
        found.add(Kind::NodeFault, &node(name), degraded(what, remedy));
    }
    if member.is_present() {
        if let Some(Unfit::LogStopped { reason, is_stalled }) = &member.unfit {
            found.add(
                Kind::LogStopped,
                &node(&member.name),
                explain_stopped_log(member, reason, *is_stalled),
            );
        }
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
    match member.presence {
        Some(Presence::Awaited) => return,
        Some(Presence::Upgrading) => {
            return found.add_line(note(format!("{} is upgrading", member.name), ""));
        }
        _ => {}
    }
    if member.connected {
        let what = format!("{} is connected, but sends no reports", member.name);
        let remedy = format!("check whether it hangs: cygnet status on {}", member.name);
        return found.add(Kind::NodeLost, &node(&member.name), degraded(what, remedy));
    }
    if let Some(one_way) = member.one_way.as_ref().filter(|_| member.refusal.is_none()) {
        return found.add(Kind::NodeLost, &node(&member.name), explain_one_way(facts, member, one_way));
    }
    let heard = match member.heard_age_ms {
        Some(ms) => format!("last heard {} ago", age(ms)),
        None => "never heard".to_owned(),
    };
    let what = format!("{} is not connected ({heard})", member.name);
    if let Some(refusal) = &member.refusal {
        let (why, remedy) = refusal.split_once("; ").unwrap_or((refusal, "cygnet events"));
        return found.add(Kind::NodeLost, &node(&member.name), degraded(format!("{what}: {why}"), remedy));
    }
    if let Some(report) = member.report.as_ref().filter(|report| report.drained) {
        let state = if report.phase == Phase::Stopping { "was stopped" } else { "is not connected" };
        let what = format!("{} is drained, and {state} ({heard})", member.name);
        let remedy = "when its maintenance is done, start it, and run `cygnet node ready` there";
        return found.add(Kind::NodeLost, &node(&member.name), degraded(what, remedy));
    }
    let mut remedy =
        format!("check `systemctl status cygnet` on {} and the way to {}", member.name, member.address);
    if member.heard_age_ms.is_none() {
        remedy += &format!("; firewalls must allow TCP port {}", member.address.port());
        // Only a recovery or a join leaves one voter beside other members.
        if facts.quorum.voters == 1 {
            remedy += "; if both nodes have new addresses, remove it and join it again";
        }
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
    let is_known = |member: &MemberFacts| member.here || member.current_report().is_some();
    let traffic = match facts.members.iter().filter(|member| is_known(member)).all(|member| member.witness) {
        true => "no balancer reports whether traffic goes on",
        false => "traffic needs no quorum",
    };
    let voters = format!(
        "{} of {} voters connected, {} needed; {traffic}",
        quorum.connected, quorum.voters, quorum.needed
    );
    let count = |presence| facts.members.iter().filter(|member| member.presence == Some(presence)).count();
    let without_log = facts.members.iter().find(|member| member.lacks_config());
    if let Some(member) =
        without_log.filter(|_| quorum.connected == quorum.needed && count(Presence::Lost) > 0)
    {
        let (name, fraction) = (&member.name, quorum.fraction());
        let remedy = "start the missing nodes; if they are lost for good, run `cygnet cluster recover` on a node \
            that has the log, even on a witness";
        (
            format!(
                "no leader: {fraction} voters are connected, but {name} may not vote before it has the log"
            ),
            remedy,
        )
    } else if quorum.connected >= quorum.needed {
        let remedy = "wait a second; if it stays so, see `cygnet events`";
        (format!("the voters have no leader yet: {voters}, changes wait"), remedy)
    } else if quorum.connected + count(Presence::Upgrading) >= quorum.needed {
        (format!("a voter is upgrading: {voters}, changes wait"), "wait a few seconds")
    } else if quorum.connected + count(Presence::Awaited) >= quorum.needed {
        let since = age(facts.uptime_ms);
        (format!("started {since} ago and not connected yet: {voters}, changes wait"), "wait a few seconds")
    } else {
        let remedy = if facts.members.iter().any(|member| member.one_way.is_some()) {
            "restore the link between the nodes"
        } else if facts.members.iter().any(has_stopped_log) {
            "repair the nodes that take no part"
        } else {
            "start the missing nodes"
        };
        (format!("no quorum: {voters}, changes are refused"), remedy)
    }
}

/// Whether a member is there, but takes no part in the log.
pub(crate) fn has_stopped_log(member: &MemberFacts) -> bool {
    matches!(member.unfit, Some(Unfit::LogStopped { .. }))
}

/// Whether a member runs another configuration with the same version number.
pub(crate) fn runs_diverged_config(facts: &Facts, member: &MemberFacts) -> bool {
    let here = facts.members.iter().find(|member| member.here).and_then(|member| member.report.as_ref());
    let Some((here, there)) = here.zip(member.current_report()) else { return false };
    let reported = here.config_digest != 0 && there.config_digest != 0;
    reported && here.config_version == there.config_version && here.config_digest != there.config_digest
}

/// The version of a connected member with traffic that runs an old configuration.
pub(crate) fn version_behind(facts: &Facts, member: &MemberFacts) -> Option<u64> {
    let version = member.current_report()?.config_version;
    (!member.witness && version < facts.config.committed).then_some(version)
}

//! The summary in the first line of `cygnet status`.

use std::collections::{BTreeMap, BTreeSet};

use cygnet_ha::spread::SpreadRole;
use cygnet_ha::vip::Role;

use crate::features::cluster::status::{has_stopped_log, runs_diverged_config, version_behind};
use crate::features::local_files;
use crate::types::facts::{ConfigFacts, Facts, MemberFacts, own_unable};
use crate::types::findings::{Condition, Verdict};
use crate::types::report::Unfit;

/// `active=lb1 standby=lb2(ready) quorum=2/2 config=v41 in sync`, or with `spread`:
/// `serving=lb1,lb3 draining=lb2(12 connections) holder=lb1 quorum=3/3 config=v41 in sync`.
pub(super) fn summary(facts: &Facts) -> String {
    if facts.is_one_machine() {
        return lone_summary(facts);
    }
    let nodes: Vec<NodeRoles<'_>> = facts
        .members
        .iter()
        .filter(|member| !member.witness)
        .map(|member| NodeRoles::of(facts, member))
        .collect();
    let total = nodes.iter().flat_map(|node| node.roles.keys()).collect::<BTreeSet<_>>().len();
    let list = |words: Vec<String>| if words.is_empty() { "none".to_owned() } else { words.join(",") };
    let active = nodes.iter().filter_map(|node| {
        let held: Vec<&str> = node.with_role(Role::Active);
        match held.len() {
            0 => None,
            count if count == total => Some(node.name.to_owned()),
            _ => Some(format!("{}({})", node.name, held.join("+"))),
        }
    });
    let mut active: Vec<String> = active.collect();
    if active.is_empty() {
        // A holder that sends no reports is known by the source of its advertisements.
        let advertisers: BTreeSet<_> = facts.vips.iter().filter_map(|vip| vip.holder).collect();
        active.extend(advertisers.iter().map(ToString::to_string));
    }
    let active = list(active);
    let (mut serving, mut draining, mut standby) = (Vec::new(), Vec::new(), Vec::new());
    for node in &nodes {
        match spread_role(facts, node.name) {
            Some((SpreadRole::Serving, _)) => serving.push(node.name.to_owned()),
            Some((SpreadRole::Draining, left)) => draining.push(format!("{}({left} connections)", node.name)),
            _ if !node.with_role(Role::Active).is_empty() => {}
            _ => standby.push(format!("{}({})", node.name, node.describe_readiness())),
        }
    }
    let roles = if spread_role(facts, &facts.node).is_some() {
        let others =
            [("draining", draining), ("standby", standby)].into_iter().filter(|(_, all)| !all.is_empty());
        let others: String = others.map(|(role, all)| format!(" {role}={}", list(all))).collect();
        format!("serving={}{others} holder={active}", list(serving))
    } else {
        format!("active={active} standby={}", list(standby))
    };
    format!(
        "{roles} quorum={} config=v{} {}",
        facts.quorum.fraction(),
        facts.config.running,
        describe_sync(facts)
    )
}

/// ` down=1/12` if the verdict `DOWN` concerns only some of the services.
pub(super) fn extent(facts: &Facts, conditions: &[Condition]) -> String {
    let down = conditions.iter().filter(|it| it.reason.verdict == Verdict::Down);
    let services: Option<BTreeSet<&str>> = down.map(|it| it.about().service()).collect();
    match (services.unwrap_or_default().len(), facts.services.len()) {
        (down, all) if (1..all).contains(&down) => format!(" down={down}/{all}"),
        _ => String::new(),
    }
}

/// `node=lb1 config=v3`, or `standalone=laptop config=v3 file=/srv/site.toml`.
fn lone_summary(facts: &Facts) -> String {
    let ConfigFacts { running, committed, file, .. } = &facts.config;
    let behind = if running < committed { format!(" behind v{committed}") } else { String::new() };
    match file.as_ref().filter(|file| file.reload_pid.is_some()) {
        Some(file) => format!("standalone={} config=v{running}{behind} file={}", facts.node, file.path),
        None => format!("node={} config=v{running}{behind}", facts.node),
    }
}

/// A node's part in all addresses that several nodes serve: its best role, and its remaining connections.
#[must_use]
pub fn spread_role(facts: &Facts, node: &str) -> Option<(SpreadRole, u64)> {
    let spreads =
        facts.vips.iter().filter_map(|vip| vip.spread.as_ref()).filter(|spread| spread.hash.is_some());
    let parts = spreads.flat_map(|spread| &spread.nodes).filter(|part| part.node == node);
    let connections = parts.clone().filter_map(|part| part.connections).sum();
    Some((parts.map(|part| part.role).min()?, connections))
}

/// Whether all nodes run the newest configuration, as far as it is known.
fn describe_sync(facts: &Facts) -> String {
    if facts.config.running < facts.config.committed {
        return format!("behind v{}", facts.config.committed);
    }
    let others = || facts.members.iter().filter(|member| !member.here && !member.witness);
    // The version numbers may be equal although the texts differ.
    if !facts.contradictions.is_empty() || others().any(|member| runs_diverged_config(facts, member)) {
        return "contradictory".to_owned();
    }
    match facts.members.iter().find(|member| member.here).and_then(|here| here.unfit.as_ref()) {
        Some(Unfit::Behind { newest, .. }) => return format!("behind v{newest}"),
        Some(_) => return format!("stopped on {}", facts.node),
        None => {}
    }
    let on = |word: &str, applies: &dyn Fn(&MemberFacts) -> bool| {
        let names: Vec<&str> = others().filter(|it| applies(it)).map(|member| member.name.as_str()).collect();
        (!names.is_empty()).then(|| format!("{word} on {}", names.join(",")))
    };
    on("behind", &|member| version_behind(facts, member).is_some())
        .or_else(|| on("stopped", &has_stopped_log))
        .or_else(|| on("unknown", &|member| member.current_report().is_none()))
        .or_else(|| local_files::status::differences(facts).next().map(|_| "files differ".to_owned()))
        .unwrap_or_else(|| "in sync".to_owned())
}

/// The roles of a node, according to its report.
struct NodeRoles<'f> {
    name: &'f str,
    roles: BTreeMap<&'f str, Role>,
    /// Why the node would not take over an address.
    obstacle: Option<&'static str>,
    /// The reported services that the node cannot serve, and their total number.
    lost: BTreeSet<&'f str>,
    lost_count: usize,
}

impl<'f> NodeRoles<'f> {
    fn of(facts: &'f Facts, member: &'f MemberFacts) -> Self {
        let name = member.name.as_str();
        let known = |ready: bool, roles: BTreeMap<&'f str, Role>, lost: BTreeSet<&'f str>, more: usize| {
            let obstacle = (!ready || roles.values().any(|role| *role == Role::Down)).then_some("not ready");
            let obstacle = obstacle.or(member.is_upgrading().then_some("upgrading"));
            let is_blocked =
                member.report.iter().flat_map(|it| it.takeover.values()).any(|it| it.blocker.is_some());
            let obstacle = obstacle.or((member.unfit.is_some() || is_blocked).then_some("last resort"));
            Self { name, roles, obstacle, lost_count: lost.len() + more, lost }
        };
        if member.here {
            let roles = facts.vips.iter().map(|vip| (vip.name.as_str(), vip.role)).collect();
            let lost = facts.services.iter().filter(|service| service.unable.is_some());
            let partly = own_unable(facts).into_iter().flat_map(|unable| &unable.services);
            let partly = partly.filter(|(_, why)| !why.check.stops_service()).map(|(name, _)| name);
            let lost = lost.map(|service| &service.name).chain(partly);
            return known(facts.ready, roles, lost.map(String::as_str).collect(), 0);
        }
        // The last report of a disconnected node is stale.
        let Some(report) = member.report_of_roles() else {
            let obstacle = Some(if member.connected { "unknown" } else { "unreachable" });
            return Self { name, roles: BTreeMap::new(), obstacle, lost: BTreeSet::new(), lost_count: 0 };
        };
        let roles = report.roles.iter().map(|(vip, role)| (vip.as_str(), *role)).collect();
        let lost = report.unable.iter().flat_map(|unable| unable.services.keys()).map(String::as_str);
        known(report.ready, roles, lost.collect(), report.unable.as_ref().map_or(0, |unable| unable.more))
    }

    fn with_role(&self, role: Role) -> Vec<&'f str> {
        self.roles.iter().filter(|(_, is)| **is == role).map(|(vip, _)| *vip).collect()
    }

    /// Describes whether the node could take over, and what it would not serve then.
    fn describe_readiness(&self) -> String {
        match (self.obstacle, self.lost.first(), self.lost_count) {
            (Some(obstacle), ..) => obstacle.to_owned(),
            (None, _, 0) => "ready".to_owned(),
            (None, Some(one), 1) => format!("without {one}"),
            (None, _, count) => format!("without {count} services"),
        }
    }
}

//! Conditions that only the node on which they occur can observe. It reports them, so that the verdict is the same
//! on all nodes.

use cygnet_base::events::{ConditionKind as Kind, Fault};
use cygnet_ha::vip::ranking::fitness::Check;

use super::services::{lost_server, lost_servers};
use crate::features::{responses, verdict};
use crate::types::facts::{Facts, MemberFacts, TrafficFaults};
use crate::types::findings::{
    self, Condition, Findings, PAGE_SUBJECT, Reason, degraded, down, named, subject,
};
use crate::types::report::ConditionsReport;
use crate::types::trouble_state::TroubleState;

/// Maximum number of such conditions in a report, and the maximum length of their texts in characters.
const CONDITIONS_REPORTED_MAX: usize = 4;
const TEXT_CHARS_MAX: usize = 200;

pub(super) const UNBUFFERED: Fault = Fault::alert(
    "node",
    "request bodies cannot be buffered",
    "free space on the disk of state_dir, or lower `max_body`; `cygnet events --kind client-refused` shows the error",
);

/// Whether a condition counts the clients that a failed check of its node turns away. The line of that check has the cause.
fn is_explained(member: Option<&MemberFacts>, kind: Kind, remedy: &str) -> bool {
    let check = match kind {
        Kind::CannotConnect => Check::Ports,
        Kind::NodeFault if remedy == UNBUFFERED.open("", "").remedy => Check::Uploads,
        _ => return false,
    };
    let unable = member.and_then(|member| member.current_report()?.unable.as_ref());
    unable.is_some_and(|unable| unable.services.values().any(|why| why.check == check))
}

/// The conditions for this node's report.
pub(crate) fn report(facts: &Facts, marks: ConditionsReport) -> ConditionsReport {
    let mut found = Findings::default();
    local_conditions(facts, &mut found);
    // A standby has no requests by which it would find these servers itself.
    for service in &facts.services {
        if let Some(trouble) =
            lost_servers(service).into_iter().find(|trouble| trouble.state == TroubleState::Ejected)
        {
            found.add(Kind::ServerFailed, &subject(&service.name), lost_server(service, trouble));
        }
    }
    let (mut local, _) = found.finish();
    local.truncate(CONDITIONS_REPORTED_MAX);
    for Condition { reason, .. } in &mut local {
        reason.what = reason.what.chars().take(TEXT_CHARS_MAX).collect();
    }
    ConditionsReport { local, ..marks }
}

/// Adds the conditions of this node, and those that the others report.
pub(super) fn reasons(facts: &Facts, found: &mut Findings) {
    local_conditions(facts, found);
    let others = facts.members.iter().filter(|member| !member.here);
    let reports = others.filter_map(|member| Some((member, member.report_of_roles()?.conditions.as_ref()?)));
    let conditions = reports.flat_map(|(member, report)| report.local.iter().map(move |it| (member, it)));
    for (member, Condition { kind, subject, reason }) in conditions {
        match Kind::from_word(kind) {
            // The line of the outage says it all.
            Some(Kind::ServerErrors) if found.has(Kind::RequestsFail, subject) => {
                found.add_grouped(Kind::ServerErrors, subject, reason.clone());
            }
            Some(kind) if is_explained(Some(member), kind, &reason.remedy) => {
                found.add_grouped(kind, subject, reason.clone());
            }
            Some(kind) => found.add(kind, subject, reason.clone()),
            None => {}
        }
    }
}

fn local_conditions(facts: &Facts, found: &mut Findings) {
    let (node, TrafficFaults { full, cannot_connect, logs, alarms, connection_limit, page, open, .. }) =
        (&facts.node, &facts.faults);
    let own = facts.members.iter().find(|member| member.here);
    let mut refusals = |kind: Kind, names: &[String], why: &str, remedy: &str| {
        let reason =
            |names: &[String]| degraded(format!("{}: {node} refuses clients: {why}", named(names)), remedy);
        if !names.is_empty() && !is_explained(own, kind, remedy) {
            found.add_line(reason(names));
        }
        for name in names {
            found.add_grouped(kind, &subject(name), reason(std::slice::from_ref(name)));
        }
    };
    let remedy = "add servers, or raise `max`, `queue` or `queue_timeout`";
    refusals(Kind::QueueFull, full, "the connection limit is reached", remedy);
    let remedy = format!("`cygnet events --kind client-refused` on {node} shows the error");
    refusals(Kind::CannotConnect, cannot_connect, "it cannot open connections to servers", &remedy);
    for (to, error) in logs {
        let what = format!("log {to}: {node} cannot write it: {error}");
        let remedy = "check its permissions, the free space or the receiver; it is retried every second";
        found.add(Kind::LogUnwritable, &format!("log {to}"), degraded(what, remedy));
    }
    if let Some(problem) = page {
        let (subject, remedy) = (PAGE_SUBJECT, "services are not affected; it is retried every few seconds");
        found.add(Kind::CannotServe, subject, degraded(format!("{subject} on {node}: {problem}"), remedy));
    }
    for fault in open {
        let this_node = findings::node(node);
        let reason = degraded(format!("{this_node}: {}: {}", fault.what, fault.why), &fault.remedy);
        if !is_explained(own, fault.condition_kind(), &fault.remedy) {
            found.add_line(reason.clone());
        }
        found.add_grouped(fault.condition_kind(), fault.subject.as_ref().unwrap_or(&this_node), reason);
    }
    verdict::status::reasons(&facts.services, alarms, found);
    responses::status::unknown_hosts(node, &facts.faults, found);
    if let Some(connections) = connection_limit {
        found.add(Kind::ConnectionLimit, &findings::node(node), at_connection_limit(facts, *connections));
    }
}

fn at_connection_limit(facts: &Facts, connections: usize) -> Reason {
    let proxied = facts.services.iter().filter(|service| !service.is_forwarded);
    let busiest = proxied.max_by_key(|service| service.connections);
    let share = busiest.filter(|service| service.connections > 0).map_or_else(String::new, |service| {
        format!("; service {} has {}", service.name, service.connections)
    });
    down(
        format!(
            "{} is at its limit with {connections} connections, so new clients of all proxied services wait{share}",
            facts.node
        ),
        "`cygnet connections list --by client` shows who has them; set `max` or `idle_timeout` in that service, or raise \
         LimitNOFILE= and restart",
    )
}

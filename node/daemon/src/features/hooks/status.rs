//! The status lines of hooks. Pure.

use cygnet_base::events::ConditionKind as Kind;
use cygnet_config::model::HOOK;
use cygnet_ha::vip::Role;

use crate::base::age::age;
use crate::types::facts::MemberFacts;
use crate::types::findings::{Findings, Subject, degraded, down};
use crate::types::hooks::{Doubt, FailingHook, Misassignment, NO_NODE};

/// Adds the hooks that fail on any node. In a cloud, clients depend on the one that moves the address.
pub(crate) fn reasons(node: &str, own: &[FailingHook], members: &[MemberFacts], found: &mut Findings) {
    let others = members.iter().filter(|member| !member.here && member.connected);
    let others = others.filter_map(|member| Some((&*member.name, &*member.report.as_ref()?.failing_hooks)));
    for (node, hooks) in std::iter::once((node, own)).chain(others) {
        for FailingHook { name, reason, for_ms } in hooks {
            let subject = format!("{HOOK} {name}");
            let what = format!("{subject}: fails on {node} for {}: {reason}", age(*for_ms));
            let remedy = format!("repair it, and try `cygnet hook test {name}` on {node}");
            found.add(Kind::FailingHook, &subject, degraded(what, remedy));
        }
    }
    add_assignments(members, found);
}

/// Adds the findings of all nodes about assignments. The failed queries of a standby are shown as its blocker instead.
fn add_assignments(members: &[MemberFacts], found: &mut Findings) {
    for member in members {
        let report = if member.here { member.report.as_ref() } else { member.current_report() };
        let Some(report) = report else { continue };
        for (hook, vip) in report.hooks.iter().filter(|_| member.here).flat_map(|hooks| &hooks.orphans) {
            let subject = format!("{HOOK} {hook}");
            let what =
                format!("{subject}: `about` names a missing vip, and no failover of vip {vip} runs it");
            let remedy = format!("write \"vip {vip}\" there after a rename, or remove the old name");
            found.add(Kind::FailingHook, &subject, degraded(what, remedy));
        }
        for (vip, state) in report.hooks.iter().flat_map(|hooks| &hooks.assignments).flatten() {
            let subject = Subject::Vip(vip).to_string();
            if let Some(Misassignment { assignee, holder, .. }) = &state.misassignment
                && !found.is_down(Kind::NoHolder, &subject)
            {
                let assignee = if assignee == NO_NODE { "no node" } else { assignee };
                let what =
                    format!("{subject}: {holder} holds it, but the cloud has assigned it to {assignee}");
                let remedy = format!("{holder} runs the hook again; see `cygnet hook list` there");
                found.add(Kind::NoHolder, &subject, down(what, remedy));
            }
            if let Some(doubt) = &state.doubt {
                add_doubt(&subject, &member.name, doubt, found);
            }
            if let Some(error) = &state.query_error
                && report.roles.get(vip) == Some(&Role::Active)
            {
                let what = format!("{subject}: its assignment is unknown on {}: {error}", member.name);
                let remedy = "repair the command or its credentials; it runs again within a minute";
                found.add(Kind::FailingHook, &subject, degraded(what, remedy));
            }
        }
    }
}

fn add_doubt(subject: &str, holder: &str, doubt: &Doubt, found: &mut Findings) {
    let remedy = format!("see `cygnet hook list` on {holder}");
    match doubt {
        Doubt::Unconfirmed => {
            let what = format!("{subject}: its assignment is unknown until its hook succeeds on {holder}");
            found.add(Kind::AddressMisplaced, subject, degraded(what, remedy));
        }
        Doubt::StillAt(node) => {
            let what =
                format!("{subject}: {holder} gets no clients, and its hook has not taken it from {node}");
            found.add(Kind::ServiceDown, subject, down(what, remedy));
        }
        Doubt::ClientsAt(node) => {
            let what = format!("{subject}: {holder} holds it, but its clients arrive at {node}");
            let remedy =
                format!("{remedy}, which repeats the hook; outside a cloud, check the router's ARP entry");
            found.add(Kind::ServiceDown, subject, down(what, remedy));
        }
    }
}

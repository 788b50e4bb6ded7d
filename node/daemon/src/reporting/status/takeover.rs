//! The effect of failed rehearsals and of address conflicts on the verdict, whichever node has found them.

use cygnet_base::events::ConditionKind as Kind;
use cygnet_base::vip::shown;
use cygnet_ha::vip::{Blocker, Conflict, Role, TakeoverView};

use crate::types::facts::Facts;
use crate::types::findings::{self, Findings, degraded, down};

/// Adds the findings of all nodes. A drained node is not expected to take over.
pub(super) fn reasons(facts: &Facts, found: &mut Findings) {
    for vip in facts.vips.iter().filter(|_| !facts.drained) {
        check(&facts.node, &vip.name, vip.role == Role::Active, &vip.takeover, found);
    }
    for member in facts.members.iter().filter(|member| !member.here) {
        let Some(report) = member.report_of_roles().filter(|report| !report.drained) else { continue };
        for (vip, view) in &report.takeover {
            check(&member.name, vip, report.roles.get(vip) == Some(&Role::Active), view, found);
        }
    }
}

fn check(node: &str, vip: &str, holds: bool, view: &TakeoverView, found: &mut Findings) {
    let subject = format!("vip {vip}");
    // A route that the holder lacks has a condition of its own.
    if let Some(Blocker { what, remedy, .. }) =
        view.blocker.as_ref().filter(|it| !holds || it.address.is_some())
    {
        let remedy = format!("on {node}: {remedy}");
        if !view.unheld.is_empty() {
            let what =
                format!("{subject}: no node holds {}; {node} holds the other addresses", shown(&view.unheld));
            found.add(Kind::NoHolder, &subject, down(what, &remedy));
        }
        let what = format!("{node} cannot hold {subject}: {what}");
        found.add(Kind::CannotHold, &findings::node(node), degraded(what, remedy));
    }
    for Conflict { address, interface, mac, node: other } in &view.conflicts {
        if let Some(other) = other {
            let what = format!("{subject}: {other} ({mac}) responds for {address}, which {node} holds");
            let remedy = format!("if {other} is not cut off from {node}, remove the address there");
            found.add(Kind::AddressMisplaced, &subject, degraded(what, remedy));
        } else {
            let what =
                format!("{subject}: another machine ({mac}) responds for {address} on {interface} of {node}");
            let remedy = "remove the address from the machine with that MAC, or choose another one; a server with direct \
                          server return needs arp_ignore=1; a router that is to share the address needs the same id and \
                          protocol (keepalived defaults to vrrp2 for IPv4)";
            found.add(Kind::AddressConflict, &subject, down(what, remedy));
        }
    }
}

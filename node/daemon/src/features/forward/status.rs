//! The status of kernel forwarding, above all whether its connections would outlive this node.

use cygnet_base::events::ConditionKind as Kind;

use crate::base::age::age;
use crate::types::facts::MemberFacts;
use crate::types::findings::{self, Findings, degraded};
use crate::types::forward::{ForwardFacts, ScarcePorts};

/// How long another node may lag, for example while it joins, before that is a problem, ms.
const BEHIND_MS: u64 = 3000;
/// The usage of the conntrack table, in percent, from which it counts as nearly full.
const NEARLY_FULL: u64 = 80;

const BLOCKED: &str = "another firewall on this host drops connections that the kernel should forward";

/// Adds the problems of kernel forwarding to the status.
pub(crate) fn reasons(here: &str, forward: &ForwardFacts, members: &[MemberFacts], found: &mut Findings) {
    if let Some(remedy) = &forward.blocked {
        found.add(Kind::FirewallBlocks, &findings::node(here), degraded(BLOCKED.to_owned(), remedy.clone()));
    }
    unsynced(here, forward, members, found);
    capacity(here, forward, found);
}

/// Adds the nodes that would lose connections in a take-over.
fn unsynced(here: &str, forward: &ForwardFacts, members: &[MemberFacts], found: &mut Findings) {
    let refusal = |name: &str, count: u64| {
        let what =
            format!("the kernel of {name} refuses {count} connections: they would break if it took over");
        degraded(
            what,
            format!("its connection table may be full: raise net.netfilter.nf_conntrack_max on {name}"),
        )
    };
    if forward.connections.missing > 0 {
        found.add(
            Kind::ConnectionsUnsynced,
            &findings::node(here),
            refusal(here, forward.connections.missing),
        );
    }
    for node in forward.connections.nodes.iter().filter(|node| node.connected) {
        let Some(member) = members.iter().find(|member| member.id == node.node) else { continue };
        let own = forward.connections.own;
        if own == 0 || node.knows_all {
            continue;
        }
        let lacks = |why: &str| format!("{} does not know {own} connections of this node{why}", member.name);
        if !node.answers {
            let remedy = format!("update {}, or look at `cygnet status` there", member.name);
            found.add(
                Kind::ConnectionsUnsynced,
                &findings::node(&member.name),
                degraded(lacks(": they would break if this node died"), remedy),
            );
        } else if node.kernel_refuses {
            let count = own.saturating_sub(node.knows).max(1);
            found.add(Kind::ConnectionsUnsynced, &findings::node(&member.name), refusal(&member.name, count));
        } else if node.behind_ms > BEHIND_MS {
            let known = format!(" but {}, for {}", node.knows, age(node.behind_ms));
            found.add(
                Kind::ConnectionsUnsynced,
                &findings::node(&member.name),
                degraded(lacks(&known), "look at the link between the nodes"),
            );
        }
    }
}

/// Adds the resources that are about to run out.
fn capacity(here: &str, forward: &ForwardFacts, found: &mut Findings) {
    for ScarcePorts { server, is_udp, used, available } in &forward.scarce_ports {
        let protocol = if *is_udp { "UDP" } else { "TCP" };
        let what = format!(
            "{used} of {available} {protocol} source ports for server {server} are in use: new clients are dropped when they run out"
        );
        let remedy = "add servers, or list the same machine with further addresses or ports (docs/reference/kernel-forwarding.md, \"Limits\")";
        found.add(Kind::TableFull, &format!("server {server}"), degraded(what, remedy));
    }
    let (entries, max) = (forward.table_entries, forward.table_max);
    if max > 0 && entries.saturating_mul(100) >= max.saturating_mul(NEARLY_FULL) {
        let percent = entries.saturating_mul(100) / max;
        let what = format!(
            "the kernel's table of connections is {percent} % full ({entries} of {max}): no new ones get in when it is full"
        );
        found.add(
            Kind::TableFull,
            &findings::node(here),
            degraded(what, format!("sysctl -w net.netfilter.nf_conntrack_max={}", max.saturating_mul(2))),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reporting::status::Status;
    use crate::tests::fake::facts;
    use crate::types::facts::Facts;

    #[test]
    fn a_blocking_firewall_is_reported_with_a_remedy() {
        let forward = ForwardFacts { blocked: Some("open it".into()), ..ForwardFacts::default() };
        let reasons = |forward| Status::of(Facts { forward: Some(forward), ..facts() }).reasons;
        assert_eq!(reasons(ForwardFacts::default()).len(), 0);
        let found = reasons(forward);
        assert_eq!((found[0].what.as_str(), found[0].remedy.as_str()), (BLOCKED, "open it"));
    }
}

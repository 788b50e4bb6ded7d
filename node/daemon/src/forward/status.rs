//! The status of kernel forwarding, above all whether its connections would outlive this node.

use std::net::SocketAddr;

use cygnet_ha::connections::{Figures, NodeFigures};
use cygnet_ha::events::ConditionKind as Kind;
use serde::{Deserialize, Serialize};

use crate::status::conditions::{Findings, degraded, down};
use crate::status::{Facts, age, services, verdict};

/// How long another node may lag, for example while it joins, before that is a problem, ms.
const BEHIND_MS: u64 = 3000;
/// The usage of the conntrack table, in percent, from which it counts as nearly full.
const NEARLY_FULL: u64 = 80;

const BLOCKED: &str = "another firewall on this host drops connections that the kernel should forward";

/// The description and the remedy if servers are up, but their responses do not arrive.
pub(super) const NO_RESPONSE: &str = "new clients get no response, although its servers are up";
pub(super) const RETURN_PATH: &str = "servers respond to the virtual address, and must be able to reach it: add a \
    virtual address of their network as `source` (docs/forward.md, \"What servers see\")";

/// A server whose source ports are nearly used up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ScarcePorts {
    /// The server's address and port.
    pub server: SocketAddr,
    /// Whether these are UDP ports instead of TCP ports.
    pub is_udp: bool,
    /// The ports in use.
    pub used: usize,
    /// The number of source ports that this node has for the server.
    pub available: usize,
}

/// The overall status of kernel forwarding.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardFacts {
    /// Why the kernel cannot forward the services.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The remedy, if another firewall on the node drops connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked: Option<String>,
    /// The services whose servers are up, but respond to no client.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unanswered: Vec<String>,
    /// Servers whose source ports are nearly used up.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scarce_ports: Vec<ScarcePorts>,
    /// The progress of copying connections between the nodes.
    #[serde(default)]
    pub connections: Figures,
    /// The number of entries in the host's conntrack table, which all programs share.
    pub table_entries: u64,
    /// Maximum number of entries. New connections are dropped when it is reached; 0: unknown.
    pub table_max: u64,
}

impl ForwardFacts {
    /// Describes the state of kernel forwarding in one line.
    #[must_use]
    pub fn describe(&self, name: impl Fn(u64) -> String) -> String {
        let Figures { own, nodes, .. } = &self.connections;
        let node = |node: &NodeFigures| {
            let name = name(node.node);
            match node {
                NodeFigures { connected: false, .. } => format!("{name} is away"),
                NodeFigures { answers: false, .. } => format!("{name} does not listen"),
                NodeFigures { knows_all: true, .. } => format!("{name} knows all"),
                NodeFigures { kernel_refuses: true, knows, .. } => format!("{name} has only {knows}"),
                NodeFigures { knows, behind_ms, .. } => {
                    format!("{name} knows {knows}, {} behind", age(*behind_ms))
                }
            }
        };
        if *own == 0 && self.connections.told > 0 {
            return format!(
                "forwarded by the kernel: {} connections on other nodes, copied to this one",
                self.connections.told
            );
        }
        let nodes: Vec<String> = nodes.iter().map(node).collect();
        let told = if nodes.is_empty() { "no other node knows them".to_owned() } else { nodes.join(", ") };
        format!("forwarded by the kernel: {own} connections, {told}")
    }
}

/// Adds the problems of kernel forwarding to the status.
pub(crate) fn reasons(facts: &Facts, found: &mut Findings) {
    let Some(forward) = &facts.forward else { return };
    if let Some(remedy) = &forward.blocked {
        found.add(
            Kind::FirewallBlocks,
            &verdict::node(&facts.node),
            degraded(BLOCKED.to_owned(), remedy.clone()),
        );
    }
    for service in &forward.unanswered {
        found.add(
            Kind::ServiceDown,
            &services::subject(service),
            down(format!("service {service}: {NO_RESPONSE}"), RETURN_PATH),
        );
    }
    unsynced(facts, forward, found);
    capacity(facts, forward, found);
}

/// Adds the nodes that would lose connections in a take-over.
fn unsynced(facts: &Facts, forward: &ForwardFacts, found: &mut Findings) {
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
            &verdict::node(&facts.node),
            refusal(&facts.node, forward.connections.missing),
        );
    }
    for node in forward.connections.nodes.iter().filter(|node| node.connected) {
        let Some(member) = facts.members.iter().find(|member| member.id == node.node) else { continue };
        let own = forward.connections.own;
        if own == 0 || node.knows_all {
            continue;
        }
        let lacks = |why: &str| format!("{} does not know {own} connections of this node{why}", member.name);
        if !node.answers {
            let remedy = format!("update {}, or look at `cygnet status` there", member.name);
            found.add(
                Kind::ConnectionsUnsynced,
                &verdict::node(&member.name),
                degraded(lacks(": they would break if this node died"), remedy),
            );
        } else if node.kernel_refuses {
            let count = own.saturating_sub(node.knows).max(1);
            found.add(Kind::ConnectionsUnsynced, &verdict::node(&member.name), refusal(&member.name, count));
        } else if node.behind_ms > BEHIND_MS {
            let known = format!(" but {}, for {}", node.knows, age(node.behind_ms));
            found.add(
                Kind::ConnectionsUnsynced,
                &verdict::node(&member.name),
                degraded(lacks(&known), "look at the link between the nodes"),
            );
        }
    }
}

/// Adds the resources that are about to run out.
fn capacity(facts: &Facts, forward: &ForwardFacts, found: &mut Findings) {
    for ScarcePorts { server, is_udp, used, available } in &forward.scarce_ports {
        let protocol = if *is_udp { "UDP" } else { "TCP" };
        let what = format!(
            "{used} of {available} {protocol} source ports for server {server} are in use: new clients are dropped when they run out"
        );
        let remedy = "add servers, or list the same machine with further addresses or ports (docs/forward.md, \"Limits\")";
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
            &verdict::node(&facts.node),
            degraded(what, format!("sysctl -w net.netfilter.nf_conntrack_max={}", max.saturating_mul(2))),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::Status;
    use crate::tests::fake::facts;

    #[test]
    fn a_blocking_firewall_is_reported_with_a_remedy() {
        let forward = ForwardFacts { blocked: Some("open it".into()), ..ForwardFacts::default() };
        let reasons = |forward| Status::of(Facts { forward: Some(forward), ..facts() }).reasons;
        assert_eq!(reasons(ForwardFacts::default()).len(), 0);
        let found = reasons(forward);
        assert_eq!((found[0].what.as_str(), found[0].remedy.as_str()), (BLOCKED, "open it"));
    }
}

//! The conditions of servers that respond with many errors or not at all.

use std::collections::HashMap;

use cygnet_ha::events::ConditionKind;
use cygnet_ha::names::FirstNames;

use super::window::PERIOD;
use crate::types::facts::{ServiceFacts, TrafficFaults};
use crate::types::findings::{Findings, degraded, note, subject};
use crate::types::responses::ErringServer;

const SEE_LOGS: &str = "see the servers' logs, and check what they depend on, such as a database";

/// Adds the conditions of this node's results, after those of its outages. `servers` are grouped by service.
pub(crate) fn reasons(node: &str, services: &[ServiceFacts], servers: &[ErringServer], found: &mut Findings) {
    let services: HashMap<&str, _> = services.iter().map(|it| (&*it.name, it)).collect();
    for servers in servers.chunk_by(|one, other| one.service == other.service) {
        let service = &servers[0].service;
        let usable = services.get(service.as_str()).map_or(0, |it| it.servers_usable);
        let remedy = if servers.len() >= usable {
            SEE_LOGS.to_owned()
        } else {
            format!(
                "see the server's log; `cygnet server drain {service} {}` takes it out",
                servers[0].server
            )
        };
        let subject = subject(service);
        let reason = degraded(format!("{subject}: {}", describe(node, servers)), remedy);
        if found.is_down(ConditionKind::RequestsFail, &subject) {
            found.add_grouped(ConditionKind::ServerErrors, &subject, reason);
        } else {
            found.add(ConditionKind::ServerErrors, &subject, reason);
        }
    }
}

/// Names the hosts that no site has. Anyone can request one, so they never change the verdict.
pub(crate) fn unknown_hosts(node: &str, faults: &TrafficFaults, found: &mut Findings) {
    if let Some(count) = faults.requests_without_site
        && !faults.unknown_hosts.is_empty()
    {
        let hosts = FirstNames(&faults.unknown_hosts);
        let what = format!(
            "no site has {hosts}, so {node} responds with 421 (requests without a site so far: {count})"
        );
        found.add_line(note(what, "if a host is yours, add it to `names` of its site"));
    }
}

fn describe(node: &str, servers: &[ErringServer]) -> String {
    let (stalled, erring): (Vec<_>, Vec<_>) = servers.iter().partition(|it| it.errors == 0);
    let mut parts = Vec::new();
    if !erring.is_empty() {
        let names: Vec<_> =
            erring.iter().map(|it| format!("{} ({} in {PERIOD:?})", it.server, it.errors)).collect();
        let names = FirstNames(&names);
        parts.push(format!("requests through {node} get status 5xx or a truncated response from {names}"));
    }
    if !stalled.is_empty() {
        let names: Vec<_> =
            stalled.iter().map(|it| format!("{} ({} waiting)", it.server, it.waiting)).collect();
        let names = FirstNames(&names);
        parts.push(format!("clients give up: {node} has had no response for over {PERIOD:?} from {names}"));
    }
    parts.join("; ")
}

//! The condition of servers that respond with many errors, or not at all.

use cygnet_ha::events::ConditionKind;
use cygnet_ha::names::FirstNames;

use super::window::PERIOD;
use crate::types::facts::ServiceFacts;
use crate::types::findings::{Findings, degraded, subject};
use crate::types::responses::ErringServer;

/// The words with which the text of the condition goes on after its subject if no server of the service works. Other
/// nodes get only this text.
pub(crate) const ALL_FAIL: &str = "all requests fail";

/// Adds a condition for each service. `servers` are those of this node, grouped by service.
pub(crate) fn reasons(node: &str, services: &[ServiceFacts], servers: &[ErringServer], found: &mut Findings) {
    for servers in servers.chunk_by(|one, other| one.service == other.service) {
        let service = &servers[0].service;
        let usable = services.iter().find(|it| it.name == *service).map_or(0, |it| it.servers_usable);
        let is_none_left = servers.len() >= usable;
        let mut what = describe(node, servers);
        if is_none_left && servers.iter().all(|it| it.fails_all || it.waiting > 0) {
            what = format!("{ALL_FAIL}: {what}");
        }
        let remedy = if is_none_left {
            "see the servers' logs, and check what they depend on, such as a database".to_owned()
        } else {
            format!(
                "see the server's log; `cygnet server drain {service} {}` takes it out",
                servers[0].server
            )
        };
        let subject = subject(service);
        found.add(ConditionKind::ServerErrors, &subject, degraded(format!("{subject}: {what}"), remedy));
    }
}

fn describe(node: &str, servers: &[ErringServer]) -> String {
    let (stalled, erring): (Vec<_>, Vec<_>) = servers.iter().partition(|it| it.waiting > 0);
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
        parts.push(format!("{node} has had no response for over {PERIOD:?} from {}", FirstNames(&names)));
    }
    parts.join("; ")
}

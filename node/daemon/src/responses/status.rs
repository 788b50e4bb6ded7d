//! The condition of servers that respond with many errors.

use cygnet_ha::events::ConditionKind;

use super::types::ErringServer;
use super::window::PERIOD;
use crate::status::conditions::{Findings, degraded};
use crate::status::services::subject;

/// How many servers of a service are named.
const SERVERS_NAMED: usize = 3;

/// Adds a condition for each service. `servers` are those of `node`, grouped by service.
pub(crate) fn reasons(node: &str, servers: &[ErringServer], found: &mut Findings) {
    for servers in servers.chunk_by(|one, other| one.service == other.service) {
        let service = &servers[0].service;
        let describe = |erring: &ErringServer| format!("{} ({} in {PERIOD:?})", erring.server, erring.errors);
        let mut names = servers.iter().take(SERVERS_NAMED).map(describe).collect::<Vec<_>>().join(", ");
        if servers.len() > SERVERS_NAMED {
            names = format!("{names} and {} more", servers.len() - SERVERS_NAMED);
        }
        let what = format!(
            "{}: many requests through {node} get status 5xx or a truncated response from {names}",
            subject(service)
        );
        let remedy = format!(
            "see the server's log; `cygnet server drain {service} {}` takes it out",
            servers[0].server
        );
        found.add(ConditionKind::ServerErrors, &subject(service), degraded(what, remedy));
    }
}

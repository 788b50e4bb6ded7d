//! The notes about HTTP/3. None changes the verdict or moves an address, because browsers fall back to TCP. Pure.

use cygnet_ha::events::ConditionKind as Kind;
use cygnet_traffic::http3::steering::RELAY_PORT;

use crate::features::probes;
use crate::types::facts::Facts;
use crate::types::findings::{Findings, node, note};

/// Adds the notes of all nodes.
pub(crate) fn reasons(facts: &Facts, found: &mut Findings) {
    for member in &facts.members {
        let (Some(report), name) = (member.report_of_roles(), &member.name) else { continue };
        let mut add =
            |what: String, remedy: String| found.add(Kind::Http3Impaired, &node(name), note(what, remedy));
        if let Some(error) = &report.http3.closed_port {
            let what = format!("HTTP/3: {name} cannot listen on {error}");
            add(what, "free that port; it is retried every few seconds".to_owned());
        }
        if let Some(at) = report.probes.as_ref().and_then(|probes| probes.closed_quic.as_ref()) {
            let what = format!("HTTP/3: {}, so browsers use TCP there", probes::status::describe(at, name));
            add(what, probes::status::remedy(at));
        }
        if !report.http3.unreachable.is_empty() {
            let others = report.http3.unreachable.join(", ");
            let what = format!(
                "HTTP/3: {name} gets no response from {others} on UDP {RELAY_PORT}, so a move would reset its connections"
            );
            add(what, format!("open UDP {RELAY_PORT} between the nodes"));
        }
    }
}

/// A warning if the connections of HTTP/3 would not survive a move to `target`.
pub(crate) fn move_warning(facts: &Facts, target: &str) -> Option<String> {
    let own = facts.members.iter().find(|member| member.here)?.report.as_ref()?;
    let is_unreachable = own.http3.unreachable.iter().any(|name| name == target);
    is_unreachable.then(|| {
        format!(
            "{target} does not respond on UDP {RELAY_PORT}, so connections of HTTP/3 do not survive the move"
        )
    })
}

//! The notes about HTTP/3. None changes the verdict or moves an address, because browsers fall back to TCP. Pure.

use cygnet_base::events::ConditionKind as Kind;
use cygnet_traffic::http3::steering::RELAY_PORT;

use crate::features::probes;
use crate::types::facts::{Facts, MemberFacts};
use crate::types::findings::{Findings, node, note};
use crate::types::http3::Http3Report;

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

/// A warning if `target` would serve no HTTP/3.
pub(crate) fn move_warning(target: &MemberFacts) -> Option<String> {
    let report = target.report_of_roles()?;
    let is_closed = report.http3.closed_port.is_some()
        || report.probes.as_ref().is_some_and(|it| it.closed_quic.is_some());
    is_closed.then(|| format!("a UDP port of HTTP/3 is closed on {}, so browsers use TCP there", target.name))
}

/// Why the connections of a node with this report would not survive a move to `target`.
pub(crate) fn breaks(report: &Http3Report, target: &str) -> Option<String> {
    (report.has_connections && report.unreachable.iter().any(|name| name == target)).then(|| {
        format!("{target} does not respond on UDP {RELAY_PORT}, which concerns only those of HTTP/3")
    })
}

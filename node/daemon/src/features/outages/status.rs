//! The conditions of services whose clients all fail. Pure.

use cygnet_ha::events::ConditionKind;
use cygnet_ha::names::FirstNames;
use cygnet_traffic::outcome::Outcome;

use crate::base::age::age;
use crate::types::findings::{Findings, down, note, subject};
use crate::types::responses::Outage;

pub(crate) const SEE_LOGS: &str = "see the servers' logs, and check what they depend on, such as a database";

pub(crate) fn reasons(node: &str, outages: &[Outage], found: &mut Findings) {
    for Outage { service, servers, failures, cause, proof, remedy, quiet_ms, only_files } in outages {
        let subject = subject(service);
        let requests = if *only_files { "requests for files" } else { "requests" };
        let reason = if let Some(quiet_ms) = quiet_ms {
            let what = format!(
                "{subject}: not verified: its last {requests} through {node} failed {} ago ({cause}), and none has come since",
                age(*quiet_ms)
            );
            note(what, "send it a request")
        } else {
            let mut what =
                format!("{subject}: all {requests} through {node} fail ({failures} in a row): {cause}");
            if !servers.is_empty() {
                what += &format!(", at {}", FirstNames(servers));
            }
            if let Some(proof) = proof {
                what += &format!("; {proof}");
            }
            down(what, remedy)
        };
        found.add(ConditionKind::RequestsFail, &subject, reason);
    }
}

/// Anyone can provoke these errors, so they never change the verdict.
pub(crate) fn unconfirmed_errors(node: &str, services: &[String], found: &mut Findings) {
    if !services.is_empty() {
        let what = format!(
            "not verified: new clients of {} get errors through {node}, but they may be scanners",
            FirstNames(services)
        );
        found.add_line(note(what, "try the service yourself, or see its access log"));
    }
}

pub(super) fn cause(outcome: Outcome, status: u16) -> String {
    match outcome {
        Outcome::Rejected | Outcome::ServerError if status > 0 => format!("status {status}"),
        _ => outcome.description().to_owned(),
    }
}

/// The next step if all clients get this outcome.
pub(super) fn remedy(node: &str, outcome: Outcome) -> String {
    let with_events = |step: &str| format!("{step}; `cygnet events` on {node} has the error");
    match outcome {
        Outcome::CannotConnect => {
            with_events("check the node's source address, free ports and outgoing firewall rules")
        }
        Outcome::Connect => with_events("check that the servers listen, and accept this node"),
        Outcome::ServerTls | Outcome::ServerName => {
            with_events("check the servers' certificates against `name` and `authorities` of their `tls`")
        }
        Outcome::NoResponse => {
            "see the servers' logs; check that their port, `tls` and `proxy_protocol` are what they expect"
                .to_owned()
        }
        Outcome::Timeout | Outcome::Abandoned => format!("the servers hang or are overloaded: {SEE_LOGS}"),
        Outcome::ServerError => SEE_LOGS.to_owned(),
        Outcome::Rejected => "check the last deployment, and `cygnet config history`".to_owned(),
        Outcome::NotFound | Outcome::Unreadable | Outcome::Disk => {
            format!("check the last deployment, the mount and the modes of the files on {node}")
        }
        Outcome::Denied => format!("restore that file on {node}"),
        Outcome::UnknownIssuer => with_events("check `client_authorities`"),
        Outcome::Revocations => {
            with_events("check the issuers and the scope of the lists in `client_revocations`")
        }
        Outcome::Login => with_events("check the service that `auth` names"),
        _ => format!("`cygnet events` on {node} has the error"),
    }
}

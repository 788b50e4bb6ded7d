//! The next step for an operator whose clients fail. Pure.

use cygnet_traffic::outcome::{FailureCause, Outcome};

const SEE_LOGS: &str = "see the servers' logs, and check what they depend on, such as a database";
const RETURN_PATH: &str = "servers respond to the virtual address, and must be able to reach it: add a virtual address \
    of their network as `source` (docs/services/forward.md, \"What servers see\")";

/// `cause` is `None` if only the test fails.
pub(super) fn of(cause: Option<FailureCause>, node: &str, is_kernel: bool) -> String {
    match cause {
        None => "repair that page; if it is gone on purpose, set `http.test` to another path, or to false"
            .to_owned(),
        Some(FailureCause::Ban) => "see `cygnet ban list`".to_owned(),
        Some(FailureCause::Status(..500)) => {
            "check the last deployment, and `cygnet config history`".to_owned()
        }
        Some(FailureCause::Status(_) | FailureCause::Silence) => SEE_LOGS.to_owned(),
        Some(FailureCause::Outcome(Outcome::Connect)) if is_kernel => RETURN_PATH.to_owned(),
        Some(FailureCause::Outcome(outcome)) => of_outcome(outcome, node),
    }
}

fn of_outcome(outcome: Outcome, node: &str) -> String {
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
        Outcome::NotFound | Outcome::Unreadable | Outcome::Disk => {
            format!("check the last deployment, the mount and the modes of the files on {node}")
        }
        Outcome::Denied => {
            format!("check `cygnet config history`, and the lists and password files on {node}")
        }
        Outcome::Full => "add servers, or raise `max`, `queue` or `queue_timeout`".to_owned(),
        Outcome::Handshake => with_events("check the certificate and its chain"),
        Outcome::UnknownIssuer => with_events("check `client_authorities`"),
        Outcome::Revocations => {
            with_events("check the issuers and the scope of the lists in `client_revocations`")
        }
        Outcome::Login => with_events("check the service that `auth` names"),
        _ => format!("`cygnet events` on {node} has the error"),
    }
}

//! Patroni's REST API (<https://patroni.readthedocs.io/en/latest/rest_api.html>).
//!
//! The status alone is not enough. 503 stands for a healthy replica as well as for a stopped server, and `/primary` returns 200 to
//! whichever member holds the leader lock, also before its promotion and after a crash of its PostgreSQL.

use cygnet_config::model::{PatroniCheck, Role};
use serde::Deserialize;

use super::{Unhealthy, printable, require_role};

/// The fields of a response that the check reads.
#[derive(Deserialize)]
struct Member {
    state: String,
    #[serde(default)]
    role: String,
}

/// The target of the request.
pub(in crate::health) fn path(check: &PatroniCheck) -> String {
    let path = match check.role {
        Role::Any => "/health",
        Role::Primary => "/primary",
        Role::Replica => "/replica",
    };
    check.query.as_ref().map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"))
}

/// Whether a body is a whole status.
pub(in crate::health) fn is_complete(body: &[u8]) -> bool {
    serde_json::from_slice::<Member>(body).is_ok()
}

pub(in crate::health) fn judge(wanted: Role, status: u16, body: &[u8]) -> Result<(), Unhealthy> {
    let Ok(Member { state, role }) = serde_json::from_slice(body) else {
        return Err(Unhealthy::Failed(format!(
            "HTTP {status} without Patroni's status; is `check_port` that of its REST API?"
        )));
    };
    let reason = || format!("Patroni reports the state \"{}\"", printable(state.as_bytes()));
    match state.as_str() {
        "running" => {}
        "starting" | "restarting" | "creating replica" | "initializing new cluster" => {
            return Err(Unhealthy::Starting(reason()));
        }
        "stopping" | "stopped" | "crashed" => return Err(Unhealthy::NotReady(reason())),
        // For example `unknown`, which Patroni reports after one failed query.
        _ => return Err(Unhealthy::Failed(reason())),
    }
    // Patroni 4 has renamed the role.
    require_role(wanted, matches!(role.as_str(), "master" | "primary"))?;
    match (status, wanted) {
        (200, _) => Ok(()),
        (503, Role::Primary) => {
            Err(Unhealthy::NotReady("runs as a primary without the leader lock".to_owned()))
        }
        (503, Role::Replica) if role == "standby_leader" => {
            Err(Unhealthy::OtherRole("it is the standby leader".to_owned()))
        }
        (503, Role::Replica) => {
            Err(Unhealthy::NotReady("Patroni excludes this replica, for its lag or its tags".to_owned()))
        }
        _ => Err(Unhealthy::Failed(format!("HTTP {status} instead of 200"))),
    }
}

//! `--auto`: has the node supervise a change, and waits for its decision.

use std::collections::BTreeSet;
use std::time::Duration;

use cygnet_base::names::FirstNames;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::reporting::status::Status;
use cygnet_daemon::types::configuration::{Supervise, Supervision, SupervisionState};

use super::super::Session;
use super::super::exit::Stop;

const ROUTE: &str = "/v1/config/supervision";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// An outage takes up to 15 s to show, and must then last for a moment.
const PERIOD_MIN: Duration = Duration::from_secs(20);

/// Checks that the node can supervise a change for this long, and returns the services that work before it.
pub(super) fn prepare(
    period: Duration,
    losses: &[String],
    session: &mut Session<'_>,
) -> Result<BTreeSet<String>, Stop> {
    if period < PERIOD_MIN {
        let error = format!("--auto needs at least {PERIOD_MIN:?} to find an outage");
        return Err(ApiError::new(ErrorCode::Usage, error, "raise --confirm-within").into());
    }
    // The clients of a mistyped name or port reach no service, so no verdict would show them.
    if !losses.is_empty() {
        let error = format!("clients would lose {}, and --auto cannot verify that", FirstNames(losses));
        let remedy = "correct the file; if the removal is intended, apply it without --auto";
        return Err(ApiError::new(ErrorCode::Refused, error, remedy).into());
    }
    let _: Supervision = session.client.get(ROUTE)?;
    let status: Status = session.client.get("/v1/status")?;
    if status.facts.members.iter().any(|member| member.here && member.witness) {
        let error = "a witness does not see the services";
        return Err(ApiError::new(ErrorCode::Refused, error, "use --auto on a node with traffic").into());
    }
    let down: BTreeSet<&String> = status.incidents.iter().flat_map(|it| &it.services_down).collect();
    let names = status.facts.services.iter().map(|service| &service.name);
    Ok(names.filter(|name| !down.contains(name)).cloned().collect())
}

pub(super) fn begin(version: u64, working: BTreeSet<String>, session: &mut Session<'_>) -> Result<(), Stop> {
    let request = Supervise { version, working, author: session.author.to_owned() };
    let _: Supervision = session.client.post(ROUTE, &request)?;
    Ok(())
}

/// Fails unless the version is confirmed.
pub(super) fn wait(version: u64, session: &mut Session<'_>) -> Result<Supervision, Stop> {
    loop {
        let supervision: Supervision = session.client.get(ROUTE)?;
        let error = match supervision.state {
            _ if supervision.version < version => {
                format!(
                    "the node has restarted, so v{version} is rolled back unless `cygnet config confirm` is run in time"
                )
            }
            SupervisionState::Running if supervision.version == version => {
                std::thread::sleep(POLL_INTERVAL);
                continue;
            }
            SupervisionState::Confirmed if supervision.version == version => return Ok(supervision),
            SupervisionState::RolledBack if supervision.version == version => {
                format!("v{version} was rolled back, because {}", supervision.why)
            }
            _ => format!("v{version} was replaced before it was confirmed"),
        };
        return Err(ApiError::new(ErrorCode::Error, error, "see `cygnet config history`").into());
    }
}

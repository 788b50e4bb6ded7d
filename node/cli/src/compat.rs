//! What the commands need for a running node of 0.5.0. Emptied after each release.

use cygnet_base::release;
use cygnet_config::finding::{Cause, Finding, Kind};
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::compat::release_of;
use cygnet_daemon::operations::configuration::change::of_preflight;
use cygnet_daemon::types::configuration::{ConfigChecked, ConfigDiff, ConfigText};
use cygnet_daemon::types::servers::SetServer;
use serde::Deserialize;

use crate::Session;
use crate::client::Client;

/// The request for a node's version.
pub(crate) const VERSION_PATH: &str = "/v1/status";

#[derive(Deserialize)]
struct Status {
    program: String,
}

/// Checks the release of a node that names none, as 0.5.0 and those before it do, by its response to [`VERSION_PATH`].
pub(crate) fn check_release(status: &[u8]) -> Result<(), ApiError> {
    // Without a version, the command's own response has to speak for itself.
    let Ok(Status { program }) = serde_json::from_slice(status) else { return Ok(()) };
    release::check(release_of(&program)).map_err(|too_far| {
        let error = format!("the node runs {program}, which is {too_far} than this command");
        ApiError::new(ErrorCode::Refused, error, release::REMEDY)
    })
}

/// Explains the response of a node that lacks the route of a new command.
pub(crate) fn explain_missing_route(error: ApiError) -> ApiError {
    if error.code != ErrorCode::NotFound {
        return error;
    }
    ApiError::new(
        ErrorCode::Refused,
        "the node runs an older release, which lacks this command",
        "upgrade it first",
    )
}

/// Sets servers on a node that has refused their batch with `error`, if it lacks that route.
pub(crate) fn set_one_by_one(
    error: ApiError,
    changes: &[SetServer],
    client: &Client,
) -> Result<(), ApiError> {
    if error.code != ErrorCode::NotFound || error.error != "no such resource" {
        return Err(error);
    }
    for (done, change) in changes.iter().enumerate() {
        client.post::<SetServer>("/v1/servers", change).map_err(|mut error| {
            if done > 0 {
                error.error += &format!("; only {done} of its {} servers are set", changes.len());
            }
            error
        })?;
    }
    Ok(())
}

/// Turns the sentences of a node that sends no findings into such.
pub(crate) fn add_findings(difference: &mut ConfigDiff) {
    if difference.depth.is_some() {
        return;
    }
    let removals = difference.excessive.iter().map(|what| format!("this change removes {what}"));
    let resets =
        difference.resets.iter().map(|service| format!("this change resets the connections of {service}"));
    let harm = difference.side_effects.iter().cloned().chain(removals).chain(resets);
    let mut findings: Vec<Finding> = harm.map(|what| Finding::general(Cause::Other, what, "")).collect();
    let warnings = difference.warnings.iter().map(|what| Finding::general(Cause::Other, what, ""));
    findings.extend(warnings.map(|finding| Finding { kind: Kind::Fact, ..finding }));
    difference.findings = findings;
}

/// Such a node runs the preflight only on a request of its own.
pub(crate) fn add_objections(
    difference: &mut ConfigDiff,
    config: &ConfigText,
    session: &Session<'_>,
) -> Result<(), ApiError> {
    if difference.depth.is_none() && difference.changed {
        let checked: ConfigChecked = session.client.post("/v1/config/check", config)?;
        difference.findings.extend(of_preflight(&checked.peers, false));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_before_the_previous_release_is_refused() {
        assert_eq!(check_release(br#"{"schema":1,"program":"0.5.0+3d69b17d"}"#), Ok(()));
        let refusal = check_release(br#"{"schema":1,"program":"0.4.0"}"#).unwrap_err();
        assert_eq!(
            refusal.error,
            "the node runs 0.4.0, which is more than one release older than this command"
        );
    }
}

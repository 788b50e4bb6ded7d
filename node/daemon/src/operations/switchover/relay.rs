//! A switchover of addresses that another node holds. Only that node checks the request and moves them, by its own state,
//! so an outdated view of the sender can cause a refusal, but no move. A request is never repeated.

use std::time::Duration;

use cygnet_base::clock::unix_ms;
use cygnet_base::time::milliseconds;
use cygnet_config::shortened;

use super::{CHECKS_TIMEOUT, Switchover, SwitchoverApi, assignment, check_and_move};
use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::shared::peer::message::{PeerRequest, PeerResponse};
use crate::types::facts::MemberFacts;
use crate::types::switchover::{Relayed, SwitchOver, SwitchedOver};

/// How long a request may take to reach the holder. After a longer stall of the link or the holder, the operator has seen a
/// failure, and may have acted on it.
const DELIVERY_MAX: Duration = Duration::from_secs(3);
/// Timeout for the response: longer than the delivery, the wait for checks and the slowest move together.
const RESPONSE_TIMEOUT: Duration = CHECKS_TIMEOUT.saturating_add(Duration::from_secs(10));

/// Sends the request to the holder, and returns its result.
pub(super) async fn send(api: &Switchover, holder: &str, request: SwitchOver) -> ApiResult<SwitchedOver> {
    let dry_run = request.dry_run;
    let (id, expires_unix_ms) = address_request(&api.status.facts().members, holder)?;
    let relayed = PeerRequest::RelayedSwitchOver(Relayed { request, expires_unix_ms });
    let extra_time = if dry_run { Duration::ZERO } else { assignment::extra_time(&api.node) };
    let why = match api.peers.request(id, relayed, RESPONSE_TIMEOUT + extra_time).await {
        Ok(PeerResponse::RelayedSwitchOver(result)) => {
            return result
                .map_err(|error| ApiError { error: format!("on {holder}: {}", error.error), ..error });
        }
        Ok(_) => "its response does not fit the request".to_owned(),
        Err(why) => why,
    };
    if dry_run {
        // An upgrade that has just begun closes the link. The refusal for that upgrade lets the command wait.
        address_request(&api.status.facts().members, holder)?;
    }
    let error = format!("no result from {holder}: {why}");
    Err(match dry_run {
        true => ApiError::new(ErrorCode::Refused, error, run_there(holder)),
        false => {
            ApiError::new(ErrorCode::TimedOut, error, "the addresses may have moved: check `cygnet status`")
        }
    })
}

/// Serves the request of another node.
pub(crate) async fn serve(api: &impl SwitchoverApi, relayed: Relayed) -> ApiResult<SwitchedOver> {
    if unix_ms() > relayed.expires_unix_ms {
        let error = "the request arrived too late, and nothing has moved";
        return Err(ApiError::new(ErrorCode::Refused, error, "repeat the command"));
    }
    check_and_move(api, relayed.request).await
}

/// The holder's id, and the expiry of a request by the clock in its last report, so that clocks need not agree.
fn address_request(members: &[MemberFacts], holder: &str) -> ApiResult<(u64, u64)> {
    let Some(member) = members.iter().find(|member| member.name == holder && !member.witness) else {
        let error = format!("no node {} that could hold an address", shortened(holder));
        return Err(ApiError::new(ErrorCode::NotFound, error, "see `cygnet node list`"));
    };
    if member.awaits_process() {
        let error = format!("a new process is taking over on {holder}");
        let refusal = ApiError::new(ErrorCode::Refused, error, "try again in a moment");
        return Err(ApiError { upgrading: true, ..refusal });
    }
    let Some(report) = member.current_report() else {
        let error = format!("{holder} cannot be reached from this node");
        return Err(ApiError::new(ErrorCode::Refused, error, run_there(holder)));
    };
    let now = report.unix_ms.saturating_add(member.report_age_ms.unwrap_or(0));
    Ok((member.id, now.saturating_add(milliseconds(DELIVERY_MAX))))
}

fn run_there(holder: &str) -> String {
    format!("run the command on {holder}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fake::{Served, facts};
    use crate::types::facts::Presence;

    fn members(change: impl FnOnce(&mut MemberFacts)) -> Vec<MemberFacts> {
        let mut members = facts().members;
        let holder = &mut members[1];
        (holder.heard_age_ms, holder.report_age_ms) = (Some(40), Some(400));
        let report = holder.report.as_mut().unwrap();
        report.unix_ms = 1_000_000;
        change(holder);
        members
    }

    #[test]
    fn a_request_expires_by_the_clock_of_the_holder() {
        let members = members(|_| ());
        assert_eq!(address_request(&members, "lb2"), Ok((members[1].id, 1_003_400)));
        assert_eq!(address_request(&members, "lb9").unwrap_err().code, ErrorCode::NotFound);
    }

    #[test]
    fn a_holder_that_is_silent_gets_no_request_and_is_named() {
        for (members, cause) in [
            (members(|holder| holder.connected = false), "cannot be reached"),
            (members(|holder| holder.presence = Some(Presence::Restarting)), "cannot be reached"),
        ] {
            let error = address_request(&members, "lb2").unwrap_err();
            assert_eq!((error.code, error.remedy.as_str()), (ErrorCode::Refused, "run the command on lb2"));
            assert!(error.error.contains(cause), "{error}");
        }
    }

    #[test]
    fn the_refusal_for_a_holder_that_is_being_upgraded_lets_the_command_wait() {
        let silent = members(|holder| holder.presence = Some(Presence::Upgrading));
        assert!(address_request(&silent, "lb2").unwrap_err().upgrading);
        let lost = members(|holder| holder.presence = Some(Presence::Lost));
        assert!(!address_request(&lost, "lb2").unwrap_err().upgrading);
    }

    #[test]
    fn an_expired_request_moves_nothing() {
        let served = Served::start();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let serve = |expires_unix_ms| {
            let request = serde_json::from_str(r#"{"author": "alice"}"#).unwrap();
            runtime.block_on(serve(&*served.node, Relayed { request, expires_unix_ms }))
        };
        assert_eq!(serve(unix_ms() + 60_000).unwrap().moved.len(), 1);
        assert!(serve(unix_ms() - 1).unwrap_err().error.contains("too late"));
    }
}

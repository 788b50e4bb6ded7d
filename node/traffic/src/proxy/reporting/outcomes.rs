//! Records the outcomes of all requests, connections and flows.

use cygnet_ha::time::Time;

use crate::balance::NoServer;
use crate::outcome::Outcome;
use crate::plan::ServicePlan;
use crate::tls::TlsError;

#[inline]
pub(crate) fn record(outcome: Outcome, service: &ServicePlan, worker: usize, now: Time) {
    let state = &service.state;
    state.shard(worker).outcomes[outcome as usize].add(1);
    match outcome {
        Outcome::Full => state.refused_full.set(now),
        Outcome::CannotConnect => state.refused_locally.set(now),
        Outcome::Spool => state.refused_body.set(now),
        _ => {}
    }
}

/// The outcome for a client that no server takes. `last_attempt` is how its last attempt has failed, if it had one.
pub(crate) fn of_refusal(why: &NoServer, has_local_error: bool, last_attempt: Option<Outcome>) -> Outcome {
    if why.denied || why.rate_limited.is_some() {
        Outcome::Denied
    } else if why.closed_port {
        Outcome::ClosedPort
    } else if has_local_error {
        Outcome::CannotConnect
    } else if why.is_full() || why.queue.is_some() {
        Outcome::Full
    } else {
        last_attempt.unwrap_or(Outcome::NoServer)
    }
}

/// The outcome of a client's failed handshake.
pub(crate) fn of_tls_error(error: &TlsError) -> Outcome {
    if error.lacks_revocation_list() {
        Outcome::Revocations
    } else if error.has_unknown_issuer() {
        Outcome::UnknownIssuer
    } else {
        Outcome::Handshake
    }
}

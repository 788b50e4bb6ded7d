//! Records the outcomes of all requests, connections and flows.

use std::net::IpAddr;
use std::sync::atomic::Ordering;

use cygnet_base::time::Time;

use crate::balance::NoServer;
use crate::outcome::{ClientResult, FailureCause, Outcome};
use crate::plan::ServicePlan;
use crate::proxy::worker_shared::WorkerShared;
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

/// Records the outcome of a connection or flow, and its client's result. `status` is 0 without a response.
pub(crate) fn record_client(
    (outcome, status): (Outcome, u16),
    client: IpAddr,
    (service, server): (&ServicePlan, Option<usize>),
    worker: usize,
    now: Time,
) {
    record(outcome, service, worker, now);
    if let Some(result) = ClientResult::of(outcome, status) {
        service.sample(client, result, server, worker);
    }
}

/// Records that a ban has refused a connection or flow.
pub(crate) fn record_ban(client: IpAddr, service: &ServicePlan, worker: &WorkerShared, now: Time) {
    record(Outcome::Denied, service, worker.index, now);
    service.sample(client, count_ban(worker), None, worker.index);
}

/// Counts a hit of the bans, and returns its client's result.
pub(crate) fn count_ban(worker: &WorkerShared) -> ClientResult {
    worker.counters.ban_hits.fetch_add(1, Ordering::Relaxed);
    ClientResult::Failed(FailureCause::Ban)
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

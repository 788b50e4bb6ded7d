//! Records the outcomes of all requests, connections and flows.

use std::net::IpAddr;

use cygnet_ha::time::Time;

use crate::balance::NoServer;
use crate::outcome::Outcome;
use crate::plan::{Sample, ServicePlan};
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

/// A connection whose outcome is recorded by itself, and not by an exchange.
pub(crate) struct Judged<'a> {
    pub(crate) site: &'a ServicePlan,
    pub(crate) client: IpAddr,
    /// [`Sample::trust`].
    pub(crate) trust: u64,
}

impl Judged<'_> {
    /// `status` is 0 without a response.
    pub(crate) fn record(&self, outcome: Outcome, status: u16, worker: usize, now: Time) {
        record(outcome, self.site, worker, now);
        let sample = || Sample { status, trust: self.trust, ..Sample::new(outcome, self.client) };
        self.site.state.samples.offer(outcome, false, sample);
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

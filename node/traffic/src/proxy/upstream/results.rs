//! Records what has become of a request or a connection at a server, for its passive check.

use std::time::Duration;

use cygnet_base::time::Time;

use crate::outcome::Outcome;
use crate::plan::{RequestFailure, Role, ServicePlan, Streak};
use crate::proxy::reporting::lifecycle::Lifecycle;
use crate::proxy::worker_local::WorkerLocal;

/// A client that leaves sooner than this has not waited for a response.
const ABANDONED_AFTER: Duration = Duration::from_millis(500);

/// What has become of a request at a server or, without HTTP, of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Observation {
    /// A response with this status, as far as it is awaited.
    Response(u16),
    /// The head of a response whose body is awaited too.
    Head,
    /// The same for a body of unknown length, which may last for days.
    StreamHead,
    /// The connection of a request has ended after this time, before the head of a response.
    Closed(Duration),
    /// The same within its body.
    BrokenBody(Duration),
    Success,
    Failure(RequestFailure),
    /// The client left after it had waited this long for a response.
    ClientLeft(Duration),
}

/// Records an observation at the server at `position`. Returns the client's outcome, unless it has got that before.
pub(crate) fn record(
    observation: Observation,
    service: &ServicePlan,
    position: usize,
    lifecycle: &mut Lifecycle,
    local: &WorkerLocal,
) -> Option<Outcome> {
    let server = service.servers.get(position)?;
    if service.role(position) == Role::Abuse {
        return lifecycle.set_failed().then_some(Outcome::Denied);
    }
    let max_fails = service.max_fails(server);
    let counts_statuses = max_fails > 0 && service.counts_all_failures(server);
    let server = &server.state;
    // A restart breaks all requests in progress at once. By default that is one failure, and costs no client its session.
    let count_break = |lasted| {
        if counts_statuses || !server.passive.has_failed_within(lasted, local.now) {
            server.count_failure(RequestFailure::Closed, max_fails, local.now);
        }
    };
    match observation {
        Observation::Response(status) => {
            if counts_statuses && service.settings.fail_statuses.contains(&status) {
                server.count_failure(RequestFailure::Status(status), max_fails, local.now);
            } else {
                server.count_success();
            }
            Some(Outcome::of_status(status))
        }
        Observation::Head => None,
        Observation::StreamHead => {
            let has_just_failed = server.passive.has_failed_within(service.settings.fail_timeout, local.now);
            if !has_just_failed || server.passive.streak(max_fails) == Streak::Ejected {
                server.count_success();
            }
            None
        }
        Observation::Closed(lasted) => {
            count_break(lasted);
            lifecycle.last_attempt = Some(Outcome::NoResponse);
            lifecycle.set_failed().then_some(Outcome::NoResponse)
        }
        Observation::BrokenBody(lasted) => {
            count_break(lasted);
            None
        }
        Observation::Success => {
            lifecycle.set_succeeded();
            server.count_success();
            Some(Outcome::Response)
        }
        Observation::Failure(failure) => {
            server.count_failure(failure, max_fails, local.now);
            lifecycle.last_attempt = Some(failure.outcome());
            lifecycle.set_failed().then_some(failure.outcome())
        }
        // This never counts for the passive check: clients leave healthy long polls too.
        Observation::ClientLeft(waited) => {
            if waited < ABANDONED_AFTER || !lifecycle.set_failed() {
                return None;
            }
            Some(Outcome::Abandoned)
        }
    }
}

/// Whether the server at `position` has reached `max_fails`, and another one in the rotation succeeds.
pub(crate) fn leaves_rotation(service: &ServicePlan, position: usize, now: Time) -> bool {
    let settings = &service.settings;
    let server = &service.servers[position];
    let mut others = service.regular().iter().enumerate().filter(|(other, _)| *other != position);
    !settings.stubborn
        && matches!(server.state.passive.streak(service.max_fails(server)), Streak::Failing | Streak::Ejected)
        && others.any(|(_, other)| {
            !other.is_away(now, settings) && other.state.passive.streak(settings.max_fails) == Streak::Clean
        })
}

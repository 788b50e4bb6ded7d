//! Judges the results of real requests and connections, and records them for the verdict about the service and for the
//! passive check of the server.
//!
//! Only what a server has got, or should have got, counts. The proxy's own responses and refusals by a limit do not.

use std::net::SocketAddr;
use std::time::Duration;

use cygnet_ha::time::Time;

use crate::plan::{RequestFailure, Role, ServicePlan, Streak};
use crate::proxy::reporting::events::count_failed_client;
use crate::proxy::reporting::lifecycle::Lifecycle;
use crate::proxy::worker_local::WorkerLocal;

/// A client that leaves sooner than this has not waited for a response.
const ABANDONED_AFTER: Duration = Duration::from_millis(500);

/// What has become of a request at a server or, without HTTP, of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Observation {
    /// The head of a response with this status.
    Response(u16),
    Success,
    Failure(RequestFailure),
    /// The client left after it had waited this long for a response.
    ClientLeft(Duration),
}

/// Records an observation at the server at `position`. A request fails once for its service, however often it is retried.
pub(crate) fn record(
    observation: Observation,
    service: &ServicePlan,
    position: usize,
    peer: SocketAddr,
    lifecycle: &mut Lifecycle,
    local: &WorkerLocal,
) {
    let Some(server) = service.servers.get(position).filter(|_| service.role(position) != Role::Abuse) else {
        return;
    };
    let max_fails = service.max_fails(server);
    let server = &server.state;
    let worker = local.worker.index;
    let count_failure = |failure| {
        service.state.results.set_last_failure(failure);
        count_failed_client(service, peer, worker);
    };
    match observation {
        Observation::Response(status) => {
            if max_fails > 0 && service.settings.fail_statuses.contains(&status) {
                server.count_failure(RequestFailure::Status(status), max_fails, local.now);
            } else {
                server.count_success();
            }
            if status >= 500 {
                count_failure(RequestFailure::Status(status));
            } else {
                service.state.shard(worker).successes.add(1);
            }
        }
        Observation::Success => {
            lifecycle.set_succeeded();
            server.count_success();
            service.state.shard(worker).successes.add(1);
        }
        Observation::Failure(failure) => {
            server.count_failure(failure, max_fails, local.now);
            if lifecycle.set_failed() {
                count_failure(failure);
            }
        }
        // This never counts for the passive check: clients leave healthy long polls too.
        Observation::ClientLeft(waited) => {
            if waited >= ABANDONED_AFTER && lifecycle.set_failed() {
                server.shard(worker).abandoned.add(1);
                count_failure(RequestFailure::Abandoned);
            }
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

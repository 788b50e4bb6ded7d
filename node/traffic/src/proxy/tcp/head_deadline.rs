//! The deadline for a request's head (`head_timeout`), in the stages that otherwise have only an idle timeout.

use std::time::Duration;

use cygnet_base::time::Time;

use crate::plan::ServicePlan;
use crate::proxy::io::slots::Key;
use crate::proxy::worker_local::WorkerLocal;

/// The incomplete head, by a number that differs from that of the head before it, and its deadline.
#[derive(Default)]
pub(super) struct HeadDeadline(Option<(u64, Time)>);

impl HeadDeadline {
    /// Sets the connection's timeout after a turn: to the deadline while `head` is awaited, and back to `idle_timeout`
    /// once it is complete.
    pub(super) fn update(
        &mut self,
        head: Option<u64>,
        service: &ServicePlan,
        idle_timeout: Option<Duration>,
        key: Key,
        local: &mut WorkerLocal,
    ) {
        let limit = || service.settings.http.as_ref()?.head_timeout;
        let Some((head, limit)) = head.and_then(|head| Some((head, limit()?))) else {
            if self.0.take().is_some() {
                local.timeouts.set(key.index(), idle_timeout);
            }
            return;
        };
        let deadline =
            self.0.filter(|(known, _)| *known == head).map_or(local.now + limit, |(_, deadline)| deadline);
        self.0 = Some((head, deadline));
        local
            .timeouts
            .set(key.index(), Some(deadline.since(local.now).min(idle_timeout.unwrap_or(Duration::MAX))));
    }

    /// Whether the deadline has passed. Each byte restarts the timeout, so a client that keeps sending is noticed only
    /// by this check.
    pub(super) fn has_passed(&self, now: Time) -> bool {
        self.0.is_some_and(|(_, deadline)| now >= deadline)
    }
}

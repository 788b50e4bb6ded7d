//! Finds the services that a change has stopped, although its tests had found nothing.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use cygnet_daemon::base::api::types::ApiError;
use cygnet_daemon::reporting::status::Status;

use crate::Session;

/// The time for a new server's first lookup and check.
const SETTLING: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The services that all nodes could serve before a change.
pub(crate) struct Served(BTreeSet<String>);

impl Served {
    pub(crate) fn now(session: &Session<'_>) -> Result<Self, ApiError> {
        let status: Status = session.client.get("/v1/status")?;
        let unable: BTreeSet<String> = status.unable_by_service().into_iter().map(|(name, _)| name).collect();
        let names = status.facts.services.into_iter().map(|service| service.name);
        Ok(Self(names.filter(|name| !unable.contains(name)).collect()))
    }

    /// An error for each of them that a node cannot serve any more.
    pub(crate) fn lost(&self, session: &Session<'_>) -> Result<Vec<String>, ApiError> {
        let deadline = Instant::now() + SETTLING;
        loop {
            let mut lost = session.client.get::<Status>("/v1/status")?.unable_by_service();
            lost.retain(|(name, _)| self.0.contains(name));
            if lost.is_empty() || Instant::now() >= deadline {
                let describe =
                    |(_, line)| format!("since this change, {line}; `cygnet config rollback` undoes it");
                return Ok(lost.into_iter().map(describe).collect());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

//! The event history that the nodes share.

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::watch;

use super::Handle;
use crate::consensus::limits::{EVENTS_FLUSH_TIMEOUT, TICK};
use crate::state::{Chronicle, Remembered};

impl Handle {
    /// This node's own events, from which the shared history is fed.
    #[cfg(test)]
    pub(crate) fn events(&self) -> &cygnet_base::events::EventLog {
        &self.shared.settings.events
    }

    /// The committed events of all nodes.
    #[must_use]
    pub fn chronicle(&self) -> Arc<Chronicle> {
        Arc::clone(&self.shared.published.load().chronicle)
    }

    /// Notifies when [`Handle::chronicle`] changes.
    #[must_use]
    pub fn chronicle_changes(&self) -> watch::Receiver<Arc<Chronicle>> {
        self.shared.chronicle.subscribe()
    }

    /// The number of this process's events that are not in the shared history yet.
    #[must_use]
    pub fn events_waiting(&self) -> u64 {
        let (events, chronicle) = (&self.shared.settings.events, self.chronicle());
        let own = |remembered: &&Arc<Remembered>| {
            remembered.node == self.shared.settings.id && remembered.life == events.life()
        };
        let known = chronicle.after(0).rev().find(own).map_or(0, |remembered| remembered.event.sequence);
        events.count_shared(known) as u64
    }

    /// Waits briefly until this node's events are replicated, if the peers are reachable.
    pub async fn share_events(&self) {
        let deadline = Instant::now() + EVENTS_FLUSH_TIMEOUT;
        while Instant::now() < deadline && self.status().quorum && self.events_waiting() > 0 {
            tokio::time::sleep(TICK).await;
        }
    }
}

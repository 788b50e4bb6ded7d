//! The hooks at the start and the end of a process. Their queues pass to the next one in a file.

use std::sync::Arc;

use cygnet_base::events::Severity;
use tokio::time::{sleep, timeout};

use super::Hooks;
use super::core::{Core, STOP_TIMEOUT};
use super::driver::POLL_INTERVAL;
use crate::base::task;
use crate::shared::lifecycle::{End, Lifecycle};

/// The file with the pending events, in the state directory.
const FILE: &str = "hooks";

impl Lifecycle for Hooks {
    const NAME: &'static str = "hooks";
    type UpgradeData = ();

    /// Waits until the hooks have run for this node's events.
    async fn finish(&self) {
        if self.node.vips.is_none() {
            return;
        }
        self.restore().await;
        self.with_inputs(true, Core::stop);
        let finished = async {
            while self.core.lock().as_ref().is_some_and(|core| !core.has_finished(self.node.now())) {
                sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(STOP_TIMEOUT, finished).await.is_err() {
            let what =
                format!("this node stops although its hooks have not finished within {STOP_TIMEOUT:?}");
            self.node.events.record(Severity::Warning, "node", what, "commands that still run are killed");
        }
    }

    fn upgrade_data(&self) {}

    async fn close(self: Arc<Self>, end: End) {
        self.with_inputs(true, Core::close);
        self.save(Some(end)).await;
    }
}

impl Hooks {
    /// Creates the core, unless it exists. Without a readable file, the hooks begin with the next event.
    pub(super) async fn restore(&self) {
        let (node, files) = (&self.node, Arc::clone(&self.node.files));
        let stored = task::spawn_blocking(move || files.read_json(FILE)).await.unwrap_or_default();
        let own = (node.log.status().id, node.events.life());
        self.core.lock().get_or_insert_with(|| Core::restore(own, stored, node.is_upgrade()));
    }

    /// The disk may be slow, and no hook waits for it.
    async fn save(self: Arc<Self>, end: Option<End>) {
        let saved = task::spawn_blocking(move || {
            let mut is_closed = self.is_file_closed.lock();
            let stored = self.core.lock().as_ref().and_then(|core| core.save(end)).filter(|_| !*is_closed);
            *is_closed |= end.is_some();
            let Some(stored) = stored else { return Ok(()) };
            self.node.files.write_json(FILE, &stored)
        });
        if let Ok(Err(error)) = saved.await {
            tracing::warn!(%error, "the queues of the hooks could not be saved");
        }
    }
}

/// Saves the pending events whenever they change. Runs until it is dropped.
pub(crate) async fn store(hooks: Arc<Hooks>) {
    let mut changes = hooks.changes();
    while changes.changed().await.is_ok() {
        Arc::clone(&hooks).save(None).await;
    }
    std::future::pending::<()>().await;
}

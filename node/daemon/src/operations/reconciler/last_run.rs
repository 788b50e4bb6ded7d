//! Remembers, in a file of this node, which version of the configuration runs here. If the newest one does
//! not run here, a restarted node continues with the version from before, as if it had never ended.
//!
//! No other version from the history is tried, because it might have old keys, or router IDs that are now used
//! otherwise.

use std::io;
use std::sync::Arc;

use crate::base::task;
use crate::shared::context::NodeContext;
use crate::shared::state_files::StateFiles;

/// The file's name in the state directory.
const FILE: &str = "running";

/// The version that ran here last, if that is known.
pub(crate) fn version(files: &StateFiles) -> Option<u64> {
    files.read_json(FILE)
}

/// Writes the running version to the file whenever it changes. Runs until it is dropped.
pub(crate) async fn record(node: Arc<NodeContext>) {
    let mut running = node.running.clone();
    loop {
        let now = running.borrow_and_update().version;
        let files = Arc::clone(&node.files);
        // The disk may be slow, and nothing waits for this.
        let written = task::spawn_blocking(move || write_version(&files, now)).await;
        if let Ok(Err(error)) = written {
            tracing::warn!(%error, "which configuration runs here could not be written down");
        }
        if running.changed().await.is_err() {
            // The reconciler has ended, and the node is about to.
            return std::future::pending().await;
        }
    }
}

fn write_version(files: &StateFiles, now: u64) -> io::Result<()> {
    if now == 0 || version(files) == Some(now) {
        return Ok(());
    }
    files.write_json(FILE, &now)
}

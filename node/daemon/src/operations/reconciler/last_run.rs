//! Remembers, in a file of this node, which version of the configuration runs here. If the newest one does
//! not run here, a restarted node continues with the version from before, as if it had never ended.
//!
//! No other version from the history is tried, because it might have old keys, or router IDs that are now used
//! otherwise.

use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::base::state_file;
use crate::shared::context::NodeContext;

/// The file's name in the state directory.
const FILE: &str = "running";

/// The version that ran here last, if that is known.
pub(crate) fn version(state_dir: &Path) -> Option<u64> {
    std::fs::read_to_string(state_dir.join(FILE)).ok()?.parse().ok()
}

/// Writes the running version to the file whenever it changes. Runs until it is dropped.
pub(crate) async fn record(node: Arc<NodeContext>) {
    let mut running = node.running.clone();
    loop {
        let now = running.borrow_and_update().version;
        let node_copy = Arc::clone(&node);
        // The disk may be slow, and nothing waits for this.
        let written =
            tokio::task::spawn_blocking(move || write_version(&node_copy.config.state_dir, now)).await;
        if let Ok(Err(error)) = written {
            tracing::warn!(%error, "which configuration runs here could not be written down");
        }
        if running.changed().await.is_err() {
            // The reconciler has ended, and the node is about to.
            return std::future::pending().await;
        }
    }
}

fn write_version(state_dir: &Path, now: u64) -> io::Result<()> {
    if now == 0 || version(state_dir) == Some(now) {
        return Ok(());
    }
    state_file::write(&state_dir.join(FILE), now.to_string().as_bytes())
}

//! Creates the configured log files before they get a line. fail2ban refuses to start while its file is missing.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

/// Bounds the cost of a configuration with thousands of logs.
const FILES_PER_SECOND: usize = 100;

/// The log files of the plan in force. No worker takes this lock, and it is not held during I/O.
#[derive(Clone, Default)]
pub(super) struct LogFiles(Arc<Mutex<Arc<BTreeSet<PathBuf>>>>);

impl LogFiles {
    pub(super) fn set(&self, paths: BTreeSet<PathBuf>) {
        *self.0.lock() = Arc::new(paths);
    }

    /// Returns the time until the next call is due; `None` if there are no files.
    pub(super) fn create_missing(&self) -> Option<Duration> {
        let paths = Arc::clone(&self.0.lock());
        for path in paths.iter() {
            // An existing pipe is not opened, so its reader sees no end. The first line reports any other error.
            let _ = File::create_new(path);
        }
        (!paths.is_empty()).then(|| Duration::from_secs(paths.len().div_ceil(FILES_PER_SECOND) as u64))
    }
}

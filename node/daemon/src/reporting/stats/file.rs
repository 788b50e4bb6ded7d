//! The file in which the statistics outlast an upgrade and a restart.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use cygnet_netlink::process::atomic_file::{self, Durability};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

const NAME: &str = "stats.json";

pub(super) struct StatsFile {
    path: PathBuf,
    /// Keeps a write from overtaking a slow one.
    writing: Mutex<()>,
}

impl StatsFile {
    pub(super) fn new(state_dir: &Path) -> Self {
        Self { path: state_dir.join(NAME), writing: Mutex::default() }
    }

    /// The content; the default if the file is missing or damaged, because no node may fail to start for its graphs.
    pub(super) fn read<T: DeserializeOwned + Default>(&self) -> T {
        let content = fs::read(&self.path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        content.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, "cannot read {}; the statistics begin anew", self.path.display());
            }
            T::default()
        })
    }

    /// Replaces the file. Unlike `state_files`, this does not wait for the disk, which would delay an upgrade and the log.
    pub(super) fn write(&self, content: &[u8]) {
        let _writing = self.writing.lock();
        if let Err(error) = atomic_file::replace(&self.path, content, 0o600, Durability::Cached) {
            tracing::warn!(%error, "cannot write {}", self.path.display());
        }
    }
}

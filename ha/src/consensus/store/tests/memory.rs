//! A store in memory for tests. It can fail, and it can lose the write that it was busy with.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::consensus::store::{Batch, LogStore, StoreError, Stored};

/// Cloning shares the disk, so that a node can be "restarted" on it.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryStore {
    disk: Arc<Mutex<Disk>>,
}

#[derive(Debug, Default)]
struct Disk {
    stored: Option<Stored>,
    fault: Option<Fault>,
}

/// The fault of the next write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Power fails before the write reached the disk.
    Lost,
    /// Power fails after the write reached the disk, but before the call returned.
    Kept,
}

impl MemoryStore {
    /// Arranges for the next write to fail.
    pub(crate) fn fail_next_write(&self, fault: Fault) {
        self.disk.lock().fault = Some(fault);
    }

    /// The next write succeeds after all.
    pub(crate) fn heal(&self) {
        self.disk.lock().fault = None;
    }

    /// The content of the disk.
    #[must_use]
    pub(crate) fn stored(&self) -> Option<Stored> {
        self.disk.lock().stored.clone()
    }

    /// Puts an earlier content back, as the restore of a backup does.
    pub(crate) fn restore(&self, stored: Option<Stored>) {
        self.disk.lock().stored = stored;
    }

    /// The disk is replaced by an empty one.
    pub(crate) fn wipe(&self) {
        *self.disk.lock() = Disk::default();
    }
}

impl LogStore for MemoryStore {
    fn load(&mut self) -> Result<Option<Stored>, StoreError> {
        Ok(self.stored())
    }

    fn write(&mut self, batch: &Batch<'_>) -> Result<(), StoreError> {
        let mut disk = self.disk.lock();
        let fault = disk.fault.take();
        if fault != Some(Fault::Lost) {
            disk.stored.get_or_insert_default().apply(batch);
        }
        match fault {
            None => Ok(()),
            Some(fault) => {
                let what = format!("the power failed ({fault:?})");
                Err(StoreError::Io { file: PathBuf::from("(memory)"), what })
            }
        }
    }
}

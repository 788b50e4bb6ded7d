//! The files of buffered bodies, and their quota. All calls block on the disk.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::open_file::OpenFile;
use crate::proxy::limits::capacity::DescriptorPermit;

/// The free space that is left to the node's state, or a quarter of a smaller disk.
const RESERVE: u64 = 1 << 30;

/// The disk space that the bodies of all workers share.
pub(crate) struct SpoolSpace {
    pub(crate) directory: Arc<Path>,
    used: AtomicU64,
}

/// The bytes of one body, which are given back on drop.
pub(crate) struct Share {
    space: Arc<SpoolSpace>,
    bytes: u64,
}

/// A file without a name, so that no crash leaves it behind.
pub(crate) struct Spool {
    pub(crate) open: Arc<OpenFile>,
    pub(crate) share: Share,
}

impl SpoolSpace {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self { directory: directory.into(), used: AtomicU64::new(0) }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.space.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Spool {
    pub(crate) fn create(space: Arc<SpoolSpace>, permit: DescriptorPermit) -> io::Result<Self> {
        let open = Arc::new(OpenFile::new(tempfile::tempfile_in(&space.directory)?, permit));
        Ok(Self { open, share: Share { space, bytes: 0 } })
    }

    /// Checks the free space for each write, because other programs use the disk too. `percent` is the part of the space for
    /// bodies up to which this one may grow.
    pub(crate) fn append(&mut self, data: &[u8], percent: u64) -> io::Result<()> {
        let length = data.len() as u64;
        self.share.bytes += length;
        let used = self.share.space.used.fetch_add(length, Ordering::Relaxed) + length;
        let disk = rustix::fs::fstatvfs(&self.open.file)?;
        let [size, free] = [disk.f_blocks, disk.f_bavail].map(|blocks| blocks.saturating_mul(disk.f_frsize));
        let reserve = RESERVE.min(size / 4);
        // Bodies take at most half of the space that would be free without them.
        if free.saturating_sub(length) < reserve.max(used).saturating_mul(100) / percent {
            let [used, free, reserve] = [used, free, reserve].map(|bytes| bytes >> 20);
            return Err(io::Error::other(format!(
                "bodies take {used} MiB, {free} MiB are free, and {reserve} MiB are reserved for the node's state"
            )));
        }
        (&self.open.file).write_all(data)
    }
}

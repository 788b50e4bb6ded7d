//! The files of buffered bodies, and their quota. All calls of [`Spool`] block on the disk.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::jobs::Disk;
use super::open_file::OpenFile;
use super::reader::Reader;
use crate::http::files::Medium;
use crate::proxy::limits::capacity::DescriptorPermit;

/// The free space that is left to the node's state, or a quarter of a smaller disk.
const RESERVE: u64 = 1 << 30;
/// With less than this beyond the reserve, or an eighth of a smaller disk, ordinary uploads fail.
const ROOM_MIN: u64 = 16 << 20;
/// The longest body of a request without `max_body`, or a quarter of a smaller disk.
const BODY_DEFAULT_MAX: u64 = 1 << 30;

/// The disk space that the bodies of all workers share.
pub(crate) struct SpoolSpace {
    pub(crate) directory: Arc<Path>,
    used: AtomicU64,
    /// The size of the disk at the last write, bytes.
    disk_size: AtomicU64,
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

/// A complete body on the disk, on its way to a server. Its owner calls [`SpooledBody::close`].
pub(crate) struct SpooledBody {
    pub(crate) reader: Reader,
    share: Rc<Share>,
    /// Counts the body among the worker's spooled uploads.
    counted: Option<Rc<()>>,
}

impl SpooledBody {
    pub(crate) fn new(Spool { open, share }: Spool, counted: Option<Rc<()>>) -> Self {
        let reader = Reader::new(Arc::clone(&share.space.directory), open, 0..share.bytes);
        Self { reader, share: Rc::new(share), counted }
    }

    /// The body from this offset on, for another owner.
    pub(crate) fn rest(&self, offset: u64) -> Self {
        Self {
            reader: self.reader.fork(offset),
            share: Rc::clone(&self.share),
            counted: self.counted.clone(),
        }
    }

    pub(crate) fn close(self, disk: &mut Disk) {
        self.reader.close(disk);
    }
}

impl SpoolSpace {
    pub(crate) fn new(directory: PathBuf) -> Self {
        // If the disk fails, the first write reports that.
        let size = rustix::fs::statvfs(&directory).map_or(u64::MAX, |disk| size_and_free(&disk).0);
        Self { directory: directory.into(), used: AtomicU64::new(0), disk_size: AtomicU64::new(size) }
    }

    /// The length beyond which a request's body is too large, however much space is free. All bodies together never get more
    /// than half of the disk.
    pub(crate) fn body_max(&self, max_body: Option<u64>) -> u64 {
        let size = self.disk_size.load(Ordering::Relaxed);
        match max_body {
            Some(configured) => configured.min(size / 2),
            None => BODY_DEFAULT_MAX.min(size / 4),
        }
    }

    /// Why the disk would take no body even if it had no other one, so that no client can cause this. Blocks on the disk.
    pub(crate) fn shortage(&self) -> Option<String> {
        let directory = self.directory.display();
        let disk = match rustix::fs::statvfs(&*self.directory) {
            Ok(disk) => disk,
            Err(error) => return Some(format!("{directory}: {error}")),
        };
        let (size, free) = size_and_free(&disk);
        let needed = reserve(size) + ROOM_MIN.min(size / 8);
        if disk.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY) {
            Some(format!("{directory} is read-only"))
        } else if disk.f_files > 0 && disk.f_favail == 0 {
            Some(format!("the disk of {directory} has no free inode"))
        } else {
            let has_room = free.saturating_add(self.used.load(Ordering::Relaxed)) >= needed;
            (!has_room).then(|| format!("the disk of {directory} has less than {} MiB free", needed >> 20))
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.space.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Spool {
    pub(crate) fn create(space: Arc<SpoolSpace>, permit: DescriptorPermit) -> io::Result<Self> {
        let open = Arc::new(OpenFile::new(tempfile::tempfile_in(&space.directory)?, Medium::Other, permit));
        Ok(Self { open, share: Share { space, bytes: 0 } })
    }

    /// Checks the free space for each write, because other programs use the disk too. `percent` is the part of the space for
    /// bodies up to which this one may grow.
    pub(crate) fn append(&mut self, data: &[u8], percent: u64) -> io::Result<()> {
        let length = data.len() as u64;
        self.share.bytes += length;
        let used = self.share.space.used.fetch_add(length, Ordering::Relaxed) + length;
        self.check_room(length, used, percent)?;
        self.open.file.as_ref().write_all(data)
    }

    /// Fails if a body of this length does not fit now. It would take the room of all others before it fails.
    pub(crate) fn expect(&self, length: u64) -> io::Result<()> {
        self.check_room(length, self.share.space.used.load(Ordering::Relaxed) + length, 100)
    }

    /// `used` is the space of all bodies, with the `length` bytes that are not written yet.
    fn check_room(&self, length: u64, used: u64, percent: u64) -> io::Result<()> {
        let (size, free) = size_and_free(&rustix::fs::fstatvfs(&self.open.file)?);
        self.share.space.disk_size.store(size, Ordering::Relaxed);
        let reserve = reserve(size);
        // Bodies take at most half of the space that would be free without them.
        if free.saturating_sub(length) < reserve.max(used).saturating_mul(100) / percent {
            let [used, free, reserve] = [used, free, reserve].map(|bytes| bytes >> 20);
            return Err(io::Error::other(format!(
                "bodies need {used} MiB, {free} MiB are free, and {reserve} MiB are reserved for the node's state"
            )));
        }
        Ok(())
    }
}

fn reserve(disk_size: u64) -> u64 {
    RESERVE.min(disk_size / 4)
}

fn size_and_free(disk: &rustix::fs::StatVfs) -> (u64, u64) {
    (disk.f_blocks.saturating_mul(disk.f_frsize), disk.f_bavail.saturating_mul(disk.f_frsize))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_body_gets_a_gibibyte_or_what_is_configured_but_never_all_of_a_small_disk() {
        const GIB: u64 = 1 << 30;
        let space = SpoolSpace::new(std::env::temp_dir());
        for (size, by_default, configured) in [(100 * GIB, GIB, 10 * GIB), (2 * GIB, GIB / 2, GIB)] {
            space.disk_size.store(size, Ordering::Relaxed);
            assert_eq!((space.body_max(None), space.body_max(Some(10 * GIB))), (by_default, configured));
        }
    }
}

//! Opens a directory, and recognises it whatever path has led to it.

use std::cell::OnceCell;
use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{Mode, OFlags, Stat, fstat, open, openat, stat};
use rustix::io::Errno;

const FLAGS: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// The device and inode of a directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct DirectoryId(u64, u64);

impl DirectoryId {
    pub(crate) fn at(path: &Path) -> io::Result<Self> {
        Ok(Self::of(&stat(path)?))
    }

    fn of(status: &Stat) -> Self {
        Self(status.st_dev, status.st_ino)
    }
}

/// A directory in which names can be opened. All calls block on the disk.
pub(crate) struct OpenDirectory {
    pub(crate) fd: OwnedFd,
    id: OnceCell<DirectoryId>,
}

impl OpenDirectory {
    pub(crate) fn at(path: &Path) -> Result<Self, Errno> {
        Ok(Self { fd: open(path, FLAGS, Mode::empty())?, id: OnceCell::new() })
    }

    /// Opens a subdirectory, unless `name` is a link.
    pub(crate) fn child(&self, name: &OsStr) -> Result<Self, Errno> {
        Ok(Self { fd: openat(&self.fd, name, FLAGS | OFlags::NOFOLLOW, Mode::empty())?, id: OnceCell::new() })
    }

    pub(crate) fn id(&self) -> Result<DirectoryId, Errno> {
        if let Some(id) = self.id.get() {
            return Ok(*id);
        }
        let id = DirectoryId::of(&fstat(&self.fd)?);
        Ok(*self.id.get_or_init(|| id))
    }
}

//! Opens a directory, and recognises it whatever path has led to it.

use std::cell::OnceCell;
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{Mode, OFlags, Stat, fstat, open, openat, stat};
use rustix::io::Errno;

pub(super) const FLAGS: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// The device and inode of a directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct DirectoryId(u64, u64);

impl DirectoryId {
    pub(super) fn new(device: u64, inode: u64) -> Self {
        Self(device, inode)
    }

    pub(crate) fn of(status: &Stat) -> Self {
        Self(status.st_dev, status.st_ino)
    }
}

/// The node's state directory and then each of its ancestors, if it has one. No root may reveal its keys.
#[derive(Clone, Default)]
pub(crate) struct StateDir(Arc<[DirectoryId]>);

impl StateDir {
    pub(crate) fn at(path: &Path) -> io::Result<Self> {
        let real = fs::canonicalize(path)?;
        real.ancestors().map(|it| Ok(DirectoryId::of(&stat(it)?))).collect::<io::Result<_>>().map(Self)
    }

    pub(crate) fn id(&self) -> Option<DirectoryId> {
        self.0.first().copied()
    }

    /// Whether it is this directory, or below it.
    pub(super) fn lies_in(&self, directory: DirectoryId) -> bool {
        self.0.contains(&directory)
    }
}

/// A directory in which names can be opened. All calls block on the disk.
pub(crate) struct OpenDirectory {
    pub(crate) fd: OwnedFd,
    id: OnceCell<DirectoryId>,
    real_path: OnceCell<PathBuf>,
}

impl OpenDirectory {
    pub(crate) fn at(path: &Path) -> Result<Self, Errno> {
        open(path, FLAGS, Mode::empty()).map(Self::new)
    }

    fn new(fd: OwnedFd) -> Self {
        Self { fd, id: OnceCell::new(), real_path: OnceCell::new() }
    }

    /// Opens a subdirectory, unless `name` is a link.
    pub(crate) fn child(&self, name: &OsStr) -> Result<Self, Errno> {
        openat(&self.fd, name, FLAGS | OFlags::NOFOLLOW, Mode::empty()).map(Self::new)
    }

    /// The path without links. `path` is the one by which the directory was opened.
    pub(crate) fn real_path(&self, path: &Path) -> io::Result<&Path> {
        if let Some(real) = self.real_path.get() {
            return Ok(real);
        }
        let real = fs::canonicalize(path)?;
        Ok(self.real_path.get_or_init(|| real))
    }

    pub(crate) fn id(&self) -> Result<DirectoryId, Errno> {
        if let Some(id) = self.id.get() {
            return Ok(*id);
        }
        let id = DirectoryId::of(&fstat(&self.fd)?);
        Ok(*self.id.get_or_init(|| id))
    }
}

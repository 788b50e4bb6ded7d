//! Recognises a directory, whatever path has led to it.

use std::io;
use std::path::Path;

use rustix::fs::{Stat, stat};

/// The device and inode of a directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct DirectoryId(u64, u64);

impl DirectoryId {
    pub(crate) fn at(path: &Path) -> io::Result<Self> {
        Ok(Self::of(&stat(path)?))
    }

    pub(crate) fn of(status: &Stat) -> Self {
        Self(status.st_dev, status.st_ino)
    }
}

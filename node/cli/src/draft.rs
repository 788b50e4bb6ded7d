//! The next content of an operator's file. Preparing it finds a missing permission or a full disk before anything changes.
//!
//! An existing file is written in place, as `htpasswd` and editors do. A new file in its place would lose its owner, its ACL
//! and its label, and its hard links and the containers that mount it would keep the old content.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use cygnet_netlink::process::atomic_file::{self, Durability};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use crate::config::file_error;
use cygnet_daemon::base::api::types::ApiError;

/// The most symbolic links that lead to a file, as in the kernel.
const LINKS_MAX: usize = 40;

/// Who may read a new file, whatever the umask is. The node's user must.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Readers {
    Everybody,
    GroupOfDirectory,
}

/// Dropping it leaves the destination as it was.
pub(super) struct Draft {
    destination: PathBuf,
    state: State,
}

enum State {
    Existing { file: File, content: Vec<u8> },
    New(atomic_file::Draft),
}

impl Draft {
    pub(super) fn write(file: &Path, text: &str) -> Result<Self, ApiError> {
        Self::prepare(file, text.as_bytes(), Readers::Everybody)
            .map_err(|error| file_error("write", file, &error))
    }

    /// For a content that may have secrets.
    pub(super) fn write_private(file: &Path, content: &[u8]) -> Result<Self, ApiError> {
        Self::prepare(file, content, Readers::GroupOfDirectory)
            .map_err(|error| file_error("write", file, &error))
    }

    fn prepare(path: &Path, content: &[u8], readers: Readers) -> io::Result<Self> {
        let destination = target_of(path)?;
        match File::options().write(true).open(&destination) {
            Ok(file) => {
                reserve(&file, content.len())?;
                Ok(Self { destination, state: State::Existing { file, content: content.to_vec() } })
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let state = State::New(create(&destination, content, readers)?);
                Ok(Self { destination, state })
            }
            Err(error) => Err(error),
        }
    }

    pub(super) fn commit(self) -> Result<(), ApiError> {
        let written = match self.state {
            // It is shortened last, so that a node never reads an empty file.
            State::Existing { mut file, content } => file
                .write_all(&content)
                .and_then(|()| file.set_len(content.len() as u64))
                .and_then(|()| file.sync_all()),
            State::New(draft) => draft.commit(),
        };
        written.map_err(|error| file_error("write", &self.destination, &error))
    }
}

/// Follows symbolic links, also to a file that does not exist yet.
pub(super) fn target_of(path: &Path) -> io::Result<PathBuf> {
    let mut path = std::path::absolute(path)?;
    for _ in 0..LINKS_MAX {
        let Ok(target) = fs::read_link(&path) else { return Ok(path) };
        path.pop();
        path.push(target);
    }
    Err(Errno::LOOP.into())
}

/// Some file systems cannot reserve space.
fn reserve(file: &File, bytes: usize) -> io::Result<()> {
    match fallocate(file, FallocateFlags::KEEP_SIZE, 0, bytes as u64) {
        Err(error @ (Errno::NOSPC | Errno::DQUOT | Errno::FBIG)) => Err(error.into()),
        _ => Ok(()),
    }
}

fn create(path: &Path, content: &[u8], readers: Readers) -> io::Result<atomic_file::Draft> {
    let directory = path.parent().ok_or(ErrorKind::InvalidInput)?;
    fs::create_dir_all(directory)?;
    let group = fs::metadata(directory)?.gid();
    atomic_file::Draft::write(path, 0o600, Durability::Synced, |mut file| {
        let mode = match readers {
            Readers::Everybody => 0o644,
            Readers::GroupOfDirectory if fchown(file, None, Some(group)).is_ok() => 0o640,
            Readers::GroupOfDirectory => 0o600,
        };
        file.set_permissions(Permissions::from_mode(mode))?;
        file.write_all(content)
    })
}

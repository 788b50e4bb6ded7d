//! Finds and opens the file for a request, without leaving its root. All calls block on the disk.
//!
//! Each name is opened relative to its directory, and never through a link. `openat2` would do that in one call, but
//! systemd's `RestrictSUIDSGID` forbids it.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Component, Path};

use bytes::Bytes;
use rustix::fs::{Mode, OFlags, fstat, open, openat};
use rustix::io::Errno;

use crate::http::files::{PRECOMPRESSED, Representation, Wanted, media_type};
use crate::proxy::disk::DirectoryId;

const INDEX: &str = "index.html";
/// A file of up to this size is read and closed at once.
const SMALL_MAX: u64 = 32 * 1024;

const DIRECTORY: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);
/// Without `NONBLOCK`, opening a named pipe would wait for a writer.
const READ: OFlags = OFlags::NONBLOCK.union(OFlags::NOCTTY).union(OFlags::CLOEXEC);

pub(super) struct Found {
    pub(super) representation: Representation,
    pub(super) content: Content,
    /// Whether the request names a directory, and this is its index.
    pub(super) is_index: bool,
}

pub(super) enum Content {
    Small(Bytes),
    Large(File),
}

pub(super) enum Failure {
    Root(io::Error),
    File(io::Error),
}

/// The root is resolved for each request, so that a deployment can switch a link to it. That link must not reveal the
/// keys in `state_dir`.
pub(super) fn find(
    root: &Path,
    wanted: &Wanted,
    state_dir: Option<DirectoryId>,
) -> Result<Option<Found>, Failure> {
    let fd = open(root, DIRECTORY, Mode::empty()).map_err(|error| Failure::Root(error.into()))?;
    Root { path: root, fd, state_dir }.find(wanted).map_err(Failure::File)
}

struct Root<'a> {
    path: &'a Path,
    fd: OwnedFd,
    state_dir: Option<DirectoryId>,
}

impl Root<'_> {
    fn find(&self, wanted: &Wanted) -> io::Result<Option<Found>> {
        if let Some(path) = &wanted.path {
            if !wanted.is_directory
                && let Some(found) = self.load(path, wanted)?
            {
                return Ok(Some(found));
            }
            if (wanted.is_directory || wanted.may_lack_slash)
                && let Some(found) = self.load(&path.join(INDEX), wanted)?
            {
                return Ok(Some(Found { is_index: true, ..found }));
            }
        }
        let Some(fallback) = &wanted.fallback else { return Ok(None) };
        let mut found = self.load(fallback, wanted)?;
        if let Some(found) = &mut found {
            found.representation.is_fallback = true;
        }
        Ok(found)
    }

    /// Opens a file in the best coding that the client accepts.
    fn load(&self, path: &Path, wanted: &Wanted) -> io::Result<Option<Found>> {
        let Some((mut file, mut metadata)) = self.open_regular(path)? else { return Ok(None) };
        let (mut stored, mut has_variants) = (None, false);
        for (coding, is_accepted) in PRECOMPRESSED.into_iter().zip(wanted.accepts) {
            // An older sibling has the content from before an edit.
            if let Ok(Some(sibling)) = self.open_regular(&path.with_added_extension(coding.extension))
                && sibling.1.mtime() >= metadata.mtime()
            {
                has_variants = true;
                if is_accepted {
                    ((file, metadata), stored) = (sibling, Some(coding));
                    break;
                }
            }
        }
        let (length, modified) = (metadata.len(), u32::try_from(metadata.mtime()).unwrap_or(0));
        let content = if length <= SMALL_MAX {
            let mut bytes = vec![0; length as usize];
            file.read_exact_at(&mut bytes, 0)?;
            Content::Small(bytes.into())
        } else {
            Content::Large(file)
        };
        let representation = Representation {
            length,
            modified,
            media_type: media_type(path),
            stored,
            has_variants,
            is_fallback: false,
        };
        Ok(Some(Found { representation, content, is_index: false }))
    }

    /// `None` unless the path leads to a regular file.
    fn open_regular(&self, path: &Path) -> io::Result<Option<(File, Metadata)>> {
        let opened = match self.open_without_links(path) {
            Err(Errno::LOOP | Errno::NOTDIR) => self.open_resolved(path),
            opened => opened,
        };
        let file = match opened {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::NAMETOOLONG | Errno::NXIO) => {
                return Ok(None);
            }
            Err(Errno::XDEV) => {
                return Err(io::Error::new(io::ErrorKind::NotFound, "a link leaves the directory"));
            }
            opened => File::from(opened?),
        };
        let metadata = file.metadata()?;
        Ok(metadata.is_file().then_some((file, metadata)))
    }

    /// The resolved path is opened without links too, in case one has changed meanwhile.
    fn open_resolved(&self, path: &Path) -> Result<OwnedFd, Errno> {
        let resolve = |path: &Path| {
            fs::canonicalize(path).map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))
        };
        let root = resolve(self.path)?;
        self.open_without_links(resolve(&root.join(path))?.strip_prefix(&root).or(Err(Errno::XDEV))?)
    }

    fn open_without_links(&self, path: &Path) -> Result<OwnedFd, Errno> {
        let (mut opened, mut names) = (None, path.components().peekable());
        while let Some(name) = names.next() {
            let Component::Normal(name) = name else { return Err(Errno::NOENT) };
            let flags = if names.peek().is_some() { DIRECTORY } else { READ };
            let parent = opened.as_ref().unwrap_or(&self.fd);
            let child = openat(parent, name, flags | OFlags::NOFOLLOW, Mode::empty())?;
            if flags == READ && self.state_dir == Some(DirectoryId::of(&fstat(parent)?)) {
                return Err(Errno::NOENT);
            }
            opened = Some(child);
        }
        opened.ok_or(Errno::NOENT)
    }
}

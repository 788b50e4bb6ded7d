//! Finds and opens the file for a request, within its root and `link_targets`. All calls block on the disk.
//!
//! Each name is opened relative to its directory, and never through a link. `openat2` would do that in one call, but
//! systemd's `RestrictSUIDSGID` forbids it.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, fstat, openat, statat};
use rustix::io::Errno;

use crate::http::files::{Candidate, Directory, Representation, Role, Script, Usage, Wanted, media_types};
use crate::proxy::disk::{DirectoryId, OpenDirectory};

/// How long a response that has begun waits for the disk.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// A file of up to this size is read and closed at once.
const SMALL_MAX: u64 = 32 * 1024;

/// Without `NONBLOCK`, opening a named pipe would wait for a writer.
const READ: OFlags = OFlags::NONBLOCK.union(OFlags::NOCTTY).union(OFlags::CLOEXEC).union(OFlags::NOFOLLOW);

/// Only the servers need the permission to read a script. This opens a link itself, instead of failing.
pub(super) const LOCATE: OFlags = OFlags::PATH.union(OFlags::CLOEXEC).union(OFlags::NOFOLLOW);

pub(super) enum Entry {
    File(Found),
    /// A directory that is to be listed.
    Directory(Box<FoundDirectory>),
    /// The value for the request's history.
    Script(Box<(Arc<Directory>, Script)>),
    /// The request names a directory without its final slash, and its index is a script.
    ScriptDirectory,
}

pub(super) struct Found {
    pub(super) representation: Representation,
    pub(super) content: Content,
    /// Whether the request names a directory, and this is its index.
    pub(super) is_index: bool,
    /// The file's [other names](Root::other_names), and then its path below the root.
    pub(super) names: Vec<PathBuf>,
    /// The same for the compressed copy that is sent in its place.
    pub(super) copy_names: Vec<PathBuf>,
}

pub(super) struct FoundDirectory {
    pub(super) directory: Dir,
    pub(super) place: Place,
}

/// Where a directory is.
pub(super) struct Place {
    pub(super) root: PathBuf,
    pub(super) wanted: Wanted,
    pub(super) state_dir: Option<DirectoryId>,
    pub(super) path: PathBuf,
    /// See [`Opened::resolved`].
    pub(super) resolved: Option<PathBuf>,
    pub(super) other_names: Vec<PathBuf>,
}

impl Place {
    /// The directory's [other names](Root::other_names), and then its path below the root.
    pub(super) fn names(&self) -> Vec<PathBuf> {
        self.other_names.iter().chain([&self.path]).cloned().collect()
    }
}

pub(super) enum Content {
    Small(Bytes),
    Large(File),
}

pub(super) enum FileFailure {
    Root(io::Error),
    File(io::Error),
}

pub(super) fn no_response() -> FileFailure {
    FileFailure::Root(io::Error::other("the disk does not respond"))
}

pub(super) fn find(
    root: &Path,
    opened: &mut Option<OpenDirectory>,
    wanted: &Wanted,
    state_dir: Option<DirectoryId>,
) -> Result<Option<Entry>, FileFailure> {
    Root::open(root, opened, wanted, state_dir)?.find(wanted).map_err(FileFailure::File)
}

pub(super) struct Opened {
    pub(super) file: File,
    pub(super) metadata: Metadata,
    /// The path without links, if it had any: relative within the root, and otherwise absolute.
    pub(super) resolved: Option<PathBuf>,
    /// The subdirectory of the root that has the file, if its path had no links.
    parent: Option<OpenDirectory>,
}

pub(super) struct Root<'a> {
    path: &'a Path,
    directory: &'a OpenDirectory,
    link_targets: &'a [PathBuf],
    state_dir: Option<DirectoryId>,
}

impl<'a> Root<'a> {
    /// The root is resolved unless it is `opened` already, so that a deployment can switch a link to it. That link must
    /// not reveal the keys in `state_dir`.
    pub(super) fn open(
        path: &'a Path,
        opened: &'a mut Option<OpenDirectory>,
        wanted: &'a Wanted,
        state_dir: Option<DirectoryId>,
    ) -> Result<Self, FileFailure> {
        let directory = match opened {
            Some(directory) => directory,
            None => opened.insert(OpenDirectory::at(path).map_err(|error| FileFailure::Root(error.into()))?),
        };
        Ok(Self { path, directory, link_targets: &wanted.directory.link_targets, state_dir })
    }

    fn find(&self, wanted: &Wanted) -> io::Result<Option<Entry>> {
        for candidate in &wanted.candidates {
            let entry = match candidate.usage {
                Usage::Send if candidate.role == Role::Listing => {
                    self.open_directory(&candidate.path, wanted)?.map(Entry::Directory)
                }
                Usage::Send => self.load(candidate, wanted)?.map(Entry::File),
                Usage::Run(_) => self.locate(candidate, wanted)?,
            };
            if entry.is_some() {
                return Ok(entry);
            }
        }
        Ok(None)
    }

    /// `None` unless the path leads to a directory.
    fn open_directory(&self, path: &Path, wanted: &Wanted) -> io::Result<Option<Box<FoundDirectory>>> {
        let Some(Opened { file, resolved, .. }) = self.open_any(path, READ | OFlags::DIRECTORY)? else {
            return Ok(None);
        };
        if self.state_dir == Some(DirectoryId::of(&fstat(&file)?)) {
            return Ok(None);
        }
        let place = Place {
            root: self.path.to_owned(),
            wanted: wanted.clone(),
            state_dir: self.state_dir,
            path: path.to_owned(),
            other_names: self.other_names(path, resolved.clone(), wanted)?,
            resolved,
        };
        Ok(Some(Box::new(FoundDirectory { directory: Dir::new(file)?, place })))
    }

    /// Verifies that a script is a regular file.
    fn locate(&self, candidate: &Candidate, wanted: &Wanted) -> io::Result<Option<Entry>> {
        let directory = &wanted.directory;
        let Some(Opened { resolved, .. }) = self.open_candidate(candidate, directory, LOCATE)? else {
            return Ok(None);
        };
        // PHP caches a script by its path, so it would miss a link that a deployment has switched.
        let root =
            directory.fastcgi.root.as_deref().map_or_else(|| self.directory.real_path(self.path), Ok)?;
        let other_names = self.other_names(&candidate.path, resolved, wanted)?;
        Ok(Some(match candidate.script(root) {
            Some(script) => {
                let is_among_files = script.is_fallback
                    && wanted.entry_beside(&script.path).is_some_and(|entry| self.has(&entry));
                let script = Script { other_names, is_among_files, ..script };
                Entry::Script(Box::new((Arc::clone(directory), script)))
            }
            None => Entry::ScriptDirectory,
        }))
    }

    /// Whether anything has this name. In doubt, it does.
    fn has(&self, path: &Path) -> bool {
        let status = statat(&self.directory.fd, path, AtFlags::SYMLINK_NOFOLLOW);
        !matches!(status, Err(Errno::NOENT | Errno::NAMETOOLONG))
    }

    /// The names that the file at `path` also has: [`Opened::resolved`], and those in the directories of other rules.
    ///
    /// These directories are resolved for each request, because a deployment can switch their links at any time.
    pub(super) fn other_names(
        &self,
        path: &Path,
        resolved: Option<PathBuf>,
        wanted: &Wanted,
    ) -> io::Result<Vec<PathBuf>> {
        let without_links = resolved.as_deref().unwrap_or(path);
        let mut names = Vec::new();
        let other_roots = wanted.other_roots.as_deref().unwrap_or_default();
        for other in other_roots.iter().filter(|other| *other != self.path) {
            // A rule whose directory cannot be reached publishes nothing.
            let Ok(real_other) = fs::canonicalize(other) else { continue };
            let real = self.directory.real_path(self.path)?.join(without_links);
            let name = real.strip_prefix(real_other).ok().map(|below| other.join(below));
            names.extend(name.filter(|name| *name != self.path.join(without_links)));
        }
        names.extend(resolved);
        Ok(names)
    }

    fn open_candidate(
        &self,
        candidate: &Candidate,
        directory: &Directory,
        flags: OFlags,
    ) -> io::Result<Option<Opened>> {
        let opened = self.open_regular(&candidate.path, flags)?;
        Ok(opened
            .filter(|it| it.resolved.as_ref().is_none_or(|target| directory.may_link(candidate, target))))
    }

    /// Opens a file in the best coding that the client accepts.
    fn load(&self, candidate: &Candidate, wanted: &Wanted) -> io::Result<Option<Found>> {
        let Candidate { path, role, .. } = candidate;
        let Some(Opened { mut file, mut metadata, resolved, parent }) =
            self.open_candidate(candidate, &wanted.directory, READ)?
        else {
            return Ok(None);
        };
        let mut representation = Representation {
            media_type: wanted.directory.media_type(path),
            is_fallback: wanted.directory.fallback.as_ref() == Some(path),
            depends_on_accept: *role == Role::Fallback { depends_on_accept: true },
            ..Representation::default()
        };
        let mut start = None;
        if media_types::lacks_charset(&representation.media_type) {
            let bytes = start.insert(read_start(&file, &metadata)?);
            representation.is_utf8 = media_types::is_utf8(&representation.media_type, bytes, metadata.len());
            if representation.media_type == "text/html" {
                let mut checksum = flate2::Crc::new();
                checksum.update(bytes);
                representation.checksum = Some(checksum.sum());
            }
        }
        let mut copy_names = Vec::new();
        for (coding, is_accepted) in wanted.codings() {
            let copy = path.with_added_extension(coding.extension);
            if resolved.is_none() && lacks(parent.as_ref().unwrap_or(self.directory), &copy) {
                continue;
            }
            // An older sibling has the content from before an edit.
            if let Ok(Some(sibling)) = self.open_regular(&copy, READ)
                && sibling.resolved.as_ref().is_none_or(|target| wanted.directory.may_link(candidate, target))
                && sibling.metadata.mtime() >= metadata.mtime()
            {
                representation.has_variants = true;
                if is_accepted {
                    copy_names = self.other_names(&copy, sibling.resolved, wanted)?;
                    copy_names.push(copy);
                    file = sibling.file;
                    metadata = sibling.metadata;
                    representation.stored = Some(coding);
                    start = None;
                    break;
                }
            }
        }
        representation.length = metadata.len();
        representation.modified = u32::try_from(metadata.mtime()).unwrap_or(0);
        let content = match start {
            _ if metadata.len() > SMALL_MAX => Content::Large(file),
            Some(bytes) => Content::Small(bytes),
            None => Content::Small(read_start(&file, &metadata)?),
        };
        let mut names = self.other_names(path, resolved, wanted)?;
        names.push(path.clone());
        Ok(Some(Found { representation, content, is_index: *role == Role::Index, names, copy_names }))
    }

    /// `None` unless the path leads to a regular file.
    pub(super) fn open_regular(&self, path: &Path, flags: OFlags) -> io::Result<Option<Opened>> {
        Ok(self.open_any(path, flags)?.filter(|opened| opened.metadata.is_file()))
    }

    pub(super) fn open_any(&self, path: &Path, flags: OFlags) -> io::Result<Option<Opened>> {
        let opened = match self.open_without_links(self.directory, path, flags) {
            Err(Errno::LOOP | Errno::NOTDIR) => {
                self.open_resolved(path, flags).map(|(fd, real)| (fd, None, Some(real)))
            }
            opened => opened.map(|(fd, parent)| (fd, parent, None)),
        };
        let (fd, parent, resolved) = match opened {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::NAMETOOLONG | Errno::NXIO) => {
                return Ok(None);
            }
            Err(Errno::XDEV) => {
                let cause = "a link leaves the directory; permit its target with `link_targets`";
                return Err(io::Error::new(io::ErrorKind::NotFound, cause));
            }
            opened => opened?,
        };
        let file = File::from(fd);
        let metadata = file.metadata()?;
        Ok(Some(Opened { file, metadata, resolved, parent }))
    }

    /// The resolved path is opened without links too, in case one has changed meanwhile.
    fn open_resolved(&self, path: &Path, flags: OFlags) -> Result<(OwnedFd, PathBuf), Errno> {
        let resolve = |path: &Path| {
            fs::canonicalize(path).map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))
        };
        let root = resolve(self.path)?;
        let file = resolve(&root.join(path))?;
        if let Ok(below) = file.strip_prefix(&root) {
            return Ok((self.open_without_links(self.directory, below, flags)?.0, below.to_owned()));
        }
        for target in self.link_targets.iter().filter_map(|target| fs::canonicalize(target).ok()) {
            if let Ok(below) = file.strip_prefix(&target) {
                return Ok((self.open_without_links(&OpenDirectory::at(&target)?, below, flags)?.0, file));
            }
        }
        Err(Errno::XDEV)
    }

    /// Returns the file, and its parent unless that is `directory`.
    fn open_without_links(
        &self,
        directory: &OpenDirectory,
        path: &Path,
        flags: OFlags,
    ) -> Result<(OwnedFd, Option<OpenDirectory>), Errno> {
        if path.as_os_str().is_empty() {
            return Ok((openat(&directory.fd, ".", flags, Mode::empty())?, None));
        }
        let (mut opened, mut names) = (None, path.components().peekable());
        while let Some(Component::Normal(name)) = names.next() {
            let parent = opened.as_ref().unwrap_or(directory);
            if names.peek().is_some() {
                opened = Some(parent.child(name)?);
                continue;
            }
            let file = openat(&parent.fd, name, flags, Mode::empty())?;
            if flags == LOCATE && FileType::from_raw_mode(fstat(&file)?.st_mode) == FileType::Symlink {
                return Err(Errno::LOOP);
            }
            if self.state_dir == Some(parent.id()?) {
                break;
            }
            return Ok((file, opened));
        }
        Err(Errno::NOENT)
    }
}

/// Whether `parent` has no entry with the last name of `path`. That saves a walk from the root.
fn lacks(parent: &OpenDirectory, path: &Path) -> bool {
    let status = |name| statat(&parent.fd, name, AtFlags::SYMLINK_NOFOLLOW);
    path.file_name().is_some_and(|name| matches!(status(name), Err(Errno::NOENT)))
}

/// Reads all of a small file, or as much of a large one.
fn read_start(file: &File, metadata: &Metadata) -> io::Result<Bytes> {
    let mut bytes = vec![0; metadata.len().min(SMALL_MAX) as usize];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes.into())
}

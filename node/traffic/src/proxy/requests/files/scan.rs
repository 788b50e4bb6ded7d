//! Reads a directory for its listing: first all names, to sort them, and then the entries. All calls block on the disk.
//!
//! It works in short steps, so that the other requests for its root get their turns.

use std::ffi::OsStr;
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Access, AtFlags, Dir, FileType, Stat, accessat, fstat, statat};

use super::lookup::{FileFailure, FoundDirectory, LOCATE, Place, Root};
use crate::http::files::listing::Entry;
use crate::http::rules::Listed;
use crate::proxy::disk::OpenDirectory;

/// The names that one step reads.
const NAMES_IN_STEP: usize = 4096;
/// The entries that one step examines. The worker then spends one turn on their rules.
const ENTRIES_IN_STEP: usize = 256;

pub(super) struct Scan {
    directory: Dir,
    place: Place,
    /// The bytes of all names, one after the other.
    text: Vec<u8>,
    /// Those that are not examined yet. Once all are read, the next is the last.
    pending: Vec<Name>,
    pub(super) has_all_names: bool,
}

struct Name {
    /// The position in [`Scan::text`].
    start: u32,
    length: u16,
    is_directory: bool,
}

impl Name {
    fn within<'t>(&self, text: &'t [u8]) -> &'t OsStr {
        OsStr::from_bytes(&text[self.start as usize..][..usize::from(self.length)])
    }
}

impl Scan {
    pub(super) fn new(FoundDirectory { directory, place }: FoundDirectory) -> Box<Self> {
        Box::new(Self { directory, place, text: Vec::new(), pending: Vec::new(), has_all_names: false })
    }

    pub(super) fn listed(&self) -> Listed<'_> {
        let Place { root, path, wanted, .. } = &self.place;
        Listed { root, path, settings: &wanted.directory }
    }

    pub(super) fn memory(&self) -> usize {
        self.text.capacity() + self.pending.capacity() * size_of::<Name>()
    }

    pub(super) fn is_done(&self) -> bool {
        self.has_all_names && self.pending.is_empty()
    }

    /// Returns the next entries that the node could send, which are none until it has all names.
    pub(super) fn step(&mut self, opened: &mut Option<OpenDirectory>) -> Result<Vec<Entry>, FileFailure> {
        if !self.has_all_names {
            self.read_names().map_err(FileFailure::File)?;
        }
        if !self.has_all_names {
            return Ok(Vec::new());
        }
        let Self { directory, place, text, pending, .. } = self;
        let root = Root::open(&place.root, opened, &place.wanted, place.state_dir)?;
        let directory = directory.fd().map_err(|error| FileFailure::File(error.into()))?;
        let mut entries = Vec::new();
        for name in pending.drain(pending.len().saturating_sub(ENTRIES_IN_STEP)..).rev() {
            match place.examine(&root, directory, name.within(text)) {
                Ok(entry) => entries.extend(entry),
                Err(error)
                    if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied) => {}
                // A program that mirrors the listing would take an entry that is left out for a deleted one.
                Err(error) => return Err(FileFailure::File(error)),
            }
        }
        Ok(entries)
    }

    fn read_names(&mut self) -> io::Result<()> {
        for _ in 0..NAMES_IN_STEP {
            let Some(entry) = self.directory.read().transpose()? else {
                self.sort();
                return Ok(());
            };
            let name = entry.file_name().to_bytes();
            if matches!(name, b"." | b"..") {
                continue;
            }
            let kind = match entry.file_type() {
                FileType::Symlink | FileType::Unknown => statat(self.directory.fd()?, name, AtFlags::empty())
                    .map_or(FileType::Unknown, |status| kind_of(&status)),
                kind => kind,
            };
            self.pending.push(Name {
                start: u32::try_from(self.text.len()).map_err(io::Error::other)?,
                length: u16::try_from(name.len()).map_err(io::Error::other)?,
                is_directory: kind == FileType::Directory,
            });
            self.text.extend_from_slice(name);
        }
        Ok(())
    }

    /// The page has the directories first.
    fn sort(&mut self) {
        let text = &self.text;
        self.pending.sort_unstable_by_key(|name| std::cmp::Reverse((!name.is_directory, name.within(text))));
        self.pending.shrink_to_fit();
        self.text.shrink_to_fit();
        self.has_all_names = true;
    }
}

impl Place {
    /// `None`, or the error that its request would meet, unless the entry is a readable file or directory.
    fn examine(&self, root: &Root<'_>, directory: BorrowedFd<'_>, name: &OsStr) -> io::Result<Option<Entry>> {
        let mut status = statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
        let mut resolved = self.resolved.as_ref().map(|parent| parent.join(name));
        let other_names = if kind_of(&status) == FileType::RegularFile {
            self.other_names.iter().map(|parent| parent.join(name)).collect()
        } else {
            let path = self.path.join(name);
            let Some(opened) = root.open_any(&path, LOCATE)? else { return Ok(None) };
            status = fstat(&opened.file)?;
            resolved = opened.resolved;
            let mut names = root.other_names(&path, resolved.clone(), &self.wanted)?;
            if opened.metadata.is_dir() {
                names.extend(self.names_of_index(root, &path)?);
            }
            names
        };
        let (length, access) = match kind_of(&status) {
            FileType::RegularFile => (u64::try_from(status.st_size).ok(), Access::READ_OK),
            FileType::Directory => (None, Access::READ_OK | Access::EXEC_OK),
            _ => return Ok(None),
        };
        accessat(directory, name, access, AtFlags::EACCESS)?;
        Ok(Some(Entry { name: name.to_owned(), length, modified: status.st_mtime, resolved, other_names }))
    }

    /// All names of the file that a request for the subdirectory at `path` gets.
    fn names_of_index(&self, root: &Root<'_>, path: &Path) -> io::Result<Vec<PathBuf>> {
        for index in self.wanted.directory.indexes().map(|name| path.join(name)) {
            if let Some(opened) = root.open_regular(&index, LOCATE)? {
                let mut names = root.other_names(&index, opened.resolved, &self.wanted)?;
                names.push(index);
                return Ok(names);
            }
        }
        Ok(Vec::new())
    }
}

fn kind_of(status: &Stat) -> FileType {
    FileType::from_raw_mode(status.st_mode)
}

//! Replaces a file so that its readers see either the old content or the whole new one.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use tempfile::{Builder, TempPath};

const DRAFT_PREFIX: &str = ".cygnet-draft-";

/// What a replaced file outlasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The end of the process. Nothing waits for the disk.
    Cached,
    /// A power failure.
    Synced,
}

/// Replaces a file. The new one gets `mode`, less the umask.
///
/// # Errors
/// Those of the file system.
pub fn replace(file: &Path, content: &[u8], mode: u32, durability: Durability) -> io::Result<()> {
    Draft::write(file, mode, durability, |mut new| new.write_all(content))?.commit()
}

/// The next content of a file, under a hidden name beside it. Dropping it leaves the file as it was.
#[derive(Debug)]
pub struct Draft {
    hidden: TempPath,
    destination: PathBuf,
    durability: Durability,
}

impl Draft {
    /// Creates the hidden file with `mode`, and has `fill` write it. Its name is unique, so writers need no lock.
    ///
    /// # Errors
    /// Those of the file system, and of `fill`.
    pub fn write(
        destination: &Path,
        mode: u32,
        durability: Durability,
        fill: impl FnOnce(&File) -> io::Result<()>,
    ) -> io::Result<Self> {
        let create = |path: &Path| File::options().write(true).create_new(true).mode(mode).open(path);
        let (file, hidden) =
            Builder::new().prefix(DRAFT_PREFIX).make_in(folder_of(destination), create)?.into_parts();
        fill(&file)?;
        if durability == Durability::Synced {
            file.sync_all()?;
        }
        Ok(Self { hidden, destination: destination.to_owned(), durability })
    }

    /// Puts the file in place.
    ///
    /// # Errors
    /// Those of the file system.
    pub fn commit(self) -> io::Result<()> {
        self.hidden.persist(&self.destination)?;
        match self.durability {
            Durability::Cached => Ok(()),
            Durability::Synced => File::open(folder_of(&self.destination))?.sync_all(),
        }
    }
}

/// Removes the drafts that killed processes have left in a folder. No other process may be writing there.
///
/// # Errors
/// Those of the file system.
pub fn remove_drafts(folder: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_name().as_encoded_bytes().starts_with(DRAFT_PREFIX.as_bytes()) {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn folder_of(file: &Path) -> PathBuf {
    file.with_file_name(".")
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn the_draft_of_a_killed_process_is_removed_and_nothing_else() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("a");
        replace(&file, b"one", 0o600, Durability::Cached).unwrap();
        std::mem::forget(Draft::write(&file, 0o600, Durability::Cached, |_| Ok(())).unwrap());
        remove_drafts(folder.path()).unwrap();
        let left: Vec<_> = fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
        assert_eq!(left, [file]);
    }

    #[test]
    fn only_a_commit_changes_the_file_and_no_draft_is_left() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("a");
        replace(&file, b"one", 0o600, Durability::Synced).unwrap();
        assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o600);

        let draft =
            |text: &[u8]| Draft::write(&file, 0o600, Durability::Cached, |mut new| new.write_all(text));
        let committed = draft(b"two").unwrap();
        drop(draft(b"three").unwrap());
        Draft::write(&file, 0o600, Durability::Cached, |_| Err(io::ErrorKind::StorageFull.into()))
            .unwrap_err();
        assert_eq!(fs::read(&file).unwrap(), b"one");
        committed.commit().unwrap();
        assert_eq!(fs::read(&file).unwrap(), b"two");

        fs::create_dir(folder.path().join("b")).unwrap();
        replace(&folder.path().join("b"), b"", 0o600, Durability::Cached).unwrap_err();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2);
    }
}

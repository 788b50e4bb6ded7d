//! The small files in the node's state directory.
//!
//! A change that the disk refuses stays in memory. Reads return it, an upgrade passes it on, and it is written as soon as
//! the disk works again. So a full or read-only disk loses state only together with a restart.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cygnet_netlink::process::atomic_file::{self, Durability};
use parking_lot::RwLock;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::sleep;

use super::lifecycle::{End, Lifecycle};
use super::saved_file::RETRY_DELAY;
use crate::base::task;

/// Maximum total size of the files that an upgrade passes on. Escaped, they fit into a message.
const UPGRADE_BYTES_MAX: usize = 384 * 1024;

/// The block size of the usual file systems.
const BLOCK_BYTES: usize = 4096;

/// The changes that the disk has refused, by file name. `None` removes the file.
pub type Unwritten = BTreeMap<String, Option<String>>;

/// All methods that read or write block on the disk.
pub(crate) struct StateFiles {
    directory: PathBuf,
    unwritten: watch::Sender<Unwritten>,
    /// Each file has one writer, so writers share this lock. A retry excludes them, or it could undo a newer change.
    writing: RwLock<()>,
}

impl Lifecycle for StateFiles {
    const NAME: &'static str = "unwritten_files";
    type UpgradeData = Unwritten;

    /// The smallest files go first. The old process sends them again when it has closed all features.
    fn upgrade_data(&self) -> Unwritten {
        let size = |content: &Option<String>| content.as_ref().map_or(0, String::len);
        let mut files = Vec::from_iter(self.unwritten.borrow().clone());
        files.sort_by_key(|(_, content)| size(content));
        let mut total = 0;
        files.retain(|(name, content)| {
            total += size(content);
            if total > UPGRADE_BYTES_MAX {
                tracing::warn!(
                    "{name} can neither be written nor passed on, so the new process gets an older state"
                );
            }
            total <= UPGRADE_BYTES_MAX
        });
        files.into_iter().collect()
    }

    async fn close(self: Arc<Self>, end: End) {
        if end != End::Withdraw {
            let _ = task::spawn_blocking(move || self.retry()).await;
        }
    }
}

impl StateFiles {
    /// `unwritten`: what the old process of an upgrade has handed over.
    pub(crate) fn new(directory: &Path, unwritten: Unwritten) -> Self {
        Self {
            directory: directory.to_owned(),
            unwritten: watch::Sender::new(unwritten),
            writing: RwLock::default(),
        }
    }

    /// Takes what the old process has changed between its `first` hand-over and its `last` one.
    pub(crate) fn inherit(&self, first: &Unwritten, last: &Unwritten) {
        self.unwritten.send_modify(|unwritten| {
            unwritten.retain(|name, content| first.get(name) != Some(content) || last.contains_key(name));
            let changed = last.iter().filter(|(name, content)| first.get(*name) != Some(content));
            unwritten.extend(changed.map(|(name, content)| (name.clone(), content.clone())));
        });
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    pub(crate) fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let unwritten = self.unwritten.borrow().get(name).cloned();
        match unwritten {
            Some(content) => content.map(String::into_bytes).ok_or_else(|| ErrorKind::NotFound.into()),
            None => fs::read(self.path(name)),
        }
    }

    /// The default if the file is missing or malformed.
    pub(crate) fn read_json<T: DeserializeOwned + Default>(&self, name: &str) -> T {
        serde_json::from_slice(&self.read(name).unwrap_or_default()).unwrap_or_default()
    }

    /// Replaces a file atomically, also if the power fails.
    ///
    /// # Errors
    /// The content is only in memory for now.
    pub(crate) fn write_json(&self, name: &str, value: &impl Serialize) -> io::Result<()> {
        let content = serde_json::to_string(value)?;
        let _writing = self.writing.read();
        self.change(name, Some(content))
    }

    /// # Errors
    /// The file is gone only for this process, and for its successors.
    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        let _writing = self.writing.read();
        self.change(name, None)
    }

    /// Repeats the changes that the disk has refused. Runs until it is dropped.
    pub(crate) async fn keep_retrying(self: Arc<Self>) {
        let mut unwritten = self.unwritten.subscribe();
        while unwritten.wait_for(|files| !files.is_empty()).await.is_ok() {
            sleep(RETRY_DELAY).await;
            let files = Arc::clone(&self);
            let _ = task::spawn_blocking(move || files.retry()).await;
        }
    }

    fn retry(&self) {
        if self.unwritten.borrow().is_empty() {
            return;
        }
        let _writing = self.writing.write();
        let unwritten = self.unwritten.borrow().clone();
        for (name, content) in unwritten {
            // The writer has reported the first failure.
            if self.change(&name, content).is_ok() {
                tracing::info!("{} is up to date again", self.path(&name).display());
            }
        }
    }

    fn change(&self, name: &str, content: Option<String>) -> io::Result<()> {
        let file = self.path(name);
        let result = match &content {
            Some(content) => atomic_file::replace(&file, content.as_bytes(), 0o600, Durability::Synced)
                .or_else(|error| overwrite(&file, content, error)),
            None => remove(&file),
        };
        self.unwritten.send_modify(|unwritten| match result {
            Ok(()) => drop(unwritten.remove(name)),
            Err(_) => drop(unwritten.insert(name.to_owned(), content)),
        });
        result
    }
}

/// On a full disk, reuses the block that a small file has already. That is one write, which a crash does not tear.
fn overwrite(file: &Path, content: &str, error: io::Error) -> io::Result<()> {
    let is_full = matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
    let length = fs::metadata(file).ok().and_then(|file| usize::try_from(file.len()).ok());
    let Some(length) = length.filter(|length| is_full && content.len().max(*length) <= BLOCK_BYTES) else {
        return Err(error);
    };
    // JSON may end with spaces, so the file need not be truncated.
    let padded = content.to_owned() + &" ".repeat(length.saturating_sub(content.len()));
    let mut out = OpenOptions::new().write(true).open(file)?;
    out.write_all(padded.as_bytes()).and_then(|()| out.sync_all())
}

fn remove(file: &Path) -> io::Result<()> {
    // A read-only disk refuses even to remove a file that is not there.
    if !file.try_exists()? {
        return Ok(());
    }
    fs::remove_file(file).and_then(|()| sync_folder(file))
}

fn sync_folder(file: &Path) -> io::Result<()> {
    file.parent().map_or(Ok(()), |folder| File::open(folder)?.sync_all())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes each write fail while `writes` runs, by moving the directory away.
    fn refused(files: &StateFiles, writes: impl FnOnce()) {
        let away = files.directory.with_added_extension("away");
        fs::rename(&files.directory, &away).unwrap();
        writes();
        fs::rename(&away, &files.directory).unwrap();
    }

    fn on_disk(files: &StateFiles, name: &str) -> String {
        fs::read_to_string(files.path(name)).unwrap()
    }

    #[test]
    fn a_refused_write_is_read_passed_on_and_repeated() {
        let folder = tempfile::tempdir().unwrap();
        let old = StateFiles::new(folder.path(), Unwritten::new());
        old.write_json("a", &1).unwrap();
        refused(&old, || assert!(old.write_json("a", &2).is_err()));
        assert_eq!((old.read_json::<u8>("a"), &*on_disk(&old, "a")), (2, "1"));

        let new = StateFiles::new(folder.path(), old.upgrade_data());
        refused(&new, || new.retry());
        assert_eq!((new.read_json::<u8>("a"), &*on_disk(&new, "a")), (2, "1"));
        new.retry();
        assert_eq!((&*on_disk(&new, "a"), new.upgrade_data()), ("2", Unwritten::new()));
    }

    #[test]
    fn a_retry_undoes_no_later_change() {
        let folder = tempfile::tempdir().unwrap();
        let files = StateFiles::new(folder.path(), Unwritten::new());
        for name in ["replaced", "removed"] {
            refused(&files, || assert!(files.write_json(name, &1).is_err()));
        }
        files.write_json("replaced", &2).unwrap();
        files.remove("removed").unwrap();
        files.retry();
        assert_eq!(on_disk(&files, "replaced"), "2");
        assert_eq!(files.read("removed").unwrap_err().kind(), ErrorKind::NotFound);
    }

    #[test]
    fn only_a_small_file_on_a_full_disk_is_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let files = StateFiles::new(folder.path(), Unwritten::new());
        let write = |content: &str, cause: ErrorKind| overwrite(&files.path("a"), content, cause.into());
        write("1", ErrorKind::StorageFull).unwrap_err();
        files.write_json("a", &[1, 2, 3]).unwrap();
        write("[4]", ErrorKind::StorageFull).unwrap();
        write("[5]", ErrorKind::Other).unwrap_err();
        write(&"6".repeat(BLOCK_BYTES + 1), ErrorKind::StorageFull).unwrap_err();
        assert_eq!(files.read_json::<Vec<u8>>("a"), [4]);
    }

    #[test]
    fn both_processes_of_an_upgrade_keep_their_changes() {
        let of = |files: &[(&str, &str)]| -> Unwritten {
            files.iter().map(|(name, content)| ((*name).to_owned(), Some((*content).to_owned()))).collect()
        };
        let (folder, first) =
            (tempfile::tempdir().unwrap(), of(&[("new", "1"), ("old", "1"), ("written", "1")]));
        let files = StateFiles::new(folder.path(), first.clone());
        refused(&files, || assert!(files.write_json("new", &2).is_err()));
        files.inherit(&first, &of(&[("added", "3"), ("new", "1"), ("old", "3")]));
        assert_eq!(files.upgrade_data(), of(&[("added", "3"), ("new", "2"), ("old", "3")]));
    }

    #[test]
    fn a_file_that_is_too_large_for_an_upgrade_does_not_displace_the_others() {
        let large = Some("x".repeat(UPGRADE_BYTES_MAX));
        let all = [("a", large), ("b", Some("1".to_owned())), ("c", None)];
        let files = StateFiles::new(Path::new(""), all.map(|(name, it)| (name.to_owned(), it)).into());
        assert_eq!(Vec::from_iter(files.upgrade_data().into_keys()), ["b", "c"]);
    }
}

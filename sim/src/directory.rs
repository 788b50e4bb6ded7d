//! The small files in a node's state directory.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::disk::{Disk, Health};
use crate::random::Random;

/// The files of one machine. They outlive its processes, and fail together with its disk.
pub struct Directory {
    disk: Disk,
    files: RefCell<BTreeMap<String, File>>,
}

#[derive(Default)]
struct File {
    content: Vec<u8>,
    /// The content on the disk; `None`: the file is only in the page cache.
    synced: Option<Vec<u8>>,
}

impl Directory {
    pub(crate) fn on(disk: Disk) -> Self {
        Self { disk, files: RefCell::default() }
    }

    pub fn read(&self, name: &str) -> Option<Vec<u8>> {
        self.files.borrow().get(name).map(|file| file.content.clone())
    }

    /// The default if the file is missing or malformed.
    pub fn read_json<T: DeserializeOwned + Default>(&self, name: &str) -> T {
        self.read(name).and_then(|content| serde_json::from_slice(&content).ok()).unwrap_or_default()
    }

    /// Replaces a file atomically and durably, as the daemon's `state_file::write` does.
    pub fn write(&self, name: &str, content: &[u8]) -> io::Result<()> {
        self.check_writable()?;
        let file = File { content: content.to_vec(), synced: Some(content.to_vec()) };
        self.files.borrow_mut().insert(name.to_owned(), file);
        Ok(())
    }

    pub fn write_json(&self, name: &str, value: &impl Serialize) -> io::Result<()> {
        self.write(name, &serde_json::to_vec(value)?)
    }

    /// Replaces a file without `fsync`, so that a power cut may undo it.
    pub fn write_unsynced(&self, name: &str, content: &[u8]) -> io::Result<()> {
        self.check_writable()?;
        self.files.borrow_mut().entry(name.to_owned()).or_default().content = content.to_vec();
        Ok(())
    }

    /// Removes a file, which works on a full disk too.
    pub fn remove(&self, name: &str) -> io::Result<()> {
        if self.disk.health() == Health::ReadOnly {
            return Err(ErrorKind::ReadOnlyFilesystem.into());
        }
        self.files.borrow_mut().remove(name).map(drop).ok_or_else(|| ErrorKind::NotFound.into())
    }

    fn check_writable(&self) -> io::Result<()> {
        match self.disk.health() {
            Health::Full => Err(ErrorKind::StorageFull.into()),
            Health::ReadOnly => Err(ErrorKind::ReadOnlyFilesystem.into()),
            Health::Good | Health::FailOnce | Health::KeepButFail => Ok(()),
        }
    }

    /// Each file keeps its last content, or falls back to the one that was synced.
    pub(crate) fn lose_power(&mut self, random: &mut Random) {
        self.files.get_mut().retain(|_, file| {
            if random.per_mille(500) {
                file.synced = Some(file.content.clone());
            }
            file.content = file.synced.clone().unwrap_or_default();
            file.synced.is_some()
        });
    }

    pub(crate) fn wipe(&mut self) {
        self.files.get_mut().clear();
    }
}

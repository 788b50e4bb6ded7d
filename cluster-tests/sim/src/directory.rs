//! The small files in a node's state directory, as the daemon's `StateFiles` keeps them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::disk::{Disk, Health};

/// The files of one machine. They outlive its processes, and fail together with its disk.
pub struct Directory {
    disk: Disk,
    files: RefCell<BTreeMap<String, Vec<u8>>>,
    /// The writes that the disk has refused. They last as long as the node has a process.
    unwritten: RefCell<BTreeMap<String, Vec<u8>>>,
    /// The last content of the files that have lost it, until a rule takes note.
    lost: RefCell<BTreeMap<String, Vec<u8>>>,
}

impl Directory {
    pub(crate) fn on(disk: Disk) -> Self {
        Self { disk, files: RefCell::default(), unwritten: RefCell::default(), lost: RefCell::default() }
    }

    pub fn read(&self, name: &str) -> Option<Vec<u8>> {
        self.unwritten.borrow().get(name).or(self.files.borrow().get(name)).cloned()
    }

    /// The default if the file is missing or malformed.
    pub fn read_json<T: DeserializeOwned + Default>(&self, name: &str) -> T {
        self.read(name).and_then(|content| serde_json::from_slice(&content).ok()).unwrap_or_default()
    }

    /// Replaces a file atomically and durably.
    pub fn write(&self, name: &str, content: &[u8]) -> io::Result<()> {
        self.unwritten.borrow_mut().insert(name.to_owned(), content.to_vec());
        self.retry()
    }

    pub fn write_json(&self, name: &str, value: &impl Serialize) -> io::Result<()> {
        self.write(name, &serde_json::to_vec(value)?)
    }

    /// Writes what the disk has refused so far.
    pub(crate) fn retry(&self) -> io::Result<()> {
        self.check_writable()?;
        self.files.borrow_mut().append(&mut self.unwritten.borrow_mut());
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

    /// Returns whether there was anything to lose.
    pub(crate) fn lose_unwritten(&mut self) -> bool {
        let is_loss = !self.unwritten.get_mut().is_empty();
        self.lost.get_mut().append(self.unwritten.get_mut());
        is_loss
    }

    pub(crate) fn wipe(&mut self) {
        for (name, content) in std::mem::take(self.files.get_mut()) {
            self.lost.get_mut().entry(name).or_insert(content);
        }
    }

    /// The content of a file, if the disk has lost it since the last call. For rules, not for cores.
    pub(crate) fn take_lost(&self, name: &str) -> Option<serde_json::Value> {
        serde_json::from_slice(&self.lost.borrow_mut().remove(name)?).ok()
    }
}

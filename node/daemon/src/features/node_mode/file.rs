//! Stores that the operator has drained this node. A local file survives restarts and needs no quorum, which a node in
//! maintenance may not have.

use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::shared::state_files::{StateFiles, Unwritten};

/// The file's name in the state directory.
const FILE: &str = "drained";
/// Maximum size of the file in bytes; a larger one was not written by Cygnet.
const FILE_BYTES_MAX: usize = 4096;

/// The stored record of a drain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Drained {
    pub(crate) author: String,
    pub(crate) comment: String,
    /// The node also leaves ports and addresses to other programs ([`super::watching`]).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) watches: bool,
}

impl Drained {
    /// The reason that `status` shows.
    pub(crate) fn reason(&self) -> String {
        let Self { author, comment, watches } = self;
        let state = if *watches { "set to coexist" } else { "drained" };
        let comment = if comment.is_empty() { String::new() } else { format!(": {comment}") };
        format!("{state} by {author}{comment}")
    }
}

/// The drain state of this node, and the file that stores it.
pub(crate) struct DrainFile {
    /// Locked during a write.
    files: Mutex<Arc<StateFiles>>,
    state: watch::Sender<Option<Drained>>,
}

impl DrainFile {
    /// Reads the stored drain. An unreadable file counts as a drain, because a drained node must not return to service
    /// by itself.
    pub(crate) fn open(files: Arc<StateFiles>) -> Self {
        Self { state: watch::Sender::new(read(&files)), files: Mutex::new(files) }
    }

    /// Subscribes to the drain state.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Drained>> {
        self.state.subscribe()
    }

    /// Whether the node is set to coexist.
    pub(crate) fn watches(&self) -> bool {
        self.state.borrow().as_ref().is_some_and(|drained| drained.watches)
    }

    /// Applies a drain state until the process ends. Returns whether it has changed.
    pub(crate) fn apply(&self, state: Option<Drained>) -> bool {
        let watches = state.as_ref().map(|it| it.watches);
        self.state.send_replace(state).map(|it| it.watches) != watches
    }

    /// Stores the current drain state. Blocks.
    ///
    /// # Errors
    /// The file cannot be written, so a restart would begin with an earlier state.
    pub(crate) fn store(&self) -> io::Result<()> {
        let files = self.files.lock();
        let state = self.state.borrow().clone();
        state.map_or_else(|| files.remove(FILE), |drained| files.write_json(FILE, &drained))
    }
}

/// Whether the file on the disk says that the node is set to coexist.
pub(crate) fn is_set_to_coexist(state_dir: &Path) -> bool {
    read(&StateFiles::new(state_dir, Unwritten::new())).is_some_and(|drained| drained.watches)
}

fn read(files: &StateFiles) -> Option<Drained> {
    let parsed = match files.read(FILE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) => Err(error.to_string()),
        Ok(text) if text.len() > FILE_BYTES_MAX => Err("too long".to_owned()),
        Ok(text) => serde_json::from_slice(&text).map_err(|error| error.to_string()),
    };
    Some(parsed.unwrap_or_else(|why| {
        let comment = format!("{}: {why}", files.path(FILE).display());
        Drained { author: "somebody".to_owned(), comment, watches: false }
    }))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn drained() -> Drained {
        Drained { author: "alice".to_owned(), comment: "new disk".to_owned(), watches: false }
    }

    fn open(state_dir: &Path) -> DrainFile {
        DrainFile::open(Arc::new(StateFiles::new(state_dir, Unwritten::new())))
    }

    impl DrainFile {
        fn set(&self, state: Option<Drained>) -> io::Result<bool> {
            let changed = self.apply(state);
            self.store().map(|()| changed)
        }
    }

    #[test]
    fn a_drain_survives_a_restart_until_it_is_lifted() {
        let folder = tempfile::tempdir().expect("a folder");
        let first = open(folder.path());
        assert_eq!(*first.subscribe().borrow(), None);
        assert!(first.set(Some(drained())).expect("written"));
        assert!(!first.set(Some(drained())).expect("written"));
        let second = open(folder.path());
        let state = second.subscribe();
        assert_eq!(
            state.borrow().as_ref().map(Drained::reason).as_deref(),
            Some("drained by alice: new disk")
        );
        assert!(second.set(None).expect("removed"));
        assert!(!second.set(None).expect("nothing to remove"));
        assert_eq!(*open(folder.path()).subscribe().borrow(), None);
    }

    #[test]
    fn the_drain_file_is_private_to_the_node() {
        let folder = tempfile::tempdir().expect("a folder");
        open(folder.path()).set(Some(drained())).expect("written");
        let mode = fs::metadata(folder.path().join(FILE)).expect("a file").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn an_unreadable_drain_file_keeps_the_node_drained_and_is_reported() {
        let folder = tempfile::tempdir().expect("a folder");
        fs::write(folder.path().join(FILE), "{").expect("written");
        let state = open(folder.path()).subscribe();
        let reason = state.borrow().as_ref().map(Drained::reason).expect("a wish");
        assert!(reason.starts_with("drained") && reason.contains(FILE), "{reason}");
    }

    #[test]
    fn a_drain_that_cannot_be_stored_is_in_force() {
        let folder = tempfile::tempdir().expect("a folder");
        let gone = open(&folder.path().join("missing"));
        assert!(gone.set(Some(drained())).is_err());
        assert_eq!(*gone.subscribe().borrow(), Some(drained()));
    }
}

//! The private directory of a user's standalone node, where the commands find it too.
//!
//! The socket is here as well, and not in `XDG_RUNTIME_DIR`: that directory is removed at logout while the node may
//! still run, and cron and `su` do not set the variable.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use cygnet_config::model::NodeConfig;
use cygnet_netlink::process::account::{own_home, own_user};

use crate::base::api;

const MODE: u32 = 0o700;
/// The file with the ID of the process that runs the node.
const PID_FILE: &str = "pid";
const REMEDY: &str = "set XDG_STATE_HOME to a directory of your own";

#[derive(Clone, Debug)]
pub struct Directory(PathBuf);

impl Directory {
    /// The socket of this user's standalone node, if that runs.
    #[must_use]
    pub fn live_socket() -> Option<PathBuf> {
        let directory = Self::locate().filter(|directory| is_own(&directory.0))?;
        Some(directory.socket()).filter(|socket| api::is_listening(socket))
    }

    /// The directory of a standalone node.
    pub(crate) fn of(config: &NodeConfig) -> Option<Self> {
        config.api.parent().filter(|_| config.standalone).map(|path| Self(path.to_owned()))
    }

    /// `cygnet` in `XDG_STATE_HOME`, in `~/.local/state`, or for a user without a home in `XDG_RUNTIME_DIR`.
    fn locate() -> Option<Self> {
        let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        // After `su` or `sudo -E`, the variables may name the directories of another user.
        let own = |path: Option<PathBuf>| path.filter(|path| is_own(path));
        let home = || own(variable("HOME")).or_else(|| own(own_home()));
        let base = variable("XDG_STATE_HOME")
            .or_else(|| Some(home()?.join(".local/state")))
            .or_else(|| own(variable("XDG_RUNTIME_DIR")))?;
        Some(Self(base.join("cygnet")))
    }

    /// Creates the directory if necessary, and closes it to other users.
    pub(super) fn create() -> anyhow::Result<Self> {
        let directory = Self::locate()
            .with_context(|| format!("this user has no home directory for the state; {REMEDY}"))?;
        let (path, shown) = (&directory.0, directory.0.display());
        let failed = |error| anyhow!("cannot create {shown}: {error}; {REMEDY}");
        create_private(path).map_err(failed)?;
        let is_own_link = fs::symlink_metadata(path).map_err(failed)?.uid() == own_user();
        ensure!(is_own_link && is_own(path), "{shown} belongs to another user; {REMEDY}");
        fs::set_permissions(path, Permissions::from_mode(MODE)).map_err(failed)?;
        Ok(directory)
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    pub(super) fn state(&self) -> PathBuf {
        self.0.join("node")
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.0.join("cygnet.sock")
    }

    /// The process that runs the node, or that has died without a stop.
    pub(super) fn pid(&self) -> Option<u32> {
        fs::read_to_string(self.0.join(PID_FILE)).ok()?.trim().parse().ok()
    }

    pub(crate) fn write_pid(&self, pid: u32) {
        let file = self.0.join(PID_FILE);
        // In place and with a fixed length, so that an upgrade on a full disk needs no new block.
        let opened = File::options().write(true).create(true).truncate(false).open(&file);
        if let Err(error) = opened.and_then(|opened| opened.write_all_at(format!("{pid:10}\n").as_bytes(), 0))
        {
            tracing::warn!(%error, "cannot write {}", file.display());
        }
    }

    pub(crate) fn remove_pid(&self) {
        // The node may stop before it has written the file.
        let _ = fs::remove_file(self.0.join(PID_FILE));
    }

    /// The error of a second `cygnet run FILE`.
    pub(crate) fn in_use(&self) -> anyhow::Error {
        let process = self.pid().map(|pid| format!(" (process {pid})")).unwrap_or_default();
        anyhow!(
            "`cygnet run` is already running for this user{process}; add to its file and send it SIGHUP, stop it, or \
             give a second one its own XDG_STATE_HOME"
        )
    }
}

pub(super) fn create_private(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(MODE).create(path)
}

fn is_own(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.is_dir() && found.uid() == own_user())
}

//! The private directory of a standalone node, where the commands find it too.
//!
//! The socket of a user's node is here as well, and not in `XDG_RUNTIME_DIR`: that directory is removed at logout while the node may
//! still run, and cron and `su` do not set the variable.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use cygnet_config::{DEFAULT_API, DEFAULT_STATE_DIR};
use cygnet_netlink::process::account::{own_home, own_user};

use crate::base::api;

const MODE: u32 = 0o700;
/// The file with the ID of the process that runs the node.
const PID_FILE: &str = "pid";
/// The file with the path of [`Directory::source`].
const SOURCE: &str = "source";
/// The subdirectory with the node's state.
const STATE: &str = "node";
const STATE_HOME: &str = "XDG_STATE_HOME";
const REMEDY: &str = "set XDG_STATE_HOME to a directory of your own";

#[derive(Clone, Debug)]
pub struct Directory {
    path: PathBuf,
    socket: PathBuf,
}

impl Directory {
    /// The socket of this user's standalone node, if that runs.
    #[must_use]
    pub fn live_socket() -> Option<PathBuf> {
        let own = Self::of_user().ok().filter(|directory| is_own(&directory.path));
        // A shell lacks the `STATE_DIRECTORY` of a unit that runs `cygnet run FILE`.
        let of_unit = variable(STATE_HOME).is_none().then(|| Self::at(DEFAULT_STATE_DIR.into()));
        own.into_iter()
            .chain(of_unit)
            .map(|directory| directory.socket)
            .find(|socket| api::is_listening(socket))
    }

    /// The directory of `cygnet run FILE`.
    pub(crate) fn of_user() -> anyhow::Result<Self> {
        let path = locate(service_directory());
        path.map(Self::at).with_context(|| format!("this user has no home directory for the state; {REMEDY}"))
    }

    /// The directory of `cygnet run` without a file. Its socket is that of a member.
    #[must_use]
    pub fn of_system() -> Self {
        let service = service_directory().unwrap_or_else(|| DEFAULT_STATE_DIR.into());
        Self { path: locate(Some(service.clone())).unwrap_or(service), socket: DEFAULT_API.into() }
    }

    fn at(path: PathBuf) -> Self {
        Self { socket: path.join("cygnet.sock"), path }
    }

    /// Creates the directory if necessary, and closes it to other users.
    pub(super) fn create(&self) -> anyhow::Result<()> {
        let (path, shown) = (&self.path, self.path.display());
        let failed = |error| anyhow!("cannot create {shown}: {error}; {REMEDY}");
        create_private(path).map_err(failed)?;
        // With `DynamicUser=`, systemd makes the directory a link that belongs to root.
        let is_own_link = [0, own_user()].contains(&fs::symlink_metadata(path).map_err(failed)?.uid());
        ensure!(is_own_link && is_own(path), "{shown} belongs to another user; {REMEDY}");
        fs::set_permissions(path, Permissions::from_mode(MODE)).map_err(failed)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    #[must_use]
    pub fn state(&self) -> PathBuf {
        self.path.join(STATE)
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.socket.clone()
    }

    /// Whether the stored versions are those of `source`. A user may also run one file after another, and neither may then
    /// stand in for the other.
    pub(crate) fn has_served(&self, source: &Path) -> bool {
        // A directory that was written by 0.5.0 or before has no record.
        self.state().is_dir() && self.source().is_none_or(|recorded| recorded == source)
    }

    pub(crate) fn record_source(&self, source: &Path) {
        if self.source().as_deref() != Some(source)
            && let Err(error) = fs::write(self.path.join(SOURCE), source.as_os_str().as_bytes())
        {
            tracing::warn!(%error, "cannot write {}", self.path.join(SOURCE).display());
        }
    }

    /// The file or directory from which the node has last started.
    pub(crate) fn source(&self) -> Option<PathBuf> {
        let bytes = fs::read(self.path.join(SOURCE)).ok().filter(|bytes| !bytes.is_empty())?;
        Some(OsString::from_vec(bytes).into())
    }

    /// The process that runs the node, or that has died without a stop.
    pub(super) fn pid(&self) -> Option<u32> {
        fs::read_to_string(self.path.join(PID_FILE)).ok()?.trim().parse().ok()
    }

    pub(crate) fn write_pid(&self, pid: u32) {
        let file = self.path.join(PID_FILE);
        // In place and with a fixed length, so that an upgrade on a full disk needs no new block.
        let opened = File::options().write(true).create(true).truncate(false).open(&file);
        if let Err(error) = opened.and_then(|opened| opened.write_all_at(format!("{pid:10}\n").as_bytes(), 0))
        {
            tracing::warn!(%error, "cannot write {}", file.display());
        }
    }

    pub(crate) fn remove_pid(&self) {
        // The node may stop before it has written the file.
        let _ = fs::remove_file(self.path.join(PID_FILE));
    }

    /// The error of a second `cygnet run FILE`.
    pub(crate) fn in_use(&self) -> anyhow::Error {
        let process = self.pid().map(|pid| format!(" (process {pid})")).unwrap_or_default();
        anyhow!(
            "`cygnet run` is already running for this user{process}; add to its file and run `cygnet config apply`, stop it, or \
             give a second one its own XDG_STATE_HOME"
        )
    }
}

/// `cygnet` in `XDG_STATE_HOME`; else the directory of the `service`; else `cygnet` in `~/.local/state`, or for a user without a
/// home in `XDG_RUNTIME_DIR`.
/// State that was stored by 0.2.0 is in the last two even for a service, so existing state precedes a new one.
fn locate(service: Option<PathBuf>) -> Option<PathBuf> {
    if let Some(base) = variable(STATE_HOME) {
        return Some(base.join("cygnet"));
    }
    // After `su` or `sudo -E`, the variables may name the directories of another user.
    let own = |path: Option<PathBuf>| path.filter(|path| is_own(path));
    let home = own(variable("HOME")).or_else(|| own(own_home())).map(|home| home.join(".local/state"));
    let personal = home.or_else(|| own(variable("XDG_RUNTIME_DIR"))).map(|base| base.join("cygnet"));
    let candidates: Vec<PathBuf> = service.into_iter().chain(personal).collect();
    candidates.iter().find(|path| path.join(STATE).is_dir()).or(candidates.first()).cloned()
}

/// Cygnet's entry in `STATE_DIRECTORY`, which a shell may also have inherited from another service.
fn service_directory() -> Option<PathBuf> {
    let is_ours =
        |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("cygnet"));
    std::env::split_paths(&variable("STATE_DIRECTORY")?).find(is_ours)
}

fn variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute())
}

pub(super) fn create_private(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(MODE).create(path)
}

fn is_own(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.is_dir() && found.uid() == own_user())
}

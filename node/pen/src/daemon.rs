//! How Pen turns its process into a daemon, in its order: background, chroot, change of user, pid file.

use std::fs;
use std::io::{self, PipeReader, PipeWriter, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cygnet_netlink::process::account;
use cygnet_netlink::process::daemon::{self, Side};

use super::Pen;

/// How long the original process waits for the daemon to be ready. After that it exits in any case.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// The role of this process after going into the background.
#[derive(Debug)]
pub(super) enum Role {
    /// The original process. The daemon is ready or has failed.
    Parent,
    /// The balancer. It closes the pipe when it is ready, if there is one.
    Balancer(Option<PipeWriter>),
}

/// Goes into the background, unless `foreground` is set. The original process stays until the daemon serves
/// clients, so that the next command of a script finds a running balancer.
pub(super) fn daemonize(foreground: bool) -> io::Result<Role> {
    if foreground {
        return Ok(Role::Balancer(None));
    }
    let (ready, report) = io::pipe()?;
    match daemon::into_background()? {
        Side::Daemon => {
            drop(ready);
            Ok(Role::Balancer(Some(report)))
        }
        Side::Parent => {
            drop(report);
            wait_ready(ready);
            Ok(Role::Parent)
        }
    }
}

/// Waits until the daemon is ready or has ended.
fn wait_ready(mut ready: PipeReader) {
    let (told, heard) = std::sync::mpsc::sync_channel(1);
    let waiting = std::thread::Builder::new().spawn(move || {
        // Both cases end the wait.
        let _ = ready.read(&mut [0; 1]);
        let _ = told.send(());
    });
    if waiting.is_ok() {
        let _ = heard.recv_timeout(READY_TIMEOUT);
    }
}

/// Lets the waiting parent exit, by closing the pipe.
pub(super) fn signal_ready(pipe: Option<PipeWriter>) {
    drop(pipe);
}

/// Looks up the user of `-u`.
pub(super) fn find_user(pen: &Pen) -> Result<Option<account::User>, String> {
    let Some(name) = &pen.user else { return Ok(None) };
    match account::user(name) {
        Ok(Some(user)) => Ok(Some(user)),
        Ok(None) => Err(format!("Can't getpwnam({name})")),
        Err(error) => Err(format!("Can't getpwnam({name}): {error}")),
    }
}

/// Changes the root directory (`-j`), then the user (`-u`).
pub(super) fn drop_privileges(pen: &Pen) -> Result<(), String> {
    let user = find_user(pen)?;
    if let Some(jail) = &pen.jail {
        enter(jail).map_err(|error| format!("Can't chroot({}): {error}", jail.display()))?;
    }
    if let Some(user) = user {
        daemon::become_user(user).map_err(|error| {
            let name = pen.user.as_deref().unwrap_or_default();
            format!("Can't run as {name}: {error}")
        })?;
    }
    Ok(())
}

/// Changes the root directory. A working directory inside of it stays, so that relative paths still work. One
/// outside would be a way to escape, so it is replaced by the new root.
fn enter(jail: &Path) -> io::Result<()> {
    let jail = fs::canonicalize(jail)?;
    let is_inside = std::env::current_dir().is_ok_and(|folder| folder.starts_with(&jail));
    daemon::chroot(&jail)?;
    if is_inside { Ok(()) } else { std::env::set_current_dir("/") }
}

/// The pid file, which is removed when this is dropped.
#[derive(Debug)]
pub(super) struct PidFile(PathBuf);

impl PidFile {
    /// Writes the process id, without a newline.
    pub(super) fn write(path: &Path) -> Result<Self, String> {
        fs::write(path, std::process::id().to_string())
            .map_err(|error| format!("Can't create pidfile {}: {error}", path.display()))?;
        Ok(Self(path.to_owned()))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // A process that runs as another user may not be allowed to remove it. Pen leaves it too in that
        // case.
        let _ = fs::remove_file(&self.0);
    }
}

/// Whether the control socket may be opened. The socket has no authentication, so it must not be served as
/// root.
pub(super) fn may_open_control(pen: &Pen) -> bool {
    pen.user.is_some() || !daemon::is_root()
}

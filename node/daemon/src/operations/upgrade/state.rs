//! The state of upgrades: whether one is in progress, and the older processes of this node.

use std::ffi::OsString;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, Semaphore, SemaphorePermit, mpsc, watch};
use tokio::time::timeout;

use super::retire::Retirement;
use super::successor::SUCCESSOR;
use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::features::old_processes::OldProcesses;

/// How this process was started.
#[derive(Clone, Debug)]
pub(crate) struct Started {
    pub(super) program: PathBuf,
    pub(super) arguments: Vec<OsString>,
}

impl Started {
    /// Parses the command line, which begins with the program.
    pub(crate) fn by(mut arguments: impl Iterator<Item = OsString>) -> Self {
        let called = PathBuf::from(arguments.next().unwrap_or_default());
        // A name without a slash was looked up in PATH; the kernel knows the resulting path.
        let program = match called.components().count() {
            0 | 1 => std::env::current_exe().unwrap_or(called),
            _ => called,
        };
        let is_ours =
            |argument: &OsString| argument.to_str().is_some_and(|argument| argument.starts_with(SUCCESSOR));
        Self { program, arguments: arguments.filter(|argument| !is_ours(argument)).collect() }
    }
}

/// All old processes of this node that still have connections.
pub(crate) struct UpgradeState {
    pub(super) started: Started,
    /// The API's listening socket, until another process has taken over.
    api: parking_lot::Mutex<Option<OwnedFd>>,
    /// Held during a hand-over, so that there is one at a time.
    lock: Semaphore,
    cancelled: Notify,
    /// Has a receiver for each command that is moving addresses.
    commands: watch::Sender<()>,
    retire: mpsc::Sender<Retirement>,
    pub(crate) old: Arc<OldProcesses>,
}

impl UpgradeState {
    /// `api` is the API's listening socket. The receiver gets a message when another process has taken over.
    pub(crate) fn new(started: Started, api: OwnedFd) -> (Self, mpsc::Receiver<Retirement>) {
        let (retire, retirement) = mpsc::channel(1);
        let (lock, cancelled) = (Semaphore::new(1), Notify::new());
        let old = Arc::default();
        let api = parking_lot::Mutex::new(Some(api));
        (Self { started, api, lock, cancelled, commands: watch::Sender::new(()), retire, old }, retirement)
    }

    /// A copy of the API's socket, for the next process.
    pub(super) fn api(&self) -> std::io::Result<OwnedFd> {
        let api = self.api.lock();
        api.as_ref().ok_or(std::io::ErrorKind::NotConnected)?.try_clone()
    }

    /// Leaves the old processes and the API's socket to the next process. While an old process listens on that socket,
    /// the node cannot be started after a crash of the new one.
    pub(crate) fn release_to_successor(&self) {
        self.old.stop_tracking();
        self.api.lock().take();
    }

    /// Whether a new process is taking over, or has done so.
    pub(crate) fn is_busy(&self) -> bool {
        self.lock.available_permits() == 0
    }

    /// Refuses a command that moves addresses while this process is about to hand them over.
    pub(crate) fn check_idle(&self) -> ApiResult<()> {
        if !self.is_busy() {
            return Ok(());
        }
        let refusal =
            ApiError::new(ErrorCode::Refused, "a new program is taking over", "try again in a moment");
        Err(ApiError { upgrading: true, ..refusal })
    }

    /// Delays upgrades until the result is dropped. A command that waits for a hook would otherwise lose its response.
    pub(crate) fn postpone(&self) -> watch::Receiver<()> {
        self.commands.subscribe()
    }

    /// Returns whether the commands that postpone upgrades have ended within `limit`.
    pub(super) async fn wait_for_commands(&self, limit: Duration) -> bool {
        timeout(limit, self.commands.closed()).await.is_ok()
    }

    /// Whether a process carries traffic for this node: this one, an old one, or the one that is taking over.
    pub(crate) fn is_own_process(&self, pid: u32) -> bool {
        let is_successor = || {
            let arguments = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            arguments.split(|byte| *byte == 0).any(|argument| argument.starts_with(SUCCESSOR.as_bytes()))
        };
        pid == std::process::id()
            || self.old.views().iter().any(|process| process.pid == pid)
            || self.is_busy() && is_successor()
    }

    /// Starts a hand-over, which lasts until the permit is dropped. `None`: one is in progress.
    pub(super) fn lock(&self) -> Option<SemaphorePermit<'_>> {
        self.lock.try_acquire().ok()
    }

    /// Cancels hand-overs from and to this process because it stops, and prevents further ones. Waits at most `limit`
    /// for the end of a hand-over to a new process.
    pub(crate) async fn cancel(&self, limit: Duration) {
        self.cancelled.notify_one();
        if let Ok(Ok(lock)) = timeout(limit, self.lock.acquire()).await {
            lock.forget();
        }
    }

    /// Completes, once, when this process is to stop.
    pub(super) async fn cancelled(&self) {
        self.cancelled.notified().await;
    }

    /// Notifies the main task that another process has taken over.
    pub(super) async fn retire(&self, retirement: Retirement) -> bool {
        self.retire.send(retirement).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stop_waits_for_the_end_of_an_upgrade_and_no_other_begins() {
        let api = std::fs::File::open("/dev/null").unwrap().into();
        let (upgrades, _retirement) = UpgradeState::new(Started::by(std::iter::empty()), api);
        let lock = upgrades.lock();
        let hands_over = async {
            upgrades.cancelled().await;
            assert!(upgrades.is_busy());
            drop(lock);
        };
        tokio::join!(upgrades.cancel(Duration::from_secs(3600)), hands_over);
        assert!(upgrades.lock().is_none());
    }

    #[test]
    fn a_program_is_started_again_with_its_arguments_but_without_successor() {
        let arguments = ["/usr/bin/cygnet", "run", "--config", "/etc/cygnet/node.toml", "--successor=2"];
        let started = Started::by(arguments.iter().map(OsString::from));
        assert_eq!(started.program, PathBuf::from("/usr/bin/cygnet"));
        assert_eq!(started.arguments, ["run", "--config", "/etc/cygnet/node.toml"]);
        let looked_for = Started::by(["cygnet"].iter().map(OsString::from));
        assert!(looked_for.program.is_absolute(), "{looked_for:?}");
    }
}

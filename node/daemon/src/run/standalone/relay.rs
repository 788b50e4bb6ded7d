//! Keeps `cygnet run FILE` alive after an upgrade.
//!
//! The shell knows only the first process. If that ended, the prompt would return, and neither Ctrl-C nor `kill %1`
//! would reach the node. So it stays until the node ends, and relays signals to the process that runs the node now.

use std::io;
use std::time::Duration;

use anyhow::ensure;
use cygnet_netlink::process::succession::{DirectoryWatch, OtherProcess};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::Directory;
use crate::base::process::signals::Signals;

pub(crate) struct Relay {
    directory: Directory,
    signals: Signals,
    hangup: Signal,
    /// Notifies when the node has another process. Without it, that shows at a signal, or when the known process ends.
    watch: Option<DirectoryWatch>,
}

impl Relay {
    pub(crate) fn new(directory: Directory) -> io::Result<Self> {
        Ok(Self {
            watch: DirectoryWatch::new(directory.path()).ok(),
            directory,
            signals: Signals::listen_with_terminal()?,
            hangup: signal(SignalKind::hangup())?,
        })
    }

    /// Runs until the node has ended. `pid` is the process that has taken over.
    ///
    /// # Errors
    /// The node has died instead of being stopped.
    pub(crate) async fn run(mut self, mut pid: u32) -> anyhow::Result<()> {
        let (mut process, mut is_stopping) = (OtherProcess::open(pid).ok(), false);
        loop {
            let ended = async { if let Some(process) = &process { process.ended().await } else { Ok(()) } };
            let changed = async { self.watch.as_ref()?.changed().await.ok() };
            let signal = tokio::select! {
                biased;
                _ = self.signals.end() => Some(SignalKind::terminate()),
                _ = self.hangup.recv() => Some(SignalKind::hangup()),
                Ok(()) = ended => None,
                Some(()) = changed => None,
            };
            // Checked before the file is read: a process names its successor there before it ends.
            let has_ended = process.as_ref().is_none_or(|it| it.wait(Duration::ZERO).unwrap_or(true));
            // A node that stops removes the file. A later one belongs to another `cygnet run`.
            let named = self.directory.pid().filter(|_| !is_stopping);
            is_stopping = named.is_none();
            match named {
                // The file still names this process if it could not be written.
                Some(next) if next != pid && next != std::process::id() => {
                    (pid, process) = (next, OtherProcess::open(next).ok());
                }
                _ if has_ended => {
                    ensure!(is_stopping, "the node (process {pid}) has died");
                    return Ok(());
                }
                _ => {}
            }
            if let (Some(signal), Some(process)) = (signal, &process) {
                // The next round notices a process that has ended.
                let _ = process.signal(signal.as_raw_value());
            }
        }
    }
}

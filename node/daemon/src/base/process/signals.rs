//! The signals that stop a node.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

use super::terminal::Terminal;

pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    /// Ignored: a closed terminal, or the habit of reloading with SIGHUP, must not end a balancer.
    _hangup: Signal,
    /// The exception: the terminal of a standalone node, which ends with it like any command.
    terminal: Option<Terminal>,
}

impl Signals {
    pub(crate) fn listen() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            _hangup: signal(SignalKind::hangup())?,
            terminal: None,
        })
    }

    /// As [`Signals::listen`], and the closing of the terminal stops the node too.
    pub(crate) fn listen_with_terminal() -> io::Result<Self> {
        Ok(Self { terminal: Terminal::watch()?, ..Self::listen()? })
    }

    /// Waits for a signal, and returns its description.
    pub(crate) async fn end(&mut self) -> &'static str {
        let hung_up = async {
            match &mut self.terminal {
                Some(terminal) => terminal.hung_up().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = hung_up => "the terminal was closed",
            _ = self.terminate.recv() => "received SIGTERM",
            _ = self.interrupt.recv() => "received SIGINT",
        }
    }
}

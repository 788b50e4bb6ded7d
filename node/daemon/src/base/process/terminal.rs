//! Distinguishes the SIGHUP of a terminal that closes from one that requests a reload.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Interval, MissedTickBehavior, interval};

/// How often to check whether the terminal has closed without a signal.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The terminal in which this process was started.
pub(super) struct Terminal {
    hangup: Signal,
    tick: Interval,
    /// The number of checks that have found the terminal closed.
    closed_checks: u8,
}

impl Terminal {
    /// `None` if there is no terminal, as with `nohup` or a service manager.
    pub(super) fn watch() -> io::Result<Option<Self>> {
        let mut tick = interval(POLL_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let terminal = Self { hangup: signal(SignalKind::hangup())?, tick, closed_checks: 0 };
        Ok(is_open().then_some(terminal))
    }

    /// Waits until the terminal closes with a SIGHUP. If it closes without one, the process was detached (`disown`,
    /// `setsid`), and later signals request reloads. Cancel-safe.
    pub(super) async fn hung_up(&mut self) {
        // The shell sends its signal after the terminal has closed, so the first such check decides nothing.
        while self.closed_checks < 2 {
            tokio::select! {
                biased;
                _ = self.hangup.recv() => {
                    if !is_open() {
                        return;
                    }
                }
                _ = self.tick.tick() => self.closed_checks += u8::from(!is_open()),
            }
        }
        std::future::pending::<()>().await;
    }
}

/// A terminal that has hung up fails the test of isatty(3).
fn is_open() -> bool {
    io::stdin().is_terminal() || io::stdout().is_terminal() || io::stderr().is_terminal()
}

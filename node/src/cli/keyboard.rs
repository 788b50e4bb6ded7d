//! Single keys from the terminal, for a view that fills the screen.

use std::io::stdin;
use std::time::Duration;

use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr};

/// The interval at which the terminal is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// `q`, `Q`, Ctrl-C and Ctrl-D.
const QUIT: &[u8] = b"qQ\x03\x04";

/// Standard input without echo and line editing. Dropping it restores the terminal.
pub(super) struct Keyboard(Termios);

impl Keyboard {
    /// `None`: standard input is no terminal, or belongs to another job.
    pub(super) fn open() -> Option<Self> {
        let before = tcgetattr(stdin()).ok().filter(|_| !is_in_background())?;
        let mut raw = before.clone();
        // Ctrl-C becomes a key, because the signal would leave the terminal without echo.
        raw.local_modes.remove(LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG);
        raw.special_codes[SpecialCodeIndex::VMIN] = 0;
        raw.special_codes[SpecialCodeIndex::VTIME] = 0;
        tcsetattr(stdin(), OptionalActions::Now, &raw).ok()?;
        Some(Self(before))
    }

    /// Completes when a key for quitting is pressed. Other keys are discarded.
    pub(super) async fn quit(&self) {
        let mut keys = [0; 256];
        while !rustix::io::read(stdin(), &mut keys)
            .is_ok_and(|count| keys[..count].iter().any(|key| QUIT.contains(key)))
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        // The terminal may have gone.
        let _ = tcsetattr(stdin(), OptionalActions::Flush, &self.0);
    }
}

/// The kernel stops a background job that changes its terminal. Compares `pgrp` and `tpgid` of proc_pid_stat(5).
fn is_in_background() -> bool {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    matches!(fields[..], [_, _, group, _, _, foreground, ..] if foreground != "-1" && foreground != group)
}

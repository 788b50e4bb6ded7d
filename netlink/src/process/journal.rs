//! Priorities for the lines that systemd passes from standard error to the journal (sd-daemon(3)).

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::sync::LazyLock;

use super::output::Output;

/// The variable by which systemd identifies the journal's file (systemd.exec(5)).
const STREAM: &str = "JOURNAL_STREAM";

/// The priority of a line, as in syslog(3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// An error.
    Error = 3,
    /// A warning.
    Warning = 4,
    /// Normal operation.
    Info = 6,
    /// For developers.
    Debug = 7,
}

/// Whether standard error is the journal, which adds time and priority to each line.
#[must_use]
pub fn is_stderr() -> bool {
    // Examined once, because even the metadata of a file may hang.
    static IS_JOURNAL: LazyLock<bool> =
        LazyLock::new(|| std::env::var(STREAM).is_ok_and(|named| stderr_id().is_ok_and(|id| id == named)));
    *IS_JOURNAL
}

/// The device and inode of standard error, in the form of [`STREAM`].
fn stderr_id() -> io::Result<String> {
    let file = File::from(io::stderr().as_fd().try_clone_to_owned()?).metadata()?;
    Ok(format!("{}:{}", file.dev(), file.ino()))
}

/// Prefixes each line of `text` with its priority.
#[must_use]
pub fn prioritised(priority: Priority, text: &str) -> String {
    let prefix = format!("<{}>", priority as u8);
    text.lines().flat_map(|line| [&prefix, line, "\n"]).collect()
}

/// Writes `text` to [`Output::stderr`], with its priority if that is the journal. Does not panic if the stream is closed.
pub fn log(priority: Priority, text: &str) {
    let text = if is_stderr() { prioritised(priority, text) } else { format!("{text}\n") };
    // If this fails, there is no other place to report to.
    let _ = Output::stderr().and_then(|mut output| output.write_all(text.as_bytes()));
}

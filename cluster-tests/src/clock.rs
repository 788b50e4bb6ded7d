//! A node's own clock, which can be set while it runs, as on a machine that has had the wrong time. libfaketime stands between the
//! program and the kernel's clock for it; the monotonic clock goes on, as it does on a machine.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::enter;

/// Where Debian has the library, below the folder of the architecture.
const LIBRARY: &str = "faketime/libfaketimeMT.so.1";
/// The interval at which libfaketime rereads the time, seconds: its minimum.
const LOOKS_EVERY: u32 = 1;

fn file(node: &str) -> PathBuf {
    Path::new(enter::FILES).join(format!("{node}.clock"))
}

/// The environment variables for a program of this node. Its clock is right until it is set.
///
/// # Errors
/// If the library is missing.
pub fn environment(node: &str) -> Result<Vec<(&'static str, String)>> {
    set(node, 0)?;
    let folder = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    let library = Path::new(&folder)
        .join(LIBRARY)
        .canonicalize()
        .context("libfaketime: scripts/deps.sh installs it")?;
    Ok(vec![
        ("LD_PRELOAD", library.display().to_string()),
        ("FAKETIME_TIMESTAMP_FILE", file(node).display().to_string()),
        ("FAKETIME_CACHE_DURATION", LOOKS_EVERY.to_string()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ("FAKETIME_DONT_RESET", "1".to_owned()),
        ("NO_FAKE_STAT", "1".to_owned()),
    ])
}

/// Sets the clock of a node so many seconds before or after the right time.
///
/// # Errors
/// The disk fails.
pub fn set(node: &str, seconds: i64) -> Result<()> {
    // Written atomically: libfaketime ends a program if it reads half a time.
    let (new, file) = (file(&format!("{node}.new")), file(node));
    std::fs::write(&new, format!("{seconds:+}\n"))?;
    Ok(std::fs::rename(new, file)?)
}

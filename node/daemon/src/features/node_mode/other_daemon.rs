//! Finds keepalived or ucarp on this machine. Neither of them receives the advertisements that Cygnet sends from the same
//! machine, nor the other way round, so both would add and remove the same address.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fmt, fs};

const NAMES: [&str; 2] = ["keepalived", "ucarp"];

/// A process that moves virtual addresses.
#[derive(Debug)]
pub(crate) struct OtherDaemon {
    name: String,
    pid: u32,
}

impl OtherDaemon {
    /// A zombie has no `net`.
    pub(crate) fn is_running(&self) -> bool {
        Path::new(&format!("/proc/{}/net/dev", self.pid)).exists()
    }
}

impl fmt::Display for OtherDaemon {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} (process {})", self.name, self.pid)
    }
}

/// The first such process in this network namespace. Blocks for some milliseconds.
pub(crate) fn find() -> Option<OtherDaemon> {
    // Only root can read another user's `ns/net`, but each namespace has its own inodes below `net`.
    let namespace = |process: &Path| Some(fs::metadata(process.join("net/dev")).ok()?.ino());
    let own = namespace(Path::new("/proc/self"))?;
    fs::read_dir("/proc").ok()?.flatten().find_map(|entry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let name = fs::read_to_string(entry.path().join("comm")).ok()?.trim_end().to_owned();
        (NAMES.contains(&&*name) && namespace(&entry.path()) == Some(own))
            .then_some(OtherDaemon { name, pid })
    })
}

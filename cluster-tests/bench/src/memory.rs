//! Memory of a process and all its descendants: the proportional set size, from /proc.

use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cygnet_lab::cpu;
use serde::{Deserialize, Serialize};

/// The interval at which memory is sampled until it is stable.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Samples that differ by less than this many KiB count as equal.
const STABLE_KIB: u64 = 32;
/// This many samples must be equal: two seconds.
const STABLE_SAMPLES: u32 = 10;
/// After this time the last sample is used, settled or not.
const STABLE_DEADLINE: Duration = Duration::from_secs(10);

/// User memory of a proxy with many connections.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Memory {
    /// The [`total`] before the first connection.
    pub(super) base_kib: u64,
    /// The growth of the [`allocated`] memory for each connection.
    pub(super) each_kib: f64,
}

/// The result of `read` as soon as it no longer changes: a proxy may give buffers back a moment later.
pub(super) fn settled(root: u32, read: fn(u32) -> Result<u64>) -> Result<u64> {
    let deadline = Instant::now() + STABLE_DEADLINE;
    let mut first = read(root)?;
    let mut looks = 0;
    loop {
        thread::sleep(POLL_INTERVAL);
        let now = read(root)?;
        if now.abs_diff(first) < STABLE_KIB {
            looks += 1;
        } else {
            (first, looks) = (now, 0);
        }
        if looks == STABLE_SAMPLES || Instant::now() >= deadline {
            return Ok(now);
        }
    }
}

/// The proportional set size in KiB at this moment.
pub(super) fn total(root: u32) -> Result<u64> {
    sum(root, &["Pss:"])
}

/// The same without mapped files, whose share changes whenever another process with the same library starts or ends.
pub(super) fn allocated(root: u32) -> Result<u64> {
    sum(root, &["Pss_Anon:", "Pss_Shmem:"])
}

fn sum(root: u32, fields: &[&str]) -> Result<u64> {
    let mut kib = 0;
    for pid in cpu::tree(root)? {
        let path = format!("/proc/{pid}/smaps_rollup");
        let text = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
        for field in fields {
            kib += parse(&text, field).with_context(|| format!("{path} lacks {field}"))?;
        }
    }
    Ok(kib)
}

fn parse(text: &str, field: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(field))?.trim().strip_suffix("kB")?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_proportional_set_size_is_read_and_not_its_parts() {
        let text =
            "5580-7ffe ---p 00000000 00:00 0 [rollup]\nRss:  2000 kB\nPss:   1234 kB\nPss_Dirty:  400 kB\n";
        assert_eq!(parse(text, "Pss:"), Some(1234));
        assert_eq!(parse("Rss: 1 kB", "Pss:"), None);
    }

    #[test]
    fn our_own_memory_is_found() {
        assert!(total(std::process::id()).unwrap() > 100);
        assert!(allocated(std::process::id()).unwrap() > 10);
    }
}

//! Detects that nodes, servers or clients wait for a CPU for so long that checks and advertisements may time out without a fault.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

/// Watches the lab until it is dropped.
pub(crate) struct Starvation {
    _stop: mpsc::SyncSender<()>,
}

impl Starvation {
    /// A thread is starved if it is runnable but not running for three quarters of an `interval`. `report` gets the length
    /// of each such period, and its cause.
    ///
    /// The watching thread does nothing else, because a late sample counts as starvation.
    pub(crate) fn watch(interval: Duration, report: impl Fn(Duration, &str) + Send + 'static) -> Self {
        let (stop, stopped) = mpsc::sync_channel(0);
        std::thread::spawn(move || {
            let (mut sampled, mut before) = (Instant::now(), run_queue_delays());
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                let (now, delays) = (Instant::now(), run_queue_delays());
                let starved = delays.iter().find(|(thread, delay)| {
                    before.get(*thread).is_some_and(|before| **delay > *before + interval * 3 / 4)
                        && is_on_a_host(thread)
                });
                if let Some((thread, _)) = starved {
                    let name = fs::read_to_string(thread.join("comm")).unwrap_or_default();
                    report(sampled.elapsed(), &format!("the thread {} has waited for a CPU", name.trim()));
                } else if now > sampled + 2 * interval {
                    // A virtual machine that its host has stopped shows no delays, but the sample is late.
                    report(sampled.elapsed(), "the machine has paused");
                }
                (sampled, before) = (now, delays);
            }
        });
        Self { _stop: stop }
    }
}

/// Whether the thread belongs to a node, server or client. Steps, commands and promises run outside of these, and may
/// be slow: a fact spans the whole of its step.
fn is_on_a_host(thread: &Path) -> bool {
    let own = fs::read_link("/proc/thread-self/ns/net").ok();
    fs::read_link(thread.join("ns/net")).is_ok_and(|namespace| Some(namespace) != own)
}

/// The time that each thread in the lab's process namespace has spent on a run queue (`schedstat` in proc(5)).
fn run_queue_delays() -> BTreeMap<PathBuf, Duration> {
    let entries =
        |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let delay = |thread: PathBuf| {
        let nanoseconds =
            fs::read_to_string(thread.join("schedstat")).ok()?.split(' ').nth(1)?.parse().ok()?;
        Some((thread, Duration::from_nanos(nanoseconds)))
    };
    entries(Path::new("/proc")).flat_map(|process| entries(&process.join("task"))).filter_map(delay).collect()
}

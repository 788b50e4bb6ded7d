//! Detects that nodes, servers or clients wait for a CPU for so long that checks and advertisements may time out without a fault.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use crate::chaos::history::{Fact, History};
use crate::chaos::topology::CHECK_INTERVAL;

/// A thread that is runnable but not running for this long within one check interval is starved.
const STARVED: Duration = CHECK_INTERVAL.saturating_mul(3).checked_div(4).expect("not zero");

/// Records [`Fact::Starved`] until it is dropped.
pub(in crate::chaos) struct Starvation {
    _stop: mpsc::SyncSender<()>,
}

impl Starvation {
    /// The thread does nothing else, because a late sample counts as starvation.
    pub(in crate::chaos) fn watch(history: Arc<History>) -> Self {
        let (stop, stopped) = mpsc::sync_channel(0);
        std::thread::spawn(move || {
            let (mut sampled, mut before) = (history.now(), run_queue_delays());
            while stopped.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let (now, delays) = (history.now(), run_queue_delays());
                let starved = delays.iter().find(|(thread, delay)| {
                    before.get(*thread).is_some_and(|before| **delay > *before + STARVED)
                        && is_on_a_host(thread)
                });
                if let Some((thread, _)) = starved {
                    let name = fs::read_to_string(thread.join("comm")).unwrap_or_default();
                    history.log(format_args!("the thread {} has waited for a CPU", name.trim()));
                }
                // A virtual machine that its host has stopped shows no delays, but the sample is late.
                if starved.is_some() || now > sampled + 2 * CHECK_INTERVAL {
                    history.since(sampled, Fact::Starved);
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

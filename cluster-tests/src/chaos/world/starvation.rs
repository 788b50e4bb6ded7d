//! Detects that processes of the lab wait for a CPU for so long that checks and advertisements may time out without a fault.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::chaos::history::{Fact, History, Time};
use crate::chaos::topology::CHECK_INTERVAL;

/// A thread that is runnable but not running for this long within one check interval is starved.
const STARVED: Duration = CHECK_INTERVAL.saturating_mul(3).checked_div(4).expect("not zero");

#[derive(Debug)]
pub(super) struct Starvation {
    sampled: Time,
    delays: BTreeMap<PathBuf, Duration>,
}

impl Starvation {
    pub(super) fn new(history: &History) -> Self {
        Self { sampled: history.now(), delays: run_queue_delays() }
    }

    /// Takes a sample if one is due, and records [`Fact::Starved`].
    pub(super) fn poll(&mut self, history: &History) {
        if history.now() < self.sampled + CHECK_INTERVAL {
            return;
        }
        let last = std::mem::replace(self, Self::new(history));
        let has_waited = |(thread, delay): (&PathBuf, &Duration)| {
            last.delays.get(thread).is_some_and(|before| *delay > *before + STARVED)
        };
        // A virtual machine that its host has stopped shows no delays, but the sample is late.
        if self.sampled > last.sampled + 2 * CHECK_INTERVAL || self.delays.iter().any(has_waited) {
            history.since(last.sampled, Fact::Starved);
        }
    }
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

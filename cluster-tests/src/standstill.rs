//! Measures pauses of the machine itself, for the report of a failed scenario. A hypervisor may give its processors to
//! others, and no program of ours runs then, whatever its priority.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use cygnet_netlink::process::scheduling::{Urgency, make_urgent};
use rustix::thread::{CpuSet, sched_setaffinity};

/// A pause is measured too short by at most this interval.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(25);
/// proc(5), `steal`.
const TICK: Duration = Duration::from_millis(10);

/// Watches every processor from its start on.
pub(crate) struct Watch {
    over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Duration>>,
    taken: Duration,
}

impl Watch {
    /// Begins, with a thread for each processor.
    #[must_use]
    pub(crate) fn start() -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let processors = thread::available_parallelism().map_or(1, usize::from);
        let watch = |processor| {
            let over = Arc::clone(&over);
            thread::spawn(move || longest(processor, &over))
        };
        let threads = (0..processors).map(watch).collect();
        Self { over, threads, taken: taken() }
    }

    /// Ends the watch.
    #[must_use]
    pub(crate) fn end(self) -> Stolen {
        self.over.store(true, Ordering::Relaxed);
        let longest = self.threads.into_iter().filter_map(|thread| thread.join().ok()).max();
        // The hypervisor reports this figure, and it may decrease.
        let taken = taken().saturating_sub(self.taken);
        Stolen { longest: longest.unwrap_or_default(), taken }
    }
}

/// The time that the hypervisor took during a [`Watch`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stolen {
    longest: Duration,
    taken: Duration,
}

impl fmt::Display for Stolen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (longest, taken) = (self.longest.as_millis(), self.taken.as_millis());
        write!(
            f,
            "the host stopped this machine for up to {longest} ms, and took {taken} ms of its processors"
        )
    }
}

/// The longest delay of this thread on that processor. Zero without real-time rights, because it may then have waited
/// for other threads.
fn longest(processor: usize, over: &AtomicBool) -> Duration {
    let mut one = CpuSet::new();
    one.set(processor);
    let mut longest = Duration::ZERO;
    if sched_setaffinity(None, &one).is_err() || make_urgent().ok() != Some(Urgency::RealTime) {
        return longest;
    }
    while !over.load(Ordering::Relaxed) {
        let before = Instant::now();
        thread::sleep(SAMPLE_INTERVAL);
        longest = longest.max(before.elapsed().saturating_sub(SAMPLE_INTERVAL));
    }
    longest
}

/// The steal time of all processors since the start of the machine.
fn taken() -> Duration {
    let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let ticks = stat.lines().next().and_then(|line| line.split_whitespace().nth(8)?.parse().ok());
    TICK * ticks.unwrap_or(0)
}

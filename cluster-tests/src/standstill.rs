//! Detects pauses of the machine itself. A hypervisor may give its processors to others: no program of ours runs
//! then, whatever its rights, and a scenario that counts in milliseconds has measured the hypervisor.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use cygnet_netlink::scheduling::{Urgency, make_urgent};
use rustix::thread::{CpuSet, sched_setaffinity};

/// Between two looks at the clock.
const PAUSE: Duration = Duration::from_millis(5);
/// A real-time thread that is this late was delayed from outside the machine: two intervals of the shortest
/// advertisements.
const STANDSTILL: Duration = Duration::from_millis(20);
/// The standby takes over after three intervals of 50 ms, of which one may have passed before the pause.
const FAILOVER: Duration = Duration::from_millis(100);
/// Losing one part in this many of the processors' time spoils latencies, even if each pause was short.
const SHARE: u32 = 20;
/// proc(5), `steal`.
const TICK: Duration = Duration::from_millis(10);

/// Watches every processor from its start on.
pub struct Watch {
    over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Duration>>,
    since: Instant,
    taken: Duration,
}

impl Watch {
    /// Begins, with a thread for each processor.
    #[must_use]
    pub fn start() -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let processors = thread::available_parallelism().map_or(1, usize::from);
        let watch = |processor| {
            let over = Arc::clone(&over);
            thread::spawn(move || longest(processor, &over))
        };
        let threads = (0..processors).map(watch).collect();
        Self { over, threads, since: Instant::now(), taken: taken() }
    }

    /// Ends the watch.
    #[must_use]
    pub fn end(self) -> Stolen {
        self.over.store(true, Ordering::Relaxed);
        let processors = u32::try_from(self.threads.len()).unwrap_or(u32::MAX);
        let longest = self.threads.into_iter().filter_map(|thread| thread.join().ok()).max();
        // The hypervisor reports this figure, and it may decrease.
        let taken = taken().saturating_sub(self.taken);
        Stolen { longest: longest.unwrap_or_default(), taken, of: self.since.elapsed() * processors }
    }
}

/// The time that the hypervisor took during a [`Watch`].
#[derive(Clone, Copy, Debug)]
pub struct Stolen {
    longest: Duration,
    taken: Duration,
    /// The time of all processors.
    of: Duration,
}

impl Stolen {
    /// Whether it was enough to spoil a measurement.
    #[must_use]
    pub fn spoils_times(self) -> bool {
        self.longest >= STANDSTILL || self.taken * SHARE >= self.of
    }

    /// Whether one pause was long enough to move a virtual address of the lab.
    #[must_use]
    pub fn causes_failover(self) -> bool {
        self.longest >= FAILOVER
    }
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
        thread::sleep(PAUSE);
        longest = longest.max(before.elapsed().saturating_sub(PAUSE));
    }
    longest
}

/// The steal time of all processors since the start of the machine.
fn taken() -> Duration {
    let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let ticks = stat.lines().next().and_then(|line| line.split_whitespace().nth(8)?.parse().ok());
    TICK * ticks.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stolen(longest_ms: u64, taken_ms: u64) -> Stolen {
        let ms = Duration::from_millis;
        Stolen { longest: ms(longest_ms), taken: ms(taken_ms), of: ms(10_000) }
    }

    #[test]
    fn one_long_stall_or_many_short_ones_invalidate_a_measurement() {
        assert!(!stolen(19, 400).spoils_times());
        assert!(stolen(20, 20).spoils_times());
        assert!(stolen(9, 500).spoils_times());
    }

    #[test]
    fn only_a_stall_of_two_intervals_excuses_a_failover() {
        assert!(!stolen(99, 5_000).causes_failover());
        assert!(stolen(100, 100).causes_failover());
    }
}

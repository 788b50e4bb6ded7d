//! Many seeds, on as many threads as there are cores; each run has a thread to itself.

use std::collections::BTreeMap;
use std::num::NonZero;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::trace::Counts;
use crate::{Options, Violation, run};

/// The seeds to run.
#[derive(Clone, Debug)]
pub struct Campaign {
    /// The first seed.
    pub from: u64,
    /// How many.
    pub seeds: u64,
    /// How many at the same time.
    pub jobs: usize,
    pub options: Options,
    /// End when this many have failed.
    pub failures: usize,
}

impl Default for Campaign {
    fn default() -> Self {
        let jobs = std::thread::available_parallelism().map_or(1, NonZero::get);
        Self { from: 0, seeds: 1000, jobs, options: Options::default(), failures: usize::MAX }
    }
}

/// The results of a campaign.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Runs.
    pub seeds: u64,
    /// The simulated time, over all runs.
    pub lasted: Duration,
    /// The sums of [`crate::world::World::count`].
    pub counts: Counts,
    /// For each coverage mark, the number of runs that have reached it, and the lowest of their seeds.
    pub marks: BTreeMap<&'static str, (u64, u64)>,
    /// Events, over all runs.
    pub events: u64,
    /// Changes whose result was returned to an operator.
    pub answers: u64,
    /// The longest time to converge, and its seed.
    pub converged: (Duration, u64),
    /// The longest time with two holders in a network that was whole, and its seed.
    pub overlap: (Duration, u64),
    /// The longest time without a holder, and its seed.
    pub gap: (Duration, u64),
    /// The digest of each seed, if the options request it.
    pub digests: BTreeMap<u64, u64>,
    /// Seeds with a broken invariant, in ascending order.
    pub failed: Vec<(u64, Violation)>,
}

impl Campaign {
    /// Runs all seeds.
    #[must_use]
    pub fn run(&self) -> Report {
        self.run_with(&|_: u64, _: &Violation| {})
    }

    /// Runs all seeds, and passes each one that fails to `on_failure` at once.
    #[must_use]
    pub fn run_with(&self, on_failure: &(impl Fn(u64, &Violation) + Sync)) -> Report {
        let next = AtomicU64::new(self.from);
        let report = Mutex::new(Report::default());
        std::thread::scope(|scope| {
            for _ in 0..self.jobs.max(1) {
                scope.spawn(|| self.work(&next, &report, on_failure));
            }
        });
        let mut report = report.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
        report.failed.sort_unstable_by_key(|(seed, _)| *seed);
        report
    }

    fn work(&self, next: &AtomicU64, report: &Mutex<Report>, on_failure: &impl Fn(u64, &Violation)) {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= self.from + self.seeds {
                return;
            }
            let run = run(seed, self.options);
            if let Some(violation) = &run.violation {
                on_failure(seed, violation);
            }
            let mut report = report.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
            report.seeds += 1;
            report.lasted += run.lasted;
            run.counts.iter().for_each(|(what, count)| *report.counts.entry(what).or_default() += count);
            for mark in run.marks {
                let (runs, lowest) = report.marks.entry(mark).or_insert((0, seed));
                *runs += 1;
                *lowest = seed.min(*lowest);
            }
            report.digests.extend(run.digest.map(|digest| (seed, digest)));
            report.events += run.events;
            report.answers += run.answers;
            report.converged = report.converged.max((run.converged, seed));
            report.overlap = report.overlap.max((run.overlap, seed));
            report.gap = report.gap.max((run.gap, seed));
            report.failed.extend(run.violation.map(|violation| (seed, violation)));
            if report.failed.len() >= self.failures {
                return;
            }
        }
    }
}

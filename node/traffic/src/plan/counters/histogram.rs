//! Histograms of durations, with fixed buckets.

use std::time::Duration;

use super::counter::Counter;

/// The upper bounds of the buckets. A last bucket counts the longer durations.
pub const BOUNDS: [Duration; 16] = [
    Duration::from_micros(500),
    Duration::from_millis(1),
    Duration::from_micros(2_500),
    Duration::from_millis(5),
    Duration::from_millis(10),
    Duration::from_millis(25),
    Duration::from_millis(50),
    Duration::from_millis(100),
    Duration::from_millis(250),
    Duration::from_millis(500),
    Duration::from_secs(1),
    Duration::from_millis(2_500),
    Duration::from_secs(5),
    Duration::from_secs(10),
    Duration::from_secs(60),
    Duration::from_secs(600),
];

/// A histogram of durations that one worker writes.
#[derive(Debug, Default)]
pub struct Histogram {
    counts: [Counter; BOUNDS.len()],
    longer: Counter,
    microseconds: Counter,
}

impl Histogram {
    pub fn add(&self, span: Duration) {
        let bucket = BOUNDS.iter().position(|bound| span <= *bound);
        bucket.map_or(&self.longer, |at| &self.counts[at]).add(1);
        self.microseconds.add(u64::try_from(span.as_micros()).unwrap_or(u64::MAX));
    }
}

/// The merged histogram of all workers at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Distribution {
    /// The number of samples in each bucket of [`BOUNDS`], and above the last one.
    pub counts: [u64; BOUNDS.len() + 1],
    /// The sum of all samples.
    pub total: Duration,
}

impl Distribution {
    pub(in crate::plan) fn of<'h>(workers: impl Iterator<Item = &'h Histogram>) -> Self {
        let mut all = Self::default();
        for one in workers {
            let counts = one.counts.iter().chain([&one.longer]);
            all.counts.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count.get());
            all.total += Duration::from_micros(one.microseconds.get());
        }
        all
    }

    /// The samples that were added since `before`.
    #[must_use]
    pub fn since(&self, before: &Self) -> Self {
        let mut new = self.clone();
        new.counts.iter_mut().zip(before.counts).for_each(|(now, before)| *now = now.saturating_sub(before));
        new.total = self.total.saturating_sub(before.total);
        new
    }

    /// Adds the samples of another service.
    pub fn add(&mut self, other: &Self) {
        self.counts.iter_mut().zip(other.counts).for_each(|(sum, count)| *sum += count);
        self.total += other.total;
    }

    /// Estimates a quantile like Prometheus' `histogram_quantile`: linearly within a bucket, and at most the last
    /// bound. `None` if there are no samples.
    #[must_use]
    pub fn quantile(&self, part: f64) -> Option<Duration> {
        let count: u64 = self.counts.iter().sum();
        let rank = part * count as f64;
        let (mut below, mut lower) = (0, Duration::ZERO);
        for (upper, count) in BOUNDS.into_iter().zip(self.counts) {
            if count > 0 && (below + count) as f64 >= rank {
                let within = ((rank - below as f64) / count as f64).clamp(0.0, 1.0);
                return Some(lower + (upper - lower).mul_f64(within));
            }
            (below, lower) = (below + count, upper);
        }
        (count > 0).then_some(lower)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histograms_of_all_workers_are_merged() {
        let workers = [Histogram::default(), Histogram::default()];
        for (worker, span) in [(0, 0), (1, 500), (0, 501), (1, 700_000_000), (0, 2_000)] {
            workers[worker].add(Duration::from_micros(span));
        }
        let all = Distribution::of(workers.iter());
        assert_eq!((all.counts[..3].to_vec(), all.counts[BOUNDS.len()]), (vec![2, 1, 1], 1));
        assert_eq!(all.total, Duration::from_micros(700_003_001));
        workers[0].add(Duration::from_millis(7));
        let new = Distribution::of(workers.iter()).since(&all);
        assert_eq!((new.counts.iter().sum::<u64>(), new.counts[4], new.total.as_millis()), (1, 1, 7));
    }

    #[test]
    fn a_quantile_lies_in_its_bucket() {
        let worker = Histogram::default();
        assert_eq!(Distribution::of([&worker].into_iter()).quantile(0.5), None);
        (0..90).for_each(|_| worker.add(Duration::from_micros(800)));
        (0..10).for_each(|_| worker.add(Duration::from_millis(70)));
        let all = Distribution::of([&worker].into_iter());
        assert_eq!(all.quantile(0.45), Some(Duration::from_micros(750)));
        assert_eq!(all.quantile(0.95), Some(Duration::from_millis(75)));
        (0..900).for_each(|_| worker.add(Duration::from_secs(9_999)));
        assert_eq!(Distribution::of([&worker].into_iter()).quantile(0.5), Some(Duration::from_secs(600)));
    }
}

//! Counts HTTP responses by the class of their status.

use super::counter::Counter;
use crate::http::status_class;

/// The responses that one worker has counted, from 1xx to 5xx. Interim responses do not count, so 1xx is status 101.
#[derive(Debug, Default)]
pub struct Responses([Counter; 5]);

impl Responses {
    pub fn count(&self, status: u16) {
        self.0[status_class(status)].add(1);
    }

    pub fn add(&self, counts: [u32; 5]) {
        for (counter, count) in self.0.iter().zip(counts).filter(|(_, count)| *count > 0) {
            counter.add(u64::from(count));
        }
    }

    /// The sums over all workers.
    pub(in crate::plan) fn sum<'a>(workers: impl Iterator<Item = &'a Self> + Clone) -> [u64; 5] {
        std::array::from_fn(|class| workers.clone().map(|worker| worker.0[class].get()).sum())
    }
}

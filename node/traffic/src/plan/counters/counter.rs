//! A counter of events or bytes.

use std::sync::atomic::{AtomicU64, Ordering};

/// A counter that any thread can read. Relaxed, because the figures are for people: no decision depends on
/// them.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

//! The memory budget for the request bodies of HTTP/2 and HTTP/3 clients.
//!
//! Flow control cannot be that limit: a connection's window is shared, so requests that wait for a server would starve
//! those that a server is reading. Instead each connection may hold what one upload needs, as in HTTP/1, and the bytes
//! beyond that share one limit. Workers share it too, because a single client may need more than a worker's part.
//!
//! A window cannot be taken back, so its growth is paid for in advance, from at most half of the budget.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The bytes of a connection that do not count: the window of one stream, and the copy for a retry.
const ALLOWANCE: usize = (256 + 64) * 1024;
/// The most that all connections may hold beyond that, bytes: a thousand uploads that wait.
const SHARED_MAX: usize = 256 * 1024 * 1024;

/// One grant takes at most this fraction of the credit that is left, so windows grow less when there are many. With the
/// usual limit, they reach 8 MiB.
const GRANT_DIVISOR: usize = 16;

/// It has a cache line of its own, which only connections beyond their allowance write to.
#[derive(Debug)]
#[repr(align(128))]
pub(crate) struct BodyBudget {
    bytes: AtomicUsize,
    max: usize,
}

/// The bytes that one connection holds.
#[derive(Debug, Default)]
pub(crate) struct BodyShare {
    held: usize,
}

/// The bytes by which the window of one upload has grown. Dropping it returns them.
#[derive(Debug, Default)]
pub(crate) struct WindowCredit {
    bytes: usize,
    budget: Option<Arc<BodyBudget>>,
}

impl BodyBudget {
    /// `None` selects the usual limit.
    pub(crate) fn new(max: Option<usize>) -> Self {
        Self { bytes: AtomicUsize::new(0), max: max.unwrap_or(SHARED_MAX) }
    }

    fn is_used_up(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > self.max
    }
}

impl WindowCredit {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds `bytes` if the budget has room for them.
    pub(crate) fn try_add(&mut self, bytes: usize, budget: &Arc<BodyBudget>) -> bool {
        let used = budget.bytes.load(Ordering::Relaxed);
        if bytes > (budget.max / 2).saturating_sub(used) / GRANT_DIVISOR {
            return false;
        }
        budget.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.bytes += bytes;
        self.budget = Some(Arc::clone(budget));
        true
    }
}

impl Drop for WindowCredit {
    fn drop(&mut self) {
        if let Some(budget) = &self.budget {
            budget.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

impl BodyShare {
    /// Records that one of the connection's requests holds `after` bytes instead of `before`.
    pub(crate) fn update(&mut self, before: usize, after: usize, budget: &BodyBudget) {
        let charged = self.held.saturating_sub(ALLOWANCE);
        self.held = self.held - before + after;
        let due = self.held.saturating_sub(ALLOWANCE);
        if due != charged {
            // Wrapping makes a negative difference a subtraction.
            budget.bytes.fetch_add(due.wrapping_sub(charged), Ordering::Relaxed);
        }
    }

    pub(crate) fn release(&mut self, budget: &BodyBudget) {
        self.update(self.held, 0, budget);
    }

    /// Whether the connection holds more than its allowance.
    pub(crate) fn is_charged(&self) -> bool {
        self.held > ALLOWANCE
    }

    /// Whether the connection has to give memory back before it takes more.
    pub(crate) fn is_excessive(&self, budget: &BodyBudget) -> bool {
        self.is_charged() && budget.is_used_up()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_take_at_most_half_of_the_budget_and_return_it() {
        const INITIAL: usize = 256 * 1024;
        let budget = Arc::new(BodyBudget::new(None));
        let mut credits: [WindowCredit; 200] = std::array::from_fn(|_| WindowCredit::default());
        for credit in &mut credits {
            while credit.try_add(INITIAL + credit.bytes(), &budget) {}
        }
        assert_eq!(INITIAL + credits[0].bytes(), 8 << 20);
        assert!(credits[40].bytes() > 0);
        assert!(credits.iter().map(WindowCredit::bytes).sum::<usize>() <= SHARED_MAX / 2);
        drop(credits);
        assert_eq!(budget.bytes.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn only_connections_beyond_their_allowance_share_the_limit() {
        let budget = BodyBudget::new(Some(100));
        let [mut first, mut second, mut modest] = std::array::from_fn(|_| BodyShare::default());
        first.update(0, ALLOWANCE + 60, &budget);
        modest.update(0, ALLOWANCE, &budget);
        second.update(0, ALLOWANCE + 41, &budget);
        assert_eq!([&first, &second, &modest].map(|share| share.is_excessive(&budget)), [true, true, false]);
        first.update(10, 9, &budget);
        assert!(!second.is_excessive(&budget));
        [first, second, modest].iter_mut().for_each(|share| share.release(&budget));
        assert_eq!(budget.bytes.into_inner(), 0);
    }
}

//! The memory budget for incomplete HTTP request heads. Each connection may hold a head of ordinary size. The bytes
//! beyond that share one limit, so that clients who never finish a head cannot use up the memory.

use crate::http::{Filter, NO_ROOM_FOR_HEAD, Refusal};
use crate::proxy::tcp::head_deadline::HeadDeadline;

/// The size below which a head does not count, bytes: far more than browsers send without a Kerberos ticket.
pub(crate) const ORDINARY: usize = 32 * 1024;
/// The most that all heads may have beyond that, over all workers, bytes: some thousand Kerberos tickets at
/// the same moment.
const LONG_MAX: usize = 128 * 1024 * 1024;

/// A worker's share of the budget.
#[derive(Debug)]
pub(crate) struct HeadBudget {
    bytes: usize,
    max: usize,
}

impl HeadBudget {
    pub(crate) fn per_worker(workers: usize) -> Self {
        Self { bytes: 0, max: LONG_MAX / workers.max(1) }
    }

    /// Updates a connection's share, `charged`, now that it holds `held` bytes. Returns false if the limit is exceeded.
    pub(crate) fn charge(&mut self, charged: &mut u32, held: usize) -> bool {
        let long = u32::try_from(held.saturating_sub(ORDINARY)).unwrap_or(u32::MAX);
        if long == *charged {
            return true;
        }
        self.bytes = self.bytes.saturating_sub(*charged as usize) + long as usize;
        *charged = long;
        long == 0 || self.bytes <= self.max
    }
}

/// An HTTP filter with the limits on its incomplete heads: a deadline, and a share of the budget.
pub(crate) struct MeteredFilter {
    pub(crate) filter: Filter,
    pub(crate) deadline: HeadDeadline,
    charged: u32,
}

impl MeteredFilter {
    pub(crate) fn new(filter: Filter) -> Self {
        Self { filter, deadline: HeadDeadline::default(), charged: 0 }
    }

    /// Charges the budget for the filter's incomplete head, and refuses that request if the limit is exceeded.
    pub(crate) fn charge(&mut self, budget: &mut HeadBudget) -> Result<(), Refusal> {
        if budget.charge(&mut self.charged, self.filter.held()) {
            Ok(())
        } else {
            self.filter.refuse_head(NO_ROOM_FOR_HEAD)
        }
    }

    pub(crate) fn release(&mut self, budget: &mut HeadBudget) {
        budget.charge(&mut self.charged, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_heads_use_the_shared_budget() {
        let mut budget = HeadBudget { bytes: 0, max: 100 };
        let (mut first, mut second, mut third) = (0, 0, 0);
        assert!(budget.charge(&mut first, ORDINARY + 60));
        assert!(budget.charge(&mut first, ORDINARY + 90));
        assert!(!budget.charge(&mut second, ORDINARY + 11));
        assert!(budget.charge(&mut third, ORDINARY), "an ordinary head is free");
        assert!(budget.charge(&mut second, 0));
        assert!(budget.charge(&mut third, ORDINARY + 10));
        assert!(budget.charge(&mut first, 0) && budget.charge(&mut third, 0));
        assert_eq!(budget.bytes, 0);
    }
}

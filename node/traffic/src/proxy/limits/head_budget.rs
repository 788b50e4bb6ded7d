//! The memory budget for incomplete HTTP request heads. Each connection may hold a head of ordinary size. The bytes
//! beyond that share one limit, so that clients who never finish a head cannot use up the memory.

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

    /// Updates a connection's share, `charged`, now that it holds `held` bytes. Returns false, and charges nothing
    /// more, if that would exceed the limit.
    pub(crate) fn charge(&mut self, charged: &mut u32, held: usize) -> bool {
        let long = u32::try_from(held.saturating_sub(ORDINARY)).unwrap_or(u32::MAX);
        if long == *charged {
            return true;
        }
        let total = self.bytes.saturating_sub(*charged as usize) + long as usize;
        if total > self.max {
            debug_assert!(long > *charged, "the budget is never overdrawn, so a share can always shrink");
            return false;
        }
        self.bytes = total;
        *charged = long;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_head_is_refused_again_and_takes_no_room_from_others() {
        let mut budget = HeadBudget { bytes: 0, max: 100 };
        let mut refused = 0;
        assert!(!budget.charge(&mut refused, ORDINARY + 101));
        assert!(!budget.charge(&mut refused, ORDINARY + 101));
        assert!(budget.charge(&mut 0, ORDINARY + 100));
    }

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

//! Keeps the orders for new certificates within the limit of Let's Encrypt. Pure. Times are seconds since 1970.
//!
//! An account may place 300 orders at once, and regains one every 36 s. Beyond that the authority refuses all orders,
//! and each would count as a failure. Renewals are exempt, so they never wait here.

use cygnet_config::model::LETS_ENCRYPT;

use super::ledger::Ledger;

/// A little slower and smaller than the authority's bucket, which also has the failed orders of an earlier holder.
const REFILL_S: i64 = 38;
const BURST: i64 = 250;

/// The account's token bucket, as the time at which it is full again.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pace {
    full_at: i64,
}

impl Pace {
    /// Estimates the bucket from the certificates, which any node may have ordered.
    pub(super) fn of(ledger: &Ledger, now: i64) -> Self {
        let issued = ledger.renewals().flat_map(|(_, renewal)| renewal.certificates.values());
        let obtained = issued.filter(|it| it.directory == LETS_ENCRYPT).map(|it| it.obtained.min(now));
        Self::after(obtained.collect())
    }

    fn after(mut orders: Vec<i64>) -> Self {
        orders.sort_unstable();
        let mut pace = Self { full_at: 0 };
        orders.into_iter().for_each(|at| pace.count_order(at));
        pace
    }

    pub(super) fn count_order(&mut self, now: i64) {
        self.full_at = (self.full_at.max(now) + REFILL_S).min(now + BURST * REFILL_S);
    }

    /// When the next order may be placed. The limit also holds after the clock was set back.
    pub(super) fn next_order(&mut self, now: i64) -> i64 {
        self.full_at = self.full_at.min(now + BURST * REFILL_S);
        self.full_at - (BURST - 1) * REFILL_S
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thousand_orders_never_empty_the_authoritys_bucket_also_if_the_holder_changes() {
        let (mut orders, mut now, mut tokens) = (Vec::new(), 1_800_000_000, 300.0_f64);
        let mut pace = Pace::after(Vec::new());
        while orders.len() < 1000 {
            if orders.len() % 100 == 99 {
                pace = Pace::after(orders.clone());
            }
            if pace.next_order(now) <= now {
                pace.count_order(now);
                orders.push(now);
                tokens -= 1.0;
                assert!(tokens >= 0.0, "order {}", orders.len());
            } else {
                (now, tokens) = (now + 1, (tokens + 1.0 / 36.0).min(300.0));
            }
        }
        assert_eq!((orders[249] - orders[0], orders[999] - orders[0]), (0, 750 * REFILL_S));
    }
}

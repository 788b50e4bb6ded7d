//! Tracks the send failures of one virtual router's adverts: when it gives way, and for how long; pure.
//!
//! Each router is counted separately. A firewall may drop one advert of every router at once, which is harmless, or
//! all adverts of one router, which the others' successes must not hide.

use std::time::Duration;

use cygnet_base::time::Time;

/// After this many failures in a row the router gives way to a peer, which has missed as many adverts and is about to
/// take over.
pub(crate) const FAILURES_MAX: u32 = 3;

/// The router rejoins the election after this time.
const PAUSE: Duration = Duration::from_secs(1);

/// The send failures since the last successful advert.
#[derive(Debug, Default)]
pub(super) struct SendFailures {
    in_a_row: u32,
    /// The last error.
    why: String,
    /// The router is out of the election until then.
    paused_until: Option<Time>,
}

impl SendFailures {
    /// Records a sent advert.
    pub(super) fn sent(&mut self) {
        self.in_a_row = 0;
    }

    /// Records a failure. Returns the number in a row.
    pub(super) fn failed(&mut self, why: &str) -> u32 {
        self.in_a_row = self.in_a_row.saturating_add(1);
        why.clone_into(&mut self.why);
        self.in_a_row
    }

    /// Whether this router starts to give way because its adverts fail. Call it when another router has the address,
    /// or is about to take it.
    pub(super) fn gives_way(&mut self, now: Time) -> bool {
        let gives_way = self.in_a_row >= FAILURES_MAX && self.paused_until.is_none();
        if gives_way {
            self.paused_until = Some(now + PAUSE);
        }
        gives_way
    }

    /// Why the router is out of the election, if so.
    pub(super) fn why(&self) -> Option<&str> {
        self.paused_until.map(|_| self.why.as_str())
    }

    /// When [`SendFailures::is_over`] wants to be called next.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.paused_until
    }

    /// Whether the pause has just ended, so that the router rejoins the election.
    pub(super) fn is_over(&mut self, now: Time) -> bool {
        let over = self.poll_timeout().is_some_and(|until| until <= now);
        if over {
            *self = Self::default();
        }
        over
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_send_failures_pause_the_router_for_a_second_and_a_success_resets_the_count() {
        let mut unsent = SendFailures::default();
        for _ in 0..2 {
            assert_eq!([1, 2].map(|_| unsent.failed("dropped")), [1, 2]);
            assert!(!unsent.gives_way(Time::ZERO));
            unsent.sent();
        }
        assert_eq!([1, 2, 3].map(|_| unsent.failed("dropped")), [1, 2, FAILURES_MAX]);
        // The router stays in the election until another is there.
        assert_eq!((unsent.why(), unsent.poll_timeout()), (None, None));
        assert!(unsent.gives_way(Time::ZERO) && !unsent.gives_way(Time(1)), "once");
        assert_eq!((unsent.why(), unsent.poll_timeout()), (Some("dropped"), Some(Time::ZERO + PAUSE)));
        // The final advert cannot be sent either.
        assert!(unsent.failed("dropped") > FAILURES_MAX);
        assert!(!unsent.is_over(Time(1)) && unsent.is_over(Time::ZERO + PAUSE));
        assert_eq!((unsent.failed("dropped"), unsent.why()), (1, None));
    }
}

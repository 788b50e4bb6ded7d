//! Tracks the send failures of one virtual router's adverts: when it gives way, and for how long; pure.
//!
//! Each router is counted separately. A firewall may drop one advert of every router at once, which is harmless, or
//! all adverts of one router, which the others' successes must not hide.

use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;

use super::VipCore;
use super::types::{Order, RouterId};
use crate::vip::Role;

/// After this many failures in a row the router gives way to a peer, which has missed as many adverts and is about to
/// take over.
pub(super) const FAILURES_MAX: u32 = 3;

/// The router rejoins the election after this time.
const PAUSE: Duration = Duration::from_secs(1);

/// The send failures since the last successful advert.
#[derive(Debug, Default)]
pub(super) struct SendFailures {
    row: u32,
    /// The last error.
    why: String,
    /// The router is out of the election until then.
    out: Option<Time>,
}

impl SendFailures {
    /// Records a sent advert.
    pub(super) fn sent(&mut self) {
        self.row = 0;
    }

    /// Records a failure. Returns the number in a row.
    pub(super) fn failed(&mut self, why: &str) -> u32 {
        self.row = self.row.saturating_add(1);
        why.clone_into(&mut self.why);
        self.row
    }

    /// Whether this router starts to give way because its adverts fail. Call it when another router has the address,
    /// or is about to take it.
    pub(super) fn gives_way(&mut self, now: Time) -> bool {
        let gives_way = self.row >= FAILURES_MAX && self.out.is_none();
        if gives_way {
            self.out = Some(now + PAUSE);
        }
        gives_way
    }

    /// Why the router is out of the election, if so.
    pub(super) fn why(&self) -> Option<&str> {
        self.out.map(|_| self.why.as_str())
    }

    /// When [`SendFailures::is_over`] wants to be called next.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.out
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

impl VipCore {
    /// Handles an advert that could not be sent.
    pub(super) fn not_sent(&mut self, now: Time, id: RouterId, why: &str) {
        let Some(router) = self.routers.iter_mut().find(|router| router.id == id) else { return };
        match router.unsent.failed(why) {
            1 => {
                let what = "an advertisement could not be sent";
                self.node.emit_event(Severity::Warning, &router.subject, what, why);
            }
            FAILURES_MAX => {
                self.node.order(Order::Reopen(id));
                self.yield_unsent(now, id);
            }
            _ => {}
        }
    }

    /// Makes a holder whose adverts fail give way. If no peer could take over, it keeps the address until another
    /// router advertises it. Outside a cluster a silent backup cannot be detected, so it always gives way.
    fn yield_unsent(&mut self, now: Time, id: RouterId) {
        let Some(router) = self.router(id) else { return };
        let knows_others = router.holder.role() == Role::Active && !self.node.peers.is_empty();
        let successor = self.best_standby(now, router.name(), None);
        let Some(router) = self.routers.iter_mut().find(|router| router.id == id) else { return };
        if let Some(why) = successor.err().filter(|_| knows_others) {
            let what = "this node keeps the address although its advertisements cannot be sent";
            let why = format!("no other node can take it: {why}");
            self.node.emit_event(Severity::Warning, &router.subject, what, why);
        } else if router.unsent.gives_way(now) {
            router.update_ground(now, &mut self.node);
        }
    }

    /// Lets the routers whose adverts failed rejoin the election after their pause.
    pub(super) fn rejoin_after_pause(&mut self, now: Time) {
        for which in 0..self.routers.len() {
            let Some(router) = self.routers.get_mut(which) else { return };
            if !router.unsent.is_over(now) {
                continue;
            }
            let what = "this node will not preempt the holder until it has held the address again";
            let why = "its advertisements could not be sent; `cygnet switchover` moves it back, or a restart";
            self.node.emit_event(Severity::Info, &router.subject, what, why);
            // Otherwise the router would attract the traffic again and again, still unable to advertise.
            let (name, group) = (router.name().to_owned(), router.settings().sync_group.clone());
            self.stand_back(group.as_deref(), &name);
            if let Some(router) = self.routers.get_mut(which) {
                router.update_ground(now, &mut self.node);
            }
        }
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

//! Adverts of one virtual router that do not leave this node: when it gives way, and for how long; pure.
//!
//! Each is counted for itself. A firewall may drop one advert of each within a moment, which no peer minds, or all adverts of one, which
//! those of the others beside it do not make up for.

use std::time::Duration;

use super::Station;
use super::types::{Order, RouterId};
use crate::events::Severity;
use crate::time::Time;
use crate::vip::Role;

/// So many in a row, and it gives way to a peer, which has missed as many and is about to take over.
pub(super) const ROW_MAX: u32 = 3;

/// It takes part again after this time.
const PAUSE: Duration = Duration::from_secs(1);

/// What did not leave since the last advert that did.
#[derive(Debug, Default)]
pub(super) struct Unsent {
    row: u32,
    /// Why the last one did not leave.
    why: String,
    /// It takes no part until then.
    out: Option<Time>,
}

impl Unsent {
    /// One has left.
    pub(super) fn sent(&mut self) {
        self.row = 0;
    }

    /// One has not. How many that are in a row.
    pub(super) fn failed(&mut self, why: &str) -> u32 {
        self.row = self.row.saturating_add(1);
        why.clone_into(&mut self.why);
        self.row
    }

    /// Somebody else has the address, or is about to take it: whether this node gives way from now on, for nobody hears it.
    pub(super) fn gives_way(&mut self, now: Time) -> bool {
        let gives_way = self.row >= ROW_MAX && self.out.is_none();
        if gives_way {
            self.out = Some(now + PAUSE);
        }
        gives_way
    }

    /// Why it takes no part, if so.
    pub(super) fn why(&self) -> Option<&str> {
        self.out.map(|_| self.why.as_str())
    }

    /// When [`Unsent::is_over`] wants to be called next.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.out
    }

    /// Whether it takes part again from now on.
    pub(super) fn is_over(&mut self, now: Time) -> bool {
        let over = self.poll_timeout().is_some_and(|until| until <= now);
        if over {
            *self = Self::default();
        }
        over
    }
}

impl Station {
    /// An advert did not leave.
    pub(super) fn not_sent(&mut self, now: Time, id: RouterId, why: &str) {
        let Some(router) = self.routers.iter_mut().find(|router| router.id == id) else { return };
        match router.unsent.failed(why) {
            1 => {
                let what = "an advertisement could not be sent";
                self.node.emit_event(Severity::Warning, &router.subject, what, why);
            }
            ROW_MAX => {
                self.node.order(Order::Reopen(id));
                self.yield_unsent(now, id);
            }
            _ => {}
        }
    }

    /// The adverts of a holder do not leave. It gives way to whoever has missed them; where no node of the cluster could take over it keeps
    /// the address until another router advertises it. Outside a cluster a backup is as silent as none, and it always gives way.
    fn yield_unsent(&mut self, now: Time, id: RouterId) {
        let Some(router) = self.router(id) else { return };
        let knows_others = router.holder.role() == Role::Active && !self.node.peers.is_empty();
        let successor = self.successor(now, router.name(), None);
        let Some(router) = self.routers.iter_mut().find(|router| router.id == id) else { return };
        if let Some(why) = successor.err().filter(|_| knows_others) {
            let what = "keeps the address although its advertisements do not leave";
            let why = format!("no other node can take it: {why}");
            self.node.emit_event(Severity::Warning, &router.subject, what, why);
        } else if router.unsent.gives_way(now) {
            router.stand(now, &mut self.node);
        }
    }

    /// Routers whose adverts did not leave take part again after a while.
    pub(super) fn take_part_again(&mut self, now: Time) {
        for which in 0..self.routers.len() {
            let Some(router) = self.routers.get_mut(which) else { return };
            if !router.unsent.is_over(now) {
                continue;
            }
            let what = "takes the address from no living node until it has held it again";
            let why = "its advertisements could not be sent; `cygnet switchover` moves it back, or a restart";
            self.node.emit_event(Severity::Info, &router.subject, what, why);
            // Else it would draw the hosts here again and again, as mute as before.
            let (name, group) = (router.name().to_owned(), router.settings().sync_group.clone());
            self.stand_back(group.as_deref(), &name);
            if let Some(router) = self.routers.get_mut(which) {
                router.stand(now, &mut self.node);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_in_a_row_give_way_for_a_second_and_one_that_leaves_begins_the_row_anew() {
        let mut unsent = Unsent::default();
        for _ in 0..2 {
            assert_eq!([1, 2].map(|_| unsent.failed("dropped")), [1, 2]);
            assert!(!unsent.gives_way(Time::ZERO));
            unsent.sent();
        }
        assert_eq!([1, 2, 3].map(|_| unsent.failed("dropped")), [1, 2, ROW_MAX]);
        // Until somebody else is there.
        assert_eq!((unsent.why(), unsent.poll_timeout()), (None, None));
        assert!(unsent.gives_way(Time::ZERO) && !unsent.gives_way(Time(1)), "once");
        assert_eq!((unsent.why(), unsent.poll_timeout()), (Some("dropped"), Some(Time::ZERO + PAUSE)));
        // Its last word does not leave either.
        assert!(unsent.failed("dropped") > ROW_MAX);
        assert!(!unsent.is_over(Time(1)) && unsent.is_over(Time::ZERO + PAUSE));
        assert_eq!((unsent.failed("dropped"), unsent.why()), (1, None));
    }
}

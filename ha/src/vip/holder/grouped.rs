//! A holder as a member of a sync group ([`crate::vip::sync_group`]): it needs consent to take over, claims nothing before
//! all have their addresses, and gives way with the others.

use cygnet_base::time::Time;

use super::{Action, Holder};
use crate::vip::Role;
use crate::vip::election::Reason;

impl Holder {
    /// Sets or clears the router's sync group.
    pub fn set_group(&mut self, now: Time, group: Option<String>) -> Vec<Action> {
        self.election.require_consent(group.is_some());
        self.settings.sync_group = group;
        self.bar(now, None)
    }

    /// Keeps this router out of the election because another member cannot take part; `None` lifts the bar.
    pub fn bar(&mut self, now: Time, why: Option<String>) -> Vec<Action> {
        if self.barred == why {
            return Vec::new();
        }
        self.barred = why;
        self.settle(now)
    }

    /// Why the sync group keeps this router out of the election.
    #[must_use]
    pub fn barred(&self) -> Option<&str> {
        self.barred.as_deref()
    }

    /// The reason for a takeover that waits for the group's consent.
    #[must_use]
    pub fn takeover_request(&self) -> Option<&Reason> {
        self.election.takeover_request()
    }

    /// Allows a requested takeover. The holder adds its addresses, and then waits for [`Holder::claim`].
    pub fn consent(&mut self, now: Time) -> Vec<Action> {
        let message = self.election.consent(now);
        self.holds_back = true;
        let actions = self.follow(now, message);
        self.holds_back = false;
        actions
    }

    /// Whether its addresses are there, and it waits for [`Holder::claim`].
    #[must_use]
    pub fn waits_to_claim(&self) -> bool {
        let waits =
            self.adding.as_ref().is_some_and(|pending| pending.holds_back && pending.waiting.is_empty());
        waits && self.role == Role::Active
    }

    /// Announces and advertises, once all members have their addresses.
    pub fn claim(&mut self, now: Time) -> Vec<Action> {
        let waits = self.waits_to_claim();
        self.adding.take_if(|_| waits).map(|pending| self.added_all(now, pending)).unwrap_or_default()
    }

    /// Gives way although no better router has advertised.
    pub fn step_down(&mut self, now: Time, why: &str) -> Vec<Action> {
        let message = self.election.step_down(now, why);
        self.follow(now, message)
    }

    /// Whether the last attempt to add an address failed.
    #[must_use]
    pub fn is_troubled(&self) -> bool {
        self.add_retry.is_some()
    }
}

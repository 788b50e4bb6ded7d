//! Extensions of the election for the nodes of one cluster ([`crate::vip::peers`]), and for sync groups
//! ([`crate::vip::sync_group`]).
//!
//! A Backup does not wait for its timer if the Active router is known to be dead, or requests a takeover. An Active
//! router that has made that request gives way to its successor alone, as if that were better. It does not repeat its
//! claim, and does not preempt later.
//!
//! A router of a group needs consent to become Active. It stays a Backup until it gets that, or a better router
//! advertises.

use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;

use super::{Action, Active, Backup, Election, Reason, State};
use crate::vip::role::Role;

/// The holders that the state of this node allows it to preempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Preemption {
    /// Those that the protocol and the settings allow.
    #[default]
    Allowed,
    /// Only one that has demoted itself. Any other keeps the address, because this node waits for a check.
    Deferred,
    /// None, because this node stops, and would give the address up at once.
    Never,
}

impl Election {
    /// Sets the time beyond the configured delay in which a worse holder may move the address before it is preempted.
    pub fn set_grace(&mut self, grace: Duration) {
        self.preempt_timer.grace = grace;
    }

    /// The preemption delay starts again once preemption is allowed.
    pub fn limit_preemption(&mut self, preemption: Preemption) {
        self.preempt_timer.preemption = preemption;
    }

    /// Whether this router is a standby whose preemption is limited.
    #[must_use]
    pub fn is_preemption_limited(&self) -> bool {
        self.preempt_timer.preemption != Preemption::Allowed && self.role() == Role::Standby
    }

    /// The router at `source` is gone for certain: its process has ended, and its addresses with it. A Backup that follows it takes
    /// over: `at_once`, or as after a resignation, when a better one does.
    pub fn holder_gone(&mut self, now: Time, source: IpAddr, at_once: bool, reason: Reason) -> Vec<Action> {
        let stalled = self.detect_stall(now);
        if !stalled.is_empty() {
            return stalled;
        }
        let State::Backup(backup) = &mut self.state else { return Vec::new() };
        let lower = backup.lower.map(|(source, _)| source);
        if ![backup.heard, lower, backup.resigned].contains(&Some(source)) {
            return Vec::new();
        }
        if at_once {
            return self.elected(now, reason);
        }
        *backup = Backup { resigned: Some(source), ..Backup::new(now, None) };
        Vec::new()
    }

    /// Whether a Backup leaves the address to the one that it was handed to, although it is better.
    #[must_use]
    pub fn stands_back(&self) -> bool {
        self.stands_back && self.role() == Role::Standby
    }

    /// Stops preempting, until this router becomes Active for another reason, is stopped, or is allowed to again.
    pub fn stand_back(&mut self) {
        self.stands_back = true;
    }

    /// Lets a Backup preempt again after a planned move.
    pub fn allow_preemption(&mut self) {
        self.stands_back = false;
    }

    /// Sets whether a Backup needs [`Election::consent`] to take over.
    pub fn require_consent(&mut self, needs_consent: bool) {
        self.needs_consent = needs_consent;
    }

    /// Why this Backup would take over, if it would.
    #[must_use]
    pub fn takeover_request(&self) -> Option<&Reason> {
        let State::Backup(backup) = &self.state else { return None };
        backup.request.as_ref().map(|request| &request.reason)
    }

    /// Allows a requested takeover.
    pub fn consent(&mut self, now: Time) -> Vec<Action> {
        let stalled = self.detect_stall(now);
        match self.takeover_request().cloned() {
            // A freeze cancels the request.
            Some(reason) => self.become_active(now, reason),
            None => stalled,
        }
    }

    /// Resigns although no better router has advertised, but stays in the election.
    pub fn step_down(&mut self, now: Time, why: &str) -> Vec<Action> {
        if self.role() != Role::Active {
            return Vec::new();
        }
        let resigns = self.resigns();
        self.state = State::Backup(Backup::new(now, None));
        let standby = Action::BecomeStandby(Reason::Together(why.to_owned()));
        std::iter::once(standby).chain(resigns).collect()
    }

    /// Takes over from the Active router at `from`, which has requested it.
    pub fn take(&mut self, now: Time, from: IpAddr) -> Vec<Action> {
        let stalled = self.detect_stall(now);
        // After a freeze the request may be stale.
        if !stalled.is_empty() || self.role() != Role::Standby {
            return stalled;
        }
        self.become_active(now, Reason::Requested(from))
    }

    /// Makes an Active router yield to the next advert from this address; with `None`, only to better routers.
    pub fn set_new_holder(&mut self, new_holder: Option<IpAddr>) {
        if let State::Active(active) = &mut self.state {
            active.new_holder = new_holder;
        }
    }

    /// Yields to the router of [`Election::set_new_holder`], which has taken over.
    pub fn yield_to_new_holder(&mut self, now: Time) -> Vec<Action> {
        let State::Active(Active { new_holder: Some(source), .. }) = self.state else { return Vec::new() };
        self.stands_back = true;
        self.state = State::Backup(Backup::new(now, Some(source)));
        vec![Action::BecomeStandby(Reason::MovedTo(source))]
    }
}

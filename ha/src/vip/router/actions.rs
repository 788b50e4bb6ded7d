//! The holder's actions that are still to be executed, and what they wait for.
//!
//! | action | waits for |
//! |---|---|
//! | any | the kernel's result for the address that was added or removed last |
//! | announce, remove | the rules of a move, for a limited time |
//!
//! So an address is announced only once it is added, and resigned from only once it is removed.

use std::collections::VecDeque;

use cygnet_base::time::Time;
use cygnet_netlink::wire::Message;

use crate::vip::holder::Action;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Waiting {
    #[default]
    No,
    ForKernel,
    /// Until then at the most.
    ForRules(Time),
}

#[derive(Default)]
pub(super) struct ActionQueue {
    actions: VecDeque<Action>,
    waiting: Waiting,
}

impl ActionQueue {
    /// Of the adverts that wait the last one counts, and one announcement is enough.
    pub(super) fn extend(&mut self, actions: Vec<Action>) {
        if actions.iter().any(is_advert) {
            self.actions.retain(|action| !is_advert(action));
        }
        let announces = self.actions.contains(&Action::Announce);
        self.actions.extend(actions.into_iter().filter(|action| !announces || *action != Action::Announce));
    }

    /// Drops the actions of an Active router, because this one is not Active any more.
    pub(super) fn cancel_takeover(&mut self) {
        if self.waits_to_announce() {
            self.waiting = Waiting::No;
        }
        self.actions.retain(|action| !matches!(action, Action::AddAddress(_) | Action::Announce));
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.waiting != Waiting::No
    }

    pub(super) fn pop(&mut self) -> Option<Action> {
        debug_assert!(!self.is_waiting(), "actions are executed in order");
        self.actions.pop_front()
    }

    pub(super) fn wait_for_kernel(&mut self) {
        self.waiting = Waiting::ForKernel;
    }

    pub(super) fn on_kernel_result(&mut self) {
        self.waiting = Waiting::No;
    }

    /// Puts an action back until the rules are there.
    pub(super) fn wait_for_rules(&mut self, action: Action, until: Time) {
        self.actions.push_front(action);
        self.waiting = Waiting::ForRules(until);
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        if let Waiting::ForRules(until) = self.waiting { Some(until) } else { None }
    }

    /// The action that has waited for the rules, once they are there or come too late.
    pub(super) fn end_wait_for_rules(&mut self, now: Time, are_rules_changing: bool) -> Option<Action> {
        if self.poll_timeout()? > now && are_rules_changing {
            return None;
        }
        self.waiting = Waiting::No;
        debug_assert!(!self.actions.is_empty(), "only an action waits for the rules");
        self.actions.pop_front()
    }

    fn waits_to_announce(&self) -> bool {
        matches!((self.waiting, self.actions.front()), (Waiting::ForRules(_), Some(Action::Announce)))
    }

    /// An advert behind an announcement that waits for the rules. It must be sent all the same: silence would cost the
    /// address.
    pub(super) fn take_delayed_advert(&mut self) -> Option<Message> {
        let position = self.actions.iter().position(is_advert).filter(|_| self.waits_to_announce())?;
        let Some(Action::SendAdvert(advert)) = self.actions.remove(position) else { return None };
        Some(advert)
    }
}

fn is_advert(action: &Action) -> bool {
    matches!(action, Action::SendAdvert(_))
}

//! Turns the rank of a virtual router into the priority that it advertises, and with CARP into its demotion.
//!
//! A peer may take the address at once when either falls, and would break its connections. So the priority stays during
//! a planned move, and a holder is demoted only after such a move has failed.

use cygnet_base::coverage;
use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_base::vip::{PRIORITY_OWNER, Protocol};

use crate::vip::holder::Action;
use crate::vip::ranking::{Cause, Damper, Ranking};
use crate::vip::shared::{Node, Vip};

/// The result of the ranking for one router, which is the same in its whole sync group.
#[derive(Clone, Default)]
pub(crate) struct Rank {
    pub(crate) ranking: Ranking,
    pub(crate) damper: Damper,
    /// The fault that has last counted against this node.
    pub(crate) why: String,
}

#[derive(Default)]
pub(super) struct Priority {
    rank: Rank,
    /// The node holds or held the address while it served less than another. A move is then no operator's choice,
    /// and the address may return.
    has_held_unfit: bool,
    /// The node yields, and holds the address because a move has failed.
    has_failed_to_yield: bool,
}

impl Priority {
    pub(super) fn rank(&self) -> &Rank {
        &self.rank
    }

    pub(super) fn set_rank(&mut self, rank: &Rank) {
        self.rank.clone_from(rank);
    }

    pub(super) fn on_move_failed(&mut self, now: Time) {
        self.has_failed_to_yield = self.rank.damper.yields(now, true);
    }

    /// The priority to advertise outside of a planned move.
    pub(super) fn of(&self, configured: u8) -> u8 {
        if configured == PRIORITY_OWNER { configured } else { self.rank.damper.priority(configured) }
    }

    /// Gives the holder its priority and its demotion. Returns the holder's actions; `None` if nothing has changed.
    pub(super) fn apply(&mut self, now: Time, vip: &mut Vip, node: &mut Node) -> Option<Vec<Action>> {
        let cause = self.rank.damper.cause();
        let is_moving = vip.is_active() && node.planned_moves.has_move(vip.name());
        if vip.is_active() {
            self.has_held_unfit = cause.is_some() || is_moving && self.has_held_unfit;
        } else if std::mem::take(&mut self.has_held_unfit) {
            vip.holder.allow_preemption();
        }
        if vip.only_watches() || vip.configured_priority == PRIORITY_OWNER {
            return None;
        }
        let yields = cause == Some(Cause::BetterPeer) && !self.rank.ranking.peers.is_empty();
        self.has_failed_to_yield &= yields && vip.is_active();
        let may_move = vip.is_active() && !self.has_failed_to_yield;
        coverage::mark_if("vip: a CARP holder yields without a demotion", || {
            yields && may_move && vip.settings().protocol == Protocol::Carp
        });
        // Hosts outside the cluster may have preemption off, and then replace only a demoted Master.
        let is_unable_alone = cause == Some(Cause::Isolation) && node.peers.is_empty();
        let mut actions = vip.holder.demote(now, yields && !may_move || is_unable_alone);

        let before = vip.settings().priority;
        let priority = if is_moving { before } else { self.of(vip.configured_priority) };
        if priority == before {
            return (!actions.is_empty()).then_some(actions);
        }
        let why = if cause.is_some() { &self.rank.why } else { "as configured" };
        vip.emit(node, Severity::Info, format!("this node has priority {priority} instead of {before}"), why);
        actions.extend(vip.holder.set_priority(now, priority));
        Some(actions)
    }
}

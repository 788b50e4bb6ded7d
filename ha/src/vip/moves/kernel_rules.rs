//! The rules that the kernel has for the moves of one virtual router, and the changes that it has not confirmed yet.

use std::collections::VecDeque;

use cygnet_base::time::Time;

use super::{MESSAGES_IN_FLIGHT, RULES_RETRY};
use crate::vip::shared::{MoveRules, NewConnections, Node, Order, RuleChange, RulesUpdate, Vip};

/// Maximum pending changes; further messages of the peer are dropped. The peer has at most half as many in flight.
const PENDING_MAX: usize = 2 * MESSAGES_IN_FLIGHT;

/// A change whose result is still to come.
pub(super) enum PendingChange {
    Update {
        wanted: MoveRules,
        /// The move whose old holder gets the forwarded packets.
        incoming: Option<u64>,
    },
    Flows {
        move_id: u64,
        /// The message to confirm.
        number: Option<u64>,
    },
    Activity {
        move_id: u64,
    },
    Resets {
        withhold: bool,
    },
}

#[derive(Default)]
pub(super) struct KernelRules {
    applied: MoveRules,
    /// The kernel may lack some of `applied`, because a change has failed or another process has made it.
    is_unsure: bool,
    /// The state for which the predecessor process has left its rules, until this one has written its own.
    inherited: Option<MoveRules>,
    /// When to retry a failed removal.
    retry_at: Option<Time>,
    /// In the order of their results.
    pending: VecDeque<PendingChange>,
}

impl KernelRules {
    pub(super) fn order(&mut self, pending: PendingChange, change: RuleChange, vip: &Vip, node: &mut Node) {
        self.pending.push_back(pending);
        node.order(Order::Rules { router: vip.id, change });
    }

    /// The change from the present rules to `wanted`, without its neighbours; `None` if the kernel has them.
    pub(super) fn update_to(&self, wanted: MoveRules) -> Option<RulesUpdate> {
        debug_assert!(!self.is_updating(), "the present rules are known only after the last update");
        (wanted != self.applied || self.is_unsure).then_some(RulesUpdate {
            before: self.applied,
            is_unsure: self.is_unsure,
            wanted,
            own: None,
            old_holder: None,
            new_holder: None,
            staying: Vec::new(),
        })
    }

    /// The change whose result has arrived.
    pub(super) fn pop_pending(&mut self) -> Option<PendingChange> {
        self.pending.pop_front()
    }

    /// Records the result of an update: whether the new rules were added, and the old ones removed.
    pub(super) fn on_updated(&mut self, now: Time, wanted: MoveRules, is_added: bool, is_removed: bool) {
        self.is_unsure = !is_added;
        self.retry_at = (!is_removed).then(|| now + RULES_RETRY);
        if is_added && is_removed {
            self.applied = wanted;
            return;
        }
        // Any of the rules may exist; removing a missing one is no error.
        self.applied.loopback |= wanted.loopback;
        self.applied.forward |= wanted.forward;
        self.applied.forward_new_udp |= wanted.forward_new_udp;
        self.applied.redirect_local_clients |= wanted.redirect_local_clients;
        if wanted.new_connections != NewConnections::Served {
            self.applied.new_connections = wanted.new_connections;
        }
    }

    /// Whether the last update has failed, as a whole or in part.
    pub(super) fn has_failed(&self) -> bool {
        self.retry_at.is_some() || self.is_unsure
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.retry_at
    }

    pub(super) fn end_retry_delay(&mut self, now: Time) {
        self.retry_at.take_if(|retry_at| *retry_at <= now);
    }

    /// Makes the next update begin to forward anew, with an empty set of flows.
    pub(super) fn restart_forwarding(&mut self) {
        self.applied.forward = false;
    }

    /// Whether the kernel forwards listed flows to an old holder.
    pub(super) fn forwards(&self) -> bool {
        self.applied.forward
    }

    pub(super) fn is_empty(&self) -> bool {
        self.applied == MoveRules::default()
    }

    /// Whether the addresses may be on the loopback.
    pub(super) fn has_loopback(&self) -> bool {
        self.applied.loopback
            || self
                .pending
                .iter()
                .any(|it| matches!(it, PendingChange::Update { wanted, .. } if wanted.loopback))
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.pending.len() >= PENDING_MAX
    }

    pub(super) fn is_updating(&self) -> bool {
        self.pending.iter().any(|it| matches!(it, PendingChange::Update { .. }))
    }

    pub(super) fn is_changing_resets(&self) -> bool {
        self.pending.iter().any(|it| matches!(it, PendingChange::Resets { .. }))
    }

    pub(super) fn is_querying_activity(&self) -> bool {
        self.pending.iter().any(|it| matches!(it, PendingChange::Activity { .. }))
    }

    /// Adopts the rules that the predecessor process has left for the state `wanted`.
    pub(super) fn inherit(&mut self, wanted: MoveRules, has_loopback: bool) {
        // That process may have ended between two changes, so any rule may exist.
        self.applied = MoveRules { loopback: has_loopback, ..MoveRules::ALL };
        self.is_unsure = true;
        self.inherited = Some(wanted);
    }

    pub(super) fn inherited(&self) -> Option<MoveRules> {
        self.inherited
    }

    pub(super) fn forget_inherited(&mut self) {
        self.inherited = None;
    }
}

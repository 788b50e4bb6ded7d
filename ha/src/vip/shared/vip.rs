//! The state that all parts of one virtual router share.

use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_base::vip::{Mode, VipSettings};

use super::input::{InterfaceState, RouterId};
use super::node::Node;
use super::terms::Terms;
use crate::vip::assignment::{Assignment, Delivery};
use crate::vip::election::Reason;
use crate::vip::holder::Holder;
use crate::vip::peers::{STATUS_INTERVAL, STATUS_MAX_AGE};
use crate::vip::role::Role;
use crate::vip::takeover::Blocker;

/// Whether the address is spread or routed, or was until recently. Its connections then stay where they are, whichever
/// node holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SpreadState {
    NotSpread,
    /// This node has no rules for the address at the moment.
    WithoutRules,
    /// This node has the rules, and the address on its loopback or its routed link.
    Local,
}

/// The state that the parts of one virtual router share.
pub(crate) struct Vip {
    pub(crate) id: RouterId,
    pub(crate) holder: Holder,
    pub(crate) terms: Terms,
    pub(crate) interface: InterfaceState,
    /// The holder's settings have the current priority, which the ranking may have lowered.
    pub(crate) configured_priority: u8,
    /// Set if a hook assigns the address.
    pub(crate) assignment: Option<Assignment>,
    pub(crate) spread: SpreadState,
    /// The router is not configured any more, and is kept until its addresses are gone.
    pub(crate) is_leaving: bool,
}

impl Vip {
    pub(crate) fn new(id: RouterId, holder: Holder) -> Self {
        Self {
            id,
            configured_priority: holder.settings().priority,
            holder,
            terms: Terms::default(),
            interface: InterfaceState::default(),
            assignment: None,
            spread: SpreadState::NotSpread,
            is_leaving: false,
        }
    }

    pub(crate) fn settings(&self) -> &VipSettings {
        self.holder.settings()
    }

    pub(crate) fn name(&self) -> &str {
        &self.settings().name
    }

    pub(crate) fn role(&self) -> Role {
        self.holder.role()
    }

    /// Whether the address is here, whichever program has added it.
    pub(crate) fn is_active(&self) -> bool {
        self.role() == Role::Active
    }

    /// Whether another daemon moves the address.
    pub(crate) fn only_watches(&self) -> bool {
        self.settings().mode == Mode::Watch
    }

    /// Whether the address is here because this program has won its election.
    pub(crate) fn holds(&self) -> bool {
        self.is_active() && !self.only_watches()
    }

    /// Whether this node is Active, and the interval in which the previous holder sends its final advert is over.
    pub(crate) fn is_settled_holder(&self, now: Time) -> bool {
        self.is_active() && now.since(self.holder.since()) > self.settings().interval
    }

    /// A peer whose last status is older than this would have lost the address by a failover: a standby waits for less than
    /// four intervals. Until then its silence proves nothing.
    pub(crate) fn silence_max(&self) -> Duration {
        (self.settings().interval * 4 + STATUS_INTERVAL).max(STATUS_MAX_AGE)
    }

    /// Whether the router sees no holder, and only its sync group keeps it from taking over.
    pub(crate) fn is_held_back(&self) -> bool {
        matches!(self.holder.takeover_request(), Some(Reason::Silence { .. }))
    }

    pub(crate) fn is_spread(&self) -> bool {
        self.spread != SpreadState::NotSpread
    }

    /// The reason why this node would be a worse holder. A failing hook never counts against the holder.
    pub(crate) fn blocker(&self) -> Option<Blocker> {
        let assignment = self.assignment.as_ref().filter(|_| !self.is_active());
        self.holder.blocker().or_else(|| assignment?.blocker.clone())
    }

    /// Whether a hook may have the network deliver the clients here, whichever node holds the address.
    pub(crate) fn may_be_assigned_here(&self) -> bool {
        self.assignment.as_ref().is_some_and(|it| it.delivery != Delivery::Elsewhere)
    }

    /// Records an event about this address.
    pub(crate) fn emit(
        &self,
        node: &mut Node,
        severity: Severity,
        what: impl Into<String>,
        why: impl Into<String>,
    ) {
        self.emit_kind(node, severity, "", what, why);
    }

    /// Records an event with a stable name.
    pub(crate) fn emit_kind(
        &self,
        node: &mut Node,
        severity: Severity,
        kind: &'static str,
        what: impl Into<String>,
        why: impl Into<String>,
    ) {
        node.emit_event(severity, format!("vip {}", self.name()), kind, what, why);
    }
}

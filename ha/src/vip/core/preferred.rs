//! Handles the return of a node with higher priority. The holder hands the address over before it is preempted, so
//! that connections survive, and the returning node waits for that.

use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_base::vip::{Mode, PRIORITY_OWNER};

use super::handover::{MoveRequest, TAKEOVER_TIMEOUT};
use super::{Router, VipCore};
use crate::vip::Role;
use crate::vip::moves::PREPARE_MAX;
use crate::vip::ranking::MOVE_EVENT;

/// The nodes of a cluster meet again within this time when one has started, or the network is back: a connection that failed is
/// tried again after a second at the most.
const RECONNECT_TIME: Duration = Duration::from_secs(2);

/// The time beyond `preempt_delay` that a preferred node waits if the holder may be a peer. Waiting costs nothing
/// while the holder serves, and preempting would break its connections.
pub(super) const GRACE: Duration =
    RECONNECT_TIME.saturating_add(PREPARE_MAX).saturating_add(TAKEOVER_TIMEOUT);

/// An address that the preferred node did not take is not handed to it again before this time; by its own timer it takes it
/// earlier.
const AGAIN: Duration = Duration::from_secs(5);

/// The least time that a preferred node stands by before it is handed an address. A released version reports
/// the services that it cannot serve a moment after it has joined the election.
const STANDBY_MIN: Duration = Duration::from_millis(300);

/// The peer that would preempt this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Preferred {
    /// The peer's ID, and since when it stands by.
    node: Option<(u64, Time)>,
    /// When the address was to be moved there last.
    tried: Option<Time>,
}

impl Preferred {
    /// Whether the address is to move to `node`, which stands by and will take it after `delay`.
    fn is_due(&mut self, now: Time, node: Option<u64>, delay: Duration) -> Option<u64> {
        let before = self.node.map(|(node, _)| node);
        if before != node {
            self.node = node.map(|node| (node, now));
        }
        let (node, since) = self.node?;
        let waited = now.since(since) >= delay.max(STANDBY_MIN);
        let again = self.tried.is_none_or(|tried| now.since(tried) >= AGAIN);
        (waited && again).then(|| {
            self.tried = Some(now);
            node
        })
    }
}

impl VipCore {
    /// Hands each address over to the node that will preempt it.
    pub(super) fn give_way(&mut self, now: Time) {
        if self.node.ending.is_some()
            || !self.node.handovers.is_empty()
            || !self.node.readiness.allows_preemption()
        {
            return;
        }
        let better: Vec<Option<u64>> =
            self.routers.iter().map(|router| self.preferred(now, router)).collect();
        let due = self.routers.iter_mut().zip(better).find_map(|(router, better)| {
            let mut delay = router.settings().preempt_delay;
            // A node that has just started is still opening its tunnel.
            if better.is_some_and(|peer| self.node.why_no_path(router.name(), peer).is_some()) {
                delay = delay.max(RECONNECT_TIME);
            }
            Some((router.preferred.is_due(now, better, delay)?, router))
        });
        let Some((node, router)) = due else { return };
        let to = self.node.peers.name(node);
        let why = "it is preferred (its priority is higher), stands by, and would take it";
        self.node.emit_event_of_kind(
            Severity::Info,
            &router.subject,
            MOVE_EVENT,
            format!("the address moves to {to}"),
            why,
        );
        let vips = vec![router.name().to_owned()];
        self.hand_over(now, &MoveRequest { vips, to: Some(to), dry_run: false }, None);
    }

    /// The node that would take this one from here, so that its connections go on.
    fn preferred(&self, now: Time, router: &Router) -> Option<u64> {
        let settings = router.settings();
        let holds = router.holder.role() == Role::Active && settings.mode == Mode::Hold && !router.leaving;
        let gives = holds && settings.preempt && settings.priority != PRIORITY_OWNER && self.leads(router);
        if !gives {
            return None;
        }
        let better = router
            .rank
            .ranking
            .preferred()
            .find(|id| self.node.peers.would_preempt(now, *id, &settings.name));
        // Where connections would break anyway, the protocol does as well.
        better.filter(|node| self.node.cannot_keep(*node).is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn s(seconds: u64) -> Time {
        Time(seconds * 1_000_000_000)
    }

    #[test]
    fn the_address_moves_when_the_preferred_node_has_stood_by_for_the_delay_and_not_again_at_once() {
        let delay = Duration::from_secs(10);
        let mut preferred = Preferred::default();
        assert_eq!(preferred.is_due(s(1), None, delay), None);
        assert_eq!(preferred.is_due(s(2), Some(7), delay), None);
        // The peer was away, so its delay starts again.
        assert_eq!(preferred.is_due(s(11), None, delay), None);
        assert_eq!(preferred.is_due(s(12), Some(7), delay), None);
        assert_eq!(preferred.is_due(s(22), Some(7), delay), Some(7));
        assert_eq!(preferred.is_due(s(26), Some(7), delay), None);
        assert_eq!(preferred.is_due(s(27), Some(7), delay), Some(7));
    }

    #[test]
    fn a_node_that_has_just_joined_gets_time_to_report_what_it_cannot_serve() {
        let mut preferred = Preferred::default();
        assert_eq!(preferred.is_due(s(1), Some(7), Duration::ZERO), None);
        assert_eq!(preferred.is_due(s(1) + STANDBY_MIN, Some(7), Duration::ZERO), Some(7));
    }
}

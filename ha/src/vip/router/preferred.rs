//! The return of a node with a higher priority. The holder moves the address there before it is preempted, so that
//! connections survive, and the returning node waits for that.

use std::time::Duration;

use cygnet_base::time::Time;

use crate::vip::moves::PREPARE_MAX;
use crate::vip::shared::{Node, TAKEOVER_TIME};

/// The nodes of a cluster meet again within this time when one has started, or the network is back: a connection that failed is
/// tried again after a second at the most.
pub(super) const RECONNECT_TIME: Duration = Duration::from_secs(2);

/// The time beyond `preempt_delay` that a preferred node waits if the holder may be a peer. Waiting costs nothing
/// while the holder serves, and preempting would break its connections.
pub(crate) fn preemption_grace(node: &Node) -> Duration {
    RECONNECT_TIME + PREPARE_MAX + TAKEOVER_TIME + 2 * node.extra_time
}

/// An address that the preferred node did not take is not moved there again before this time. That node preempts
/// earlier by its own timer.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The least time that a preferred node stands by before an address moves to it. It may report
/// the services that it cannot serve only a moment after it has joined the election.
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
    /// Whether such a peer stands by.
    pub(super) fn exists(&self) -> bool {
        self.node.is_some()
    }

    /// Whether the address is to move to `node`, which stands by and will take it after `delay`.
    pub(super) fn is_due(&mut self, now: Time, node: Option<u64>, delay: Duration) -> Option<u64> {
        let before = self.node.map(|(node, _)| node);
        if before != node {
            self.node = node.map(|node| (node, now));
        }
        let (node, since) = self.node?;
        let waited = now.since(since) >= delay.max(STANDBY_MIN);
        let may_retry = self.tried.is_none_or(|tried| now.since(tried) >= RETRY_DELAY);
        (waited && may_retry).then(|| {
            self.tried = Some(now);
            node
        })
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

//! Decides when the holder announces its address again, because the neighbours may have learnt the MAC of a peer.
//!
//! If a peer has held the address in a split, and has lost its link before the split ended, no advert of it shows that.

use std::time::Duration;

use cygnet_base::time::Time;

use crate::vip::shared::{Node, Vip};

/// The times after a peer's last status at which the holder announces the address. The peer may have taken it in a
/// split and then died, which leaves the neighbours with a dead MAC address. The pauses grow, because in a lasting split
/// each announcement moves clients between the two holders.
const AFTER_SILENCE: [Duration; 4] =
    [Duration::from_secs(4), Duration::from_secs(8), Duration::from_secs(16), Duration::from_secs(32)];

/// How long an announcement is delayed at the end of a split, if the node needs that. It covers an update of nftables.
pub(super) const RECLAIM_DELAY: Duration = Duration::from_millis(300);

#[derive(Default)]
pub(super) struct Reclaim {
    /// An announcement is needed. It waits for the end of a planned move, which may fail.
    is_needed: bool,
    /// The end of the current [`RECLAIM_DELAY`].
    delayed_until: Option<Time>,
    /// See [`crate::vip::view::VipView::split_ends`].
    split_ends: u32,
    /// See [`crate::vip::view::PeerTerms::ended`].
    peer_terms_ended: u32,
}

impl Reclaim {
    pub(super) fn request(&mut self) {
        self.is_needed = true;
    }

    /// Records that a peer has held the address, or may have.
    pub(super) fn on_peer_term_ended(&mut self) {
        self.request();
        self.peer_terms_ended = self.peer_terms_ended.wrapping_add(1);
    }

    /// Handles a sign of a node that was out of contact. A holder begins the [`RECLAIM_DELAY`]. Every other node counts
    /// the sign too, because with `spread` it gets clients without holding the address.
    pub(super) fn on_split_end(&mut self, now: Time, vip: &Vip, node: &mut Node) {
        if !node.readiness.delays_reclaim {
            return;
        }
        if vip.is_settled_holder(now) {
            self.delayed_until.get_or_insert(now + RECLAIM_DELAY);
        }
        self.split_ends = self.split_ends.wrapping_add(1);
        node.mark_changed();
    }

    /// Whether to announce the address now. `previous`: the time of the last call.
    pub(super) fn is_due(&mut self, previous: Time, now: Time, vip: &Vip, node: &Node) -> bool {
        let has_come = |last_status: Time| {
            AFTER_SILENCE.iter().any(|after| previous < last_status + *after && last_status + *after <= now)
        };
        // A process that has taken over during a split has never heard the peer.
        let start = node.knows_peers_since.filter(|_| node.peers.has_unheard());
        self.is_needed |= node.peers.last_heard(vip.name()).chain(start).any(has_come);
        node.may_announce() && std::mem::take(&mut self.is_needed)
    }

    pub(super) fn is_needed(&self) -> bool {
        self.is_needed
    }

    pub(super) fn delays_announcement(&self) -> bool {
        self.delayed_until.is_some()
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.delayed_until
    }

    /// Whether the [`RECLAIM_DELAY`] has just ended.
    pub(super) fn end_delay(&mut self, now: Time) -> bool {
        self.delayed_until.take_if(|due| *due <= now).is_some()
    }

    pub(super) fn split_ends(&self) -> u32 {
        self.split_ends
    }

    pub(super) fn peer_terms_ended(&self) -> u32 {
        self.peer_terms_ended
    }
}

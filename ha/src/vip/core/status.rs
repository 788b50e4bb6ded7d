//! Sends this node's status to its peers, on every change and periodically.

use cygnet_base::time::Time;

use super::spread::Spreads;
use crate::compat;
use crate::spread::REPORT_INTERVAL;
use crate::vip::peers::message::{Keeps, MACS_MAX, PeerMessage, PeerStatus};
use crate::vip::peers::{STATUS_INTERVAL, STATUS_RETRY};
use crate::vip::ranking::LOST_MAX;
use crate::vip::ranking::fitness::Check;
use crate::vip::role::Role;
use crate::vip::router::{Routers, VirtualRouter, worst_blocker};
use crate::vip::shared::Node;
use crate::vip::takeover::Shortfall;

pub(super) struct StatusSender {
    may_have_peers: bool,
    /// Identifies this process, and its guard's death notice.
    notice_hash: Vec<u8>,
    last: PeerStatus,
    /// When to send the status, even without a change.
    due: Time,
}

impl StatusSender {
    pub(super) fn new(may_have_peers: bool) -> Self {
        Self { may_have_peers, notice_hash: Vec::new(), last: PeerStatus::default(), due: Time::ZERO }
    }

    pub(super) fn may_have_peers(&self) -> bool {
        self.may_have_peers
    }

    pub(super) fn set_notice_hash(&mut self, notice_hash: Vec<u8>) {
        self.notice_hash = notice_hash;
    }

    /// Has the next call of [`StatusSender::send`] send the status.
    pub(super) fn make_due(&mut self, now: Time) {
        self.due = now;
    }

    pub(super) fn on_not_sent(&mut self, now: Time) {
        self.due = self.due.min(now + STATUS_RETRY);
    }

    /// Whether the last status had the present reports of the spread addresses.
    pub(super) fn has_sent_reports_of(&self, spreads: &Spreads) -> bool {
        self.last.spread == spreads.reports()
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.may_have_peers.then_some(self.due)
    }

    /// Sends the status if it has changed, or is due.
    pub(super) fn send(&mut self, now: Time, routers: &Routers, spreads: &mut Spreads, node: &mut Node) {
        if !self.may_have_peers || (!node.is_changed() && self.due > now) {
            return;
        }
        let status = PeerStatus {
            notice_hash: self.notice_hash.clone(),
            ready: node.why_unready().is_none(),
            reason: node.why_unready().unwrap_or(&node.readiness.reason).to_owned(),
            vips: routers.staying().map(|router| router.status(node)).collect(),
            lost: node.fitness.all.lost().take(LOST_MAX).cloned().collect(),
            keeps: Some(Keeps { why_not: node.why_not_kept.clone(), udp_flows: compat::KEEPS_UDP_FLOWS }),
            moves: routers.iter().flat_map(|router| router.connections().move_ids()).collect(),
            is_upgrading: node.upgrade.is_under_way(),
            // The driver fills in these two when it sends the message.
            utc_ms: 0,
            heartbeat_key: Vec::new(),
            spread: spreads.reports(),
            shortfall: node_shortfall(routers, node) as u32,
            macs: node.own_macs.iter().take(MACS_MAX).flat_map(|mac| mac.0).collect(),
        };
        if status != self.last || self.due <= now {
            let mut numbered = status.clone();
            spreads.send(now, &mut numbered.spread, node);
            node.send_message(None, PeerMessage::status(numbered));
            self.last = status;
            self.due =
                if spreads.is_empty() { now.beat_within(STATUS_INTERVAL) } else { now + REPORT_INTERVAL };
        }
    }
}

/// The worst shortfall of all routers. A peer leaves no connections on a node that lacks addresses.
fn node_shortfall(routers: &Routers, node: &Node) -> Shortfall {
    let is_down = |router: &VirtualRouter| !router.vip().only_watches() && router.vip().role() == Role::Down;
    if !node.fitness.passes(Check::Configuration) || routers.staying().any(is_down) {
        return Shortfall::Addresses;
    }
    worst_blocker(routers.staying()).map_or(Shortfall::Nothing, |(_, blocker)| blocker.shortfall())
}

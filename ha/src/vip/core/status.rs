//! Sends this node's status to its peers, on every change and periodically.

use cygnet_base::time::Time;
use cygnet_base::vip::Mode;

use super::ranker::worst_blocker;
use super::spread::Spreads;
use super::transfer::upgrade::Upgrade;
use super::{Node, Router};
use crate::spread::REPORT_INTERVAL;
use crate::vip::peers::STATUS_INTERVAL;
use crate::vip::peers::message::{Keeps, LOST_MAX, MACS_MAX, PeerMessage, PeerStatus};
use crate::vip::ranking::LostServices;
use crate::vip::{Role, Shortfall};

#[derive(Default)]
pub(super) struct StatusSender {
    /// Whether there may be peers.
    pub(super) is_enabled: bool,
    pub(super) last: PeerStatus,
    /// When to send the status, even without a change.
    pub(super) due: Time,
}

impl StatusSender {
    pub(super) fn send(
        &mut self,
        now: Time,
        routers: &[Router],
        lost: &LostServices,
        spreads: &mut Spreads,
        node: &mut Node,
    ) {
        if !self.is_enabled || (!node.changed && self.due > now) {
            return;
        }
        let status = PeerStatus {
            notice_hash: node.notice_hash.clone(),
            ready: node.why_unready().is_none(),
            reason: node.why_unready().unwrap_or(&node.readiness.reason).to_owned(),
            vips: routers.iter().filter(|router| !router.leaving).map(|router| router.status(node)).collect(),
            lost: lost.all.iter().take(LOST_MAX).cloned().collect(),
            keeps: Some(Keeps { why_not: node.why_not_kept.clone() }),
            moves: routers.iter().flat_map(|router| router.transfers.ids()).collect(),
            is_upgrading: node.upgrade == Upgrade::UnderWay,
            // The driver fills in these two when it sends the message.
            utc_ms: 0,
            heartbeat_key: Vec::new(),
            spread: spreads.reports(),
            shortfall: Some(node_shortfall(routers, node) as u32),
            macs: node.own_macs.iter().take(MACS_MAX).flat_map(|mac| mac.0).collect(),
        };
        if status != self.last || self.due <= now {
            let mut numbered = status.clone();
            spreads.send(now, &mut numbered.spread, node);
            node.send_message(None, PeerMessage::status(numbered));
            self.last = status;
            self.due = now + if spreads.is_empty() { STATUS_INTERVAL } else { REPORT_INTERVAL };
        }
    }
}

/// Released versions compare this value by itself. It is the worst one if they must not yield to this node.
fn node_shortfall(routers: &[Router], node: &Node) -> Shortfall {
    let is_down =
        |it: &Router| !it.leaving && it.settings().mode == Mode::Hold && it.holder.role() == Role::Down;
    if node.readiness.backlogs.is_last_resort || routers.iter().any(is_down) {
        return Shortfall::Addresses;
    }
    worst_blocker(routers.iter()).map_or(Shortfall::Nothing, |(_, blocker)| blocker.shortfall())
}

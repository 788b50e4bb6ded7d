//! Handles the peers' election messages and death notices.

use std::net::IpAddr;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_netlink::guard::NoticeHash;

use super::{Node, VipCore, ranker};
use crate::spread::TUNNEL_PORT;
use crate::vip::Role;
use crate::vip::election::Reason;
use crate::vip::peers::STATUS_RETRY;
use crate::vip::peers::message::PeerMessage;

impl Node {
    /// Whether the network drops the clients' packets between this node and a peer, in either direction.
    pub(super) fn is_filtered(&self, vip: &str, peer: u64) -> bool {
        let reported = self.peers.status(peer).and_then(|status| status.router(vip));
        self.readiness.filtered.contains(vip) || reported.is_some_and(|router| router.is_filtered)
    }

    /// Why the clients' packets cannot pass between this node and a peer; `None`: they can.
    pub(super) fn why_no_path(&self, vip: &str, peer: u64) -> Option<String> {
        (self.is_filtered(vip, peer) && !self.tunnel_peers.contains(&peer)).then(|| {
            format!(
                "the network filters source addresses, and the tunnel to {} does not work (UDP port {TUNNEL_PORT} between the nodes)",
                self.peers.name(peer)
            )
        })
    }

    /// Why connections cannot go on if an address moves to that node; `None`: they can.
    pub(super) fn cannot_keep(&self, to: u64) -> Option<String> {
        match self.why_not_kept.is_empty() {
            true => self.peers.keeps(to).err(),
            false => Some(self.why_not_kept.clone()),
        }
    }
}

impl VipCore {
    /// Handles a death notice.
    pub(super) fn on_death_notice(&mut self, now: Time, notice_hash: &NoticeHash) {
        let Some((id, holder_gone)) = self.node.peers.on_death_notice(now, notice_hash) else { return };
        self.spreads.on_death(id);
        let what = format!("{} has died", self.node.peers.name(id));
        let why = "its guard reports that its process has ended, and that its addresses are gone";
        self.node.emit_event(Severity::Warning, "vip", what, why);
        for one in holder_gone {
            self.holder_gone(now, &one.vip, one.source, one.rival, Reason::Died(one.source));
        }
    }

    /// Handles proof that a peer has released an address.
    fn holder_gone(
        &mut self,
        now: Time,
        vip: &str,
        source: IpAddr,
        rival: Option<(u8, IpAddr)>,
        reason: Reason,
    ) {
        let Some((router, node)) = self.named_mut(vip) else { return };
        let own = router.holder.source().map(|own| (router.settings().priority, own));
        let at_once = rival.is_none_or(|rival| own > Some(rival));
        let actions = router.holder.holder_gone(now, source, at_once, reason);
        router.act(now, actions, node);
    }

    /// Handles a peer's message.
    pub(super) fn on_message(&mut self, now: Time, from: u64, message: PeerMessage) {
        if let Some(status) = message.status {
            for router in &mut self.routers {
                router.compare_transfers(now, from, &status, &mut self.node);
                if self.node.peers.may_have_held(now, from, router.name(), &status) {
                    router.on_peer_term_ended();
                    if !self.node.peers.is_fresh(now, from) {
                        router.on_split_end(now, &mut self.node);
                    }
                }
            }
            self.spreads.receive(now, from, &status.spread);
            if self.node.peers.receive(now, from, status) {
                // The peer hands nothing over until it has our status.
                self.status.due = now;
            }
        }
        if let Some((vip, source)) = message.released.and_then(|it| Some((it.vip, it.source.parse().ok()?))) {
            let rival = self.node.peers.rival(now, &vip, from);
            self.holder_gone(now, &vip, source, rival, Reason::Released(source));
        }
        if let Some((vip, source)) = message.take.and_then(|take| Some((take.vip, take.source.parse().ok()?)))
            && let Err(why) = self.take(now, &vip, source)
        {
            self.node.send_message(Some(from), PeerMessage::refused(&vip, &why));
        }
        if let Some(transfer) = &message.move_message
            && let Some((router, node)) = self.named_mut(&transfer.vip)
        {
            router.on_transfer_message(now, from, transfer, node);
        }
        if let Some((router, _)) = message.stand_back.and_then(|vip| self.named_mut(&vip))
            && router.holder.role() == Role::Standby
        {
            router.holder.stand_back();
            // The new holder would hand the address on to this node before the next regular status.
            self.node.changed = true;
        }
        if let Some(refused) = message.refused {
            self.node.handovers.refused(from, &refused.vip, &refused.why);
        }
    }

    fn take(&mut self, now: Time, vip: &str, source: IpAddr) -> Result<(), String> {
        if self.node.ending.is_some() {
            return Err("it is being stopped".to_owned());
        }
        if !self.node.readiness.not_yet.is_empty() {
            return Err(self.node.readiness.not_yet.clone());
        }
        let (router, node) = self.named_mut(vip).ok_or("there is no such address here")?;
        let actions = router.holder.take(now, source)?;
        router.act(now, actions, node);
        Ok(())
    }

    /// Handles a message that could not be queued. A move detects the loss by its sequence numbers, or by the
    /// status messages.
    pub(super) fn on_message_not_sent(&mut self, now: Time, to: Option<u64>, message: &PeerMessage) {
        if message.status.is_some() {
            self.status.due = self.status.due.min(now + STATUS_RETRY);
        }
        if let Some((to, take)) = to.zip(message.take.as_ref()) {
            let why = format!("{} cannot be reached", self.node.peers.name(to));
            self.node.handovers.refused(to, &take.vip, &why);
        }
    }

    /// Sends our status, and checks the progress of moves.
    pub(super) fn poll_peers(&mut self, now: Time) {
        if self.node.succeeds.is_some() {
            // The predecessor process still represents the node.
            return;
        }
        self.follow_handovers(now);
        for hand_over in self.ranker.update(now, &mut self.routers, &mut self.node) {
            self.hand_over(now, &hand_over, None);
        }
        self.routers.iter_mut().for_each(|router| ranker::advertise_rank(now, router, &mut self.node));
        self.give_way(now);
        self.poll_spreads(now);
        self.send_status(now);
    }

    pub(super) fn send_status(&mut self, now: Time) {
        self.status.send(now, &self.routers, &self.ranker.lost, &mut self.spreads, &mut self.node);
    }

    /// Whether moves need the tunnel, or one still uses it. Its peers are an [`super::Input::Tunnel`].
    pub fn needs_tunnel(&self) -> bool {
        !self.node.readiness.filtered.is_empty()
            || self.node.peers.has_filtered()
            || self.routers.iter().any(|router| router.transfers.uses_tunnel())
    }
}

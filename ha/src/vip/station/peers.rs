//! Handles the peers' election messages and death notices, and ranks this node against them.

use std::net::IpAddr;

use cygnet_netlink::guard::Seal;

use super::handover::HandOver;
use super::{Node, Station};
use crate::coverage;
use crate::events::Severity;
use crate::spread::REPORT_INTERVAL;
use crate::time::Time;
use crate::vip::fitness::{Change, Handicap, LOST_MAX};
use crate::vip::peers::message::{Keeps, MACS_MAX, PeerMessage, PeerStatus};
use crate::vip::peers::{STATUS_INTERVAL, STATUS_RETRY};
use crate::vip::speaker::Reason;
use crate::vip::speaker::vrrp::PRIORITY_OWNER;
use crate::vip::{Mode, Protocol, Role};

impl Node {
    /// Why connections cannot go on if an address moves to that node; `None`: they can.
    pub(super) fn cannot_keep(&self, to: u64) -> Option<String> {
        match self.why_not_kept.is_empty() {
            true => self.peers.keeps(to).err(),
            false => Some(self.why_not_kept.clone()),
        }
    }
}

impl Station {
    /// Handles a death notice.
    pub(super) fn on_death_notice(&mut self, now: Time, seal: &Seal) {
        let Some((id, holder_gone)) = self.node.peers.on_death_notice(now, seal) else { return };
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
                self.next_status = now;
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
        if let Some(transfer) = &message.transfer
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

    /// Handles a message that could not be queued. A transfer detects the loss by its sequence numbers, or by the
    /// status messages.
    pub(super) fn on_message_not_sent(&mut self, now: Time, to: Option<u64>, message: &PeerMessage) {
        if message.status.is_some() {
            self.next_status = self.next_status.min(now + STATUS_RETRY);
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
        self.compare(now);
        self.give_way(now);
        self.poll_spreads(now);
        self.send_status(now);
    }

    /// Checks whether a peer would serve better, and yields to it.
    fn compare(&mut self, now: Time) {
        let (holds, lowest) = (self.holds_any(), self.lowest_priority());
        let advertises = self.routers.iter().any(|router| router.settings().mode == Mode::Hold);
        let mut sight = self.node.peers.sight(now, lowest, self.node.cut_off);
        self.compare_shortfalls(&mut sight.rivals);
        let node = &mut self.node;
        if let Some(Handicap { why, fitter }) = &node.readiness.handicap {
            let fitter = sight.rivals.iter_mut().filter(|rival| fitter.contains(&rival.node));
            fitter.for_each(|rival| rival.why_fitter = Some(why.clone()));
        }
        let busy = !node.handovers.is_empty();
        let looked = node.ranking.update(now, &node.fitness, holds, busy, &sight);
        match looked.change {
            Some(Change::Yields(yields)) => {
                let to = node.peers.name(yields.to);
                let what = match node.readiness.handicap.as_ref().is_some_and(|it| it.why == yields.why) {
                    true => format!("this node is not fit, and yields to {to}"),
                    false => format!("this node yields to {to}, which can serve more"),
                };
                node.emit_event(Severity::Warning, "vip", what, yields.why);
            }
            Some(Change::Recovers(why)) => {
                let why = if node.readiness.handicap.is_some() { "no other node is fitter" } else { &why };
                node.emit_event(Severity::Info, "vip", "this node can hold virtual addresses again", why);
            }
            None => {}
        }
        match looked.told.filter(|_| advertises) {
            Some((true, why)) => {
                let what = "this node advertises that it cannot serve, so that a node that can takes over";
                node.emit_event(Severity::Warning, "vip", what, why);
            }
            Some((false, why)) => {
                node.emit_event(
                    Severity::Info,
                    "vip",
                    "this node no longer advertises that it cannot serve",
                    why,
                );
            }
            None => {}
        }
        if let Some(better) = looked.hand_over {
            let to = Some(node.peers.name(better));
            self.hand_over(now, &HandOver { to, ..HandOver::default() }, None);
        }
        self.rank(now, !sight.rivals.is_empty());
    }

    /// Updates the advertised priority, and with CARP the demotion. A peer might then take the address at once, and
    /// break its connections, so the priority stays during a hand-over, and a holder is demoted only after one has failed.
    /// `hears`: a ready peer's status is recent. Without one, this node cannot know whether the node that it yields to
    /// is still better.
    fn rank(&mut self, now: Time, hears: bool) {
        let node = &mut self.node;
        // Cygnet nodes see from the priority that a peer cannot serve. Other hosts may have preemption off, and then
        // replace only a demoted Master.
        let (yields, is_limited_alone) =
            (node.ranking.yields().is_some(), node.ranking.is_limited() && node.peers.is_empty());
        for router in &mut self.routers {
            let (role, before) = (router.holder.role(), router.settings().priority);
            let is_moving = role == Role::Active && node.handovers.has_move(router.name());
            let is_ours = router.settings().mode == Mode::Hold && router.base_priority != PRIORITY_OWNER;
            if role == Role::Active {
                router.held_unfit = node.ranking.why().is_some() || is_moving && router.held_unfit;
            } else if std::mem::take(&mut router.held_unfit) {
                router.holder.allow_preemption();
            }
            if !is_ours {
                continue;
            }
            router.has_failed_to_yield &= yields && role == Role::Active;
            let may_hand_over = role == Role::Active && !router.has_failed_to_yield;
            coverage::mark_if("vip: a CARP holder yields without a demotion", || {
                hears && yields && may_hand_over && router.settings().protocol == Protocol::Carp
            });
            let mut actions =
                router.holder.demote(now, hears && yields && !may_hand_over || is_limited_alone);
            let priority = if is_moving { before } else { node.ranking.priority(router.base_priority) };
            if priority == before && actions.is_empty() {
                continue;
            }
            if priority != before {
                let what = format!("this node has priority {priority} instead of {before}");
                let why = node.ranking.why().unwrap_or("as configured").to_owned();
                node.emit_event(Severity::Info, &router.subject, what, why);
                actions.extend(router.holder.set_priority(now, priority));
            }
            router.act(now, actions, node);
        }
    }

    pub(super) fn send_status(&mut self, now: Time) {
        if !self.speaks || (!self.node.changed && self.next_status > now) {
            return;
        }
        let node = &self.node;
        let (ready, reason) = match node.ending {
            None => (node.readiness.ready, node.readiness.reason.clone()),
            Some(_) => (false, "it is being stopped".to_owned()),
        };
        let status = PeerStatus {
            seal: node.seal.clone(),
            ready,
            reason,
            vips: self.staying().map(super::Router::status).collect(),
            lost: node.fitness.lost.iter().take(LOST_MAX).cloned().collect(),
            keeps: Some(Keeps { why_not: node.why_not_kept.clone() }),
            transfers: self.routers.iter().flat_map(|router| router.transfers.ids()).collect(),
            // The driver fills in these two when it sends the message.
            utc_ms: 0,
            heartbeat_key: Vec::new(),
            spread: self.spreads.reports(),
            shortfall: Some(self.reported_shortfall() as u32),
            macs: node.own_macs.iter().take(MACS_MAX).flat_map(|mac| mac.0).collect(),
        };
        if status != self.said || self.next_status <= now {
            let mut numbered = status.clone();
            self.spreads.send(now, &mut numbered.spread, &mut self.node);
            self.node.send_message(None, PeerMessage::status(numbered));
            let interval = if self.spreads.is_empty() { STATUS_INTERVAL } else { REPORT_INTERVAL };
            (self.said, self.next_status) = (status, now + interval);
        }
    }
}

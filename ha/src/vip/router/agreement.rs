//! The agreement of two nodes on the next holder: handles an offer, and the responses to one. [`crate::vip::moves`] has the
//! protocol.
//!
//! Terms decide only what the nodes have agreed on. Two holders without an agreement, as after a split brain, are left to
//! the priorities in their adverts, which routers outside the cluster follow too.

use std::net::IpAddr;

use cygnet_base::time::Time;

use super::VirtualRouter;
use crate::compat;
use crate::vip::moves::send_offer;
use crate::vip::peers::message::{Refused, RouterStatus, Take};
use crate::vip::ranking::fitness::Check;
use crate::vip::shared::{MoveStage, Node, Offer};

impl VirtualRouter {
    // As the new holder.

    /// Takes the address that a peer offers. Its adverts come from `source`.
    ///
    /// # Errors
    /// Why this router does not. It will not accept that term later either.
    pub(crate) fn on_offer(
        &mut self,
        now: Time,
        (from, source): (u64, IpAddr),
        take: &Take,
        node: &mut Node,
    ) -> Result<(), String> {
        if self.vip.holds() {
            self.repeat_advert(now, node);
            return Ok(());
        }
        if take.move_id.is_none() && node.upgrade.is_under_way() {
            // The new process gets a repetition. For a prepared move, the upgrade waits instead.
            return Ok(());
        }
        let term = compat::term_or(take.term, self.vip.terms.next());
        if !self.vip.terms.learn(term) {
            return Err("it has refused that request before, or has given the address up again".to_owned());
        }
        if node.is_stopping {
            return Err("it is being stopped".to_owned());
        }
        if !node.fitness.passes(Check::Rules) {
            return Err("its kernel has no rules for a new service yet".to_owned());
        }
        if take.move_id.is_some_and(|id| !self.connections.is_prepared_for(id, from, &self.vip, node)) {
            return Err("it is no longer prepared".to_owned());
        }
        let actions = self.vip.holder.take(now, source)?;
        let has_taken = self.vip.is_active();
        if has_taken {
            self.vip.terms.accept(now, term, from);
        }
        self.act(now, actions, node);
        if has_taken { Ok(()) } else { Err("its process has stalled".to_owned()) }
    }

    fn repeat_advert(&mut self, now: Time, node: &mut Node) {
        if self.vip.terms.own().is_some() {
            self.feed(now, node, |holder| holder.advertise_now(now));
        }
    }

    /// Handles an advert that may be left over from a term that has ended. Returns whether it is such an advert. A holder
    /// that yielded to it would leave the address without one.
    ///
    /// The response is our own advert. If the peer does hold the address, it responds in turn, and that advert counts.
    pub(super) fn dismisses_advert(&mut self, now: Time, source: IpAddr, node: &mut Node) -> bool {
        let Some(peer) = node.peers.sender(self.name(), source).filter(|_| self.vip.holder.advertises())
        else {
            return false;
        };
        if self.vip.terms.offer().is_some_and(|offer| offer.to == peer) {
            return false;
        }
        if self.former_holder(now, node) != Some(peer) {
            if !self.standing_by.remove(&peer) {
                return false;
            }
            // The peer may have taken over since its last status, while this process paused. Then it has the clients, and
            // resets their connections.
            if self.claims.ends_silence(now, &self.vip) {
                self.reclaim.on_split_end(now, &self.vip, node);
            }
            self.announce(now, node);
        }
        self.repeat_advert(now, node);
        true
    }

    /// The peer that has offered this node its term, and still has to give way.
    fn former_holder(&self, now: Time, node: &Node) -> Option<u64> {
        let peer = self.vip.terms.former_holder()?.peer;
        (!node.peers.has_died(peer) && node.silence_of(now, peer, Time::ZERO) <= self.vip.silence_max())
            .then_some(peer)
    }

    // As the old holder.

    fn offer_to(&self, peer: u64) -> Option<Offer> {
        self.vip.terms.offer().filter(|offer| offer.to == peer)
    }

    /// Call it after the election has had an advert. That of the new holder also proves that it reaches the clients' network.
    pub(super) fn on_advert_of_new_holder(&mut self, source: IpAddr, node: &mut Node) {
        let peer = node.peers.sender(self.name(), source);
        if peer.and_then(|peer| self.offer_to(peer)).is_some() && !self.vip.is_active() {
            self.end_offer(MoveStage::Taken, node);
        }
    }

    pub(crate) fn on_refusal(&mut self, from: u64, refused: &Refused, node: &mut Node) {
        if self.offer_to(from).is_some_and(|offer| compat::term_or(refused.term, offer.term) == offer.term) {
            self.end_offer(MoveStage::Refused(refused.why.clone()), node);
        }
    }

    /// Repeats the offer, or ends it if the peer cannot respond any more.
    pub(super) fn poll_offer(&mut self, now: Time, node: &mut Node) {
        let Some(offer) = self.vip.terms.offer() else { return };
        let name = node.peers.name(offer.to);
        let silence = node.silence_of(now, offer.to, Time::ZERO);
        let limit = self.vip.silence_max();
        if node.peers.has_died(offer.to) {
            self.end_offer(MoveStage::Refused("it has died".to_owned()), node);
        } else if offer.has_given_way && self.vip.is_active() {
            let why = format!("no advertisement of {name} has arrived, so this node has taken it back");
            self.end_offer(MoveStage::Unknown(why), node);
        } else if silence > limit || node.waited(now, offer.made) > 2 * limit + node.extra_time {
            // The second limit is for a peer whose statuses arrive, while our messages do not.
            let why =
                format!("{name} has not confirmed the move in {} ms", now.since(offer.made).as_millis());
            self.end_offer(MoveStage::Unknown(why), node);
        } else if let Some(offer) = self.vip.terms.due_offer(now) {
            let router = node.peers.status(offer.to).and_then(|status| status.router(self.name()));
            if router.is_some_and(compat::accepts_repeated_offers) {
                send_offer(offer, &self.vip, node);
            }
        }
    }

    fn end_offer(&mut self, stage: MoveStage, node: &mut Node) {
        if stage != MoveStage::Taken {
            // This fails only without the address, and then there is no new holder to forget.
            let _ = self.vip.holder.set_new_holder(None);
            // The peer may have announced the address.
            self.reclaim.request();
        }
        self.vip.terms.end_offer();
        node.planned_moves.set_stage(self.name(), stage);
        node.mark_changed();
    }

    // For both.

    /// Handles the term in a peer's status.
    pub(super) fn on_term_of_peer(&mut self, now: Time, from: u64, theirs: &RouterStatus, node: &mut Node) {
        if let Some(term) = theirs.term {
            self.vip.terms.learn(term);
        }
        if theirs.active || theirs.watches {
            self.standing_by.remove(&from);
        } else {
            self.standing_by.insert(from);
        }
        if let Some(former) = self.vip.terms.former_holder().filter(|former| former.peer == from) {
            let is_newer = theirs.term.zip(self.vip.terms.own()).is_some_and(|(theirs, own)| theirs > own);
            if !theirs.active || is_newer || compat::has_withdrawn_offer(theirs, now.since(former.since)) {
                self.vip.terms.forget_former_holder();
            }
        }
        if self.offer_to(from).is_some_and(|offer| theirs.term >= Some(offer.term)) {
            if theirs.active {
                self.feed(now, node, |holder| holder.yield_to_new_holder(now));
            } else {
                self.end_offer(MoveStage::Refused("it could not keep the address".to_owned()), node);
            }
        }
    }

    /// Whether the clients belong to another node, although this one holds the address: to the one that has an offer, or to a
    /// second holder with a newer term that packets reach. Announcements of both would reset the clients again and again.
    pub(super) fn leaves_clients_to_peer(&self, now: Time, node: &Node) -> bool {
        let Some(own) = self.vip.terms.own() else { return false };
        // Two nodes that begin a term without contact may choose the same number.
        let is_newer = |theirs: &RouterStatus| {
            (compat::term_or(theirs.term, u64::MAX), theirs.source.parse().ok())
                > (own, self.vip.holder.source())
        };
        self.vip.terms.offer().is_some()
            || node.peers.holders(now, self.name()).any(|theirs| theirs.reached && is_newer(theirs))
    }

    /// Whether this node takes part in a move that is neither complete nor aborted.
    pub(crate) fn is_moving(&self, now: Time, node: &Node) -> bool {
        node.planned_moves.has_move(self.name())
            || self.connections.has_move_under_way()
            || self.former_holder(now, node).is_some()
            || self.vip.holder.lingers()
    }
}

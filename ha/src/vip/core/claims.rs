//! Handles other hosts' claims, by advert or by ARP, to an address that this node holds.

use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_base::vip::{Mode, shown};
use cygnet_netlink::wire::{Mac, Message};

use super::router::resigns;
use super::types::RouterId;
use super::{Node, Router, VipCore};
use crate::vip::Role;
use crate::vip::holder::{Action, Holder};
use crate::vip::watch::{WatchEvent, is_virtual};

/// Within this time a claim of the same rival is reported once.
const RIVAL_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Delay of the response to an ARP claim, or one interval if that is longer. It also limits the rate against a host
/// that responds to each of our announcements.
const CLAIM_RESPONSE_DELAY: Duration = Duration::from_secs(1);

/// For this long after a peer's last status, an ARP claim may be that peer's, from a split.
const SPLIT_CLAIM_TIME: Duration = Duration::from_secs(60);

/// How long an announcement is delayed at the end of a split, if the node needs that. It covers an update of nftables.
const RECLAIM_DELAY: Duration = Duration::from_millis(300);

/// Adverts of a rival that are less than this many intervals apart belong to the same conflict.
const CONFLICT_INTERVALS: u32 = 4;

/// Another host's ARP claim to the address.
#[derive(Clone, Copy, Debug)]
struct Claim {
    address: IpAddr,
    mac: Mac,
    answer_at: Time,
}

/// The other hosts' claims to the addresses of one virtual router.
#[derive(Clone, Debug, Default)]
pub(super) struct Claims {
    /// The time and source of the last advert.
    pub(super) heard: Option<(Time, IpAddr)>,
    rival_reported: Option<Time>,
    /// An ARP claim that no advert has explained yet, and when one was last reported.
    claim: Option<Claim>,
    claim_reported: Option<Time>,
    /// The end of the current [`RECLAIM_DELAY`].
    reclaim_at: Option<Time>,
    split_ends: u32,
}

impl Claims {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.claim.map(|claim| claim.answer_at).into_iter().chain(self.reclaim_at).min()
    }

    pub(super) fn delays_announcement(&self) -> bool {
        self.reclaim_at.is_some()
    }

    pub(super) fn forget_arp_claim(&mut self) {
        self.claim = None;
    }
}

impl VipCore {
    /// Handles a valid advert.
    pub(super) fn advert(&mut self, now: Time, id: RouterId, source: IpAddr, message: &Message) {
        let lowest = super::ranker::lowest_priority(&self.routers);
        let node = &mut self.node;
        let Some(router) = self.routers.iter_mut().find(|router| router.id == id) else { return };
        let source = node.peers.known_as(router.name(), source);
        let ends_silence = router.ends_silence(now);
        let actions = router.holder.advert(now, source, message);
        if resigns(message) {
            return router.act(now, actions, node);
        }
        if ends_silence {
            router.on_split_end(now, node);
        }
        router.claims.heard = Some((now, source));
        router.redirect_transfer(now, source, node);
        router.on_rival_advert(now, node);
        if router.holder.role() == Role::Active && router.unsent.gives_way(now) {
            // The other router has taken over because our adverts do not reach it, so a response would not either.
            return router.update_ground(now, node);
        }
        router.report_rival(now, source, node);
        router.contest(now, source, node);
        router.act(now, actions, node);
        // Takes over from a node that advertises that it cannot serve, and that the cluster link does not reach.
        if let Some(reason) =
            node.peers.relieves(now, &router.holder, (&router.rank.ranking, lowest), source, message)
        {
            let actions = router.holder.holder_gone(now, source, true, reason);
            router.act(now, actions, node);
        }
    }

    /// Handles a watcher's event.
    pub(super) fn on_watch_event(
        &mut self,
        now: Time,
        interface: &str,
        router: Option<RouterId>,
        event: &WatchEvent,
    ) {
        let router = self.routers.iter().find(|known| Some(known.id) == router);
        // The advertisements of another daemon on this machine are not received.
        let is_held_here =
            router.is_some_and(|it| (it.settings().mode, it.holder.role()) == (Mode::Watch, Role::Active));
        let subject = match router {
            Some(_) if is_held_here && matches!(event, WatchEvent::TimedOut { .. }) => return,
            Some(router) if !needs_report(event, &router.holder) => return,
            Some(router) if self.concerns_two_peers(now, router, event) => return,
            Some(router) => router.subject.clone(),
            None => format!("interface {interface}"),
        };
        let severity = match event {
            // If that lasts, the conditions `no-holder` and `two-holders` raise the alert.
            WatchEvent::TimedOut { .. } | WatchEvent::SecondHolder { .. } => Severity::Warning,
            _ => event.severity(),
        };
        self.node.emit_event_of_kind(severity, &subject, event.name(), event.to_string(), "");
    }

    /// A third node cannot tell a planned move to a lower priority from a conflict. If it is one, the two nodes report it.
    fn concerns_two_peers(&self, now: Time, router: &Router, event: &WatchEvent) -> bool {
        let peers = &self.node.peers;
        let is_peer = |source| peers.advertiser(now, router.name(), source).is_some();
        (router.settings().mode, router.holder.role()) == (Mode::Hold, Role::Standby)
            && match *event {
                WatchEvent::SecondHolder { holder: one, rival: other, .. }
                | WatchEvent::Changed { from: one, to: other, .. } => is_peer(one) && is_peer(other),
                _ => false,
            }
    }
}

impl Router {
    /// Whether this node is Active, and the interval in which the previous holder sends its final advert is over.
    fn is_settled_holder(&self, now: Time) -> bool {
        self.holder.role() == Role::Active && now.since(self.holder.since()) > self.settings().interval
    }

    /// Whether an advert that arrives now is the first of a holder that was out of contact. A standby can get one too: it may
    /// have joined the election just before the split ended.
    fn ends_silence(&self, now: Time) -> bool {
        let gap = (self.settings().interval * CONFLICT_INTERVALS).max(RECLAIM_DELAY);
        self.claims.heard.is_none_or(|(heard, _)| now.since(heard) > gap)
    }

    /// Handles a sign of a node that was out of contact. A holder begins the [`RECLAIM_DELAY`]. Every other node counts
    /// the sign too, because with `spread` it gets clients without holding the address.
    pub(super) fn on_split_end(&mut self, now: Time, node: &mut Node) {
        if !node.readiness.delays_reclaim {
            return;
        }
        if self.is_settled_holder(now) {
            self.claims.reclaim_at.get_or_insert(now + RECLAIM_DELAY);
        }
        self.claims.split_ends = self.claims.split_ends.wrapping_add(1);
        node.changed = true;
    }

    /// Announces the address when the [`RECLAIM_DELAY`] is over.
    pub(super) fn reclaim_when_due(&mut self, now: Time, node: &mut Node) {
        if self.claims.reclaim_at.take_if(|due| *due <= now).is_some() && node.may_announce() {
            self.reclaim_neighbours(now, node);
        }
    }

    /// See [`crate::vip::VipView::split_ends`].
    pub(crate) fn split_ends(&self) -> u32 {
        self.claims.split_ends
    }

    /// Reports another node's claim while we stay Active.
    fn report_rival(&mut self, now: Time, rival: IpAddr, node: &mut Node) {
        // Another daemon removes the address only after it has received this advertisement too.
        if self.settings().mode == Mode::Watch
            || !self.is_settled_holder(now)
            || self.claims.rival_reported.is_some_and(|last| now.since(last) < RIVAL_REPORT_INTERVAL)
        {
            return;
        }
        self.claims.rival_reported = Some(now);
        let what = format!("{rival} claims {} as well", shown(&self.settings().addresses));
        node.emit_event(
            Severity::Warning,
            &self.subject,
            what,
            "this node has sent an advertisement and an announcement",
        );
    }

    /// Handles an ARP or neighbour advertisement for an address that this node holds. The sender may be taking it
    /// over, with its advert still to come, so the response is delayed. A virtual MAC is ignored, because all nodes
    /// share it.
    pub(super) fn claimed(&mut self, now: Time, address: IpAddr, mac: Mac) {
        let holds = self.settings().mode == Mode::Hold && self.holder.role() == Role::Active;
        if holds && self.claims.claim.is_none() && mac != self.interface.mac && !is_virtual(mac) {
            let answer_at = now + self.settings().interval.max(CLAIM_RESPONSE_DELAY);
            self.claims.claim = Some(Claim { address, mac, answer_at });
        }
    }

    /// Reports an unexplained ARP claim, and announces the address again to correct the hosts' caches.
    pub(super) fn respond_to_claim(&mut self, now: Time, node: &mut Node) {
        let Some(claim) = self.claims.claim.take_if(|claim| claim.answer_at <= now) else { return };
        let settled = self.holder.since() + self.settings().interval.max(CLAIM_RESPONSE_DELAY) <= now;
        if self.holder.role() != Role::Active || !settled {
            return;
        }
        let is_silent = |heard| (CLAIM_RESPONSE_DELAY..SPLIT_CLAIM_TIME).contains(&now.since(heard));
        let is_due = self.claims.claim_reported.is_none_or(|last| now.since(last) >= RIVAL_REPORT_INTERVAL);
        if is_due && !node.peers.last_heard(self.name()).any(is_silent) {
            self.claims.claim_reported = Some(now);
            let Claim { address, mac, .. } = claim;
            let what = format!("{mac} claims {address}, which is held here");
            let why = "this node has announced it again; it is a leftover address, or a conflict";
            node.emit_event_of_kind(Severity::Alert, &self.subject, "other-answers", what, why);
        }
        self.act(now, vec![Action::Announce], node);
    }

    /// Whether a loser's final advert would direct switches back here. CARP must send it from the virtual MAC (other
    /// watchers take any other for forged), and a BSD Master does not respond to it. Clients' frames would come here
    /// until its next advert.
    pub(super) fn would_misdirect_switches(&self, now: Time) -> bool {
        let settings = self.settings();
        settings.protocol == cygnet_base::vip::Protocol::Carp
            && settings.virtual_mac
            && self.holder.role() != Role::Active
            && self.claims.heard.is_some_and(|(heard, _)| now.since(heard) <= settings.interval)
    }
}

/// Whether a watcher's event needs a report. In hold mode the holder already reports every change of role, and while
/// we are Active the watcher sees only the other routers.
fn needs_report(event: &WatchEvent, holder: &Holder) -> bool {
    match holder.settings().mode {
        // The adverts of a daemon on this node are not captured.
        Mode::Watch => holder.role() != Role::Active || !matches!(event, WatchEvent::NothingHeard { .. }),
        Mode::Hold => match event {
            WatchEvent::NothingHeard { .. } => false,
            WatchEvent::Appeared { .. }
            | WatchEvent::Changed { .. }
            | WatchEvent::Resigned { .. }
            | WatchEvent::TimedOut { .. } => holder.role() == Role::Standby,
            _ => true,
        },
    }
}

//! Somebody else says that it has an address which is held here: by an advert, or by ARP.

use std::net::IpAddr;
use std::time::Duration;

use cygnet_netlink::wire::{Mac, Message};

use super::router::resigns;
use super::types::RouterId;
use super::{Node, Router, Station};
use crate::events::Severity;
use crate::time::Time;
use crate::vip::holder::{Action, Holder};
use crate::vip::watch::{WatchEvent, is_virtual};
use crate::vip::{Mode, Role, shown};

/// Within this time a claim of the same rival is reported once.
const RIVAL_REPORT: Duration = Duration::from_secs(10);

/// Delay of the response to an ARP claim, or one interval if that is longer. It also limits the rate against a host
/// that responds to each of our announcements.
const CLAIM_RESPONSE_DELAY: Duration = Duration::from_secs(1);

/// Somebody else says by ARP that it has the address.
#[derive(Clone, Copy, Debug)]
struct Claim {
    address: IpAddr,
    mac: Mac,
    answer_at: Time,
}

/// What others say of the addresses of one virtual router.
#[derive(Clone, Debug, Default)]
pub(super) struct Claims {
    /// Who advertised it last.
    pub(super) heard: Option<(Time, IpAddr)>,
    rival_reported: Option<Time>,
    /// A claim by ARP that waits for its explanation; when one was told last.
    claim: Option<Claim>,
    claim_reported: Option<Time>,
}

impl Claims {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.claim.map(|claim| claim.answer_at)
    }
}

impl Station {
    /// A valid advert was heard.
    pub(super) fn advert(&mut self, now: Time, id: RouterId, source: IpAddr, message: &Message) {
        let own = (self.node.fitness.lost.len(), self.lowest_priority());
        let node = &mut self.node;
        let Some(router) = self.routers.iter_mut().find(|router| router.id == id) else { return };
        let source = node.peers.known_as(router.name(), source);
        let actions = router.holder.advert(now, source, message);
        if resigns(message) {
            return router.act(now, actions, node);
        }
        router.claims.heard = Some((now, source));
        router.on_rival_advert(now, node);
        if router.holder.role() == Role::Active && router.unsent.gives_way(now) {
            // The other one has taken over because it cannot hear this node, nor would it hear the answer.
            return router.stand(now, node);
        }
        router.report_rival(now, source, node);
        router.contest(now, source, node);
        router.act(now, actions, node);
        // Takes over from a node that advertises that it cannot serve, and that is heard in no other way.
        if let Some(reason) = node.peers.relieves(now, &router.holder, own, source, message) {
            let actions = router.holder.holder_gone(now, source, true, reason);
            router.act(now, actions, node);
        }
    }

    /// What a watcher has to say.
    pub(super) fn noticed(&mut self, interface: &str, router: Option<RouterId>, event: &WatchEvent) {
        let router = self.routers.iter().find(|known| Some(known.id) == router);
        let subject = match router {
            Some(router) if !matters(event, &router.holder) => return,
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
}

impl Router {
    /// Another node claims the address although we are, and stay, Active. Not within the first interval: the one that we
    /// followed has its last word then.
    fn report_rival(&mut self, now: Time, rival: IpAddr, node: &mut Node) {
        let settled =
            self.holder.role() == Role::Active && now.since(self.holder.since()) > self.settings().interval;
        if !settled || self.claims.rival_reported.is_some_and(|last| now.since(last) < RIVAL_REPORT) {
            return;
        }
        self.claims.rival_reported = Some(now);
        let what = format!("{rival} claims {} as well", shown(&self.settings().addresses));
        node.emit_event(
            Severity::Warning,
            &self.subject,
            what,
            "answered with an advertisement and an announcement",
        );
    }

    /// Somebody else says by ARP or neighbour advertisement that it has an address that this node holds. It may be the node that
    /// takes it over, whose advert comes next; so it is answered later, if this node still holds it. The MAC of a virtual
    /// router is everybody's, and so perhaps our own.
    pub(super) fn claimed(&mut self, now: Time, address: IpAddr, mac: Mac) {
        let holds = self.settings().mode == Mode::Hold && self.holder.role() == Role::Active;
        if holds && self.claims.claim.is_none() && mac != self.ground.mac && !is_virtual(mac) {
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
        if self.claims.claim_reported.is_none_or(|last| now.since(last) >= RIVAL_REPORT) {
            self.claims.claim_reported = Some(now);
            let Claim { address, mac, .. } = claim;
            let what = format!("{mac} claims {address}, which is held here");
            let why = "answered with an announcement; an address left behind, or a conflict";
            node.emit_event_of_kind(Severity::Alert, &self.subject, "other-answers", what, why);
        }
        self.act(now, vec![Action::Announce], node);
    }

    /// Whether the last word of a host that has lost the address would lead switches back here. CARP has no other MAC for it than the virtual
    /// one (from another the watchers of other nodes take it for forged), and a BSD that is Master does not answer it: clients' frames would
    /// come here until its next advert.
    pub(super) fn leads_back(&self, now: Time) -> bool {
        let settings = self.settings();
        settings.protocol == crate::vip::Protocol::Carp
            && settings.virtual_mac
            && self.holder.role() != Role::Active
            && self.claims.heard.is_some_and(|(heard, _)| now.since(heard) <= settings.interval)
    }
}

/// Whether what the watcher noticed is news. Where we hold elections ourselves, the holder tells of every change of role
/// with its reason, and while we are Active the watcher hears only the others.
fn matters(event: &WatchEvent, holder: &Holder) -> bool {
    match holder.settings().mode {
        Mode::Watch => true,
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

//! Handles other hosts' claims, by advert or by ARP, to an address that this node holds.

use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_base::vip::{Protocol, shown};
use cygnet_netlink::wire::Mac;

use super::reclaim::RECLAIM_DELAY;
use crate::vip::shared::{Node, Vip};
use crate::vip::watch::is_virtual;

/// Within this time a claim of the same rival is reported once.
const RIVAL_REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Delay of the response to an ARP claim, or one interval if that is longer. It also limits the rate against a host
/// that responds to each of our announcements.
const CLAIM_RESPONSE_DELAY: Duration = Duration::from_secs(1);

/// For this long after a peer's last status, an ARP claim may be that peer's, from a split.
const SPLIT_CLAIM_TIME: Duration = Duration::from_secs(60);

/// Adverts of a rival that are less than this many intervals apart belong to the same conflict.
const CONFLICT_INTERVALS: u32 = 4;

/// An advert that is older than this, and than three intervals, does not show where the address has gone.
const ADVERT_AGE_MAX: Duration = Duration::from_secs(3);

/// Another router counts as a second holder until it is silent for this many intervals.
const RIVAL_INTERVALS: u32 = 3;

/// Another host's ARP claim to the address.
#[derive(Clone, Copy, Debug)]
struct ArpClaim {
    address: IpAddr,
    mac: Mac,
    respond_at: Time,
}

/// The other hosts' claims to the addresses of one virtual router.
#[derive(Clone, Debug, Default)]
pub(super) struct Claims {
    /// The time and source of the last advert that was no resignation.
    last_advert: Option<(Time, IpAddr)>,
    rival_reported: Option<Time>,
    /// An ARP claim that no advert has explained yet.
    arp_claim: Option<ArpClaim>,
    arp_claim_reported: Option<Time>,
}

impl Claims {
    pub(super) fn on_advert(&mut self, now: Time, source: IpAddr) {
        self.last_advert = Some((now, source));
    }

    pub(super) fn last_advert(&self) -> Option<Time> {
        self.last_advert.map(|(at, _)| at)
    }

    /// The source of an advert that is recent enough to show where the address is.
    pub(super) fn recent_advertiser(&self, now: Time, vip: &Vip) -> Option<IpAddr> {
        let (at, source) = self.last_advert?;
        (now.since(at) <= ADVERT_AGE_MAX.max(vip.settings().interval * 3)).then_some(source)
    }

    /// Whether an advert that arrives now is the first of a holder that was out of contact. A standby can get one too: it may
    /// have joined the election just before the split ended.
    pub(super) fn ends_silence(&self, now: Time, vip: &Vip) -> bool {
        let gap = (vip.settings().interval * CONFLICT_INTERVALS).max(RECLAIM_DELAY);
        self.last_advert().is_none_or(|at| now.since(at) > gap)
    }

    /// Whether another router advertises the address that this node holds.
    pub(super) fn has_rival(&self, now: Time, vip: &Vip) -> bool {
        let interval = vip.settings().interval;
        self.last_advert().is_some_and(|at| {
            at > vip.holder.since() + interval && now.since(at) <= interval * RIVAL_INTERVALS
        })
    }

    /// Reports another node's advert while this one stays Active.
    pub(super) fn report_rival(&mut self, now: Time, rival: IpAddr, vip: &Vip, node: &mut Node) {
        // Another daemon removes the address only after it has received this advertisement too.
        if vip.only_watches() || !vip.is_settled_holder(now) || !is_report_due(now, self.rival_reported) {
            return;
        }
        self.rival_reported = Some(now);
        let what = format!("{rival} claims {} as well", shown(&vip.settings().addresses));
        vip.emit(node, Severity::Warning, what, "this node has sent an advertisement and an announcement");
    }

    /// Whether a loser's final advert would direct switches back here. CARP must send it from the virtual MAC (other
    /// watchers take any other for forged), and a BSD Master does not respond to it. Clients' frames would come here
    /// until its next advert.
    pub(super) fn would_misdirect_switches(&self, now: Time, vip: &Vip) -> bool {
        let settings = vip.settings();
        settings.protocol == Protocol::Carp
            && settings.virtual_mac
            && !vip.is_active()
            && self.last_advert().is_some_and(|at| now.since(at) <= settings.interval)
    }

    /// Handles an ARP or neighbour advertisement for an address that this node holds. The sender may be taking it
    /// over, with its advert still to come, so the response is delayed. A virtual MAC is ignored, because all nodes
    /// share it.
    pub(super) fn on_arp_claim(&mut self, now: Time, address: IpAddr, mac: Mac, vip: &Vip) {
        if vip.holds() && self.arp_claim.is_none() && mac != vip.interface.mac && !is_virtual(mac) {
            self.arp_claim = Some(ArpClaim { address, mac, respond_at: now + response_delay(vip) });
        }
    }

    pub(super) fn forget_arp_claim(&mut self) {
        self.arp_claim = None;
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.arp_claim.map(|claim| claim.respond_at)
    }

    /// Reports an ARP claim that has stayed unexplained. Returns whether to announce the address again, which corrects the
    /// hosts' caches.
    pub(super) fn poll_arp_claim(&mut self, now: Time, vip: &Vip, node: &mut Node) -> bool {
        let Some(ArpClaim { address, mac, .. }) = self.arp_claim.take_if(|claim| claim.respond_at <= now)
        else {
            return false;
        };
        if !vip.is_active() || now < vip.holder.since() + response_delay(vip) {
            return false;
        }
        let is_silent =
            |last_status| (CLAIM_RESPONSE_DELAY..SPLIT_CLAIM_TIME).contains(&now.since(last_status));
        // A second holder in the cluster has a condition of its own.
        let is_second_holder =
            node.peers.owner_of(mac).is_some() && node.peers.holders(now, vip.name()).next().is_some();
        let is_explained = is_second_holder || node.peers.last_heard(vip.name()).any(is_silent);
        if is_report_due(now, self.arp_claim_reported) && !is_explained {
            self.arp_claim_reported = Some(now);
            let what = format!("{mac} claims {address}, which is held here");
            let why = "this node has announced it again; it is a leftover address, or a conflict";
            vip.emit_kind(node, Severity::Alert, "other-answers", what, why);
        }
        true
    }
}

fn response_delay(vip: &Vip) -> Duration {
    vip.settings().interval.max(CLAIM_RESPONSE_DELAY)
}

fn is_report_due(now: Time, last: Option<Time>) -> bool {
    last.is_none_or(|last| now.since(last) >= RIVAL_REPORT_INTERVAL)
}

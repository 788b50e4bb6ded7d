//! The observed state of one virtual router: its holder, its rivals, and their timeouts.
//!
//! ```text
//!              valid advertisement                 better one (preempted), or any while
//!   nobody ─────────────────────────▶ holder H ──▶ H is overdue (timed out): holder X
//!     ▲                                 │  ▲
//!     │  H resigns or times out,        │  │ any other: X is a second holder (rival) beside H, until it
//!     └──── no rival is left ───────────┘  └─ resigns or is silent; a rival that is left takes H's place
//! ```
//!
//! A preempted router may send one final advert within one interval without counting as a rival.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::Protocol;
use cygnet_base::vip::auth::AuthMode;
use cygnet_netlink::wire::vrrp::{self, Auth};
use cygnet_netlink::wire::{Mac, Message, ip};

use super::event::{Anomaly, Change, WatchEvent};
use super::neighbour::{self, Claimant, Neighbours};
use super::proof::{Clocks, ReplayFilter};
use super::rhythm::Rhythm;
use super::sender::{Claim, Sender};
use super::tally::Tallies;
use super::{Counters, Reason, WatchSettings, list};

/// Maximum senders remembered for one virtual router. The least recently seen is evicted, but never the holder.
pub const SENDERS_KEPT: usize = 16;
/// This many changes of the holder within [`FLAPPING_WINDOW`] are reported as flapping.
pub const FLAPPING_CHANGES: usize = 4;
/// The period over which [`FLAPPING_CHANGES`] are counted.
pub const FLAPPING_WINDOW: Duration = Duration::from_secs(30);
/// Silence is reported after this many intervals without a valid advertisement since the start.
const SILENCE_INTERVALS: u32 = 4;

/// The holder of a virtual address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holder {
    /// The source of its advertisements: the node's identity, whatever the MAC.
    pub source: IpAddr,
    /// Priority (VRRP) or advskew (CARP).
    pub priority: u8,
    /// When it became the holder.
    pub since: Time,
    /// When its last valid advertisement came.
    pub heard: Time,
}

/// The observed state of one virtual router.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouterView {
    /// The holder; `None` if no router advertises.
    pub holder: Option<Holder>,
    /// The other routers that currently claim the address, in ascending order.
    pub rivals: Vec<IpAddr>,
    /// Valid advertisements.
    pub valid: u64,
    /// How regular the holder's advertisements are, since it holds the address.
    pub rhythm: Rhythm,
    /// The hosts that claim the address by ARP or neighbour advertisement; at most [`neighbour::CLAIMANTS_MAX`].
    pub answers: Vec<Claimant>,
    /// The anomalies, by name.
    pub anomalies: Tallies,
    /// Discarded packets that carried its number.
    pub discarded: Counters,
}

#[derive(Clone, Debug)]
pub(super) struct Router {
    pub(super) settings: WatchSettings,
    pub(super) view: RouterView,
    pub(super) proofs: ReplayFilter,
    /// Virtual addresses that the last holder has and we do not.
    pub(super) foreign: Vec<IpAddr>,
    senders: Vec<Sender>,
    last_holder: Option<(IpAddr, Time)>,
    /// The preempted router and the time, until it has sent its final advert.
    displaced: Option<(IpAddr, Time)>,
    neighbours: Neighbours,
    changes: VecDeque<Time>,
    nothing_heard_at: Option<Time>,
    /// Nothing expires before this time: after a stall of this process, adverts may still wait in the socket.
    expires_from: Time,
}

impl Router {
    pub(super) fn new(settings: WatchSettings) -> Self {
        Self {
            settings,
            view: RouterView::default(),
            proofs: ReplayFilter::default(),
            foreign: Vec::new(),
            senders: Vec::new(),
            last_holder: None,
            displaced: None,
            neighbours: Neighbours::default(),
            changes: VecDeque::new(),
            nothing_heard_at: None,
            expires_from: Time::ZERO,
        }
    }

    pub(super) fn start(&mut self, now: Time) {
        if self.view.valid == 0 && self.nothing_heard_at.is_none() {
            self.nothing_heard_at = Some(now + self.settings.interval.saturating_mul(SILENCE_INTERVALS));
        }
    }

    /// Verifies a message's signature. Returns an anomaly that the mode tolerates.
    pub(super) fn verify_signature(
        &mut self,
        clocks: &Clocks,
        packet: &ip::Packet<'_>,
        message: &Message,
    ) -> Result<Option<Anomaly>, Reason> {
        let (Some(auth), Message::Vrrp(_)) = (&self.settings.auth, message) else { return Ok(None) };
        let (bytes, trailer) = vrrp::signed(packet.payload, packet.source);
        match self.proofs.check(auth, clocks, packet.source, bytes, trailer) {
            Ok(proven) => Ok(auth.freshness.window_s().and_then(|window_s| proven.drift(window_s))),
            Err(reason) if auth.mode == AuthMode::Enforce => Err(reason),
            Err(reason) => Ok(Some(Anomaly::Unproven(reason))),
        }
    }

    /// The last counters of all senders (CARP).
    pub(super) fn last_counters(&self) -> impl Iterator<Item = u64> {
        self.senders.iter().filter_map(Sender::last_counter)
    }

    /// Records a valid advertisement over the other address family.
    pub(super) fn on_other_family_advert(&mut self) {
        self.view.valid += 1;
        self.nothing_heard_at = None;
    }

    /// Whether the router at `source` currently claims the address.
    pub(super) fn hears(&self, source: IpAddr) -> bool {
        self.sender(source).is_some_and(|sender| sender.active)
    }

    /// The time of the last advert of any holder.
    pub(super) fn last_held(&self) -> Option<Time> {
        self.last_holder.map(|(_, last)| last)
    }

    /// Whether a holder had advertised at that time, or so shortly before that its next advert was not due yet.
    pub(super) fn was_advertising_at(&self, time: Time) -> bool {
        let recent = self.usual_interval() * SILENCE_INTERVALS;
        self.last_held().is_some_and(|last| time.since(last) <= recent)
    }

    /// Whether a well-formed message is one of this virtual router and of a sender that may send it. `counters`: the last ones
    /// of the other family.
    pub(super) fn check(
        &self,
        now: Time,
        (mac, source): (Mac, IpAddr),
        message: &Message,
        counters: &[u64],
    ) -> Result<Claim, Reason> {
        match message {
            Message::Carp(carp) => {
                let password = self.settings.password.as_deref().unwrap_or_default();
                if !carp.verify(password, &self.settings.addresses) {
                    return Err(Reason::Hmac);
                }
            }
            Message::Vrrp(vrrp) => {
                if self.settings.protocol == Protocol::Vrrp2 {
                    check_auth(self.settings.password.as_deref(), &vrrp.auth)?;
                    if Duration::from_millis(10) * u32::from(vrrp.interval_cs) != self.settings.interval {
                        return Err(Reason::IntervalMismatch);
                    }
                }
                if !list::overlap(&vrrp.addresses, &self.settings.addresses) {
                    return Err(Reason::AddressMismatch);
                }
            }
        }
        let claim = Claim::of(message, source.is_ipv4(), self.settings.interval);
        if let Some(sender) = self.sender(source) {
            sender.accepts(now, mac, &claim, self.last_counters().chain(counters.iter().copied()))?;
        }
        Ok(claim)
    }

    fn sender(&self, source: IpAddr) -> Option<&Sender> {
        self.senders.iter().find(|sender| sender.source == source)
    }

    /// Takes in a checked advertisement; the anomalies that it shows are returned.
    pub(super) fn receive(
        &mut self,
        (now, index): (Time, usize),
        mac: Mac,
        source: IpAddr,
        claim: Claim,
        events: &mut Vec<WatchEvent>,
    ) -> Vec<Anomaly> {
        self.view.valid += 1;
        self.nothing_heard_at = None;
        let mut anomalies = Vec::new();
        let differs = |other: &Sender| other.source != source && other.claim.form != claim.form;
        let is_news = self.sender(source).is_none_or(|known| known.claim.form != claim.form);
        if is_news && self.senders.iter().any(differs) {
            anomalies.push(Anomaly::MixedChecksums);
        }
        let configured = self.settings.interval;
        if claim.told != configured && !claim.resigns {
            anomalies.push(Anomaly::OtherInterval { told: claim.told, configured });
        }
        let Some(at) = self.senders.iter().position(|sender| sender.source == source) else {
            // The resignation of an unknown sender is ignored.
            if !claim.resigns {
                self.admit(index, Sender::new(now, source, mac, claim), events);
                self.claim(now, index, source, events);
            }
            return anomalies;
        };
        let before = self.senders[at].claim.priority;
        if self.senders[at].update(now, mac, claim) {
            anomalies.push(Anomaly::OtherMac);
        }
        if claim.resigns {
            self.resign(now, index, source, events);
            return anomalies;
        }
        let held_on = self.view.holder.is_some_and(|holder| holder.source == source);
        if self.view.holder.is_some_and(|holder| holder.source == source) && before != claim.priority {
            events.push(WatchEvent::PriorityChanged {
                router: index,
                holder: source,
                from: before,
                to: claim.priority,
            });
        }
        self.claim(now, index, source, events);
        if held_on && self.view.holder.is_some_and(|holder| holder.source == source) {
            anomalies.extend(self.neighbours.holder_advertised().map(Anomaly::OtherAnswers));
        }
        anomalies
    }

    /// Handles a claim for the address by ARP or neighbour advertisement.
    pub(super) fn on_neighbour_claim(&mut self, now: Time, mac: Mac) -> Option<Anomaly> {
        neighbour::note(&mut self.view.answers, now, mac);
        let speakers = || self.senders.iter().filter(|sender| sender.active);
        if neighbour::is_virtual(mac) || speakers().any(|sender| sender.mac == mac) {
            return None;
        }
        if !self.view.rivals.is_empty() {
            // Two routers advertise, which is reported already; this claim may be from either.
            self.neighbours.explained();
            return None;
        }
        let by_adverts = speakers().all(|sender| !neighbour::is_virtual(sender.mac));
        let settled = now.since(self.view.holder?.since) > self.usual_interval() * 2;
        self.neighbours.claimed(mac, by_adverts, settled).map(Anomaly::OtherAnswers)
    }

    fn admit(&mut self, index: usize, sender: Sender, events: &mut Vec<WatchEvent>) {
        if self.senders.len() == SENDERS_KEPT {
            let holder = self.view.holder.map(|holder| holder.source);
            let others = self.senders.iter().enumerate().filter(|(_, sender)| Some(sender.source) != holder);
            let oldest = others.min_by_key(|(_, sender)| sender.heard).map(|(at, _)| at);
            let gone = self.senders.swap_remove(oldest.unwrap_or(0));
            self.lose_rival(index, gone.source, events);
        }
        self.senders.push(sender);
    }

    /// Handles an advert in which `source` claims the address.
    fn claim(&mut self, now: Time, index: usize, source: IpAddr, events: &mut Vec<WatchEvent>) {
        let Some(claimant) = self.senders.iter_mut().find(|sender| sender.source == source) else { return };
        claimant.active = true;
        let rank = claimant.claim.rank;
        let holder = self.view.holder.map(|holder| holder.source);
        let Some(holder) = holder.and_then(|holder| self.sender(holder)) else {
            self.install(now, index, source, None, events);
            return;
        };
        if holder.source == source {
            self.refresh_holder(source);
            self.prefer_better_rival(now, index, rank, events);
            return;
        }
        let overdue = now.since(holder.heard) > holder.claim.overdue_after();
        let (held_by, change) = (holder.source, if overdue { Change::TimedOut } else { Change::Preempted });
        let better = rank > holder.claim.rank;
        if overdue || better {
            self.set_active(held_by, false);
            self.install(now, index, source, Some((held_by, change)), events);
            let says_a_last_word = better && self.settings.protocol != Protocol::Carp;
            self.displaced = says_a_last_word.then_some((held_by, now));
        } else if self.is_final_advert(now, source) {
            self.set_active(source, false);
        } else if !self.view.rivals.contains(&source) {
            self.view.rivals.push(source);
            self.view.rivals.sort_unstable();
            self.neighbours.explained();
            events.push(WatchEvent::SecondHolder { router: index, holder: held_by, rival: source });
        }
    }

    /// Whether this is the final advert of a router that was just preempted. It may send one, within one interval: it
    /// repeats its claim so that the better one announces the address again (we do; keepalived with
    /// `higher_prio_send_advert`), or its advert and the better one's have crossed. Not with CARP: ucarp notices up
    /// to a second late, and holds the address until then.
    fn is_final_advert(&mut self, now: Time, source: IpAddr) -> bool {
        let Some((_, since)) = self.displaced.filter(|(displaced, _)| *displaced == source) else {
            return false;
        };
        self.displaced = None;
        let claimed = self.sender(source).map(|sender| sender.claim.interval);
        now.since(since) <= self.usual_interval().min(claimed.unwrap_or_default())
    }

    /// An interval that is known to be in use.
    fn usual_interval(&self) -> Duration {
        let holder = self.view.holder.and_then(|holder| self.sender(holder.source));
        holder.map_or(self.settings.interval, |holder| holder.claim.interval.max(self.settings.interval))
    }

    /// The holder has lowered itself below a rival.
    fn prefer_better_rival(&mut self, now: Time, index: usize, rank: u32, events: &mut Vec<WatchEvent>) {
        let Some((best, held_by)) = self.best_rival().zip(self.view.holder) else { return };
        if self.sender(best).is_some_and(|sender| sender.claim.rank > rank) {
            self.install(now, index, best, Some((held_by.source, Change::Preempted)), events);
            self.view.rivals.push(held_by.source);
            self.view.rivals.sort_unstable();
        }
    }

    fn best_rival(&self) -> Option<IpAddr> {
        let rivals = self.senders.iter().filter(|sender| self.view.rivals.contains(&sender.source));
        rivals.max_by_key(|sender| (sender.claim.rank, sender.heard)).map(|sender| sender.source)
    }

    fn refresh_holder(&mut self, source: IpAddr) {
        let sender = self.senders.iter().find(|sender| sender.source == source);
        if let Some((sender, holder)) = sender.zip(self.view.holder.as_mut()) {
            self.view.rhythm.record_advert(sender.heard.since(holder.heard), sender.claim.interval);
            holder.priority = sender.claim.priority;
            holder.heard = sender.heard;
            self.last_holder = Some((source, sender.heard));
        }
    }

    fn set_active(&mut self, source: IpAddr, active: bool) {
        for sender in self.senders.iter_mut().filter(|sender| sender.source == source) {
            sender.active = active;
        }
    }

    /// Makes `source` the holder. `from`: the holder that it directly replaces, and how.
    fn install(
        &mut self,
        now: Time,
        index: usize,
        source: IpAddr,
        from: Option<(IpAddr, Change)>,
        events: &mut Vec<WatchEvent>,
    ) {
        let Some(sender) = self.sender(source) else { return };
        let (priority, heard) = (sender.claim.priority, sender.heard);
        self.view.rhythm = Rhythm::begin(sender.claim.interval);
        self.neighbours.holder_changed();
        events.push(match from {
            Some((from, change)) => WatchEvent::Changed { router: index, from, to: source, priority, change },
            None => {
                let gap = self.last_holder.map(|(_, last)| heard.since(last));
                WatchEvent::Appeared { router: index, holder: source, priority, gap }
            }
        });
        if self.last_holder.is_some_and(|(last, _)| last != source) {
            self.note_change(now, index, events);
        }
        self.view.rivals.retain(|rival| *rival != source);
        self.view.holder = Some(Holder { source, priority, since: now, heard });
        self.last_holder = Some((source, heard));
    }

    fn note_change(&mut self, now: Time, index: usize, events: &mut Vec<WatchEvent>) {
        self.changes.push_back(now);
        while self.changes.front().is_some_and(|first| now.since(*first) > FLAPPING_WINDOW) {
            self.changes.pop_front();
        }
        if self.changes.len() >= FLAPPING_CHANGES {
            let (changes, window) = (self.changes.len(), FLAPPING_WINDOW);
            self.changes.clear();
            events.push(WatchEvent::Flapping { router: index, changes, window });
        }
    }

    fn resign(&mut self, now: Time, index: usize, source: IpAddr, events: &mut Vec<WatchEvent>) {
        self.set_active(source, false);
        if self.view.holder.is_some_and(|holder| holder.source == source) {
            self.last_holder = Some((source, now));
            self.lose_holder(now, index, Change::Resigned, events);
        } else {
            self.lose_rival(index, source, events);
        }
    }

    /// Handles the loss of the holder. A rival replaces it, if there is one.
    fn lose_holder(&mut self, now: Time, index: usize, change: Change, events: &mut Vec<WatchEvent>) {
        let Some(Holder { source: holder, heard, .. }) = self.view.holder else { return };
        self.set_active(holder, false);
        if let Some(next) = self.best_rival() {
            self.install(now, index, next, Some((holder, change)), events);
            return;
        }
        self.view.holder = None;
        self.neighbours.holder_changed();
        events.push(match change {
            Change::Resigned => WatchEvent::Resigned { router: index, holder },
            _ => WatchEvent::TimedOut { router: index, holder, silent: now.since(heard) },
        });
    }

    fn lose_rival(&mut self, index: usize, rival: IpAddr, events: &mut Vec<WatchEvent>) {
        self.set_active(rival, false);
        if self.view.rivals.contains(&rival) {
            self.view.rivals.retain(|known| *known != rival);
            events.push(WatchEvent::SecondHolderGone { router: index, rival });
        }
    }

    /// Expires the claims that have timed out. One expiry may make another due, because deadlines depend on the other
    /// senders; each step ends a claim.
    pub(super) fn expire(&mut self, now: Time, index: usize, events: &mut Vec<WatchEvent>) {
        for _ in 0..=SENDERS_KEPT {
            if self.poll_timeout().is_none_or(|due| due > now) {
                return;
            }
            self.expire_once(now, index, events);
        }
    }

    fn expire_once(&mut self, now: Time, index: usize, events: &mut Vec<WatchEvent>) {
        for rival in self.view.rivals.clone() {
            if self.rival_deadline(rival).is_some_and(|deadline| deadline <= now) {
                self.lose_rival(index, rival, events);
            }
        }
        if self.holder_deadline().is_some_and(|deadline| deadline <= now) {
            self.lose_holder(now, index, Change::TimedOut, events);
        }
        if self.nothing_heard_at.is_some_and(|due| due <= now) {
            self.nothing_heard_at = None;
            events.push(WatchEvent::NothingHeard { router: index });
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let rivals = self.view.rivals.iter().filter_map(|rival| self.rival_deadline(*rival));
        rivals
            .chain(self.holder_deadline())
            .chain(self.nothing_heard_at)
            .min()
            .map(|due| due.max(self.expires_from))
    }

    pub(super) fn kept_waiting(&mut self, now: Time, planned: Time) {
        // Less than the interval that the election waits after a stall, so that a takeover follows the expiry.
        let margin = self.usual_interval() / 2;
        if now.since(planned) > margin {
            self.expires_from = now + margin;
        }
    }

    fn holder_deadline(&self) -> Option<Time> {
        let holder = self.sender(self.view.holder?.source)?;
        let others =
            self.senders.iter().filter(|other| other.source != holder.source && !other.claim.resigns);
        let backup = others.max_by_key(|other| other.claim.rank).map(|other| &other.claim);
        Some(holder.heard + holder.claim.down_after(backup))
    }

    fn rival_deadline(&self, rival: IpAddr) -> Option<Time> {
        let sender = self.sender(rival)?;
        Some(sender.heard + sender.claim.rival_after(self.usual_interval()))
    }
}

/// RFC 2338 section 10.2 for what RFC 3768 has dropped and keepalived keeps.
fn check_auth(password: Option<&str>, auth: &Auth) -> Result<(), Reason> {
    match (password, auth) {
        (None, Auth::None) => Ok(()),
        (Some(password), Auth::Simple(data)) => {
            let padded = password.bytes().chain(std::iter::repeat(0)).take(data.len());
            if padded.eq(data.iter().copied()) { Ok(()) } else { Err(Reason::Password) }
        }
        _ => Err(Reason::AuthType),
    }
}

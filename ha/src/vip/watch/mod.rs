//! Watches the advertisements on one interface, and reports the holder of each virtual address and any anomalies.
//!
//! Pure: packets and times go in ([`Watcher::packet`], [`Watcher::timeout`]), events come out, the state can be
//! read at any moment. Only an advertisement that passes every check changes anything but a counter, and only
//! such a one is handed on ([`ValidAdvert`]). Memory is bounded whatever comes in; reports are rare, counters
//! miss nothing.
//!
//! Limits: VRRP has no protection unless there are keys ([`super::stamps`]), so a forged packet with the right
//! MAC, or from an address of its own, is accepted (and seen as a second holder); of CARP only a part is signed.
//! Advertisements between unicast peers do not reach a third port of a switch; where the peers are configured, other
//! hosts' adverts are discarded.

mod both;
mod event;
mod limit;
mod list;
mod neighbour;
mod proof;
mod reason;
mod rhythm;
mod router;
mod segment;
mod sender;
mod tally;
pub(super) mod view;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::auth::AuthSettings;
use cygnet_base::vip::{Protocol, VipSettings, families};
use cygnet_netlink::wire::filter::is_neighbour_packet;
use cygnet_netlink::wire::{Error, HOP_LIMIT, Mac, Message, carp, ip, parse_advertisement};

pub use event::{Anomaly, Change, WatchEvent};
use limit::{Bucket, Limiter};
pub use limit::{REPORT_INTERVAL, REPORT_INTERVAL_MAX};
use list::Difference;
pub(crate) use neighbour::claim;
pub use neighbour::{CLAIMANTS_MAX, Claimant, is_virtual};
use proof::Clocks;
pub use proof::SIGNED_SENDERS_MAX;
pub use reason::{Counters, Reason};
pub use rhythm::Rhythm;
use router::Router;
pub use router::{FLAPPING_CHANGES, FLAPPING_WINDOW, Holder, RouterView, SENDERS_KEPT};
use segment::Segment;
pub use segment::{UNKNOWN_ADDRESSES_MAX, UNKNOWN_SENDERS_MAX, UnknownSender};
pub use sender::COUNTERS_KEPT;
pub use tally::{Tallies, Tally};

use super::stamps::Clock;

/// Nodes whose clocks are known, at most: a cluster has fewer, each with a source for either family.
pub const CLOCKS_KEPT: usize = 64;

/// This many discarded packets within [`JUNK_WINDOW`] are reported as a stream of junk.
pub const JUNK_PACKETS: usize = 10;
/// The period over which [`JUNK_PACKETS`] are counted.
pub const JUNK_WINDOW: Duration = Duration::from_secs(10);

/// A virtual router as its speakers are configured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchSettings {
    /// The protocol.
    pub protocol: Protocol,
    /// VRID or vhid.
    pub id: u8,
    /// All addresses, in any order. The router is watched over their families: one, or with CARP both.
    pub addresses: Vec<IpAddr>,
    /// Advertisement interval. VRRPv2: must match exactly; otherwise a default until an advert gives the real one.
    pub interval: Duration,
    /// The plain text of VRRPv2, or the key of CARP.
    pub password: Option<String>,
    /// The unicast peers that may advertise; empty: any host on the segment.
    pub peers: Vec<IpAddr>,
    /// The lowest accepted TTL or hop limit of a peer's unicast advert.
    pub min_ttl: u8,
    /// The signing of VRRP adverts; with `None` signatures are ignored.
    pub auth: Option<AuthSettings>,
}

impl WatchSettings {
    /// Extracts a watcher's settings from those of an election.
    #[must_use]
    pub fn of(vip: &VipSettings) -> Self {
        Self {
            protocol: vip.protocol,
            id: vip.id,
            addresses: vip.addresses.clone(),
            interval: vip.interval,
            password: vip.password.clone(),
            peers: vip.peers.clone(),
            min_ttl: vip.min_ttl,
            auth: vip.auth.clone(),
        }
    }

    /// Whether an advert signed for one router could be replayed to the other.
    fn is_same_router(&self, other: &Self) -> bool {
        (self.protocol, self.id) == (other.protocol, other.id)
            && families(&self.addresses).eq(families(&other.addresses))
    }

    /// Whether both are of one virtual router.
    fn has_same_identity(&self, other: &Self) -> bool {
        (self.protocol, self.id) == (other.protocol, other.id) && self.addresses == other.addresses
    }

    /// Checks the packet's origin: a configured peer if there are any, and the TTL of unicast. (keepalived checks the
    /// TTL of multicast only; the wire layer has done that.)
    fn check_origin(&self, packet: &ip::Packet<'_>) -> Result<(), Reason> {
        if !self.peers.is_empty() && !self.peers.contains(&packet.source) {
            return Err(Reason::NotAPeer);
        }
        match self.peers.is_empty() {
            true if packet.hop_limit != HOP_LIMIT => Err(Reason::Wire(Error::HopLimit)),
            false if packet.hop_limit < self.min_ttl => Err(Reason::PeerTtl),
            _ => Ok(()),
        }
    }
}

/// An advertisement that has passed every check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValidAdvert {
    /// Index of the virtual router in the settings.
    pub router: usize,
    /// The sender's address.
    pub source: IpAddr,
    /// The content. The interval of VRRPv3 may be 0.
    pub message: Message,
}

/// The result of inspecting a packet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observation {
    /// The events to report.
    pub events: Vec<WatchEvent>,
    /// The advertisement, if it passed all checks.
    pub valid: Option<ValidAdvert>,
    /// Why it was discarded, otherwise.
    pub discarded: Option<Reason>,
    /// The virtual router that a discarded packet is for; a guess if it is malformed.
    pub about: Option<usize>,
    /// The source address of a discarded packet, if it could be read.
    pub source: Option<IpAddr>,
    /// An ARP or neighbour advertisement that claims a virtual address: the router's index, the address, and the MAC.
    pub answered: Option<(usize, IpAddr, Mac)>,
}

/// The watcher of one interface.
#[derive(Clone, Debug)]
pub struct Watcher {
    own: Vec<IpAddr>,
    routers: Vec<Router>,
    /// The IPv6 state of the routers that are advertised over both families, by their index.
    second: BTreeMap<usize, Router>,
    segment: Segment,
    started: bool,
    discarded: Counters,
    tallies: Tallies,
    /// When the last [`JUNK_PACKETS`] were discarded.
    junk: VecDeque<Time>,
    anomalies: Limiter,
    /// Changes of state have a bucket of their own, so that a flood of anomalies does not hide them.
    changes: Bucket,
    suppressed: u64,
    clock: Clock,
    /// Milliseconds that each peer's reported clock is ahead of ours.
    clocks: BTreeMap<IpAddr, i128>,
    /// The sources from which the other nodes of the cluster advertise.
    peers: BTreeSet<IpAddr>,
}

impl Watcher {
    /// `own`: this node's fixed addresses on the interface. Call [`Watcher::timeout`] once at the start: the timeout
    /// for the first advert runs from that call.
    #[must_use]
    pub fn new(own: Vec<IpAddr>, routers: Vec<WatchSettings>) -> Self {
        Self {
            own,
            second: both::ipv6_routers(&routers, &[], BTreeMap::new()),
            routers: routers.into_iter().map(Router::new).collect(),
            segment: Segment::default(),
            started: false,
            discarded: Counters::new(),
            tallies: Tallies::default(),
            junk: VecDeque::new(),
            anomalies: Limiter::default(),
            changes: Bucket::default(),
            suppressed: 0,
            clock: Clock::default(),
            clocks: BTreeMap::new(),
            peers: BTreeSet::new(),
        }
    }

    /// Sets the time of day, since 1970 (UTC), against which signed adverts are checked. Before the first call none
    /// is fresh, unless only their order counts.
    pub fn clock(&mut self, now: Time, utc: Duration) {
        if let Some(step_ms) = self.clock.set(now, utc) {
            self.clocks.values_mut().for_each(|ahead_ms| *ahead_ms -= step_ms);
        }
    }

    /// Sets how far the clock of the peer at `source` is ahead of ours (negative: behind), as reported over the
    /// authenticated cluster link. Its signed adverts are also checked against its own clock, so a wrong clock is
    /// reported and does no harm.
    pub fn clock_of(&mut self, source: IpAddr, ahead_ms: i128) {
        if self.clocks.len() < CLOCKS_KEPT || self.clocks.contains_key(&source) {
            self.clocks.insert(source, ahead_ms);
        }
    }

    /// Sets whether the adverts from `source` are those of another node of the cluster, and not of another daemon.
    pub fn set_peer(&mut self, source: IpAddr, is_peer: bool) {
        if !is_peer {
            self.peers.remove(&source);
        } else if self.peers.len() < CLOCKS_KEPT {
            self.peers.insert(source);
        }
    }

    /// Replaces addresses and settings. An unchanged virtual router keeps its state.
    pub fn configure(&mut self, own: Vec<IpAddr>, routers: Vec<WatchSettings>) {
        self.own = own;
        let mut old = std::mem::take(&mut self.routers);
        self.second = both::ipv6_routers(&routers, &old, std::mem::take(&mut self.second));
        for settings in routers {
            let known = old.iter().position(|router| router.settings.has_same_identity(&settings));
            let mut router = match known {
                Some(at) => old.swap_remove(at),
                None => {
                    let mut fresh = Router::new(settings.clone());
                    let before = old.iter_mut().find(|router| router.settings.is_same_router(&settings));
                    fresh.proofs =
                        before.map(|router| std::mem::take(&mut router.proofs)).unwrap_or_default();
                    fresh
                }
            };
            router.settings = settings;
            self.routers.push(router);
        }
        self.started = false;
    }

    /// Handles a captured packet: IP protocol 112, ARP, or a neighbour advertisement. `bytes` begin with the IP or
    /// ARP header.
    pub fn packet(&mut self, now: Time, source_mac: Mac, bytes: &[u8]) -> Observation {
        let mut heard = Observation { events: self.timeout(now), ..Observation::default() };
        if is_neighbour_packet(bytes) {
            match claim(source_mac, bytes) {
                Ok((address, mac)) => self.on_neighbour_claim(now, address, mac, &mut heard),
                Err(error) => self.discard(now, None, None, Reason::Wire(error), &mut heard),
            }
            return heard;
        }
        let packet = match ip::parse(bytes) {
            Ok(packet) => packet,
            Err(error) => {
                self.discard(now, None, None, Reason::Wire(error), &mut heard);
                return heard;
            }
        };
        let source = packet.source;
        match parse_advertisement(&packet) {
            Ok(message) => match self.message(now, source_mac, &packet, &message, &mut heard.events) {
                Ok(router) => heard.valid = Some(ValidAdvert { router, source, message }),
                Err((router, reason)) => {
                    let what = (reason, self.anomaly(router, reason, &message));
                    self.discard_as(now, router, Some(source), what, &mut heard);
                }
            },
            Err(error) => {
                let router = self.guess(packet.payload);
                self.discard(now, router, Some(source), Reason::Wire(error), &mut heard);
            }
        }
        heard
    }

    /// Handles a well-formed message. Returns the index of its virtual router, or why it is discarded.
    fn message(
        &mut self,
        now: Time,
        mac: Mac,
        packet: &ip::Packet<'_>,
        message: &Message,
        events: &mut Vec<WatchEvent>,
    ) -> Result<usize, (Option<usize>, Reason)> {
        let source = packet.source;
        let found = self.find(message, source.is_ipv4());
        if self.own.contains(&source) {
            return Err((found.ok(), Reason::OwnSource));
        }
        if self.shares_number(message) {
            let anomaly = Anomaly::SharedNumber { id: message.id() };
            self.report(now, found.ok(), None, anomaly, events);
        }
        let index = match found {
            Ok(index) => index,
            Err(Reason::UnknownId) => {
                self.stranger(now, source, message, events);
                return Err((None, Reason::UnknownId));
            }
            Err(reason) => return Err((self.with_number(message.id()), reason)),
        };
        let utc = self.clock.utc(now);
        let theirs = self.clocks.get(&source).copied().unwrap_or(0);
        let differs = Difference::of(message, &self.routers[index].settings.addresses);
        // A forged list must not make our own addresses virtual.
        let others = differs.foreign.iter().filter(|address| !self.own.contains(address));
        let foreign = others.take(UNKNOWN_ADDRESSES_MAX).copied().collect();
        // A routed packet has the gateway's MAC, which changes when the gateway fails over.
        let mac = if packet.hop_limit == HOP_LIMIT { mac } else { Mac::default() };
        let (router, counters) = self.side(index, source);
        let about = |reason| (Some(index), reason);
        router.settings.check_origin(packet).map_err(about)?;
        let unproven = router.verify_signature(&Clocks::new(utc, theirs), packet, message).map_err(about)?;
        let claim = router.check(now, (mac, source), message, &counters).map_err(about)?;
        let mut changes = Vec::new();
        let mut anomalies = router.receive((now, index), mac, source, claim, &mut changes);
        anomalies.extend(unproven);
        router.foreign = foreign;
        if !differs.is_none() {
            anomalies.push(Anomaly::OtherList { foreign: differs.foreign, missing: differs.missing });
        }
        router.expire(now, index, &mut changes);
        self.reconcile(now, index, source, &mut changes);
        self.announce(now, changes, events);
        for anomaly in anomalies {
            self.report(now, Some(index), Some(source), anomaly, events);
        }
        Ok(index)
    }

    fn on_neighbour_claim(&mut self, now: Time, address: IpAddr, mac: Mac, heard: &mut Observation) {
        let has_it = |router: &Router| router.settings.addresses.contains(&address);
        let Some(index) = self.routers.iter().position(has_it) else { return };
        heard.answered = Some((index, address, mac));
        if let Some(anomaly) = self.routers[index].on_neighbour_claim(now, mac) {
            self.report(now, Some(index), None, anomaly, &mut heard.events);
        }
    }

    fn stranger(&mut self, now: Time, source: IpAddr, message: &Message, events: &mut Vec<WatchEvent>) {
        let claimed = self.segment.remember(now, source, message, &self.own);
        let anomaly = Anomaly::UnknownRouter { protocol: segment::protocol(message), id: message.id() };
        self.report(now, None, Some(source), anomaly, events);
        if let Some(address) = claimed {
            self.report(now, None, Some(source), Anomaly::OwnAddressClaimed(address), events);
        }
    }

    /// The virtual router of a message. The other version of VRRP under a known number is a mismatch.
    fn find(&self, message: &Message, is_ipv4: bool) -> Result<usize, Reason> {
        let protocol = segment::protocol(message);
        let mut reason = Reason::UnknownId;
        for (index, Router { settings, .. }) in self.routers.iter().enumerate() {
            let has_family = settings.addresses.iter().any(|address| address.is_ipv4() == is_ipv4);
            if settings.id != message.id() || !has_family {
                continue;
            }
            if settings.protocol == protocol {
                return Ok(index);
            }
            if settings.protocol != Protocol::Carp && protocol != Protocol::Carp {
                reason = Reason::VersionMismatch;
            }
        }
        Err(reason)
    }

    fn with_number(&self, id: u8) -> Option<usize> {
        self.routers.iter().position(|router| router.settings.id == id)
    }

    /// Which virtual router a malformed payload is probably about, for its counter only.
    fn guess(&self, payload: &[u8]) -> Option<usize> {
        let id = *payload.get(1)?;
        let is_carp = carp::looks_like(payload);
        let fits = |router: &Router| {
            router.settings.id == id && (router.settings.protocol == Protocol::Carp) == is_carp
        };
        self.routers.iter().position(fits).or_else(|| self.with_number(id))
    }

    fn shares_number(&self, message: &Message) -> bool {
        let is_carp = matches!(message, Message::Carp(_));
        let configured = self.routers.iter().any(|Router { settings, .. }| {
            settings.id == message.id() && (settings.protocol == Protocol::Carp) != is_carp
        });
        configured || self.segment.number_in_other_protocol(message)
    }

    fn discard(
        &mut self,
        now: Time,
        router: Option<usize>,
        source: Option<IpAddr>,
        reason: Reason,
        heard: &mut Observation,
    ) {
        self.discard_as(now, router, source, (reason, Anomaly::Discarded(reason)), heard);
    }

    /// The anomaly to report for a well-formed message that is discarded.
    fn anomaly(&self, router: Option<usize>, reason: Reason, message: &Message) -> Anomaly {
        match (router.and_then(|index| self.routers.get(index)), message) {
            (Some(router), Message::Vrrp(_)) if reason == Reason::AddressMismatch => {
                let Difference { foreign, missing } = Difference::of(message, &router.settings.addresses);
                Anomaly::OtherAddresses { foreign, missing }
            }
            _ => Anomaly::Discarded(reason),
        }
    }

    fn discard_as(
        &mut self,
        now: Time,
        router: Option<usize>,
        source: Option<IpAddr>,
        (reason, anomaly): (Reason, Anomaly),
        heard: &mut Observation,
    ) {
        heard.discarded = Some(reason);
        (heard.about, heard.source) = (router, source);
        let per_router = router.map(|index| &mut self.routers[index].view.discarded);
        for counters in per_router.into_iter().chain([&mut self.discarded]) {
            let count = counters.entry(reason.name()).or_default();
            *count = count.saturating_add(1);
        }
        // A router that goes over to version 3 sends both for a while (RFC 9568 section 8.4.2).
        let is_heard = |(router, source): (usize, IpAddr)| self.routers[router].hears(source);
        let is_copy = reason == Reason::VersionMismatch && router.zip(source).is_some_and(is_heard);
        if !reason.is_junk() || is_copy {
            return;
        }
        self.report(now, router, source, anomaly, &mut heard.events);
        if self.junk.len() == JUNK_PACKETS {
            self.junk.pop_front();
        }
        self.junk.push_back(now);
        let recent = self.junk.front().is_some_and(|first| now.since(*first) <= JUNK_WINDOW);
        if self.junk.len() == JUNK_PACKETS && recent {
            let anomaly = Anomaly::JunkRate { packets: JUNK_PACKETS, window: JUNK_WINDOW };
            self.report(now, None, None, anomaly, &mut heard.events);
        }
    }

    fn report(
        &mut self,
        now: Time,
        router: Option<usize>,
        source: Option<IpAddr>,
        anomaly: Anomaly,
        events: &mut Vec<WatchEvent>,
    ) {
        let anomaly = match anomaly {
            Anomaly::OtherAddresses { foreign, missing } | Anomaly::OtherList { foreign, missing }
                if source.is_some_and(|source| self.peers.contains(&source)) =>
            {
                Anomaly::PeerAddresses { foreign, missing }
            }
            other => other,
        };
        let admitted = self.anomalies.admit(now, (router, anomaly.name(), source));
        let event = WatchEvent::Anomaly { router, source, anomaly, suppressed: admitted.unwrap_or_default() };
        self.note(now, &event);
        match admitted {
            Some(_) => events.push(event),
            None => self.suppressed = self.suppressed.saturating_add(1),
        }
    }

    /// Counts an anomaly, whether it is reported or not.
    fn note(&mut self, now: Time, event: &WatchEvent) {
        let of_router = event.router().and_then(|index| self.routers.get_mut(index));
        of_router.map_or(&mut self.tallies, |router| &mut router.view.anomalies).note(now, event);
    }

    fn announce(&mut self, now: Time, changes: Vec<WatchEvent>, events: &mut Vec<WatchEvent>) {
        for change in changes {
            if change.is_anomaly() {
                self.note(now, &change);
            }
            if self.changes.take(now) {
                events.push(change);
            } else {
                self.suppressed = self.suppressed.saturating_add(1);
            }
        }
    }

    /// To be called when [`Watcher::poll_timeout`] is due; calling it earlier does no harm.
    pub fn timeout(&mut self, now: Time) -> Vec<WatchEvent> {
        if !self.started {
            self.started = true;
            self.routers.iter_mut().for_each(|router| router.start(now));
        }
        let mut changes = Vec::new();
        for (index, router) in self.routers.iter_mut().enumerate() {
            router.expire(now, index, &mut changes);
        }
        self.expire_second(now, &mut changes);
        let mut events = Vec::new();
        self.announce(now, changes, &mut events);
        events
    }

    /// Handles a wake-up that was planned for `planned`. Call it before any packet: a stall is no silence of the holder.
    pub fn kept_waiting(&mut self, now: Time, planned: Time) {
        let routers = self.routers.iter_mut().chain(self.second.values_mut());
        routers.for_each(|router| router.kept_waiting(now, planned));
    }

    /// When something changes by the mere passing of time; at once before the first call of [`Watcher::timeout`].
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        if !self.started {
            return Some(Time::ZERO);
        }
        self.routers.iter().chain(self.second.values()).filter_map(Router::poll_timeout).min()
    }

    /// The state of the virtual router with this index, if there is one. With both families it is that of IPv4,
    /// unless a holder advertises over IPv6 alone.
    #[must_use]
    pub fn get(&self, index: usize) -> Option<&RouterView> {
        let first = &self.routers.get(index)?.view;
        let second = self.second.get(&index).map(|router| &router.view);
        second.filter(|second| first.holder.is_none() && second.holder.is_some()).or(Some(first))
    }

    /// The state of the virtual router with this index, in the order of the settings.
    ///
    /// # Panics
    /// Like a slice, if there is none.
    #[must_use]
    pub fn router(&self, index: usize) -> &RouterView {
        self.get(index).unwrap_or_else(|| &self.routers[index].view)
    }

    /// Every address seen as virtual, and when it was last seen: those of configured virtual routers that another node
    /// held, and those of other routers on the segment, without this node's own. There may be duplicates.
    pub fn seen_addresses(&self) -> impl Iterator<Item = (IpAddr, Time)> {
        let routers = self.routers.iter().chain(self.second.values());
        let known =
            routers.clone().filter_map(|router| Some((&router.settings.addresses, router.last_held()?)));
        let foreign = routers.filter_map(|router| Some((&router.foreign, router.last_held()?)));
        let strangers = self.segment.strangers.iter().map(|stranger| (&stranger.addresses, stranger.heard));
        let all = known.chain(foreign).chain(strangers);
        all.flat_map(|(addresses, heard)| addresses.iter().map(move |address| (*address, heard)))
    }

    /// Senders of virtual routers that are not configured here.
    #[must_use]
    pub fn unknown_senders(&self) -> &[UnknownSender] {
        &self.segment.strangers
    }

    /// All discarded packets, also those that could not be attributed to a virtual router.
    #[must_use]
    pub fn discarded(&self) -> &Counters {
        &self.discarded
    }

    /// The anomalies on the segment that concern none of our virtual routers, by name.
    #[must_use]
    pub fn anomalies(&self) -> &Tallies {
        &self.tallies
    }

    /// Events that were not reported, because they came too often.
    #[must_use]
    pub fn suppressed(&self) -> u64 {
        self.suppressed
    }
}

#[cfg(test)]
mod captures;
#[cfg(test)]
mod tests;

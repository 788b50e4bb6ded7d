//! The CARP election, pure. There is no RFC: this follows what OpenBSD, FreeBSD and ucarp do on the wire. The marks of the
//! diagram name where a transition comes from:
//!
//! - \[1\] OpenBSD, manual carp(4) and `sys/netinet/ip_carp.c`: `carp_setrun` (start, stop, the timers), `carp_proto_input_c` (what
//!   an advert does in each state), `carp_send_ad` (the bow-out);
//! - \[2\] FreeBSD, manual carp(4) (`net.inet.carp.preempt`, `net.inet.carp.demotion`) and `sys/netinet/ip_carp.c`: `carp_setrun`,
//!   `carp_input_c`, `carp_master_down_locked`;
//! - \[3\] UCarp 1.5.2, `src/carp.c`: `carp_setrun`, `carp_master_down`, `packethandler` (equals: the lower address wins);
//! - \[4\] our additions, described below.
//!
//! ```text
//!                     +--------+
//!         +---------->|  Init  |<------------+
//!         | stop      | (Down) |             | stop: a bow-out (advbase 255, advskew 255) [1]
//!         |           +---+----+             |
//!         |               | start [1,2,3]    |
//!  +------+-------+       |           +------+-------+
//!  |    Backup    |<------+           |    Master    |
//!  |  (Standby)   |                   |   (Active)   |
//!  |              +------------------>|              |
//!  |              | silence for 3 x advbase + advskew/256 s [1,2,3];
//!  |              | or at once: a bow-out, a host that is too slow, a worse one if we preempt [1,2,3];
//!  |              | but not while it hears another that is Master [4]
//!  |              |<------------------+              |
//!  +--------------+  a better advert [1,2,3]; the same from a lower address [3]; any, after it was frozen [4]
//! ```
//!
//! Better is the smaller of (demotion, advbase, advskew): OpenBSD looks at the demotion first, the others send 0.
//! Between equals the lower address wins, as with ucarp; the BSDs give way to any equal. So that one of two stays in
//! every mixture, a host that gives way to an equal repeats its claim with an advskew that is higher by one, and
//! takes over again soon if the other one has given way as well. ucarp compares addresses in the byte order of the
//! machine, so that with x86 and ARM the last octet counts first: an equal that should give way by our order, and
//! does not, is given way to after two intervals.
//!
//! A loser's final advert, and the bow-out after a freeze, are meant for the Master. A Backup that has just received
//! the Master's advert does not take over because of them; otherwise two of three equals would take the address from
//! each other for ever.
//!
//! A host that yields to a better one ([`crate::vip::ranking`]) signals that in two ways: its advskew is above that
//! of the better one, which is what FreeBSD (whose `net.inet.carp.demotion` is added to the advskew) and ucarp
//! compare, and its demotion is 1. That is how OpenBSD has it: a demoted Master is replaced by any host that is not
//! demoted, even without preemption.
//!
//! A vhid may have addresses of both families. Its adverts go over both then, the same bytes with the same counter
//! (as OpenBSD does; FreeBSD counts on between the two), and there is one election. The BSDs have a timer for each
//! family, and take over when one of them is silent; here an advert over either sets the one timer: any advert proves
//! that the Master lives, and a family that is lost on the way makes no second Master. An IPv6 address is never the
//! lower one, so that between equals the IPv4 addresses decide.
//!
//! The timers of a Backup are made of its own advbase and advskew, never of those it received. Only adverts that
//! passed every check, the HMAC included, come here (the watcher sees to that). advskew, advbase and demotion are not
//! signed, though: an attacker who can replay an advert on the link can change them.
//!
//! As with VRRP the loser repeats its claim once after it has dropped the address, so that the winner announces;
//! responses to claims are rate-limited; and a host that was frozen listens before it acts.

use std::cmp::Ordering;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::ADVSKEW_MAX;
use cygnet_netlink::wire::Message;
use cygnet_netlink::wire::carp::{AUTHLEN, Advertisement};

use super::{Action, Backup, Election, ProtocolState, Rank, Reason, State};

/// advbase and advskew of a bow-out (OpenBSD; every implementation takes it for the end).
const BOW_OUT: u8 = 255;
/// A Backup waits for this many of its own advbase, and a foreign interval must stay below that.
const INTERVALS: u32 = 3;

/// The advskew for a priority of VRRP's kind (higher is better): one number in the node's file serves both protocols.
#[must_use]
pub fn advskew_of(priority: u8) -> u8 {
    ADVSKEW_MAX - priority.min(ADVSKEW_MAX)
}

/// The inverse of [`advskew_of`].
#[must_use]
pub fn priority_of(advskew: u8) -> u8 {
    ADVSKEW_MAX - advskew.min(ADVSKEW_MAX)
}

/// The settings of a CARP host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Virtual host identifier, 1..=255.
    pub vhid: u8,
    /// All addresses of the vhid: they are signed.
    pub addresses: Vec<IpAddr>,
    /// Our own address on the interface: the source of our adverts, and what decides between equals.
    pub source: IpAddr,
    /// Seconds, 1..=254.
    pub advbase: u8,
    /// 1/256 s, 0..=254; less is preferred.
    pub advskew: u8,
    /// Whether a worse master is replaced.
    pub preempt: bool,
    /// How long a worse master is followed before it is replaced.
    pub preempt_delay: Duration,
    /// Signs the adverts.
    pub password: String,
    /// The initial counter: a random number, so that no advert of an earlier process is repeated.
    pub counter: u64,
}

/// An equal that keeps advertising although our order of addresses says that it should give way.
#[derive(Clone, Copy, Debug)]
pub(super) struct Insists {
    source: IpAddr,
    since: Time,
    last: Time,
}

/// The CARP-specific state.
#[derive(Clone, Debug)]
pub(super) struct Host {
    pub(super) settings: Settings,
    /// The counter of the bow-out that the guard sends.
    last_counter: u64,
    demotion: u8,
}

impl Host {
    pub(super) fn new(mut settings: Settings) -> Self {
        settings.advbase = settings.advbase.clamp(1, BOW_OUT - 1);
        settings.advskew = settings.advskew.min(ADVSKEW_MAX);
        let last_counter = settings.counter.wrapping_add(u64::MAX / 2);
        Self { settings, last_counter, demotion: 0 }
    }

    /// advbase + advskew/256 s.
    pub(super) fn interval(&self) -> Duration {
        seconds(self.settings.advbase) + self.skew()
    }

    pub(super) fn skew(&self) -> Duration {
        seconds(self.settings.advskew) / 256
    }

    /// 3 x advbase + advskew/256 s.
    pub(super) fn down_interval(&self) -> Duration {
        seconds(self.settings.advbase) * INTERVALS + self.skew()
    }

    /// Sets the priority. True if it has changed.
    pub(super) fn set_priority(&mut self, priority: u8) -> bool {
        let advskew = advskew_of(priority);
        std::mem::replace(&mut self.settings.advskew, advskew) != advskew
    }

    fn rank(&self) -> Rank {
        Rank { demote: self.demotion, advbase: self.settings.advbase, advskew: self.settings.advskew }
    }

    pub(super) fn own_advert(&mut self) -> Option<Message> {
        self.signed(self.settings.advbase, self.settings.advskew)
    }

    pub(super) fn resigns(&mut self) -> Option<Message> {
        self.signed(BOW_OUT, BOW_OUT)
    }

    /// A Master's bow-out, for the guard to send if this process is killed. It has a counter of its own, which no
    /// regular advert reaches, so that it is always the same and no replay.
    pub(super) fn resignation(&self) -> Option<Message> {
        self.advertisement(BOW_OUT, BOW_OUT, self.last_counter)
    }

    /// An advert with the next counter, unless OpenSSL refuses to sign it (SHA-1 forbidden by policy; the driver has tried
    /// that before it let the election begin).
    fn signed(&mut self, advbase: u8, advskew: u8) -> Option<Message> {
        self.settings.counter = self.settings.counter.wrapping_add(1);
        self.advertisement(advbase, advskew, self.settings.counter)
    }

    /// Advances our counter to a received one. ucarp and FreeBSD continue from the last counter that they received:
    /// if ours were behind, they would reuse counters, and their adverts would look like replays. The counter wraps,
    /// so "ahead" means the next half of the range.
    fn follow_counter(&mut self, heard: u64) {
        if heard.wrapping_sub(self.settings.counter) < u64::MAX / 2 {
            self.settings.counter = heard;
        }
    }

    fn advertisement(&self, advbase: u8, advskew: u8, counter: u64) -> Option<Message> {
        let (vhid, demote) = (self.settings.vhid, self.demotion);
        let mut advert =
            Advertisement { vhid, advskew, authlen: AUTHLEN, demote, advbase, counter, hmac: [0; 20] };
        advert.sign(&self.settings.password, &self.settings.addresses).ok().map(|()| advert.into())
    }
}

impl Election {
    /// Sets whether this node wants to be replaced, even without preemption. A Master advertises the change at once.
    /// VRRP has no equivalent.
    pub fn demote(&mut self, now: Time, demoted: bool) -> Vec<Action> {
        let ProtocolState::Carp(rules) = &mut self.rules else { return Vec::new() };
        let demotion = u8::from(demoted);
        if std::mem::replace(&mut rules.demotion, demotion) == demotion {
            return Vec::new();
        }
        self.advertise_now(now)
    }

    /// Applies new settings; true if the adverts change. The password and the addresses may change in a running
    /// election. advbase may not, because it is a part of the rank.
    pub(super) fn retune_carp(&mut self, now: Time, new: Settings) -> bool {
        let ProtocolState::Carp(rules) = &mut self.rules else { return false };
        let signs_anew = new.password != rules.settings.password || new.addresses != rules.settings.addresses;
        rules.settings.addresses = new.addresses;
        rules.settings.password = new.password;
        self.set_preemption(now, new.preempt, new.preempt_delay);
        signs_anew
    }

    /// Handles a CARP advert.
    pub(super) fn carp_advert(&mut self, now: Time, source: IpAddr, advert: &Advertisement) -> Vec<Action> {
        let ProtocolState::Carp(rules) = &mut self.rules else { return Vec::new() };
        let mut addresses = rules.settings.addresses.iter();
        let has_family = addresses.any(|address| address.is_ipv4() == source.is_ipv4());
        if advert.vhid != rules.settings.vhid || !has_family {
            return Vec::new();
        }
        rules.follow_counter(advert.counter);
        let own = rules.rank();
        let mut actions = self.detect_stall(now);
        match self.state {
            State::Down => {}
            State::Backup(_) => actions.extend(self.carp_in_backup(now, source, advert, own)),
            State::Active(_) => actions.extend(self.carp_in_master(now, source, advert, own)),
        }
        actions
    }

    fn carp_in_backup(
        &mut self,
        now: Time,
        source: IpAddr,
        advert: &Advertisement,
        own: Rank,
    ) -> Vec<Action> {
        let ProtocolState::Carp(rules) = &self.rules else { return Vec::new() };
        let (preempt, delay, theirs) = (rules.settings.preempt, rules.settings.preempt_delay, rank(advert));
        // The final advert of a loser, or of a host that was frozen: the Master responds to it.
        if (advert.is_resignation() || own < theirs) && self.follows_another(now, source) {
            return Vec::new();
        }
        if advert.is_resignation() {
            return self.elected(now, Reason::Resigned(source));
        }
        // Else our timer would end between two of its adverts, again and again.
        if seconds(advert.advbase) > seconds(own.advbase) * INTERVALS {
            return self.elected(now, Reason::TooSlow { from: source, rank: theirs });
        }
        // OpenBSD: a host that demotes itself wants to be replaced, even without preemption.
        let preempt = preempt && !self.stands_back && !self.preempt_timer.lasts(now, delay);
        let is_demoted =
            theirs.demote > own.demote && self.preempt_timer.preemption != super::Preemption::Never;
        if own < theirs && (preempt || is_demoted) {
            return self.elected(now, Reason::PreemptsRank { from: source, rank: theirs });
        }
        if own >= theirs {
            self.preempt_timer.end();
        }
        self.state = State::Backup(Backup::new(now, Some(source)));
        Vec::new()
    }

    /// Whether a Backup has just received an advert of a Master other than `source`.
    fn follows_another(&self, now: Time, source: IpAddr) -> bool {
        let State::Backup(backup) = &self.state else { return false };
        backup.heard.is_some_and(|heard| heard != source) && now < backup.set + self.interval()
    }

    fn carp_in_master(
        &mut self,
        now: Time,
        source: IpAddr,
        advert: &Advertisement,
        own: Rank,
    ) -> Vec<Action> {
        if let Some(actions) = self.handle_regardless_of_priority(now, source, advert.is_resignation()) {
            return actions;
        }
        let ProtocolState::Carp(rules) = &self.rules else { return Vec::new() };
        let (is_lower, theirs) = (source < rules.settings.source, rank(advert));
        let (reason, advskew) = match theirs.cmp(&own) {
            Ordering::Less => (Reason::Better { to: source, rank: theirs }, own.advskew),
            // A BSD gives way to an equal, which would leave no Master.
            Ordering::Equal if is_lower => (Reason::LowerAddress(source), own.advskew.saturating_add(1)),
            Ordering::Equal if self.insists(now, source) => {
                (Reason::Insists(source), own.advskew.saturating_add(1))
            }
            Ordering::Equal | Ordering::Greater => return self.respond_to_claim(now, false),
        };
        self.state = State::Backup(Backup { equal: theirs == own, ..Backup::new(now, Some(source)) });
        let ProtocolState::Carp(rules) = &mut self.rules else { return Vec::new() };
        // The loser's repeated claim, which makes the winner announce.
        let claim = rules.signed(own.advbase, advskew).map(Action::Send);
        std::iter::once(Action::BecomeStandby(reason)).chain(claim).collect()
    }

    /// Whether an equal has kept advertising for two intervals, because it ignores our adverts or does not receive
    /// them. One of the two has to give way.
    fn insists(&mut self, now: Time, source: IpAddr) -> bool {
        let time_limit = self.interval() * 2;
        let State::Active(master) = &mut self.state else { return false };
        let goes_on = master.insists.filter(|it| it.source == source && now.since(it.last) <= time_limit);
        let since = goes_on.map_or(now, |it| it.since);
        master.insists = Some(Insists { source, since, last: now });
        // Slightly less, because both advertise at the same interval.
        now.since(since) >= time_limit * 7 / 8
    }
}

fn rank(advert: &Advertisement) -> Rank {
    Rank { demote: advert.demote, advbase: advert.advbase, advskew: advert.advskew }
}

fn seconds(count: u8) -> Duration {
    Duration::from_secs(count.into())
}

#[cfg(test)]
mod tests;

//! The VRRP election, version 3 over IPv4 and IPv6 (RFC 9568 section 6.4) and version 2 (RFC 3768 section 6.4), pure:
//! adverts and the time go in, actions come out. The diagram and the section numbers are those of RFC 9568; version 2
//! has the same states, says "Master" for Active, and differs in its timers: each router uses its own interval, in
//! whole seconds, and Skew_Time does not depend on it.
//!
//! ```text
//!                        +--------------+
//!         +------------->|  Initialize  |<-------------+
//!         |              |    (Down)    |              |
//!  stop   |              +--+--------+--+              | stop: an advert of priority 0
//! (6.4.2) |       start,    |        |     start,      | (6.4.3)
//!         |    below 255    |        |  priority 255   |
//!         |       (6.4.1)   |        |  (6.4.1)        |
//!  +------+-------+         |        |         +-------+------+
//!  |    Backup    |<--------+        +-------->|    Active    |
//!  |  (Standby)   |                            |              |
//!  |              +--------------------------->|              |
//!  |              |  Active_Down_Timer fires   |              |
//!  |              |  (6.4.2)                   |              |
//!  |              |<---------------------------+              |
//!  +--------------+  a better advert (6.4.3),  +--------------+
//!                or any, after it was frozen
//! ```
//!
//! The election restarts timers for the adverts that it is given, and is given only those that passed every check (the
//! watcher sees to that): junk on the wire cannot silence an Active router.
//!
//! Five additions to the RFC, none of which another implementation can notice as a fault:
//! - An Active router that receives a lower claim, or a resignation, not only responds with an advert but announces
//!   the address again: hosts may have learnt the other's MAC.
//! - A router that gives way to a better one repeats its own claim once, *after* it has dropped the address. The
//!   better one responds to such a claim by announcing (we do, keepalived does). Without it, a split brain that heals
//!   with an advert of the better router causes no announcement, and hosts keep the wrong MAC for half a minute.
//! - A router that finds its timer overdue by more than Active_Down_Interval (and [`super::STALL_MIN`]) was frozen:
//!   others may have acted. A Backup starts with a fresh Active_Down_Timer rather than act on an old one. An Active
//!   router claims nothing for one interval: an advert that it finds in its queue, or receives meanwhile, ends its
//!   term; if there is none it goes on, because no router took over.
//! - A Backup whose host does not run for more than half an interval, but less than that, listens for one interval
//!   more before it acts. Its driver looks at the clock while it receives nothing ([`Election::kept_waiting`]).
//! - Responses to claims are at least [`super::CLAIM_RESPONSE_SPACING`] apart, however many claims come in.

mod retune;

use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::PRIORITY_OWNER;
use cygnet_netlink::wire::Message;
use cygnet_netlink::wire::vrrp::{Advertisement, Auth, ChecksumForm, Version};

use super::{Action, Backup, Election, ProtocolState, Reason, State};
use crate::vip::role::Role;

/// Priority in the advert of an Active router that resigns.
pub const PRIORITY_RESIGNS: u8 = 0;

/// Centiseconds in a second, the unit of version 2.
const CS_PER_SECOND: u16 = 100;

/// The longest interval that fits the 12 bits of the field, in centiseconds.
pub const INTERVAL_CS_MAX: u16 = 4095;

/// A Backup whose process was stalled waits one more interval, at most this often per silence, so that a host that is
/// always late still takes over.
const EXTRA_INTERVALS_MAX: u8 = 3;

/// The settings of a VRRP router.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The version to speak; adverts of the other one are not for us.
    pub version: Version,
    /// Virtual router identifier, 1..=255.
    pub vrid: u8,
    /// The virtual addresses, in the order in which they are advertised. Over IPv6 the first should be link-local (RFC
    /// 9568 section 5.2.9).
    pub addresses: Vec<IpAddr>,
    /// Our primary address on the interface (IPv6: the link-local one): the source of our adverts, and what decides between
    /// equal priorities.
    pub source: IpAddr,
    /// 1..=254, or 255 for the owner. Zero counts as 1.
    pub priority: u8,
    /// Advertisement_Interval in centiseconds, 1..=4095 (version 2: whole seconds, 100..=25500); what lies outside counts
    /// as the nearest bound.
    pub interval_cs: u16,
    /// Preempt_Mode.
    pub preempt: bool,
    /// How long a lower Active router must advertise before it is preempted. Not in the RFC; an owner does not wait.
    pub preempt_delay: Duration,
    /// The authentication in the adverts, version 2 only.
    pub auth: Auth,
    /// The checksum form to send in version 3 over IPv4; `None`: that of the last received advert.
    pub checksum: Option<ChecksumForm>,
}

impl Settings {
    fn clamped(mut self) -> Self {
        self.priority = self.priority.max(1);
        self.interval_cs = match self.version {
            Version::V3 => self.interval_cs.clamp(1, INTERVAL_CS_MAX),
            // Rounded to what the field can hold, so that our timers match our adverts.
            Version::V2 => (self.interval_cs / CS_PER_SECOND).clamp(1, 255) * CS_PER_SECOND,
        };
        self
    }
}

/// The VRRP-specific state.
#[derive(Clone, Debug)]
pub(super) struct Router {
    pub(super) settings: Settings,
    /// Active_Adver_Interval: the Active router's interval, our own until one is received.
    active_interval: Duration,
    /// The checksum form that we send: that of the last received advert. keepalived's at first, because it is the
    /// most common peer and accepts no other.
    checksum: ChecksumForm,
}

impl Router {
    pub(super) fn new(settings: Settings) -> Self {
        let settings = settings.clamped();
        let active_interval = centiseconds(settings.interval_cs);
        let checksum = settings.checksum.unwrap_or(ChecksumForm::PseudoHeader);
        Self { settings, active_interval, checksum }
    }

    /// Advertisement_Interval.
    pub(super) fn interval(&self) -> Duration {
        centiseconds(self.settings.interval_cs)
    }

    /// Skew_Time (RFC 9568 section 6.1), exact rather than in whole centiseconds: at an interval of 10 ms these would
    /// make all priorities equal. In version 2 it is a part of one second, whatever the interval (RFC 3768 section 6.1).
    pub(super) fn skew(&self) -> Duration {
        let whole = match self.settings.version {
            Version::V3 => self.active_interval,
            Version::V2 => Duration::from_secs(1),
        };
        whole * (256 - u32::from(self.settings.priority)) / 256
    }

    /// Active_Down_Interval (RFC 9568 section 6.1).
    pub(super) fn down_interval(&self) -> Duration {
        self.active_interval * 3 + self.skew()
    }

    /// Sets the priority. True if it has changed.
    pub(super) fn set_priority(&mut self, priority: u8) -> bool {
        let priority = priority.max(1);
        std::mem::replace(&mut self.settings.priority, priority) != priority
    }

    pub(super) fn own_advert(&self) -> Option<Message> {
        Some(self.advertisement(self.settings.priority))
    }

    pub(super) fn resigns(&self) -> Option<Message> {
        self.resignation()
    }

    pub(super) fn resignation(&self) -> Option<Message> {
        Some(self.advertisement(PRIORITY_RESIGNS))
    }

    fn advertisement(&self, priority: u8) -> Message {
        let Settings { version, vrid, interval_cs, ref addresses, auth, .. } = self.settings;
        let auth = if version == Version::V2 { auth } else { Auth::None };
        let (addresses, checksum) = (addresses.clone(), self.checksum);
        Advertisement { version, vrid, priority, interval_cs, addresses, auth, checksum }.into()
    }

    /// Sections 6.4.2 and 6.4.3: Active_Adver_Interval comes from the Active router's advert; Skew_Time and
    /// Active_Down_Interval follow from it. With zero, our own interval is used.
    fn adopt_interval(&mut self, advert: &Advertisement) {
        self.active_interval = match advert.interval_cs {
            // Version 2: each router uses its own interval, and a differing one is not valid (RFC 3768 section 7.1).
            _ if self.settings.version == Version::V2 => self.interval(),
            0 => self.interval(),
            message => centiseconds(message),
        };
    }
}

impl Election {
    /// Whether the router has the owner's priority, which always preempts.
    pub(super) fn is_owner(&self) -> bool {
        matches!(&self.rules, ProtocolState::Vrrp(rules) if rules.settings.priority == PRIORITY_OWNER)
    }

    /// Returns to our own interval until an Active router advertises another.
    pub(super) fn forget_interval(&mut self) {
        if let ProtocolState::Vrrp(rules) = &mut self.rules {
            rules.active_interval = rules.interval();
        }
    }

    /// Handles a VRRP advert.
    pub(super) fn vrrp_advert(&mut self, now: Time, source: IpAddr, advert: &Advertisement) -> Vec<Action> {
        let ProtocolState::Vrrp(rules) = &self.rules else { return Vec::new() };
        let Settings { version, vrid, source: own, priority, .. } = rules.settings;
        if advert.version != version || advert.vrid != vrid || source.is_ipv4() != own.is_ipv4() {
            return Vec::new();
        }
        let mut actions = self.detect_stall(now);
        match self.state {
            State::Down => return actions,
            State::Backup(_) => self.vrrp_in_backup(now, source, advert),
            State::Active(_) => {
                actions.extend(self.vrrp_in_active(now, source, advert, (priority, own)));
                if self.role() == Role::Standby {
                    self.vrrp_in_backup(now, source, advert);
                }
            }
        }
        if let ProtocolState::Vrrp(rules) = &mut self.rules {
            rules.checksum = rules.settings.checksum.unwrap_or(advert.checksum);
        }
        actions
    }

    /// RFC 9568 section 6.4.2, "If an ADVERTISEMENT is received".
    fn vrrp_in_backup(&mut self, now: Time, source: IpAddr, advert: &Advertisement) {
        let (ProtocolState::Vrrp(rules), State::Backup(backup)) = (&mut self.rules, &mut self.state) else {
            return;
        };
        let Settings { priority: own, preempt, preempt_delay, .. } = rules.settings;
        let (is_owner, lower) = (own == PRIORITY_OWNER, advert.priority < own);
        if advert.priority == PRIORITY_RESIGNS {
            *backup = Backup { resigned: Some(source), ..Backup::new(now, None) };
        } else if lower
            && (preempt || is_owner)
            && !self.stands_back
            && (is_owner || !self.preempt_timer.lasts(now, preempt_delay))
        {
            backup.lower = Some((source, advert.priority));
        } else {
            if !lower {
                self.preempt_timer.end();
            }
            *backup = Backup::new(now, Some(source));
            rules.adopt_interval(advert);
        }
    }

    /// RFC 9568 section 6.4.3, "If an ADVERTISEMENT is received". `own`: our priority and address.
    fn vrrp_in_active(
        &mut self,
        now: Time,
        source: IpAddr,
        advert: &Advertisement,
        own: (u8, IpAddr),
    ) -> Vec<Action> {
        if let Some(actions) =
            self.handle_regardless_of_priority(now, source, advert.priority == PRIORITY_RESIGNS)
        {
            return actions;
        }
        if (advert.priority, source) <= own {
            return self.respond_to_claim(now, false);
        }
        let reason = if advert.priority > own.0 {
            Reason::Higher { to: source, priority: advert.priority }
        } else {
            Reason::HigherAddress(source)
        };
        self.state = State::Backup(Backup::new(now, Some(source)));
        // The repeated claim of the loser: see the top of this file.
        std::iter::once(Action::BecomeStandby(reason)).chain(self.own_advert()).collect()
    }

    /// Whether the time that [`Election::poll_timeout`] named was over half an interval ago.
    pub(super) fn is_late(&self, now: Time) -> bool {
        let ProtocolState::Vrrp(rules) = &self.rules else { return false };
        self.poll_timeout().is_some_and(|due| now.since(due) > rules.active_interval / 2)
    }

    /// Handles a stall of this host of more than half an interval, which may have caused the silence. The Active
    /// router may have stalled too, for instance on the same machine, so a Backup waits one more interval. CARP
    /// counts in seconds, and needs no extension. False if no extension applies, or all are used up.
    pub fn kept_waiting(&mut self, now: Time) -> bool {
        let (ProtocolState::Vrrp(rules), State::Backup(backup)) = (&self.rules, &mut self.state) else {
            return false;
        };
        let listens =
            backup.resigned.is_none() && backup.request.is_none() && backup.delays < EXTRA_INTERVALS_MAX;
        if listens {
            (backup.listens, backup.delays) = (Some(now + rules.active_interval), backup.delays + 1);
        }
        listens
    }
}

/// A duration in the protocol's unit.
fn centiseconds(count: u16) -> Duration {
    Duration::from_millis(u64::from(count) * 10)
}

#[cfg(test)]
mod tests;

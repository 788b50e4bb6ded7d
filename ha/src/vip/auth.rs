//! Signed VRRP adverts (the trailer of keepalived 2.4): the keys, the modes, and the timestamps of this node's
//! adverts. Pure: the time of day is an input, as the time since 1970 (UTC).
//!
//! - **enforce**: an advert that is not signed with a known key, is outside the time window, or is a replay, is
//!   discarded and moves no timer.
//! - **permissive**: this node signs, and accepts adverts as if there were no keys. It reports those that enforce
//!   would discard, which shows without risk whether enforce would do harm.
//! - **receive-only**: like permissive, but this node does not sign. Routers without support for trailers (keepalived
//!   before 2.4, and later ones without keys) discard signed adverts.
//!
//! keepalived is stricter in the last two modes: it discards wrongly signed adverts there too. An attacker can omit
//! the trailer, so that gives no protection; but during a migration, a wrong key or clock on one node makes two
//! holders.
//!
//! With enforce, two routers whose clocks differ by more than the window discard each other's adverts, and both take
//! the address. Both raise an alert, and report the drift from half the window on. Nodes of one cluster exchange
//! their time over the cluster link ([`crate::vip::peers`]), so a wrong clock there raises an alert and does no harm.
//! Where clocks cannot be trusted, use [`Freshness::Monotonic`].

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::time::Duration;

use cygnet_netlink::wire::trailer::{Key, Stamp, Trailer};

use crate::time::Time;

/// The allowed time windows: keepalived's limits.
pub const WINDOW_S: RangeInclusive<u16> = 1..=300;
/// The window is at least this, unless it is given: clocks that NTP sets are some milliseconds apart, and stamps are compared
/// in whole seconds.
const WINDOW_USUAL_S_MIN: u64 = 5;
/// The default window in advertisement intervals: an older advert would have timed out anyway.
const WINDOW_INTERVALS: u32 = 3;

/// A smaller change of the clock is no step: NTP slews, and stamps are compared in whole seconds.
const STEP_MS_MIN: i128 = 100;

/// Keys of one virtual router: one signs, the others are accepted as well, so that keys can be replaced while it runs.
pub const KEYS_MAX: usize = 8;

/// How adverts without a valid signature are treated, and whether this node signs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AuthMode {
    /// Discards them, and signs.
    #[default]
    Enforce,
    /// Accepts and reports them, and signs.
    Permissive,
    /// Accepts and reports them, and does not sign.
    ReceiveOnly,
}

/// How replayed adverts are detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// By the timestamp, which must be within a window around our time, and by order. Clocks must agree.
    Time {
        /// [`WINDOW_S`].
        window_s: u16,
    },
    /// By order alone. An advert that we missed can be replayed later. A sender that restarts after its clock was set
    /// back is ignored until the clock has caught up.
    Monotonic,
}

impl Freshness {
    /// By time, with keepalived's window for this interval: three of them in whole seconds, at least 5 s and at most 300 s.
    #[must_use]
    pub fn usual(interval: Duration) -> Self {
        let window_s = (u64::from(WINDOW_INTERVALS) * interval.as_secs()).max(WINDOW_USUAL_S_MIN);
        Self::Time { window_s: u16::try_from(window_s).map_or(*WINDOW_S.end(), |s| s.min(*WINDOW_S.end())) }
    }

    /// The window, seconds.
    #[must_use]
    pub fn window_s(self) -> Option<u16> {
        match self {
            Self::Time { window_s } => Some(window_s),
            Self::Monotonic => None,
        }
    }
}

/// How adverts of one virtual router are signed. `Debug` shows no secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthSettings {
    /// The treatment of adverts without a valid signature.
    pub mode: AuthMode,
    /// The replay detection.
    pub freshness: Freshness,
    /// All keys that are accepted, 1..=[`KEYS_MAX`], with identifiers of their own.
    pub keys: Vec<Key>,
    /// The identifier of the signing key.
    pub send: u8,
}

impl AuthSettings {
    /// The key that signs this node's adverts, if they are signed.
    #[must_use]
    pub fn signs_with(&self) -> Option<&Key> {
        if self.mode == AuthMode::ReceiveOnly { None } else { self.key(self.send) }
    }

    /// Whether this host can sign: a policy of the system may forbid it.
    ///
    /// # Errors
    /// Why not, in one line.
    pub fn check(&self) -> Result<(), String> {
        let Some(key) = self.key(self.send) else { return Err(format!("there is no key {}", self.send)) };
        let probe = Trailer::sign(key, Stamp(0), Ipv4Addr::LOCALHOST.into(), &[]);
        probe.map(|_| ()).map_err(|error| format!("OpenSSL does not sign with SHA-256: {error}"))
    }

    /// The key with this identifier.
    #[must_use]
    pub fn key(&self, id: u8) -> Option<&Key> {
        self.keys.iter().find(|key| key.id() == id)
    }
}

/// The timestamps of this node's adverts for one virtual router: the clock's, but strictly increasing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stamps {
    last: Option<Stamp>,
}

impl Stamps {
    /// The stamp of the next advert. After the clock was set back by more than the window, the stamps restart: no
    /// receiver would accept or remember the old series ([`crate::vip::watch`]).
    pub fn next(&mut self, utc: Duration, freshness: Freshness) -> Stamp {
        let clock = Stamp::at(utc);
        let next = match self.last {
            Some(last) if !clock.is_after(last) => {
                let ahead = last.ahead_s(utc);
                let strands = freshness.window_s().is_some_and(|window| ahead > i32::from(window));
                if strands { clock } else { last.next() }
            }
            _ => clock,
        };
        self.last = Some(next);
        next
    }

    /// The next stamp if the clock stood still.
    #[must_use]
    pub fn after_last(&self) -> Option<Stamp> {
        self.last.map(Stamp::next)
    }
}

/// The time of day, on the clock of the cores.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    /// The time of day less `now`: since 1970 (UTC), at the origin.
    origin: Option<Duration>,
}

impl Clock {
    /// Sets the time of day, since 1970 (UTC). Returns the step in milliseconds if the clock has jumped since the
    /// last call.
    pub fn set(&mut self, now: Time, utc: Duration) -> Option<i128> {
        let origin = utc.saturating_sub(now.since(Time::ZERO));
        let millis = |origin: Duration| i128::try_from(origin.as_millis()).unwrap_or(i128::MAX);
        let step_ms = self.origin.map(|before| millis(origin) - millis(before));
        match step_ms {
            // Normal drift. It accumulates until it counts as a step.
            Some(step_ms) if step_ms.abs() <= STEP_MS_MIN => None,
            _ => {
                self.origin = Some(origin);
                step_ms
            }
        }
    }

    /// The time of day now, since 1970 (UTC); 1970 if it was never set.
    #[must_use]
    pub fn utc(&self, now: Time) -> Duration {
        self.origin.unwrap_or_default() + now.since(Time::ZERO)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: Duration = Duration::from_secs(1_764_331_200);
    const TIME: Freshness = Freshness::Time { window_s: 5 };

    #[test]
    fn stamps_follow_the_clock_and_increase_while_it_stands_still() {
        let mut stamps = Stamps::default();
        let first = stamps.next(NOON, TIME);
        assert_eq!(first, Stamp::at(NOON));
        assert_eq!(stamps.after_last(), Some(first.next()));
        assert_eq!(stamps.next(NOON, TIME), first.next());
        let second = Duration::from_secs(1);
        assert_eq!(stamps.next(NOON + second, TIME), Stamp::at(NOON + second));
    }

    #[test]
    fn stamps_increase_after_a_small_clock_step_back_and_restart_after_a_large_one() {
        let back = |s| NOON - Duration::from_secs(s);
        let mut stamps = Stamps::default();
        let first = stamps.next(NOON, TIME);
        assert_eq!(stamps.next(back(5), TIME), first.next());
        assert_eq!(stamps.next(back(6), TIME), Stamp::at(back(6)));
        let mut stamps = Stamps::default();
        let first = stamps.next(NOON, Freshness::Monotonic);
        assert_eq!(stamps.next(back(3600), Freshness::Monotonic), first.next());
    }

    #[test]
    fn clock_reports_steps_but_not_drift() {
        let at = |ms| Time::ZERO + Duration::from_millis(ms);
        let mut clock = Clock::default();
        assert_eq!(clock.utc(at(7)), Duration::from_millis(7));
        assert_eq!(clock.set(at(1000), NOON), None);
        assert_eq!(clock.utc(at(3000)), NOON + Duration::from_secs(2));
        assert_eq!(clock.set(at(3000), NOON + Duration::from_millis(2100)), None);
        assert_eq!(clock.set(at(3000), NOON + Duration::from_millis(2101)), Some(101));
        assert_eq!(clock.set(at(4000), NOON - Duration::from_secs(60)), Some(-63_101));
        assert_eq!(clock.utc(at(4000)), NOON - Duration::from_secs(60));
    }

    #[test]
    fn the_usual_window_is_that_of_keepalived() {
        let window = |ms| Freshness::usual(Duration::from_millis(ms)).window_s().unwrap();
        assert_eq!([10, 1_000, 1_999, 2_000].map(window), [5, 5, 5, 6]);
        assert_eq!([40_950, 100_000, 255_000].map(window), [120, 300, 300]);
    }

    #[test]
    fn receive_only_mode_does_not_sign() {
        let keys = vec![Key::new(1, &[1; 32]).unwrap(), Key::new(2, &[2; 32]).unwrap()];
        let signs = |mode| {
            let settings = AuthSettings { mode, freshness: TIME, keys: keys.clone(), send: 2 };
            settings.signs_with().map(Key::id)
        };
        assert_eq!(signs(AuthMode::Enforce), Some(2));
        assert_eq!(signs(AuthMode::Permissive), Some(2));
        assert_eq!(signs(AuthMode::ReceiveOnly), None);
    }
}

//! Signed VRRP adverts (the trailer of keepalived 2.4): their keys and modes.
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
//! their time over the cluster link, so a wrong clock there raises an alert and does no harm.
//! Where clocks cannot be trusted, use [`Freshness::Monotonic`].

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::time::Duration;

use cygnet_netlink::wire::trailer::{Key, Stamp, Trailer};

/// The allowed time windows: keepalived's limits.
pub const WINDOW_S: RangeInclusive<u16> = 1..=300;
/// The window is at least this, unless it is given: clocks that NTP sets are some milliseconds apart, and stamps are compared
/// in whole seconds.
const WINDOW_USUAL_S_MIN: u64 = 5;
/// The default window in advertisement intervals: an older advert would have timed out anyway.
const WINDOW_INTERVALS: u32 = 3;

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

//! The schedule for rotating session ticket keys, by the clock of one node. Pure: the time is an input.
//!
//! ```text
//!   announced ── LEAD ──> in use ──────────── LIFE ─────────────> the next one is in use ── LIFE ──> forgotten
//!   (decrypts)            (encrypts and decrypts)                 (decrypts)
//! ```
//! As in [`super::countdown`], a node that saw a key committed counts by its monotonic clock. A node that found it in
//! a snapshot uses the proposer's wall clock, unless that lies in the future. On a node that has restarted, a wrong
//! clock makes a rotation early, or late by one key lifetime at most.

use std::time::Duration;

use cygnet_base::secrets::TICKET_KEY_LIFE;

use crate::state::{EncryptedKey, TicketKeyring};

/// A key is announced this long before its use, so a node that was cut off for less can decrypt every ticket.
pub(crate) const ANNOUNCED_BEFORE: Duration = Duration::from_secs(10 * 60);

/// Minimum time between announcing and using an urgent key: the first one, a late one, or one that an operator has
/// requested. This is twice the longest election timeout, so every working node has the key by then.
pub(crate) const SETTLED: Duration = Duration::from_secs(2);

/// A key that is overdue by more than this is reported, because no node could replace it.
pub(crate) const LATE: Duration = Duration::from_secs(10 * 60);

/// A follower starts each step this much later than the leader would. It stands in for a leader that cannot generate
/// keys, such as a witness.
pub(crate) const FOLLOWER_DELAY: Duration = Duration::from_secs(10);

/// The times of a rotation, ms.
#[derive(Clone, Copy, Debug)]
pub struct Times {
    /// How long a key encrypts.
    pub life: u64,
    /// How long before its use a key is announced.
    pub before: u64,
    /// How long a key must be in the log before it is used.
    pub settled: u64,
    /// The delay after which a rotation counts as overdue.
    pub late: u64,
}

impl Default for Times {
    fn default() -> Self {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        Self { life: ms(TICKET_KEY_LIFE), before: ms(ANNOUNCED_BEFORE), settled: ms(SETTLED), late: ms(LATE) }
    }
}

/// A step of the rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Announce the key after the one with this number.
    Announce { after: u64 },
    /// Start encrypting with the key with this number.
    Use { number: u64 },
}

/// The ages of the keys, by this node's clock.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rotation {
    times: Times,
    newest: u64,
    hurry: bool,
    next: Option<Seen>,
    current: Option<Seen>,
    previous: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Seen {
    number: u64,
    seen_ms: u64,
    /// The key's age at that moment.
    age_ms: u64,
}

impl Seen {
    fn age(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.seen_ms).saturating_add(self.age_ms)
    }
}

impl Rotation {
    /// A rotation with these times.
    pub(crate) fn with(times: Times) -> Self {
        Self { times, ..Self::default() }
    }

    /// Handles changed keys. `fresh`: they were committed just now, not read from the disk or a snapshot. `now_ms` is
    /// the monotonic clock, `unix_ms` the wall clock.
    pub(crate) fn follow(&mut self, keys: &TicketKeyring, fresh: bool, now_ms: u64, unix_ms: u64) {
        let seen = |key: &EncryptedKey, since_ms: u64, before: Option<Seen>| match before {
            Some(before) if before.number == key.number => before,
            _ => {
                let age_ms = if fresh { 0 } else { unix_ms.saturating_sub(since_ms) };
                Seen { number: key.number, seen_ms: now_ms, age_ms }
            }
        };
        self.next = keys.next().map(|key| seen(key, key.announced_ms, self.next));
        self.current = keys.current().map(|key| seen(key, key.used_ms, self.current));
        self.previous = keys.previous().map(|key| key.number);
        (self.newest, self.hurry) = (keys.newest(), keys.hurries());
    }

    /// The step that is due now. `delay_ms`: this node's delay after the leader's schedule.
    pub(crate) fn due(&self, now_ms: u64, delay_ms: u64) -> Option<Step> {
        let Times { life, before, settled, .. } = self.times;
        let age = self.current.map(|current| current.age(now_ms).saturating_sub(delay_ms));
        match self.next {
            None => {
                // Without a first key there is nothing to wait for but the leader.
                let first = self.current.is_none() && now_ms >= delay_ms;
                let due = age.map_or(first, |age| age >= life.saturating_sub(before));
                due.then_some(Step::Announce { after: self.newest })
            }
            Some(next) => {
                let known = next.age(now_ms) >= settled.saturating_add(delay_ms);
                let time = self.hurry || age.is_none_or(|age| age >= life);
                (known && time).then_some(Step::Use { number: next.number })
            }
        }
    }

    /// Whether the current key is overdue.
    pub(crate) fn is_late(&self, now_ms: u64) -> bool {
        let Times { life, late, .. } = self.times;
        self.current.is_some_and(|current| current.age(now_ms) >= life.saturating_add(late))
    }

    /// Number and age in ms of the key in use.
    pub(crate) fn current(&self, now_ms: u64) -> Option<(u64, u64)> {
        self.current.map(|current| (current.number, current.age(now_ms)))
    }

    /// Number of the key that comes next, and for how long it has been announced, ms.
    pub(crate) fn next(&self, now_ms: u64) -> Option<(u64, u64)> {
        self.next.map(|next| (next.number, next.age(now_ms)))
    }

    /// Number of the previous key, which still decrypts its tickets.
    pub(crate) fn previous(&self) -> Option<u64> {
        self.previous
    }
}

#[cfg(test)]
mod tests;

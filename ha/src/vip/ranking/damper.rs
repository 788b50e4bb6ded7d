//! Turns a ranking into a cap on the advertised priority, and into planned moves.
//!
//! The cap is below the priorities of all better peers. Without the status of a peer only the adverts are left, so a node
//! that has lost services advertises that by a priority below all configured ones, which keepalived understands too:
//!
//! ```text
//!    254 ................. 10 | 9  8  7 ... 1
//!    as configured            | has lost 1, 2, 3 ... services
//! ```
//!
//! A holder lowers its priority late and raises it at once, and a standby does the opposite. So a common fault moves
//! nothing, although the nodes notice it at different moments.

use std::time::Duration;

use cygnet_base::time::Time;

use super::Ranking;

/// A holder must be worse for this long before it yields, unless [`Damper::is_confirmed`].
pub const WORSE_FOR: Duration = Duration::from_secs(3);
/// Replaces [`WORSE_FOR`] if the interfaces of all cluster links are down, which the peers see at the same moment.
const CUT_OFF_FOR: Duration = Duration::from_millis(500);
/// A standby must be no worse for this long before its cap goes, so that a flapping server does not move the address.
pub const BETTER_FOR: Duration = Duration::from_secs(10);
/// The delay before a failed planned move is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Lost services are counted down from here, or from the lowest configured priority if that is lower still.
pub const RANK_LOW: u8 = 10;

/// This node's contact with the other routers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contact {
    /// A peer's status is stale, a link works in one direction only, or there may be routers outside the cluster.
    pub is_partial: bool,
    /// The interfaces of all cluster links are down.
    pub is_cut_off: bool,
    /// The lowest priority that is configured on any node.
    pub lowest: u8,
}

/// Why the priority has a cap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// This node has lost services, and cannot compare itself with all others.
    Isolation,
    /// A peer would serve better.
    BetterPeer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Cap {
    priority: u8,
    cause: Cause,
}

/// The effect of the ranking over time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Damper {
    cap: Option<Cap>,
    /// The starts of the delays before the cap changes.
    falling_since: Option<Time>,
    rising_since: Option<Time>,
    worse_since: Option<Time>,
    last_move: Option<Time>,
    /// The best peer has passed a newer check than the one that has failed here, so the fault is not common to both.
    pub is_confirmed: bool,
}

impl Damper {
    /// Why the priority has a cap, if it has one.
    #[must_use]
    pub fn cause(&self) -> Option<Cause> {
        self.cap.map(|cap| cap.cause)
    }

    /// The priority of a node that was configured with `base`.
    #[must_use]
    pub fn priority(&self, base: u8) -> u8 {
        self.cap.map_or(base, |cap| base.min(cap.priority))
    }

    /// Whether the clients should go to a better peer. `has_clients`: they come here now.
    #[must_use]
    pub fn yields(&self, now: Time, has_clients: bool) -> bool {
        self.worse_since
            .is_some_and(|since| !has_clients || self.is_confirmed || now.since(since) >= WORSE_FOR)
    }

    /// Whether none of its delays is running.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.falling_since.is_none() && self.rising_since.is_none() && self.worse_since.is_none()
    }

    /// Call it on every change, and periodically.
    pub fn update(&mut self, now: Time, ranking: &Ranking, holds: bool, contact: Contact) {
        self.worse_since = ranking.better().next().map(|_| self.worse_since.unwrap_or(now));
        let wanted = wanted_cap(ranking, contact);
        let current = self.priority(u8::MAX);
        let target = wanted.map_or(u8::MAX, |cap| cap.priority);
        self.falling_since = (target < current).then(|| self.falling_since.unwrap_or(now));
        self.rising_since = (target > current).then(|| self.rising_since.unwrap_or(now));
        let delay = match (self.falling_since, self.rising_since) {
            (Some(_), _) if self.is_confirmed => Duration::ZERO,
            (Some(_), _) if holds && contact.is_cut_off => CUT_OFF_FOR,
            (Some(_), _) if holds => WORSE_FOR,
            (_, Some(_)) if !holds => BETTER_FOR,
            _ => Duration::ZERO,
        };
        let waited = now.since(self.falling_since.or(self.rising_since).unwrap_or(now));
        if waited >= delay {
            self.cap = wanted;
            self.falling_since = None;
            self.rising_since = None;
        } else if let Some(cap) = &mut self.cap
            && waited >= WORSE_FOR
        {
            // A standby that has recovered already ranks above a holder that cannot serve.
            cap.priority = target.min(contact.lowest).min(RANK_LOW).max(current);
        }
    }

    /// The peer to which a holder must move the address now.
    pub fn due_move(&mut self, now: Time, ranking: &Ranking) -> Option<u64> {
        if !self.yields(now, true) || self.last_move.is_some_and(|last| now.since(last) < RETRY_DELAY) {
            return None;
        }
        self.last_move = Some(now);
        ranking.better().next().map(|(id, _)| *id)
    }
}

fn wanted_cap(ranking: &Ranking, contact: Contact) -> Option<Cap> {
    // Below all better peers, so that none of them loses the election if the best one fails.
    let below_better = ranking
        .better()
        .map(|(_, peer)| Cap { priority: peer.priority.saturating_sub(1).max(1), cause: Cause::BetterPeer });
    let lost = u8::try_from(ranking.own.faults.lost).unwrap_or(u8::MAX);
    let priority = contact.lowest.min(RANK_LOW).saturating_sub(lost).max(1);
    let isolated = (lost > 0 && contact.is_partial).then_some(Cap { priority, cause: Cause::Isolation });
    below_better.chain(isolated).min()
}

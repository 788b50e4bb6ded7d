//! The priority that this node advertises, so that the better node wins by the protocol's own rules; pure.
//!
//! Over the cluster link, nodes compare the services that they can serve ([`crate::vip::fitness`]), and the worse one
//! hands over. Without that link only the adverts are left, which carry just a priority. So a node that has lost
//! services, and lacks the status of a peer, advertises a priority below all configured ones, the lower the more it
//! has lost:
//!
//! ```text
//!    254 ......................... 10   9  8  7 ... 1
//!    as configured: serves all     |    has lost 1, 2, 3 ... services, and hears no words of some other node
//!                                  well again, for some seconds: better than who is not, worse than who was well all the time
//! ```
//! All nodes use the same rule. The node that can serve more has the higher priority and takes the address; between
//! equals nothing moves. A holder lowers its priority late and raises it at once, a standby does the opposite: the
//! nodes do not notice a common fault at the same moment, and it must not move the address.
//!
//! A router that is no node of the cluster (keepalived) sees the low priority too, as with `track_script` or `track_interface`.

use std::time::Duration;

use crate::names::FirstNames;
use crate::time::Time;
use crate::vip::fitness::{BETTER_FOR, Change, Fitness, FitnessMonitor, Rival, WORSE_FOR, Yield};

/// Lost services are counted down from here, or from the lowest priority that is configured if that is lower still.
pub const RANK_LOW: u8 = 10;

/// Replaces [`WORSE_FOR`] if the interfaces of all cluster links are down, which the peers see at the same moment.
pub const CERTAIN_FOR: Duration = Duration::from_millis(500);

/// A holder that cannot serve trusts a standby's improved fitness after this time.
pub const RECOVERY_DELAY: Duration = WORSE_FOR;

/// A yielding node retries a failed hand-over after this time.
const YIELD_RETRY: Duration = Duration::from_secs(5);

/// A node's current view of its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerView {
    /// The ready peers with a recent status.
    pub rivals: Vec<Rival>,
    /// A peer's status is stale, or there may be routers outside the cluster.
    pub unsure: bool,
    /// The interfaces of all cluster links are down.
    pub certain: bool,
    /// The lowest priority that is configured on any node.
    pub lowest: u8,
}

/// The result of an update.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RankOutcome {
    /// The result of the comparison, if it has changed.
    pub change: Option<Change>,
    /// Whether this node starts or stops advertising that it cannot serve, with the reason.
    pub told: Option<(bool, String)>,
    /// The node to which all held addresses must be handed over.
    pub hand_over: Option<u64>,
}

/// The rank over time.
#[derive(Clone, Debug, Default)]
pub struct Ranking {
    judge: FitnessMonitor,
    /// The upper limit of the priority.
    limit: Option<u8>,
    /// Since when the limit is to go down, or up.
    falls: Option<Time>,
    rises: Option<Time>,
    why: String,
    /// The last time that this node wanted to hand over because another is better.
    yielded: Option<Time>,
}

impl Ranking {
    /// The node to which this one currently yields, according to the status messages.
    #[must_use]
    pub fn yields(&self) -> Option<&Yield> {
        self.judge.yields()
    }

    /// Whether this node advertises that it cannot serve, because it lacks the status of a peer.
    #[must_use]
    pub fn is_limited(&self) -> bool {
        self.limit.is_some()
    }

    /// The priority of this node, which was configured with `base`.
    #[must_use]
    pub fn priority(&self, base: u8) -> u8 {
        self.compared(base).min(self.limit.unwrap_or(u8::MAX))
    }

    /// The priority from the comparison alone, which the nodes use while the cluster link works.
    #[must_use]
    pub fn compared(&self, base: u8) -> u8 {
        self.judge.priority(base)
    }

    /// Why the priority is not the one that is configured.
    #[must_use]
    pub fn why(&self) -> Option<&str> {
        let yields = self.yields().map(|yields| yields.why.as_str());
        self.limit.map(|_| self.why.as_str()).or(yields)
    }

    /// Ranks this node again. `holds`: it holds an address. `busy`: a hand-over is in progress. Call it on every
    /// change, and periodically.
    pub fn update(
        &mut self,
        now: Time,
        own: &Fitness,
        holds: bool,
        busy: bool,
        sight: &PeerView,
    ) -> RankOutcome {
        let change = self.judge.update(now, own, holds, &sight.rivals);
        if matches!(change, Some(Change::Recovers(_))) {
            self.yielded = None;
        }
        let is_better = |rival: &&Rival| rival.is_better_than(own);
        let again = self.yielded.is_none_or(|last| now.since(last) >= YIELD_RETRY);
        let better = self.judge.yields().and_then(|to| sight.rivals.iter().find(|rival| rival.node == to.to));
        let hand_over = better.filter(is_better).filter(|_| holds && again && !busy).map(|rival| rival.node);
        if hand_over.is_some() {
            self.yielded = Some(now);
        }
        let was_limited = self.is_limited();
        self.limit(now, own, holds, sight);
        let told = (self.is_limited() != was_limited).then(|| (self.is_limited(), self.why.clone()));
        RankOutcome { change, told, hand_over }
    }

    fn limit(&mut self, now: Time, own: &Fitness, holds: bool, sight: &PeerView) {
        let lost = own.lost.len();
        let low = sight.lowest.min(RANK_LOW);
        // A lowered priority stays while a better node is known.
        let knows_better =
            || self.is_limited() && sight.rivals.iter().any(|rival| rival.fitness.lost.len() < lost);
        let wanted = (lost > 0 && (sight.unsure || knows_better()))
            .then(|| low.saturating_sub(u8::try_from(lost).unwrap_or(u8::MAX)).max(1));
        let (is, to) = (self.limit.unwrap_or(u8::MAX), wanted.unwrap_or(u8::MAX));
        let falls = (to < is).then(|| self.falls.unwrap_or(now));
        let rises = (to > is).then(|| self.rises.unwrap_or(now));
        (self.falls, self.rises) = (falls, rises);
        let extra_delay = match (holds, sight.certain) {
            (false, _) => Duration::ZERO,
            (true, true) => CERTAIN_FOR,
            (true, false) => WORSE_FOR,
        };
        if falls.is_some_and(|since| now.since(since) >= extra_delay) {
            (self.limit, self.falls) = (wanted, None);
            self.why = unable(own);
        }
        let Some(since) = rises else { return };
        let waited = now.since(since);
        if holds || waited >= BETTER_FOR {
            (self.limit, self.rises) = (wanted, None);
            self.why = match lost {
                0 => "everything can be served from here again".to_owned(),
                _ => "the nodes hear each other again, and no other one can serve more".to_owned(),
            };
        } else if waited >= RECOVERY_DELAY {
            // The timer runs on until the node ranks like one that never had a fault.
            self.limit = Some(to.min(low).max(is));
            self.why = match lost {
                0 => "everything can be served from here again, but not for long yet".to_owned(),
                _ => unable(own),
            };
        }
    }
}

fn unable(own: &Fitness) -> String {
    let lost: Vec<&String> = own.lost.iter().collect();
    let lost = FirstNames(&lost);
    format!("{lost} cannot be served from here, and not every other node says whether it can")
}

#[cfg(test)]
mod tests;

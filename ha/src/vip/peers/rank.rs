//! How good this node says it is on the wire, where the better one wins by the protocol's own rules; pure.
//!
//! Nodes that hear each other over their own connection compare what they can serve ([`crate::vip::fitness`]), and who is worse hands over. Where a
//! node cannot compare itself with each of the others, their advertisements are all that is left, and these say a priority and
//! nothing else. So a node that cannot serve everything, and does not know about the others, advertises a priority below all that are
//! configured, and the lower the more services it has lost:
//!
//! ```text
//!    254 ......................... 10   9  8  7 ... 1
//!    as configured: serves all     |    has lost 1, 2, 3 ... services, and hears no words of some other node
//!                                  well again, for some seconds: better than who is not, worse than who was well all the time
//! ```
//! All nodes reckon alike. Who can serve more has the higher priority and takes the address; nodes that are equally unable
//! have the same, and nothing moves. A holder goes down late and up at once, a standby down at once and up late: what is broken for all of
//! them is not noticed by all in the same moment, and must not move the address either.
//!
//! A router that is no node of the cluster (keepalived) sees the low priority too, as with `track_script` or `track_interface`.

use std::time::Duration;

use crate::names::FirstNames;
use crate::time::Time;
use crate::vip::fitness::{BETTER_FOR, Change, Fitness, FitnessMonitor, Rival, WORSE_FOR, Yield};

/// Lost services are counted down from here, or from the lowest priority that is configured if that is lower still.
pub const RANK_LOW: u8 = 10;

/// Instead of [`WORSE_FOR`] where the kernel itself says that the way to the other nodes is down: they see that in the same moment.
pub const CERTAIN_FOR: Duration = Duration::from_millis(500);

/// A holder that cannot serve trusts a standby's improved fitness after this time.
pub const RECOVERY_DELAY: Duration = WORSE_FOR;

/// A node that yields, and whose addresses the better one did not take, asks again after this time.
const YIELD_AGAIN: Duration = Duration::from_secs(5);

/// What a node knows of the others at this moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sight {
    /// Those that serve, and were heard just now.
    pub rivals: Vec<Rival>,
    /// Some other node was not heard just now, or there may be routers that are no nodes.
    pub unsure: bool,
    /// The kernel says that the way to them is down.
    pub certain: bool,
    /// The lowest priority that is configured on any node.
    pub lowest: u8,
}

/// The result of an update.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RankOutcome {
    /// What the comparison has come to, if that has changed.
    pub change: Option<Change>,
    /// Whether this node says from now on that it cannot serve, or does not any more; with the reason.
    pub told: Option<(bool, String)>,
    /// Everything that is held here is to be handed over to this node.
    pub hand_over: Option<u64>,
}

/// The rank over time.
#[derive(Clone, Debug, Default)]
pub struct Ranking {
    judge: FitnessMonitor,
    /// No more than this priority.
    limit: Option<u8>,
    /// Since when the limit is to go down, or up.
    falls: Option<Time>,
    rises: Option<Time>,
    why: String,
    /// The last time that this node wanted to hand over because another is better.
    yielded: Option<Time>,
}

impl Ranking {
    /// To whom this node yields at this moment, by what the nodes have said.
    #[must_use]
    pub fn yields(&self) -> Option<&Yield> {
        self.judge.yields()
    }

    /// Whether it says on the wire that it cannot serve, because it cannot compare itself.
    #[must_use]
    pub fn is_limited(&self) -> bool {
        self.limit.is_some()
    }

    /// The priority of this node, which was configured with `base`.
    #[must_use]
    pub fn priority(&self, base: u8) -> u8 {
        self.compared(base).min(self.limit.unwrap_or(u8::MAX))
    }

    /// The same by comparison alone: what the nodes go by while they hear each other.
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
        sight: &Sight,
    ) -> RankOutcome {
        let change = self.judge.update(now, own, holds, &sight.rivals);
        if matches!(change, Some(Change::Recovers(_))) {
            self.yielded = None;
        }
        let is_better = |rival: &&Rival| rival.fitness.lost.len() < own.lost.len();
        let again = self.yielded.is_none_or(|last| now.since(last) >= YIELD_AGAIN);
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

    fn limit(&mut self, now: Time, own: &Fitness, holds: bool, sight: &Sight) {
        let lost = own.lost.len();
        let low = sight.lowest.min(RANK_LOW);
        // Who has said it on the wire does not take it back while it knows of a better one.
        let knows_better =
            || self.is_limited() && sight.rivals.iter().any(|rival| rival.fitness.lost.len() < lost);
        let wanted = (lost > 0 && (sight.unsure || knows_better()))
            .then(|| low.saturating_sub(u8::try_from(lost).unwrap_or(u8::MAX)).max(1));
        let (is, to) = (self.limit.unwrap_or(u8::MAX), wanted.unwrap_or(u8::MAX));
        let falls = (to < is).then(|| self.falls.unwrap_or(now));
        let rises = (to > is).then(|| self.rises.unwrap_or(now));
        (self.falls, self.rises) = (falls, rises);
        let patience = match (holds, sight.certain) {
            (false, _) => Duration::ZERO,
            (true, true) => CERTAIN_FOR,
            (true, false) => WORSE_FOR,
        };
        if falls.is_some_and(|since| now.since(since) >= patience) {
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
            // Time runs on until it is as good as one that was well all the while.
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

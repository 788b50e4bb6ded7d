//! The states of a server, and the transitions between them. Pure.

use std::time::Duration;

use cygnet_base::time::Time;

use super::evidence::{Evidence, ServerFailure};
use super::rules::Rules;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Good,
    /// The server may be restarting. New clients avoid it, and bound clients stay.
    Failing,
    /// The failures have outlasted a restart. Bound clients leave too.
    Out,
    /// The server gets one new client in each [`Rules::trial_interval`].
    OnTrial,
}

/// The failures of a server since it last worked. A good server has no outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outage {
    pub failure: ServerFailure,
    /// The time of the latest failure.
    pub last: Time,
    /// The time from the first failure to the latest one.
    pub length: Duration,
    pub trial: Trial,
}

/// The progress towards a recovery since the latest failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trial {
    /// The trial is due at the end of [`Rules::blacklist`].
    Scheduled,
    /// The server may be back, and no client has tried it yet.
    Due,
    Running,
}

impl Trial {
    pub(super) const ALL: [Self; 3] = [Self::Scheduled, Self::Due, Self::Running];
}

impl Outage {
    #[must_use]
    pub fn state(&self, rules: &Rules, now: Time) -> State {
        if now >= self.trial_at(rules) {
            State::OnTrial
        } else if self.outlasts_restart(rules) {
            State::Out
        } else {
            State::Failing
        }
    }

    /// Time alone does not make this true: a server without traffic may have returned long ago.
    #[must_use]
    pub fn outlasts_restart(&self, rules: &Rules) -> bool {
        self.length >= rules.restart_time
    }

    /// The time from which the server is on trial.
    #[must_use]
    pub fn trial_at(&self, rules: &Rules) -> Time {
        match self.trial {
            Trial::Scheduled => self.last + rules.blacklist,
            Trial::Due | Trial::Running => self.last,
        }
    }

    /// The time since the first failure.
    #[must_use]
    pub fn age(&self, now: Time) -> Duration {
        self.length + now.since(self.last)
    }
}

/// The outage after one more observation.
pub(super) fn next(outage: Option<Outage>, evidence: Evidence, rules: &Rules, now: Time) -> Option<Outage> {
    if rules.blacklist.is_zero() {
        return None;
    }
    match evidence {
        Evidence::Works => None,
        Evidence::Failed(failure) => Some(after_failure(outage, failure, rules, now)),
        Evidence::MayBeBack => outage.map(|outage| Outage { trial: Trial::Due, ..outage }),
        Evidence::TrialBegan => outage.map(|outage| Outage { trial: Trial::Running, ..outage }),
        Evidence::Inherited { failure, is_out } => {
            let length = if is_out { rules.restart_time } else { Duration::ZERO };
            Some(Outage { failure, last: now, length, trial: Trial::Scheduled })
        }
    }
}

fn after_failure(outage: Option<Outage>, failure: ServerFailure, rules: &Rules, now: Time) -> Outage {
    let first = Outage { failure, last: now, length: Duration::ZERO, trial: Trial::Scheduled };
    let Some(outage) = outage else { return first };
    // Two restarts of an idle server are not one long outage.
    let gap_max = rules.blacklist.max(rules.restart_time).saturating_mul(2);
    if !outage.outlasts_restart(rules) && now.since(outage.last) > gap_max {
        return first;
    }
    Outage {
        // Hosts limit their ICMP errors, so silence does not contradict a refusal.
        failure: if failure == ServerFailure::Silent { outage.failure } else { failure },
        // Each worker reads the clock once in a turn, so reports can arrive out of order.
        last: now.max(outage.last),
        length: outage.age(now),
        trial: Trial::Scheduled,
    }
}

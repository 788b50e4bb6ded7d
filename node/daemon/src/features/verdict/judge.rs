//! The rule: the level of a service or of one server, from the votes of its last clients. Pure.
//!
//! docs/reference/verdict.md states it for operators, and has to change with this file. A case that it misses becomes a
//! trace in the simulator's tests and a known limit, not a further row.
//!
//! | level | when |
//! |---|---|
//! | `Down` | Three quarters fail, or all but one. They include two regulars, or 16 clients vote. |
//! | `Down` | A quarter fail, and the test fails. |
//! | `Degraded` | A quarter fail. They include a regular, or 16 clients vote. |
//! | `Degraded` | The test fails. |
//! | `NoneServed` | As `Degraded`, and no vote is that of a served client. |

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_traffic::outcome::{ClientResult, FailureCause, FailureKind};
use cygnet_traffic::plan::{SAMPLES_MAX, Sample, client_id};
use serde::{Deserialize, Serialize};

use super::regulars::Regulars;
use crate::types::verdict::{AlarmPhase, Level};

/// The number of clients that have a vote.
pub const CLIENTS: usize = SAMPLES_MAX;
/// The failures in a row that make a client fail.
const STREAK: u8 = 3;
/// How long a vote lasts.
pub const MEMORY: Duration = Duration::from_secs(300);
/// How long a failing vote lasts during an alarm, until there is a sign of recovery. Clients may stay away because of an outage.
const ALARM_MEMORY: Duration = Duration::from_secs(3600);
/// How long a worse level must apply before it counts. A restart is over sooner.
pub const WORSEN_AFTER: Duration = Duration::from_secs(10);
/// How long a better level must apply before it counts, and the time that makes a client a regular.
pub const MINUTE: Duration = Duration::from_secs(60);

const LEVELS: [Level; 4] = [Level::Ok, Level::Degraded, Level::NoneServed, Level::Down];

/// Whether `part` is at least a quarter of `whole`, and not nothing.
#[must_use]
pub fn is_quarter(part: usize, whole: usize) -> bool {
    part > 0 && part * 4 >= whole
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Vote {
    pub client: IpAddr,
    id: u64,
    pub time: Time,
    /// The failures in a row, up to [`STREAK`].
    streak: u8,
    /// The cause, if the last result is a failure.
    pub failure: Option<FailureCause>,
    counts_as_regular: bool,
}

impl Vote {
    #[must_use]
    pub fn fails(&self) -> bool {
        self.streak >= STREAK
    }
}

/// The numbers behind an alarm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    pub clients: usize,
    pub failing: usize,
    /// The commonest one.
    pub cause: Option<FailureCause>,
    pub phase: AlarmPhase,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Judge {
    /// The oldest comes first.
    votes: VecDeque<Vote>,
    test_fails: bool,
    level: Level,
    /// For each level: since when the votes have called for the change to it.
    pending: [Option<Time>; LEVELS.len()],
    /// When a failing client, a new client or a failing test last succeeded.
    recovered: Time,
    last_failure: Time,
    finding: Finding,
}

impl Judge {
    #[must_use]
    pub fn level(&self) -> Level {
        self.level
    }

    /// The numbers of the alarm, or of the last one.
    #[must_use]
    pub fn finding(&self) -> Finding {
        self.finding
    }

    /// When a failing client or the test last failed.
    #[must_use]
    pub fn last_failure(&self) -> Time {
        self.last_failure
    }

    pub fn votes(&self) -> impl Iterator<Item = &Vote> {
        self.votes.iter()
    }

    /// Whether time alone can change nothing.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.votes.is_empty() && self.level == Level::Ok && !self.test_fails
    }

    /// Counts the results of one second.
    pub(super) fn count(&mut self, now: Time, samples: &[Sample], regulars: &Regulars) {
        for sample in samples {
            self.count_one(now, sample.client, sample.result(), regulars);
        }
    }

    fn count_one(&mut self, now: Time, client: IpAddr, result: ClientResult, regulars: &Regulars) {
        let id = client_id(client);
        let failure = match result {
            ClientResult::Served => None,
            ClientResult::Failed(cause) => Some(cause),
        };
        let kind = failure.map(FailureCause::kind);
        let counts_as_regular = kind == Some(FailureKind::Fault) || regulars.contains(id);
        if kind == Some(FailureKind::Refusal) && !counts_as_regular {
            return;
        }
        let position = self.votes.iter().position(|vote| vote.id == id);
        let previous = position.and_then(|position| self.votes.remove(position));
        let streak = match (failure, previous) {
            (None, _) => 0,
            (Some(_), Some(previous)) => STREAK.min(previous.streak + 1),
            (Some(_), None) => STREAK,
        };
        let vote = Vote { client, id, time: now, streak, failure, counts_as_regular };
        // A monitor that was served all along shows no recovery.
        let is_news = previous.map_or(!counts_as_regular, |previous| previous.fails());
        if vote.fails() {
            self.last_failure = now;
        } else if failure.is_none() && is_news {
            self.recovered = now;
        }
        self.votes.push_back(vote);
    }

    pub(super) fn record_test(&mut self, now: Time, fails: bool) {
        if fails {
            self.last_failure = now;
        } else if self.test_fails {
            self.recovered = now;
        }
        self.test_fails = fails;
    }

    /// Expires votes, and follows the level that the others call for. Without `may_alarm` they call for `Ok`.
    pub(super) fn decide(&mut self, now: Time, may_alarm: bool) {
        let has_expired = self.expire(now);
        let called_for = if may_alarm { self.called_for() } else { Level::Ok };
        for (level, since) in LEVELS.into_iter().zip(&mut self.pending) {
            let is_on_the_way =
                (self.level < level && level <= called_for) || (called_for <= level && level < self.level);
            *since = is_on_the_way.then(|| since.unwrap_or(now));
        }
        let lasted = |time: Duration| {
            let levels = LEVELS.into_iter().zip(self.pending);
            levels.filter_map(move |(level, since)| (now.since(since?) >= time).then_some(level))
        };
        // The levels that a change reaches or passes are no longer pending.
        if called_for < self.level {
            self.level = lasted(MINUTE).min().unwrap_or(self.level);
            self.pending[self.level as usize..].fill(None);
        } else if self.last_failure == now {
            self.level = lasted(WORSEN_AFTER).max().unwrap_or(self.level);
            self.pending[..=self.level as usize].fill(None);
        }
        if self.level == Level::Ok {
            return;
        }
        if called_for > Level::Ok {
            let tally = self.tally();
            // Clients that are served again must not make the outage look smaller than it was.
            if tally.failing < self.finding.failing
                && self.recovered > self.last_failure
                && called_for < self.level
            {
                self.finding.phase = AlarmPhase::Recovering;
            } else if tally.failing >= self.finding.failing || self.recovered <= self.last_failure {
                self.finding = tally;
            }
        } else if self.finding.phase == AlarmPhase::Active {
            self.finding.phase = if has_expired { AlarmPhase::Expiring } else { AlarmPhase::Recovering };
        }
    }

    /// Ends an alarm at once, because another condition takes its place.
    pub(super) fn end_alarm(&mut self) {
        self.level = Level::Ok;
        self.pending = Default::default();
    }

    pub(super) fn forget_failures(&mut self) {
        self.votes.retain(|vote| vote.failure.is_none());
    }

    /// Returns whether a failing vote has waited in vain for a sign of recovery.
    fn expire(&mut self, now: Time) -> bool {
        let awaits_recovery =
            |vote: &Vote| self.level > Level::Ok && vote.fails() && vote.time > self.recovered;
        let mut has_expired = false;
        self.votes.retain(|vote| {
            let age = now.since(vote.time);
            has_expired |= age > ALARM_MEMORY;
            age <= if awaits_recovery(vote) { ALARM_MEMORY } else { MEMORY }
        });
        self.votes.drain(..self.votes.len().saturating_sub(CLIENTS));
        has_expired
    }

    fn called_for(&self) -> Level {
        let clients = self.votes.len();
        let failing = self.votes.iter().filter(|vote| vote.fails()).count();
        let failing_regulars =
            self.votes.iter().filter(|vote| vote.fails() && vote.counts_as_regular).count();
        let served = clients - failing;
        let some_fail = is_quarter(failing, clients);
        let most_fail = served <= 1 || served * 4 <= clients;
        let is_credible = |regulars_min: usize| failing_regulars >= regulars_min || clients == CLIENTS;
        let is_down = (most_fail && is_credible(2)) || (some_fail && self.test_fails);
        let is_degraded = (some_fail && is_credible(1)) || self.test_fails;
        match (is_down, is_degraded) {
            (true, _) => Level::Down,
            (false, true) if served == 0 => Level::NoneServed,
            (false, true) => Level::Degraded,
            (false, false) => Level::Ok,
        }
    }

    /// The current numbers.
    #[must_use]
    pub fn tally(&self) -> Finding {
        let mut causes: BTreeMap<FailureCause, usize> = BTreeMap::new();
        for cause in self.votes.iter().filter(|vote| vote.fails()).filter_map(|vote| vote.failure) {
            *causes.entry(cause).or_default() += 1;
        }
        Finding {
            clients: self.votes.len(),
            failing: causes.values().sum(),
            cause: causes.into_iter().max_by_key(|(_, count)| *count).map(|(cause, _)| cause),
            phase: AlarmPhase::Active,
        }
    }
}

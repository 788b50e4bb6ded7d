//! The state of one server, shared by all workers. It is one word, so that a transition needs no lock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cygnet_base::time::Time;

use super::evidence::{Evidence, ServerFailure};
use super::policy::{self, Outage, State, Trial};
use super::rules::Rules;

const TICK_NANOS: u64 = 10_000_000;
/// The times of a stored [`Outage`] are rounded down to this.
pub const RESOLUTION: Duration = Duration::from_nanos(TICK_NANOS);

/// The word of a good server.
const GOOD: u64 = 0;
/// The position in [`Trial::ALL`] plus one, so that no outage is [`GOOD`].
const TRIAL: Field = Field { shift: 0, bits: 2 };
const FAILURE: Field = Field { shift: 2, bits: 2 };
/// Ticks for 11 hours. `connect_retry` is at most one.
const LENGTH: Field = Field { shift: 4, bits: 22 };
/// Ticks for 87 years.
const LAST: Field = Field { shift: 26, bits: 38 };

#[derive(Debug, Default)]
pub struct Availability {
    outage: AtomicU64,
    /// When the running trial may take another client, in nanoseconds of [`Time`].
    next_claim: AtomicU64,
}

/// The effect of a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    None,
    /// A good server has failed.
    Failed,
    /// The outage continues in another state.
    Continued,
    Recovered,
}

impl Availability {
    /// Costs one load, and no [`Rules`].
    #[must_use]
    pub fn is_good(&self) -> bool {
        self.outage.load(Ordering::Relaxed) == GOOD
    }

    #[must_use]
    pub fn outage(&self, rules: &Rules) -> Option<Outage> {
        if rules.blacklist.is_zero() {
            return None;
        }
        decode(self.outage.load(Ordering::Relaxed))
    }

    pub(crate) fn report(&self, evidence: Evidence, rules: &Rules, now: Time) -> Change {
        let mut after = None;
        let update = |word| {
            after = policy::next(decode(word), evidence, rules, now);
            let new = encode(after);
            // All workers read this cache line, so it is not written without need.
            (new != word).then_some(new)
        };
        let Ok(word) = self.outage.fetch_update(Ordering::Relaxed, Ordering::Relaxed, update) else {
            return Change::None;
        };
        if evidence != Evidence::TrialBegan {
            self.next_claim.store(0, Ordering::Relaxed);
        }
        match (decode(word), after) {
            (None, _) => Change::Failed,
            (_, None) => Change::Recovered,
            (Some(before), Some(after)) => {
                let is_same =
                    before.trial == after.trial && before.state(rules, now) == after.state(rules, now);
                if is_same { Change::None } else { Change::Continued }
            }
        }
    }

    /// When a server on trial may get its next client.
    #[must_use]
    pub fn next_claim(&self) -> Time {
        Time(self.next_claim.load(Ordering::Relaxed))
    }

    /// Claims a trial for one client. False if the server is not on trial, or another client was first.
    pub(crate) fn claim_trial(&self, rules: &Rules, now: Time) -> bool {
        if self.outage(rules).is_none_or(|outage| outage.state(rules, now) != State::OnTrial) {
            return false;
        }
        let claim = |due| (due <= now.0).then_some((now + rules.trial_interval).0);
        self.next_claim.fetch_update(Ordering::Relaxed, Ordering::Relaxed, claim).is_ok()
    }
}

/// Some bits of the word.
#[derive(Clone, Copy)]
struct Field {
    shift: u32,
    bits: u32,
}

impl Field {
    fn max(self) -> u64 {
        (1 << self.bits) - 1
    }

    /// Saturates.
    fn encode(self, value: u64) -> u64 {
        value.min(self.max()) << self.shift
    }

    fn decode(self, word: u64) -> u64 {
        (word >> self.shift) & self.max()
    }
}

fn encode(outage: Option<Outage>) -> u64 {
    let Some(outage) = outage else { return GOOD };
    let length = u64::try_from(outage.length.as_nanos()).unwrap_or(u64::MAX);
    let word = TRIAL.encode(outage.trial as u64 + 1)
        | FAILURE.encode(outage.failure as u64)
        | LENGTH.encode(length / TICK_NANOS)
        | LAST.encode(outage.last.0 / TICK_NANOS);
    debug_assert_eq!(
        decode(word).map(|stored| (stored.failure, stored.trial)),
        Some((outage.failure, outage.trial)),
        "each variant fits its field"
    );
    word
}

fn decode(word: u64) -> Option<Outage> {
    let trial = TRIAL.decode(word).checked_sub(1)?;
    Some(Outage {
        failure: ServerFailure::ALL[FAILURE.decode(word) as usize],
        last: Time(LAST.decode(word) * TICK_NANOS),
        length: Duration::from_nanos(LENGTH.decode(word) * TICK_NANOS),
        trial: Trial::ALL[trial as usize],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const RULES: Rules =
        Rules { blacklist: SECOND, restart_time: SECOND, trial_interval: SECOND, can_retry: true };
    const REFUSED: Evidence = Evidence::Failed(ServerFailure::Refused);

    #[test]
    fn failures_add_up_however_frequent_they_are_and_only_a_new_state_is_a_change() {
        let cell = Availability::default();
        let report = |ms| (ms, cell.report(REFUSED, &RULES, Time::ZERO + Duration::from_millis(ms)));
        let changes: Vec<_> = (0..2000).map(report).filter(|(_, change)| *change != Change::None).collect();
        assert_eq!(changes, [(0, Change::Failed), (1000, Change::Continued)]);
    }

    #[test]
    fn an_outage_of_ten_years_keeps_its_failure_and_its_state() {
        for failure in ServerFailure::ALL {
            let cell = Availability::default();
            let end = Time::ZERO + SECOND * 315_360_000;
            for now in [Time::ZERO, Time::ZERO + SECOND, end] {
                cell.report(Evidence::Failed(failure), &RULES, now);
            }
            let outage = cell.outage(&RULES).unwrap();
            assert_eq!((outage.failure, outage.last, outage.state(&RULES, end)), (failure, end, State::Out));
        }
    }

    #[test]
    fn a_new_blacklist_time_applies_to_a_current_outage_and_zero_hides_it() {
        let cell = Availability::default();
        cell.report(REFUSED, &RULES, Time::ZERO);
        assert!(!cell.claim_trial(&Rules { blacklist: 2 * SECOND, ..RULES }, Time::ZERO + SECOND));
        assert!(cell.claim_trial(&RULES, Time::ZERO + SECOND));
        assert_eq!(cell.outage(&Rules { blacklist: Duration::ZERO, ..RULES }), None);
    }
}

//! Schedules the runs of one hook's `verify` for one address, and judges their results.

use std::time::Duration;

use cygnet_base::time::Time;

use crate::types::hooks::Misassignment;

const INTERVAL: Duration = Duration::from_secs(60);
/// The delay before a bad result is checked again.
const RECHECK_DELAY: Duration = Duration::from_secs(3);
/// A cloud's API fails now and then.
const FAILURES_MIN: u32 = 3;
/// A cloud's API may show the previous assignment for a moment.
const MISMATCHES_MIN: u32 = 2;

/// The only holder of an address, while its hooks are idle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Expected {
    pub(super) holder: String,
    /// The holder's [`crate::types::hooks::Claim::steps`].
    pub(super) steps: u64,
    /// The former holder, if it forwards the clients because the hook has failed.
    pub(super) forwarder: Option<String>,
}

#[derive(Default)]
pub(super) struct Queries {
    due: Time,
    /// The earliest time at which clients may cause another query.
    next_suspicion: Time,
    is_running: bool,
    /// The expectation for the running query; `None` if it has changed since the query began.
    expected: Option<Expected>,
    failures: u32,
    last_error: String,
    mismatches: u32,
    last_mismatch: Option<Misassignment>,
}

impl Queries {
    pub(super) fn update(&mut self, holder: Option<&str>, expected: Option<&Expected>) {
        if self.expected.as_ref() != expected {
            self.expected = None;
        }
        if self.last_mismatch.as_ref().is_some_and(|last| Some(last.holder.as_str()) != holder) {
            self.forget_mismatches();
        }
    }

    /// Begins a query if one is due, and returns whether it has.
    pub(super) fn begin(&mut self, expected: Option<&Expected>, now: Time) -> bool {
        if self.is_running || now < self.due {
            return false;
        }
        self.is_running = true;
        self.expected = expected.cloned();
        true
    }

    /// Takes the name that the query has printed, or its error.
    pub(super) fn ended(&mut self, result: Result<String, String>, now: Time) {
        self.is_running = false;
        let delay = match result {
            Ok(assignee) => self.compare(assignee),
            Err(error) => self.count_failure(error),
        };
        self.due = now + delay;
    }

    /// Returns the delay of the next query.
    fn compare(&mut self, assignee: String) -> Duration {
        self.failures = 0;
        let Some(Expected { holder, steps, forwarder }) = self.expected.take() else { return INTERVAL / 4 };
        if assignee == holder || Some(&assignee) == forwarder.as_ref() {
            self.forget_mismatches();
            return INTERVAL;
        }
        self.mismatches = self.mismatches.saturating_add(1);
        self.last_mismatch = Some(Misassignment { assignee, holder, steps });
        // Each further mismatch causes a repair, and repairs without effect must not exhaust the API's rate limit.
        let repairs = self.mismatches.saturating_sub(MISMATCHES_MIN);
        RECHECK_DELAY.saturating_mul(2_u32.saturating_pow(repairs)).min(INTERVAL)
    }

    /// Returns the delay of the next query.
    fn count_failure(&mut self, error: String) -> Duration {
        self.failures = self.failures.saturating_add(1);
        self.last_error = error;
        if self.failures < FAILURES_MIN {
            return RECHECK_DELAY;
        }
        self.forget_mismatches();
        INTERVAL
    }

    fn forget_mismatches(&mut self) {
        self.mismatches = 0;
        self.last_mismatch = None;
    }

    pub(super) fn expedite(&mut self) {
        self.due = Time::ZERO;
    }

    /// Makes a query due because of the clients, who must not be able to exhaust the API's rate limit.
    pub(super) fn suspect(&mut self, now: Time) {
        self.due = self.due.min(self.next_suspicion.max(now));
        if now >= self.next_suspicion {
            self.next_suspicion = now + INTERVAL / 2;
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.is_running
    }

    pub(super) fn lasting_error(&self) -> Option<&str> {
        (self.failures >= FAILURES_MIN).then_some(self.last_error.as_str())
    }

    pub(super) fn misassignment(&self) -> Option<&Misassignment> {
        if self.mismatches >= MISMATCHES_MIN { self.last_mismatch.as_ref() } else { None }
    }
}

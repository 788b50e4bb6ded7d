//! Schedules the retries of failed hook runs, and reports the failures.

use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;

use super::{Action, Run};

/// The pause after the first failure. It doubles with each further one.
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The longest pause, unless the server requests more.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The longest pause while clients may be waiting for a success.
const URGENT_PAUSE_MAX: Duration = Duration::from_secs(5);
/// The longest `Retry-After` that is honoured, so that one bad response cannot silence a hook for good.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(3600);

/// Why a run has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HookFailure {
    pub why: String,
    /// The pause that the server requests before any further request.
    pub retry_after: Option<Duration>,
}

impl From<String> for HookFailure {
    fn from(why: String) -> Self {
        Self { why, retry_after: None }
    }
}

/// A run that has ended.
pub(super) struct Ended<'r> {
    pub(super) run: &'r Run,
    pub(super) result: Result<(), HookFailure>,
    pub(super) took: Duration,
    /// Time since the event became known here; `None`: it must not be retried.
    pub(super) age: Option<Duration>,
}

/// The attempts of one sequence of runs.
#[derive(Default)]
pub(super) struct Retry {
    /// Failed attempts for the current event.
    failures: u32,
    again: Time,
    /// The time from `Retry-After`. It also applies to later events, because the server means all requests.
    not_before: Time,
    /// Since when runs have been failing, and the last reason.
    pub(super) failing: Option<(Time, String)>,
    /// Whether [`URGENT_PAUSE_MAX`] applies to the next failure.
    pub(super) is_urgent: bool,
}

impl Retry {
    /// Resets the attempt counter for a new event.
    pub(super) fn restart(&mut self) {
        (self.failures, self.again) = (0, Time::ZERO);
    }

    /// Ends the retry delay, unless the server has requested it.
    pub(super) fn expedite(&mut self) {
        self.again = Time::ZERO;
    }

    pub(super) fn is_retrying(&self) -> bool {
        self.failures > 0
    }

    /// The remaining retry delay.
    pub(super) fn pause(&self, now: Time) -> Duration {
        self.again.max(self.not_before).since(now)
    }

    /// The number of the attempt that may begin now.
    pub(super) fn attempt(&self, now: Time) -> Option<u32> {
        self.pause(now).is_zero().then_some(self.failures + 1)
    }

    /// Takes a result, and returns the event to record. [`Retry::is_retrying`] then says whether another attempt follows.
    pub(super) fn ended(&mut self, Ended { run, result, took, age }: Ended<'_>, now: Time) -> Option<Action> {
        let record = |severity, kind, what| {
            let why = format!("{}: {}", run.event.subject, run.event.what);
            Action::Record { hook: run.hook.name.clone(), severity, kind, what, why }
        };
        let since = self.failing.take().map_or(now, |(since, _)| since);
        self.restart();
        let Err(HookFailure { why, retry_after }) = result else {
            let again = if run.attempt > 1 { format!(", at attempt {}", run.attempt) } else { String::new() };
            return Some(record(
                Severity::Info,
                "hook-ran",
                format!("the hook has run in {took:.1?}{again}"),
            ));
        };
        self.failing = Some((since, why.clone()));
        let requested = retry_after.unwrap_or_default().min(RETRY_AFTER_MAX);
        self.not_before = now + requested;
        let pause_max = if self.is_urgent { URGENT_PAUSE_MAX } else { PAUSE_MAX };
        let pause = FIRST_RETRY_DELAY.saturating_mul(1 << (run.attempt - 1).min(6)).min(pause_max);
        if age.is_none_or(|age| age + pause.max(requested) > run.hook.retry_for) {
            let what = format!("the hook has failed, and is not tried again for this event: {why}");
            return Some(record(Severity::Alert, "hook-given-up", what));
        }
        (self.failures, self.again) = (run.attempt, now + pause);
        let until = humantime::format_duration(run.hook.retry_for);
        let what = format!("the hook has failed, and is tried again for {until}: {why}");
        (run.attempt == 1).then(|| record(Severity::Warning, "hook-failed", what))
    }
}

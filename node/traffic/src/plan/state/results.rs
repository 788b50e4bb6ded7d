//! The passive check of a server. A success only reads the atomics that workers share, unless it ends a series of failures.

use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_config::model::Service;
use serde::{Deserialize, Serialize};

use crate::hash::{hash_of_bytes, hash_of_client};
use crate::outcome::Outcome;
use crate::plan::counters::last_time::LastTime;

/// How long the failures of a server count after its trial was due, if no client comes to renew them.
const FAILURES_KEPT: Duration = Duration::from_secs(30);

/// Why a request or a connection has failed. The names are part of the nodes' reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RequestFailure {
    /// This node could not start a connect.
    Local,
    Connect,
    Tls,
    /// The server closed the connection before it responded, or its response is invalid.
    Closed,
    Timeout,
    /// The client gave up while it waited for a response.
    Abandoned,
    Status(u16),
}

impl RequestFailure {
    const WITHOUT_STATUS: [Self; 6] =
        [Self::Local, Self::Connect, Self::Tls, Self::Closed, Self::Timeout, Self::Abandoned];

    pub(crate) fn outcome(self) -> Outcome {
        match self {
            Self::Local => Outcome::CannotConnect,
            Self::Connect => Outcome::Connect,
            Self::Tls => Outcome::ServerTls,
            Self::Closed => Outcome::NoResponse,
            Self::Timeout => Outcome::Timeout,
            Self::Abandoned => Outcome::Abandoned,
            Self::Status(status) => Outcome::of_status(status),
        }
    }
}

impl fmt::Display for RequestFailure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Status(status) => write!(out, "status {status}"),
            other => out.write_str(other.outcome().description()),
        }
    }
}

/// The latest failure: a status, or a position in [`RequestFailure::WITHOUT_STATUS`].
#[derive(Debug, Default)]
struct LastFailure(AtomicU16);

impl LastFailure {
    fn set(&self, failure: RequestFailure) {
        let code = match failure {
            RequestFailure::Status(status) => status,
            _ => RequestFailure::WITHOUT_STATUS.iter().position(|it| *it == failure).unwrap_or(0) as u16,
        };
        self.0.store(code, Ordering::Relaxed);
    }

    fn get(&self) -> RequestFailure {
        let code = self.0.load(Ordering::Relaxed);
        RequestFailure::WITHOUT_STATUS.get(usize::from(code)).copied().unwrap_or(RequestFailure::Status(code))
    }
}

/// The hashes of a request's client and path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestKey {
    client: u32,
    path: u32,
}

impl RequestKey {
    /// `target` is the request target.
    #[must_use]
    pub fn new(client: SocketAddr, target: &[u8]) -> Self {
        let path = target.iter().take_while(|byte| **byte != b'?');
        Self { client: hash_of_client(client, false) as u32, path: hash_of_bytes(path) as u32 }
    }
}

/// The value that all failures of a series have in common, if there is one.
#[derive(Debug, Default)]
struct Common(AtomicU64);

impl Common {
    const UNKNOWN: u64 = 0;
    const SEVERAL: u64 = 1;

    fn encode(value: u32) -> u64 {
        u64::from(value) + Self::SEVERAL + 1
    }

    fn add(&self, value: u32) {
        let value = Self::encode(value);
        let known = self.0.compare_exchange(Self::UNKNOWN, value, Ordering::Relaxed, Ordering::Relaxed);
        if known.is_err_and(|known| known != value) {
            self.0.store(Self::SEVERAL, Ordering::Relaxed);
        }
    }

    fn is_other_than(&self, value: u32) -> bool {
        ![Self::UNKNOWN, Self::SEVERAL, Self::encode(value)].contains(&self.0.load(Ordering::Relaxed))
    }

    fn clear(&self) {
        self.0.store(Self::UNKNOWN, Ordering::Relaxed);
    }
}

/// The failures in a row of a server, compared with `max_fails`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Streak {
    /// The last request has succeeded, or there was none.
    #[default]
    Clean,
    /// Fewer than `max_fails`.
    Short,
    /// At least `max_fails`, and the server is in the rotation.
    Failing,
    /// At least `max_fails`, and the server gets only trials.
    Ejected,
}

/// The passive check of a server. Workers count its failures, and claim its trials. [`Pool`](crate::health::Pool) decides
/// whether it is ejected, because that depends on the other servers.
#[derive(Debug, Default)]
pub struct PassiveCheck {
    failures: AtomicU64,
    /// When the next trial is due, in nanoseconds of [`Time`]; 0 while the server is in the rotation.
    next_trial: AtomicU64,
    last_failure: LastFailure,
    /// The time of the last failure or trial.
    last_attempt: LastTime,
    failed_client: Common,
    failed_path: Common,
}

impl PassiveCheck {
    /// Returns the number of failures in a row.
    pub(in crate::plan) fn count_failure(&self, failure: RequestFailure, now: Time) -> u64 {
        self.last_failure.set(failure);
        self.last_attempt.set(now);
        self.failures.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Notes whose request has failed.
    pub(crate) fn note_failed(&self, request: RequestKey) {
        self.failed_client.add(request.client);
        self.failed_path.add(request.path);
    }

    /// Whether the whole series has had one other client, or one other path. It then says little about this request.
    pub(crate) fn has_only_failed_others(&self, request: RequestKey) -> bool {
        self.failed_client.is_other_than(request.client) || self.failed_path.is_other_than(request.path)
    }

    /// Continues the series of failures for which another node or an earlier process has ejected the server.
    pub fn inherit(&self, failure: RequestFailure, max_fails: u32, now: Time) {
        self.last_failure.set(failure);
        self.last_attempt.set(now);
        self.failures.fetch_max(u64::from(max_fails), Ordering::Relaxed);
    }

    /// Forgets the failures. Returns whether the server was ejected.
    pub fn reset(&self) -> bool {
        if self.failures() == 0 {
            return false;
        }
        self.failures.store(0, Ordering::Relaxed);
        self.failed_client.clear();
        self.failed_path.clear();
        self.next_trial.swap(0, Ordering::Relaxed) != 0
    }

    /// Forgets the failures of a server that gets no requests, as on a standby: nothing else would bring it back.
    pub fn expire(&self, service: &Service, now: Time) {
        let is_recent = self.last_attempt.is_within(service.fail_timeout + FAILURES_KEPT, now);
        if !is_recent && self.failures() >= u64::from(service.max_fails) {
            self.reset();
        }
    }

    fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    /// Whether the series has had a failure, or a trial, in less than `time`.
    pub(crate) fn has_failed_within(&self, time: Duration, now: Time) -> bool {
        self.failures() > 0
            && !time.is_zero()
            && self.last_attempt.is_within(time.saturating_sub(Duration::from_nanos(1)), now)
    }

    /// The cause of the latest failure, if there was any.
    #[must_use]
    pub fn last_failure(&self) -> RequestFailure {
        self.last_failure.get()
    }

    #[must_use]
    pub fn streak(&self, max_fails: u32) -> Streak {
        match self.failures() {
            failures if failures == 0 || max_fails == 0 => Streak::Clean,
            failures if failures < u64::from(max_fails) => Streak::Short,
            _ if self.next_trial().is_some() => Streak::Ejected,
            _ => Streak::Failing,
        }
    }

    /// Takes the server out of the rotation, unless it is out already.
    pub fn eject(&self, first_trial: Time) {
        if self.next_trial().is_none() {
            self.next_trial.store(first_trial.0.max(1), Ordering::Relaxed);
        }
    }

    /// Returns the server to the rotation. Its failures still count.
    pub fn readmit(&self) {
        if self.next_trial().is_some() {
            self.next_trial.store(0, Ordering::Relaxed);
        }
    }

    /// `None` while the server is in the rotation.
    pub(crate) fn next_trial(&self) -> Option<Time> {
        Some(Time(self.next_trial.load(Ordering::Relaxed))).filter(|time| *time != Time::ZERO)
    }

    /// Claims the trial that is due. False if another client was first.
    pub(crate) fn begin_trial(&self, now: Time, fail_timeout: Duration) -> bool {
        let claim = |due: u64| (due != 0 && due <= now.0).then_some((now + fail_timeout).0);
        let is_claimed = self.next_trial.fetch_update(Ordering::Relaxed, Ordering::Relaxed, claim).is_ok();
        if is_claimed {
            self.last_attempt.set(now);
        }
        is_claimed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn an_ejected_server_gets_one_trial_in_a_period_and_returns_when_no_client_comes() {
        let (check, service) = (PassiveCheck::default(), Service { max_fails: 2, ..Service::new("web") });
        let at = |seconds: u32| Time::ZERO + seconds * SECOND;
        check.count_failure(RequestFailure::Timeout, at(1));
        check.expire(&service, at(1000));
        assert_eq!(check.streak(2), Streak::Short, "rare requests add up");
        check.count_failure(RequestFailure::Status(503), at(1000));
        assert_eq!((check.streak(2), check.last_failure()), (Streak::Failing, RequestFailure::Status(503)));
        check.eject(at(1010));
        let trials = [1009, 1010, 1010, 1019, 1020].map(|second| check.begin_trial(at(second), 10 * SECOND));
        assert_eq!(trials, [false, true, false, false, true]);
        check.expire(&service, at(1060));
        assert_eq!(check.streak(2), Streak::Ejected);
        check.expire(&service, at(1061));
        assert_eq!((check.streak(2), check.next_trial()), (Streak::Clean, None));
    }
}

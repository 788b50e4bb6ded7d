//! Finds out whether all requests of a service fail, from periodic samples of its counters. Pure.
//!
//! ```text
//!          enough failures in a row         no client for a minute
//! Served --------------------------> Down <------------------------> Unverified
//!   ^                                 |          a failure               |
//!   +----------- a success -----------+----------------------------------+  or no client for an hour
//! ```
//!
//! Only a success shows that an outage is over. Clients may well stop coming because of it.

use std::time::Duration;

use super::window::{ERRING_STEPS_MIN, STEP};

/// The failures in a row that make an outage, if they may all be caused by what one client sends,
const FAILURES_OF_ONE_MIN: u64 = 20;
/// and otherwise.
const FAILURES_MIN: u64 = 10;
/// Failures that are further apart than this do not add up, and an outage is no longer certain.
const CERTAIN_FOR: Duration = Duration::from_secs(60);
/// How long an outage without clients waits for a success.
const UNVERIFIED_FOR: Duration = Duration::from_secs(3600);
/// The same on a node that has lost the clients. Their new node needs this long to find the outage, if it goes on.
const HANDED_OVER_FOR: Duration = Duration::from_secs(20);

/// The counters of a service.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    /// Grows with each sign that a client is served.
    pub(super) successes: u64,
    pub(super) failures: u64,
    /// The client of the latest failure; `None` if no client can have caused it.
    pub(super) client: Option<u64>,
}

/// The circumstances of a service on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Situation {
    Serving,
    /// Another node has the service's addresses, so no success is to be expected here.
    Standby,
    /// The condition `no-server` covers the failures, and ends with their cause.
    NoServer,
}

/// The recent results of one service.
#[derive(Debug, Default)]
pub(super) struct Results {
    last: Sample,
    series: Option<Series>,
}

/// The failures since the last success.
#[derive(Debug, Default)]
pub(super) struct Series {
    pub(super) failures: u64,
    /// The time since the last of them.
    pub(super) quiet: Duration,
    /// Whether the failures are recent enough to say that the service is down now.
    pub(super) is_certain: bool,
    failing_steps: usize,
    /// The client of all samples so far, if they had the same one.
    only_client: Option<u64>,
}

impl Series {
    fn is_outage(&self) -> bool {
        let needed = if self.only_client.is_some() { FAILURES_OF_ONE_MIN } else { FAILURES_MIN };
        self.failures >= needed && self.failing_steps >= ERRING_STEPS_MIN
    }
}

impl Results {
    /// Takes the sample of one step. `situation` is only called while there are failures.
    pub(super) fn record(&mut self, now: Sample, situation: impl FnOnce() -> Situation) {
        let last = std::mem::replace(&mut self.last, now);
        let failures = now.failures.saturating_sub(last.failures);
        if now.successes != last.successes || (failures == 0 && self.series.is_none()) {
            self.series = None;
            return;
        }
        let mut series =
            self.series.take().unwrap_or(Series { only_client: now.client, ..Series::default() });
        if failures > 0 {
            series.failures += failures;
            series.failing_steps += 1;
            series.quiet = Duration::ZERO;
            series.only_client = series.only_client.filter(|client| Some(*client) == now.client);
        } else {
            series.quiet += STEP;
        }
        let (certain_for, kept_for) = match situation() {
            Situation::NoServer => return,
            // Clients may also use the node's own address. Their failures count for as long as they go on.
            Situation::Standby => (STEP, HANDED_OVER_FOR),
            Situation::Serving => (CERTAIN_FOR, UNVERIFIED_FOR),
        };
        series.is_certain = series.quiet <= certain_for;
        let is_kept = series.is_certain || (series.is_outage() && series.quiet <= kept_for);
        self.series = is_kept.then_some(series);
    }

    pub(super) fn outage(&self) -> Option<&Series> {
        self.series.as_ref().filter(|series| series.is_outage())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Service {
        results: Results,
        sample: Sample,
    }

    impl Service {
        /// Runs steps with these new successes and failures. Returns whether an outage is certain, if there is one.
        fn run(
            &mut self,
            steps: usize,
            (successes, failures): (u64, u64),
            situation: Situation,
        ) -> Option<bool> {
            for _ in 0..steps {
                self.sample.successes += successes;
                self.sample.failures += failures;
                self.results.record(self.sample, || situation);
            }
            self.results.outage().map(|series| series.is_certain)
        }

        fn fail(&mut self, steps: usize, failures: u64, client: u64) -> Option<bool> {
            self.sample.client = Some(client);
            self.run(steps, (0, failures), Situation::Serving)
        }

        fn down() -> Self {
            let mut service = Self::default();
            assert_eq!(service.fail(5, 4, 1), Some(true));
            service
        }
    }

    #[test]
    fn a_burst_a_few_requests_of_one_client_and_failures_among_successes_are_no_outage() {
        assert_eq!(Service::default().fail(4, 1000, 1), None);
        assert_eq!(Service::default().fail(19, 1, 1), None);
        assert_eq!(Service::default().run(100, (1, 1000), Situation::Serving), None);
        let mut scanned = Service::default();
        for scanner in 0..100 {
            assert_eq!((scanned.fail(3, 3, scanner), scanned.fail(31, 0, scanner)), (None, None));
        }
    }

    #[test]
    fn fewer_failures_suffice_if_one_client_cannot_have_caused_them() {
        let mut service = Service::default();
        assert_eq!((service.fail(9, 1, 1), service.fail(1, 1, 2)), (None, Some(true)));
        assert_eq!(Service::default().run(10, (0, 1), Situation::Serving), Some(true));
    }

    #[test]
    fn without_clients_an_outage_is_unverified_until_a_request_succeeds() {
        let mut service = Service::down();
        assert_eq!([service.fail(30, 0, 1), service.fail(1, 0, 1)], [Some(true), Some(false)]);
        assert_eq!([service.fail(1, 1, 1), service.fail(1800, 0, 1)], [Some(true), Some(false)]);
        assert_eq!(service.fail(1, 0, 1), None);
        assert_eq!(Service::down().run(1, (1, 50), Situation::Serving), None);
    }

    #[test]
    fn an_outage_ends_here_soon_after_a_move_and_when_no_server_is_left() {
        let mut moved = Service::down();
        assert_eq!(
            [2, 8, 1].map(|steps| moved.run(steps, (0, 0), Situation::Standby)),
            [Some(false), Some(false), None]
        );
        assert_eq!(Service::down().run(1, (0, 9), Situation::NoServer), None);
    }
}

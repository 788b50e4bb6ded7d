//! The responses of the last half minute, from periodic samples of the counters. Pure.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::types::responses::{ErringServer, ResponseCount};

/// The time between two samples.
pub(super) const STEP: Duration = Duration::from_secs(2);
pub(super) const STEPS: usize = 15;
pub(super) const PERIOD: Duration = STEP.saturating_mul(STEPS as u32);

/// A server errs if it has at least this many errors within [`PERIOD`],
const ERRORS_MIN: u64 = 10;
/// if they are at least this share of its responses,
const PERCENT_MIN: u64 = 25;
/// and if they are spread over this many steps, unlike the burst of a restart.
pub(super) const ERRING_STEPS_MIN: usize = 5;

/// The histories by service and server.
#[derive(Debug, Default)]
pub(super) struct Window(BTreeMap<(String, Option<String>), History>);

#[derive(Debug, Default)]
struct History {
    /// The counters at the last sample.
    totals: [u64; 5],
    /// Their growth in each step, oldest first.
    steps: VecDeque<[u64; 5]>,
}

impl Window {
    /// Takes a sample of all counters. Services and servers that are missing from it are forgotten.
    pub(super) fn record(&mut self, totals: Vec<ResponseCount>) {
        let mut before = std::mem::take(&mut self.0);
        for ResponseCount { service, server, by_class } in totals.into_iter().filter(|it| it.total() > 0) {
            let key = (service, server);
            let mut history = before.remove(&key).unwrap_or_default();
            history.record(by_class);
            self.0.insert(key, history);
        }
    }

    /// The services and servers that had responses within [`PERIOD`].
    pub(super) fn counts(&self) -> impl Iterator<Item = ResponseCount> {
        self.0.iter().map(|(key, history)| history.count(key)).filter(|count| count.total() > 0)
    }

    pub(super) fn erring_servers(&self) -> impl Iterator<Item = ErringServer> {
        self.0.iter().filter(|(_, history)| history.erring_steps() >= ERRING_STEPS_MIN).filter_map(
            |(key, history)| {
                let count = history.count(key);
                let (errors, percent) = (count.errors(), count.errors() * 100 / count.total());
                let server = count.server.filter(|_| errors >= ERRORS_MIN && percent >= PERCENT_MIN)?;
                let recent = history.steps.iter().rev().take(ERRING_STEPS_MIN);
                let fails_all = recent.flat_map(|[others @ .., _]| others).all(|count| *count == 0);
                Some(ErringServer { service: count.service, server, errors, fails_all, waiting: 0 })
            },
        )
    }
}

impl History {
    fn record(&mut self, totals: [u64; 5]) {
        // A server that gets another address has new counters.
        if totals.iter().zip(self.totals).any(|(now, before)| *now < before) {
            *self = Self::default();
        }
        if self.steps.len() == STEPS {
            self.steps.pop_front();
        }
        self.steps.push_back(std::array::from_fn(|class| totals[class] - self.totals[class]));
        self.totals = totals;
    }

    fn count(&self, (service, server): &(String, Option<String>)) -> ResponseCount {
        let by_class = std::array::from_fn(|class| self.steps.iter().map(|step| step[class]).sum());
        ResponseCount { service: service.clone(), server: server.clone(), by_class }
    }

    fn erring_steps(&self) -> usize {
        self.steps.iter().filter(|[.., errors]| *errors > 0).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records steps of successes and errors, for a service and for its server.
    fn window_of(steps: &[(u64, u64)]) -> Window {
        let (mut window, mut by_class) = (Window::default(), [0; 5]);
        for (successes, errors) in steps {
            (by_class[1], by_class[4]) = (by_class[1] + successes, by_class[4] + errors);
            let count = |server| ResponseCount { service: "web".into(), server, by_class };
            window.record(vec![count(None), count(Some("s1".into()))]);
        }
        window
    }

    fn reported(steps: &[(u64, u64)]) -> Vec<u64> {
        window_of(steps).erring_servers().map(|server| server.errors).collect()
    }

    #[test]
    fn lasting_errors_count_and_a_burst_a_few_or_a_small_share_do_not() {
        assert_eq!(reported(&[(2, 2); 5]), [10]);
        assert!(reported(&[(0, 1000); 4]).is_empty());
        assert!(reported(&[(0, 1); 9]).is_empty());
        assert!(reported(&[(80, 20); 15]).is_empty());
    }

    #[test]
    fn a_server_fails_all_requests_if_none_has_succeeded_lately() {
        let fails_all = |steps: &[(u64, u64)]| window_of(steps).erring_servers().all(|it| it.fails_all);
        assert!(fails_all(&[[(9, 0); 5], [(0, 9); 5]].concat()));
        assert!(!fails_all(&[(1, 9); 5]));
    }

    #[test]
    fn errors_are_forgotten_after_a_repair_and_without_traffic() {
        for later in [(1, 0), (0, 0)] {
            let steps = |after| [vec![(0, 100); 20], vec![later; after]].concat();
            assert_eq!(reported(&steps(10)).len(), 1);
            assert!(reported(&steps(11)).is_empty());
        }
        assert_eq!(window_of(&[vec![(5, 5)], vec![(0, 0); STEPS]].concat()).counts().count(), 0);
    }

    #[test]
    fn counters_that_start_again_begin_a_new_history() {
        let mut window = window_of(&[(0, 100); 10]);
        let count =
            ResponseCount { service: "web".into(), server: Some("s1".into()), by_class: [0, 3, 0, 0, 0] };
        window.record(vec![count.clone()]);
        assert_eq!(window.counts().collect::<Vec<_>>(), [count]);
    }
}

//! The responses of the last half minute, from periodic samples of the counters. Pure.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use cygnet_config::model::Endpoint;

use crate::types::responses::ResponseCount;

/// The time between two samples.
pub(super) const STEP: Duration = Duration::from_secs(2);
const STEPS: usize = 15;
pub(super) const PERIOD: Duration = STEP.saturating_mul(STEPS as u32);

/// The histories of a service and of its servers.
#[derive(Debug, Default)]
pub(super) struct Window {
    histories: BTreeMap<(String, Option<String>), History>,
    /// The addresses that the histories are about, by server.
    addresses: BTreeMap<String, Endpoint>,
    fingerprint: Fingerprint,
    /// The steps for which the fingerprint has stayed the same.
    quiet_steps: usize,
}

/// The generation of the plan, and the sum of the counters. These only grow, so it changes with each of them.
type Fingerprint = (u64, u64);

#[derive(Debug, Default)]
struct History {
    /// The counters at the last sample.
    totals: [u64; 5],
    /// Their growth in each step, oldest first.
    steps: VecDeque<[u64; 5]>,
}

impl Window {
    /// Whether the last step was under the plan of this generation.
    pub(super) fn has_sampled(&self, generation: u64) -> bool {
        !self.addresses.is_empty() && self.fingerprint.0 == generation
    }

    /// Forgets the servers whose address has changed.
    pub(super) fn set_addresses(&mut self, addresses: BTreeMap<String, Endpoint>) {
        self.histories.retain(|(_, server), _| {
            server.as_ref().is_none_or(|name| self.addresses.get(name) == addresses.get(name))
        });
        self.addresses = addresses;
    }

    /// Takes a sample, unless it would add an empty step to a window that has only such.
    pub(super) fn step(&mut self, fingerprint: Fingerprint, totals: impl FnOnce() -> Vec<ResponseCount>) {
        let is_same = std::mem::replace(&mut self.fingerprint, fingerprint) == fingerprint;
        self.quiet_steps = if is_same { self.quiet_steps.saturating_add(1) } else { 0 };
        if self.is_active() {
            self.record(totals());
        }
    }

    pub(super) fn is_active(&self) -> bool {
        self.quiet_steps <= STEPS
    }

    /// Servers that are missing from `totals` are forgotten.
    fn record(&mut self, totals: Vec<ResponseCount>) {
        let mut before = std::mem::take(&mut self.histories);
        for ResponseCount { service, server, by_class } in totals.into_iter().filter(|it| it.total() > 0) {
            let key = (service, server);
            let mut history = before.remove(&key).unwrap_or_default();
            history.record(by_class);
            self.histories.insert(key, history);
        }
    }

    /// The services and servers that had responses within [`PERIOD`].
    pub(super) fn counts(&self) -> impl Iterator<Item = ResponseCount> {
        self.histories.iter().map(|(key, history)| history.count(key)).filter(|count| count.total() > 0)
    }
}

impl History {
    fn record(&mut self, totals: [u64; 5]) {
        // A server that is removed and added again between two samples has new counters.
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

    #[test]
    fn responses_are_forgotten_after_half_a_minute() {
        let counts = |later| window_of(&[vec![(5, 5)], vec![(0, 0); later]].concat()).counts().count();
        assert_eq!([counts(STEPS - 1), counts(STEPS)], [2, 0]);
    }

    #[test]
    fn a_window_that_rests_has_the_counts_of_one_that_takes_every_sample() {
        let mut resting = Window::default();
        let mut full = Window::default();
        let mut errors = 0;
        for pause in 1..STEPS + 5 {
            errors += 1;
            let totals = || {
                vec![ResponseCount { service: "web".into(), server: None, by_class: [0, 0, 0, 0, errors] }]
            };
            for _ in 0..pause {
                resting.step((1, errors), totals);
                full.record(totals());
                assert!(resting.counts().eq(full.counts()));
                assert!(resting.is_active() || full.counts().count() == 0);
            }
        }
        resting.step((1, errors), || panic!("a needless sample"));
    }

    #[test]
    fn a_new_address_does_not_inherit_the_errors_of_the_old_one() {
        let old = Endpoint::Inet(([127, 0, 0, 1], 3000).into());
        let new = Endpoint::Inet(([127, 0, 0, 1], 3001).into());
        let mut window = window_of(&[(0, 100); 10]);
        window.addresses.insert("s1".to_owned(), old.clone());
        window.set_addresses([("s1".to_owned(), old)].into());
        assert_eq!(window.counts().count(), 2);
        window.set_addresses([("s1".to_owned(), new)].into());
        assert_eq!(window.counts().count(), 1, "the service keeps its history");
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

//! Decides which failures of connect tests count against this node. Pure.
//!
//! With thousands of sites some are always dead, and each node tests them at another time. So a service counts only once a
//! peer has reached it since.

use std::collections::BTreeMap;

use cygnet_base::time::Time;
use cygnet_ha::vip::ranking::fitness::{CheckState, Elsewhere, compare};

use crate::features::health::connect_test::{INTERVAL, REQUESTED_MAX};

#[derive(Default)]
pub(super) struct Confirmations {
    services: BTreeMap<String, Loss>,
    /// When old losses are next tested again.
    repeat_due: Time,
    /// The number of requests without a result.
    in_flight: usize,
}

#[derive(Clone, Copy, Default)]
struct Loss {
    requested: Option<Time>,
    state: CheckState,
}

impl Confirmations {
    pub(super) fn update(&mut self, lost: &[String]) {
        let known = |name: &String| (name.clone(), self.services.get(name).copied().unwrap_or_default());
        self.services = lost.iter().map(known).collect();
    }

    /// The services that the peers should test now. A new loss does not wait for the timeouts of old ones.
    pub(super) fn take_due(&mut self, now: Time) -> Option<Vec<String>> {
        let has_new = self.services.values().any(|loss| loss.requested.is_none());
        let is_due = if has_new { self.in_flight < 2 } else { self.in_flight == 0 && now >= self.repeat_due };
        if !is_due || self.services.is_empty() {
            return None;
        }
        let mut due: Vec<_> =
            self.services.iter_mut().filter(|(_, it)| it.requested.is_none() == has_new).collect();
        due.sort_by_key(|(_, loss)| loss.requested);
        due.truncate(REQUESTED_MAX);
        due.iter_mut().for_each(|(_, loss)| loss.requested = Some(now));
        // Within the next round.
        self.repeat_due = now + INTERVAL / 2;
        self.in_flight += 1;
        Some(due.into_iter().map(|(name, _)| name.clone()).collect())
    }

    /// Records the results of the peers for each service of a request. Returns those that count from now on.
    pub(super) fn record(&mut self, results: Vec<(String, Elsewhere)>) -> Vec<String> {
        self.in_flight -= 1;
        let mut confirmed = Vec::new();
        for (name, elsewhere) in results {
            let Some(loss) = self.services.get_mut(&name) else { continue };
            let before = loss.state;
            loss.state = compare(before, elsewhere);
            if loss.state == CheckState::FailsHere && before != CheckState::FailsHere {
                confirmed.push(name);
            }
        }
        confirmed
    }

    pub(super) fn states(&self) -> impl Iterator<Item = (&String, CheckState)> {
        self.services.iter().map(|(name, loss)| (name, loss.state))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn confirmed(confirmations: &Confirmations) -> Vec<&String> {
        confirmations
            .states()
            .filter(|(_, state)| *state == CheckState::FailsHere)
            .map(|(name, _)| name)
            .collect()
    }

    #[test]
    fn among_many_dead_sites_a_new_loss_is_tested_at_once_and_counts_alone() {
        let mut lost: Vec<String> = (0..1000).map(|n| format!("site{n}")).collect();
        let mut confirmations = Confirmations::default();
        confirmations.update(&lost);
        while let Some(due) = confirmations.take_due(Time::ZERO) {
            confirmations.record(due.into_iter().map(|name| (name, Elsewhere::Fails)).collect());
        }
        let now = Time::ZERO + INTERVAL;
        assert_eq!(confirmations.take_due(now).unwrap().len(), REQUESTED_MAX);

        lost.push("web".to_owned());
        confirmations.update(&lost);
        assert_eq!(confirmations.take_due(now).unwrap(), ["web"]);
        assert!(confirmed(&confirmations).is_empty());
        assert_eq!(confirmations.record(vec![("web".to_owned(), Elsewhere::Passes)]), ["web"]);
        assert_eq!(confirmed(&confirmations), ["web"]);

        confirmations.update(&[]);
        assert!(confirmed(&confirmations).is_empty());
    }
}

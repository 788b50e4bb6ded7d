//! Decides which failures of connect tests count against this node. Pure.
//!
//! With thousands of sites some are always dead, and each node tests them at another time. So a service counts only once a
//! peer has reached it since.

use std::collections::BTreeMap;

use cygnet_base::time::Time;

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
    is_confirmed: bool,
    /// It has been confirmed at some time. If the peers lose the service too, that is no sign that this node has recovered.
    began_here: bool,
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

    /// Records whether a peer has reached each service of a request. Returns those that count from now on.
    pub(super) fn record(&mut self, results: Vec<(String, bool)>) -> Vec<String> {
        self.in_flight -= 1;
        let mut confirmed = Vec::new();
        for (name, is_reached) in results {
            let Some(loss) = self.services.get_mut(&name) else { continue };
            loss.began_here |= is_reached;
            if !std::mem::replace(&mut loss.is_confirmed, is_reached) && is_reached {
                confirmed.push(name);
            }
        }
        confirmed
    }

    /// Whether the peers have yet to respond about some loss.
    pub(super) fn is_pending(&self) -> bool {
        self.in_flight > 0 || self.services.values().any(|loss| loss.requested.is_none())
    }

    /// Whether this node still lacks a service that it has lost alone.
    pub(super) fn may_be_worse_here(&self) -> bool {
        self.services.values().any(|loss| loss.began_here)
    }

    pub(super) fn confirmed(&self) -> impl Iterator<Item = &String> {
        self.services.iter().filter(|(_, loss)| loss.is_confirmed).map(|(name, _)| name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn among_many_dead_sites_a_new_loss_is_tested_at_once_and_counts_alone() {
        let mut lost: Vec<String> = (0..1000).map(|n| format!("site{n}")).collect();
        let mut confirmations = Confirmations::default();
        confirmations.update(&lost);
        while let Some(due) = confirmations.take_due(Time::ZERO) {
            confirmations.record(due.into_iter().map(|name| (name, false)).collect());
        }
        let now = Time::ZERO + INTERVAL;
        assert_eq!(confirmations.take_due(now).unwrap().len(), REQUESTED_MAX);

        lost.push("web".to_owned());
        confirmations.update(&lost);
        assert_eq!(confirmations.take_due(now).unwrap(), ["web"]);
        assert_eq!(confirmations.confirmed().count(), 0);
        assert_eq!(confirmations.record(vec![("web".to_owned(), true)]), ["web"]);
        assert_eq!(Vec::from_iter(confirmations.confirmed()), ["web"]);

        confirmations.update(&[]);
        assert_eq!(confirmations.confirmed().count(), 0);
    }

    #[test]
    fn a_loss_of_this_node_alone_outlasts_a_stop_of_all_servers() {
        let mut confirmations = Confirmations::default();
        confirmations.update(&["web".to_owned()]);
        for (round, is_reached, may_be_worse) in [(0, false, false), (1, true, true), (2, false, true)] {
            confirmations.take_due(Time::ZERO + INTERVAL * round).unwrap();
            confirmations.record(vec![("web".to_owned(), is_reached)]);
            assert_eq!(confirmations.may_be_worse_here(), may_be_worse, "in round {round}");
        }
        confirmations.update(&[]);
        assert!(!confirmations.may_be_worse_here());
    }
}

//! Finds out whether the recent errors of a service have hit only strangers, such as scanners. Pure.

use std::collections::{BTreeSet, VecDeque};

use cygnet_traffic::outcome::{Class, Outcome};
use cygnet_traffic::plan::Sample;

use super::series::SEVERAL_CLIENTS;
use crate::types::baseline::Baseline;

/// The number of steps that count. It covers the period of `server-errors`.
const STEPS: usize = 16;
/// Strangers must fail in this many of them to explain lasting errors.
const FAILING_STEPS_MIN: usize = 3;

#[derive(Clone, Debug, Default)]
pub(super) struct Strangers {
    /// The newest first.
    steps: VecDeque<Visits>,
}

/// The sampled clients of one step.
#[derive(Clone, Debug, Default)]
struct Visits {
    /// A client that is served once stays a stranger while it keeps failing, because scanners also request the home page.
    strangers: Vec<u64>,
    has_failed_stranger: bool,
    /// The stranger that has got an error.
    erring: Option<u64>,
    /// An error has hit a regular client, or a request that was served before.
    has_victim: bool,
}

impl Strangers {
    /// `baseline` has not learnt these samples yet. `has_unsampled_errors`: the clients of some errors are unknown.
    pub(super) fn step<'s>(
        &mut self,
        samples: impl Iterator<Item = &'s Sample>,
        has_unsampled_errors: bool,
        baseline: &Baseline,
    ) {
        let mut visits = Visits { has_victim: has_unsampled_errors, ..Visits::default() };
        for sample in samples {
            // Without a baseline, regular clients look like strangers.
            let is_new = !baseline.is_empty() && !baseline.has_served(sample.client);
            if sample.outcome.class() == Class::Served {
                visits.strangers.extend(is_new.then_some(sample.client));
                continue;
            }
            let is_stranger = is_new || self.steps.iter().any(|step| step.strangers.contains(&sample.client));
            if is_stranger {
                visits.strangers.push(sample.client);
                visits.has_failed_stranger = true;
            }
            if sample.outcome == Outcome::Rejected {
                continue;
            }
            if is_stranger && !sample.request.is_some_and(|request| baseline.knows_request(request)) {
                visits.erring = Some(sample.client);
            } else {
                visits.has_victim = true;
            }
        }
        self.steps.truncate(STEPS - 1);
        self.steps.push_front(visits);
    }

    pub(super) fn explain_errors(&self, baseline: &Baseline, had_steady_traffic: bool) -> bool {
        // The baseline remembers only a few clients of a busy service.
        let is_busy = had_steady_traffic && baseline.expects_new_clients();
        let erring = self.steps.iter().filter_map(|step| step.erring);
        let visitors: BTreeSet<u64> =
            erring.filter(|client| is_busy || baseline.has_served(*client)).collect();
        visitors.len() < SEVERAL_CLIENTS
            && !self.steps.iter().any(|step| step.has_victim)
            && self.steps.iter().filter(|step| step.has_failed_stranger).count() >= FAILING_STEPS_MIN
    }
}

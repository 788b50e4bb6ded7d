//! Selects the targets of each round of connect tests. Pure.

use std::collections::HashSet;

use super::connect_test::{Results, TestResult, TestTarget};

/// Maximum number of targets in a round.
const ROUND_MAX: usize = 1024;
/// Maximum number of idle targets in a round of a large configuration, while none has just failed.
const IDLE_BUDGET: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Failures {
    None,
    One,
    Several,
}

#[derive(Debug, Default)]
pub(super) struct Rotation {
    /// Sorted. The other fields refer to a target by its index here, so that a round hashes only those that it tests.
    targets: Vec<TestTarget>,
    /// The failed tests in a row of each target.
    failures: Vec<Failures>,
    /// The longest untested first. The servers of a service stay together, so that its loss shows within two rounds.
    queue: Vec<usize>,
    /// Each target with the position of a service that has it, sorted.
    users: Vec<(usize, usize)>,
    idle_budget: usize,
}

impl Rotation {
    /// Takes each target with the position of its service. Keeps the order of known targets, or frequent plans would leave
    /// the last ones untested.
    pub(super) fn configure(&mut self, all: &[(&TestTarget, usize)], is_large: bool) {
        let old = std::mem::take(self);
        self.idle_budget = if is_large { IDLE_BUDGET } else { ROUND_MAX };
        self.targets = all.iter().map(|(target, _)| (*target).clone()).collect();
        self.targets.sort_unstable();
        self.targets.dedup();
        self.targets.shrink_to_fit();
        self.failures = vec![Failures::None; self.targets.len()];
        let mut old_turns = vec![None; self.targets.len()];
        for (turn, &old_index) in old.queue.iter().enumerate() {
            if let Some(index) = self.index(&old.targets[old_index]) {
                old_turns[index] = Some(turn);
                self.failures[index] = old.failures[old_index];
            }
        }
        self.users =
            all.iter().filter_map(|(target, service)| Some((self.index(target)?, *service))).collect();
        let mut seen = HashSet::new();
        self.queue = self.users.iter().map(|(index, _)| *index).filter(|index| seen.insert(*index)).collect();
        self.queue.sort_by_key(|index| old_turns[*index]);
        self.users.sort_unstable();
    }

    /// Moves targets to the front of the queue.
    pub(super) fn hasten<'t>(&mut self, targets: impl Iterator<Item = &'t TestTarget>) {
        let is_urgent = self.mask(targets);
        self.queue.sort_by_key(|index| !is_urgent[*index]);
    }

    fn index(&self, target: &TestTarget) -> Option<usize> {
        self.targets.binary_search(target).ok()
    }

    /// For each target, whether it is among `some`.
    fn mask<'t>(&self, some: impl Iterator<Item = &'t TestTarget>) -> Vec<bool> {
        let mut mask = vec![false; self.targets.len()];
        for index in some.filter_map(|target| self.index(target)) {
            mask[index] = true;
        }
        mask
    }

    /// The positions of the services that have this target.
    pub(super) fn services_of(&self, target: &TestTarget) -> impl Iterator<Item = usize> {
        let wanted = self.index(target);
        let first = self.users.partition_point(|(index, _)| Some(*index) < wanted);
        self.users[first..]
            .iter()
            .take_while(move |(index, _)| Some(*index) == wanted)
            .map(|(_, service)| *service)
    }

    /// The suspects come first: those that have failed once, and those that clients have failed to reach. The dead ones then
    /// alternate with the others, so that neither kind delays the other. The `busy` ones do not count against the budget.
    pub(super) fn next_round<'t>(
        &self,
        blacklisted: impl Iterator<Item = &'t TestTarget>,
        busy: impl Iterator<Item = &'t TestTarget>,
    ) -> Vec<TestTarget> {
        let is_blacklisted = self.mask(blacklisted);
        let is_busy = self.mask(busy);
        let [mut suspects, mut dead, mut others, mut extra] = [const { Vec::new() }; 4];
        let mut idle = 0;
        for &index in &self.queue {
            match self.failures[index] {
                Failures::One => suspects.push(index),
                Failures::Several => dead.push(index),
                Failures::None if is_blacklisted[index] => suspects.push(index),
                Failures::None if is_busy[index] => others.push(index),
                Failures::None if idle < self.idle_budget => {
                    idle += 1;
                    others.push(index);
                }
                Failures::None if extra.len() < ROUND_MAX => extra.push(index),
                Failures::None => {}
            }
        }
        // A new failure may be the first of many.
        if suspects.iter().any(|index| self.failures[*index] == Failures::One) {
            others.append(&mut extra);
        }
        suspects.sort_by_key(|index| self.failures[*index] == Failures::None);
        let in_turn =
            (0..dead.len().max(others.len())).flat_map(|at| [dead.get(at), others.get(at)]).flatten();
        suspects.iter().chain(in_turn).take(ROUND_MAX).map(|index| self.targets[*index].clone()).collect()
    }

    pub(super) fn record(&mut self, round: &Results) {
        let is_tested = self.mask(round.keys());
        let tested: Vec<usize> = self.queue.extract_if(.., |index| is_tested[*index]).collect();
        for index in tested {
            let has_failed = round.get(&self.targets[index]).is_some_and(TestResult::has_failed);
            self.failures[index] = match (has_failed, self.failures[index]) {
                (true, Failures::None) => Failures::One,
                (true, _) => Failures::Several,
                _ => Failures::None,
            };
            self.queue.push(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn targets(count: u16) -> Vec<TestTarget> {
        (0..count)
            .rev()
            .map(|port| TestTarget::Port { address: ([10, 0, 0, 1], port).into(), source: None })
            .collect()
    }

    fn record(rotation: &mut Rotation, round: &[TestTarget], dead: &TestTarget) {
        let outcome = |it| if it == dead { TestResult::Refused } else { TestResult::Passed };
        rotation.record(&round.iter().map(|it| (it.clone(), outcome(it))).collect());
    }

    #[test]
    fn many_targets_take_turns_and_one_that_has_failed_is_in_every_round() {
        let all = targets(4000);
        let mut rotation = Rotation::default();
        let mut tested = HashSet::new();
        for _ in 0..4 {
            rotation.configure(&Vec::from_iter(all.iter().zip(0..)), false);
            let round = rotation.next_round([&all[3000]].into_iter(), [].iter());
            assert_eq!(round.len(), ROUND_MAX);
            assert!(round[..9].contains(&all[7]) && round[..2].contains(&all[3000]));
            record(&mut rotation, &round, &all[7]);
            tested.extend(round);
        }
        assert_eq!(tested.len(), all.len());
    }

    #[test]
    fn a_hastened_target_is_in_the_next_round() {
        let all = targets(5000);
        let mut rotation = Rotation::default();
        rotation.configure(&Vec::from_iter(all.iter().zip(0..)), true);
        assert!(!rotation.next_round([].iter(), [].iter()).contains(&all[4000]));
        rotation.hasten([&all[4000]].into_iter());
        assert!(rotation.next_round([].iter(), [].iter()).contains(&all[4000]));
    }

    #[test]
    fn the_budget_spares_busy_and_dead_targets_and_a_new_failure_lifts_it() {
        let all = targets(5000);
        let mut rotation = Rotation::default();
        rotation.configure(&Vec::from_iter(all.iter().zip(0..)), true);
        for expected in [IDLE_BUDGET + 1, IDLE_BUDGET + 1, ROUND_MAX, IDLE_BUDGET + 2] {
            let round = rotation.next_round([].iter(), [&all[4000]].into_iter());
            assert_eq!(round.len(), expected);
            assert!(round.contains(&all[4000]));
            record(&mut rotation, &round, &all[IDLE_BUDGET]);
        }
    }
}

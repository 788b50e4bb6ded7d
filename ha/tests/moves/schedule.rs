//! The operations, the faults, and all their combinations.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use cygnet_base::vip::Protocol;

use crate::world::{Run, World};

/// The two nodes, by their parts in the move.
pub(crate) const OLD: usize = 0;
pub(crate) const NEW: usize = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Switchover,
    /// A switchover, after which the old holder leaves the election.
    Drain,
    Stop,
    /// The new holder returns, and has the higher priority.
    Preemption,
    /// The new holder's upgrade has just begun.
    SwitchoverDuringUpgrade,
}

/// The priority of the new holder, compared with that of the old one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Better,
    Worse,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Scenario {
    pub(crate) operation: Operation,
    pub(crate) target: Target,
    pub(crate) protocol: Protocol,
}

impl Scenario {
    pub(crate) const fn new(operation: Operation, target: Target, protocol: Protocol) -> Self {
        Self { operation, target, protocol }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    Lose,
    /// On the cluster link, the later messages wait behind it.
    Delay,
    /// A copy arrives later.
    Repeat,
    /// The process does not run. Its kernel does.
    Pause(usize, Duration),
    /// The guard cleans up, and sends its notice.
    Kill(usize),
    PowerOff(usize),
    Upgrade(usize),
}

/// Longer than an interval of the adverts, and than every timeout of a quick response.
pub(crate) const DELAY: Duration = Duration::from_millis(1300);

/// The longest pause that cannot cause a failover by itself, although it begins just before an advert.
const LONG_PAUSE: Duration = Duration::from_millis(2300);

fn faults() -> impl Iterator<Item = Fault> {
    let of_node = |node| {
        [
            Fault::Pause(node, DELAY),
            Fault::Pause(node, LONG_PAUSE),
            Fault::Kill(node),
            Fault::PowerOff(node),
            Fault::Upgrade(node),
        ]
    };
    [Fault::Lose, Fault::Delay, Fault::Repeat].into_iter().chain([OLD, NEW].into_iter().flat_map(of_node))
}

/// A fault, at the moment when the message of this step is sent.
pub(crate) type Strike = (usize, Fault);

/// All faults at these steps.
fn strikes(steps: std::ops::Range<usize>) -> impl Iterator<Item = Strike> {
    steps.flat_map(|step| faults().map(move |fault| (step, fault)))
}

/// The results of many schedules.
#[derive(Default)]
pub(crate) struct Tally {
    runs: usize,
    /// The runs by their result.
    results: BTreeMap<&'static str, usize>,
    /// For each broken promise: the number of runs, and the first schedule.
    failures: BTreeMap<&'static str, (usize, Vec<Strike>)>,
}

impl Tally {
    /// Runs a schedule, and returns the number of its steps.
    fn run(&mut self, scenario: Scenario, schedule: &[Strike]) -> usize {
        let Run { steps, verdict, .. } = World::new(scenario, schedule, false).run();
        self.runs += 1;
        match verdict {
            Ok(result) => *self.results.entry(result).or_default() += 1,
            Err(promise) => self.failures.entry(promise).or_insert_with(|| (0, schedule.to_vec())).0 += 1,
        }
        steps
    }

    pub(crate) fn has_failures(&self) -> bool {
        !self.failures.is_empty()
    }

    /// The first run that has broken each promise.
    pub(crate) fn traces(&self, scenario: Scenario) -> String {
        let trace = |(_, schedule): &(usize, Vec<Strike>)| {
            format!("\n{scenario:?}, {schedule:?}:\n{}", World::new(scenario, schedule, true).run().trace)
        };
        self.failures.values().map(trace).collect()
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let failed: usize = self.failures.values().map(|(count, _)| count).sum();
        write!(f, "{} schedules, {failed} failed; {:?}", self.runs, self.results)?;
        self.failures
            .iter()
            .try_for_each(|(promise, (count, first))| write!(f, "\n  {count} {promise}: {first:?}"))
    }
}

pub(crate) fn single_faults(scenario: Scenario) -> Tally {
    let mut tally = Tally::default();
    let steps = tally.run(scenario, &[]);
    assert!(tally.has_failures() || tally.results.contains_key("moved"), "{scenario:?} moves nothing");
    for strike in strikes(0..steps) {
        tally.run(scenario, &[strike]);
    }
    tally
}

pub(crate) fn pairs_of_faults(scenario: Scenario, sample: usize) -> Tally {
    let mut singles = Tally::default();
    let steps = singles.run(scenario, &[]);
    let pairs = strikes(0..steps).flat_map(|first| {
        let steps = singles.run(scenario, &[first]);
        // At the same step, their order makes no difference.
        strikes(first.0..steps)
            .skip_while(move |second| *second != first)
            .skip(1)
            .map(move |second| [first, second])
    });
    let mut tally = Tally::default();
    for pair in pairs.step_by(sample) {
        tally.run(scenario, &pair);
    }
    tally
}

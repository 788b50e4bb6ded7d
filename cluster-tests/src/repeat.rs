//! When a scenario runs again.
//!
//! With hundreds of scenarios, one rare race or one pause of the host would fail most runs. So a scenario that fails is
//! repeated once, alone. If it passes then, it is *flaky*: the totals name it, its logs stay, and it is a fault to mend.
//! Wrong or lost data and an admitted stranger are never a matter of timing, so they [`forbid`] the repeat.

use anyhow::{Result, bail};

/// Begins the line with which a scenario reports [`ShortOfCpu`].
const NOT_RUN: &str = "NOT RUN: short of CPU: ";
/// Begins the line that [`forbid`] prints.
const NO_REPEAT: &str = "NO REPEAT: ";
/// A scenario that was [`ShortOfCpu`] this often runs alone, and fails after as many runs again.
const STARVED_RUNS: usize = 2;

/// The error of a scenario that has found nothing wrong, but had too little CPU to prove anything.
#[derive(Debug)]
pub struct ShortOfCpu(pub String);

impl std::fmt::Display for ShortOfCpu {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{NOT_RUN}{}", self.0)
    }
}

impl std::error::Error for ShortOfCpu {}

/// Makes a failure of the running scenario final.
pub fn forbid(reason: &str) {
    // The test runner has begun a line with the test's name.
    println!("\n{NO_REPEAT}{reason}");
}

/// Whether other scenarios may run at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    Shared,
    Exclusive,
}

/// The result of one run of a scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attempt {
    Passed,
    Starved,
    Failed,
    FailedFinally,
}

impl Attempt {
    /// Classifies a run that did not pass by its standard output.
    pub(crate) fn of_failure(output: &str) -> Self {
        let has_line = |start| output.lines().any(|line| line.starts_with(start));
        if has_line(NO_REPEAT) {
            Self::FailedFinally
        } else if has_line(NOT_RUN) {
            Self::Starved
        } else {
            Self::Failed
        }
    }
}

/// How a scenario has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pass {
    Clean,
    Flaky,
}

/// Runs `attempt` until the scenario has passed or failed.
pub(crate) fn run(mut turn: Turn, mut attempt: impl FnMut(Turn) -> Result<Attempt>) -> Result<Pass> {
    let mut pass = Pass::Clean;
    let mut starved = 0;
    while starved < 2 * STARVED_RUNS {
        match attempt(turn)? {
            Attempt::Passed => return Ok(pass),
            Attempt::FailedFinally => bail!("it failed in a way that allows no repeat"),
            Attempt::Failed if pass == Pass::Flaky => bail!("it failed twice, the second time alone"),
            Attempt::Failed => pass = Pass::Flaky,
            Attempt::Starved => starved += 1,
        }
        if pass == Pass::Flaky || starved >= STARVED_RUNS {
            turn = Turn::Exclusive;
        }
    }
    bail!("it was short of CPU in {starved} runs, also alone")
}

#[cfg(test)]
mod tests {
    use super::Attempt::{Failed, FailedFinally, Passed, Starved};
    use super::Turn::{Exclusive, Shared};
    use super::*;

    fn play(attempts: &[Attempt]) -> (Option<Pass>, Vec<Turn>) {
        let mut turns = Vec::new();
        let pass = run(Shared, |turn| {
            turns.push(turn);
            Ok(attempts[turns.len() - 1])
        });
        (pass.ok(), turns)
    }

    #[test]
    fn a_failure_is_repeated_once_and_alone() {
        assert_eq!(play(&[Passed]), (Some(Pass::Clean), vec![Shared]));
        assert_eq!(play(&[Failed, Passed]), (Some(Pass::Flaky), vec![Shared, Exclusive]));
        assert_eq!(play(&[Failed, Failed, Passed]), (None, vec![Shared, Exclusive]));
    }

    #[test]
    fn a_final_failure_is_not_repeated_even_in_a_starved_lab() {
        assert_eq!(play(&[FailedFinally, Passed]), (None, vec![Shared]));
        assert_eq!(Attempt::of_failure(&format!("{NOT_RUN}2 s\n{NO_REPEAT}lost\n")), FailedFinally);
    }

    #[test]
    fn a_starved_run_is_neither_a_failure_nor_a_pass() {
        assert_eq!(play(&[Starved, Passed]), (Some(Pass::Clean), vec![Shared, Shared]));
        assert_eq!(play(&[Failed, Starved, Passed]).0, Some(Pass::Flaky));
        assert_eq!(play(&[Starved; 5]), (None, vec![Shared, Shared, Exclusive, Exclusive]));
    }
}

//! The actions of a run with their times: drawn from a seed, printed, and parsed again.
//!
//! ```text
//! cluster witness spread
//! 0ms upgrade holder
//! 1200ms split for 3500ms
//! 1900ms kill-server web2 until judged
//! judge
//! finally input-drops-port:spread
//! ```
//! A step includes the repair of its fault, so every subset of a schedule is a valid schedule.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::ValueEnum;
use cygnet_lab::random::Random;

use super::actions::{self, Action, Lasts};
use super::topology::{Mode, Name};
use crate::matrix::word;
use crate::settings::{Case, Table};

/// The steps of a round begin within this time, so most of them overlap.
const ROUND_MS: u64 = 4_000;
const STEPS_MAX: u64 = 5;
/// Some faults end before a node can notice them, and others after it has reacted.
const FAULT_MS: [u64; 6] = [300, 800, 1_500, 2_500, 4_000, 6_000];

/// When a step repairs its fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Repair {
    /// The action leaves nothing to repair.
    Never,
    After(Duration),
    /// After the promises were judged, when the next round begins.
    Judged,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    /// The delay from the start of the round.
    pub delay: Duration,
    pub action: &'static Action,
    /// Empty if the action has no targets.
    pub target: Name,
    pub repair: Repair,
}

/// Rounds of overlapping steps. Each round is followed by a quiet period and a judgement.
#[derive(Clone, Debug)]
pub struct Schedule {
    pub(super) witness: bool,
    pub(super) mode: Mode,
    pub(super) rounds: Vec<Vec<Step>>,
    /// The setting that is tried after the last round.
    pub(super) setting: Option<Case>,
}

/// The public address has `routes`, so a standby's routes and its prerouting hook are not verified (docs/reference/known-limits.md).
const HIDDEN_BY_ROUTES: [&str; 3] =
    ["no-route-to-clients:standby", "prerouting-drops-address:standby", "bogon-list-has-clients:standby"];

impl Schedule {
    /// The schedule of a seed. Odd seeds have a witness. Of eight seeds in a row, two spread and two are routed,
    /// unless `mode` says otherwise.
    pub(super) fn draw(seed: u64, rounds: usize, mode: Option<Mode>) -> Self {
        let (mut random, witness) = (Random::new(seed), seed % 2 == 1);
        let mode =
            mode.unwrap_or([Mode::Spread, Mode::Routed, Mode::Plain, Mode::Plain][(seed / 2 % 4) as usize]);
        let suits = |case: &Case| {
            case.suits_seeds()
                && case.target.is_spread() == (mode != Mode::Plain)
                && !HIDDEN_BY_ROUTES.contains(&case.to_string().as_str())
        };
        let setting = Some(random.one_of(&Table::built_in().cases().filter(suits).collect::<Vec<_>>()));
        Self {
            witness,
            mode,
            setting,
            rounds: (0..rounds).map(|_| draw_round(&mut random, witness)).collect(),
        }
    }

    pub(super) fn steps(&self) -> usize {
        self.rounds.iter().map(Vec::len).sum()
    }

    /// The schedule with only those steps whose index passes `keep`, and without empty rounds.
    pub(super) fn filtered(&self, keep: impl Fn(usize) -> bool) -> Self {
        let (mut rounds, mut indices) = (self.rounds.clone(), 0..);
        for round in &mut rounds {
            round.retain(|_| indices.next().is_some_and(&keep));
        }
        rounds.retain(|round| !round.is_empty());
        Self { rounds, ..*self }
    }
}

fn draw_round(random: &mut Random, witness: bool) -> Vec<Step> {
    let actions: Vec<_> =
        actions::all().flat_map(|action| std::iter::repeat_n(action, action.weight)).collect();
    let mut steps: Vec<Step> = Vec::new();
    for _ in 0..2 + random.below(STEPS_MAX - 1) {
        let action = random.one_of(&actions);
        let targets: Vec<Name> =
            action.targets.iter().copied().filter(|target| witness || *target != "witness").collect();
        let target = if targets.is_empty() { "" } else { random.one_of(&targets) };
        let is_degraded =
            steps.iter().any(|step| step.action.lasts == Lasts::Exclusively && step.repair == Repair::Judged);
        let repair = match action.lasts {
            Lasts::No => Repair::Never,
            Lasts::Freely if random.below(2) == 0 => Repair::Judged,
            Lasts::Exclusively if !is_degraded && random.below(3) == 0 => Repair::Judged,
            _ => Repair::After(Duration::from_millis(random.one_of(&FAULT_MS))),
        };
        let delay = Duration::from_millis(100 * random.below(ROUND_MS / 100));
        steps.push(Step { delay, action, target, repair });
    }
    steps.sort_by_key(|step| step.delay);
    steps
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}ms {}", self.delay.as_millis(), self.action.name)?;
        if !self.target.is_empty() {
            write!(f, " {}", self.target)?;
        }
        match self.repair {
            Repair::Never => Ok(()),
            Repair::After(time) => write!(f, " for {}ms", time.as_millis()),
            Repair::Judged => write!(f, " until judged"),
        }
    }
}

impl FromStr for Step {
    type Err = anyhow::Error;

    fn from_str(line: &str) -> Result<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let (repair, words) = match &words[..] {
            [words @ .., "for", time] => (Repair::After(humantime::parse_duration(time)?), words),
            [words @ .., "until", "judged"] => (Repair::Judged, words),
            words => (Repair::Never, words),
        };
        let [delay, name, target @ ..] = words else { bail!("expected a delay and an action") };
        let action = actions::all().find(|action| action.name == *name);
        let action = action.context("unknown action; `cygnet-campaigns chaos --list` shows all")?;
        let target = match (target, action.targets) {
            ([], []) => Some(""),
            ([target], known) => known.iter().copied().find(|known| known == target),
            _ => None,
        };
        let target = target.with_context(|| format!("the targets of {name} are {:?}", action.targets))?;
        match action.lasts {
            Lasts::No => ensure!(repair == Repair::Never, "{name} takes no duration"),
            Lasts::Briefly => ensure!(matches!(repair, Repair::After(_)), "{name} needs `for TIME`"),
            _ => ensure!(repair != Repair::Never, "{name} needs `for TIME` or `until judged`"),
        }
        Ok(Self { delay: humantime::parse_duration(delay)?, action, target, repair })
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mode = if self.mode == Mode::Plain { String::new() } else { format!(" {}", word(&self.mode)) };
        writeln!(f, "cluster {}{mode}", if self.witness { "witness" } else { "pair" })?;
        for round in &self.rounds {
            round.iter().try_for_each(|step| writeln!(f, "{step}"))?;
            writeln!(f, "judge")?;
        }
        self.setting.map_or(Ok(()), |case| writeln!(f, "finally {case}"))
    }
}

impl FromStr for Schedule {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (mut schedule, mut round) =
            (Self { witness: false, mode: Mode::Plain, rounds: Vec::new(), setting: None }, Vec::new());
        for (number, line) in (1..).zip(text.lines()) {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                [] => {}
                ["cluster", members @ ("pair" | "witness"), ref mode @ ..] if mode.len() <= 1 => {
                    schedule.witness = members == "witness";
                    let mode = mode.first().map_or(Ok(Mode::Plain), |mode| Mode::from_str(mode, false));
                    schedule.mode = mode.map_err(|error| anyhow!("line {number}: {error}"))?;
                }
                ["finally", name] => {
                    let case = Table::built_in().case(name).with_context(|| format!("line {number}"))?;
                    schedule.setting = Some(case);
                }
                ["judge"] => schedule.rounds.push(std::mem::take(&mut round)),
                _ => round.push(line.parse().with_context(|| format!("line {number}: {}", line.trim()))?),
            }
        }
        ensure!(round.is_empty(), "the last round must end with `judge`");
        Ok(schedule)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_has_one_schedule_and_its_text_parses_back() {
        for seed in 0..200 {
            let text = Schedule::draw(seed, 6, None).to_string();
            assert_eq!(text, Schedule::draw(seed, 6, None).to_string());
            assert_eq!(text, text.parse::<Schedule>().unwrap().to_string());
            let short = Schedule { setting: None, ..Schedule::draw(seed, 2, None) };
            assert!(text.starts_with(&short.to_string()), "more rounds only append");
        }
    }

    #[test]
    fn every_action_is_drawn() {
        let text: String = (0..100).map(|seed| Schedule::draw(seed, 6, None).to_string()).collect();
        for action in actions::all() {
            assert!(text.split_whitespace().any(|word| word == action.name), "{}", action.name);
        }
    }

    #[test]
    fn a_bad_step_is_refused_with_its_line() {
        for (step, cause) in [
            ("0ms dance", "unknown action"),
            ("0ms kill-server web9 for 1s", "the targets of"),
            ("0ms kill-server web1", "needs `for TIME`"),
            ("0ms promote for 1s", "takes no duration"),
        ] {
            let error = format!("{:#}", format!("judge\n{step}\njudge").parse::<Schedule>().unwrap_err());
            assert!(error.starts_with("line 2") && error.contains(cause), "{error}");
        }
    }
}

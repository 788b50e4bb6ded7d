//! Runs one schedule in a lab: each step on a thread of its own, then a quiet period, then the promises.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use cygnet_lab::peers::cygnet::LIMIT;
use serde::{Deserialize, Serialize};

use super::actions;
use super::excuses::{Excuse, Tally};
use super::history::{At, Fact, History, Time, Timeline};
use super::promises::{self, Class, Promise, Scene};
use super::rounds::Rounds;
use super::schedule::Schedule;
use super::topology::{CHECK_INTERVAL, Name, REACTION};
use super::world::clients::QUIET_TIMEOUT;
use super::world::{World, lock};
use crate::starvation::Starvation;

/// How long the cluster has to converge after the last action of a round.
const CONVERGENCE: Duration = Duration::from_secs(40);
/// The same for a lab that is starved again and again.
const CONVERGENCE_MAX: Duration = CONVERGENCE.saturating_mul(4);
const POLL: Duration = Duration::from_millis(300);

/// The programs under test.
#[derive(Clone, Debug)]
pub struct Programs {
    /// The program of all nodes.
    pub current: PathBuf,
    /// For a mixed pair: the program that lb1 runs until its first upgrade.
    pub older: Option<PathBuf>,
}

/// A broken promise.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Violation {
    /// The name of the promise.
    pub promise: String,
    /// The round after which the violation was found, from 1.
    pub round: usize,
    /// The observation that contradicts the promise.
    pub evidence: String,
}

impl Violation {
    /// Whether something wrong has happened, rather than something right too late.
    #[must_use]
    pub fn is_of_safety(&self) -> bool {
        promises::all().any(|promise| promise.name == self.promise && promise.class == Class::Safety)
    }
}

/// The result of a run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// The first violation of each promise.
    pub violations: Vec<Violation>,
    /// How long the lab lacked CPU.
    pub starved: Duration,
    /// The excuses that the promises have used.
    pub excuses: Tally,
    /// The steps that were left out, with the reasons.
    pub skipped: Vec<String>,
    /// The error that ended a starved run.
    pub abandoned: Option<String>,
}

/// The result of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChaosResult {
    /// All promises were kept.
    Passed,
    /// A promise was broken in a way that starvation does not explain.
    Broken,
    /// The lab was starved. That excuses what any fault would, so the run proves nothing.
    NotRun,
}

impl Report {
    /// Whether the run counts, and how.
    #[must_use]
    pub fn outcome(&self) -> ChaosResult {
        match (self.violations.is_empty(), self.starved.is_zero()) {
            (false, _) => ChaosResult::Broken,
            (true, false) => ChaosResult::NotRun,
            (true, true) => ChaosResult::Passed,
        }
    }
}

/// When a run ends before its schedule does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Until<'a> {
    /// Never.
    End,
    /// After the round in which it was starved, because it will be repeated anyway.
    Starved,
    /// When this promise is broken. Most others are not judged.
    Broken(&'a str),
}

/// Runs `schedule`. To be called inside a lab.
///
/// # Errors
/// If the lab cannot be built, the cluster does not start, or an action cannot be carried out.
pub fn run(schedule: &Schedule, programs: &Programs, until: Until<'_>) -> Result<Report> {
    let history = Arc::new(History::new()?);
    let record = Arc::clone(&history);
    let _starvation = Starvation::watch(CHECK_INTERVAL, move |length, cause| {
        record.log(cause);
        record.since(record.now().saturating_sub(length), Fact::Starved);
    });
    let mut report = Report::default();
    let world = World::start(schedule.witness, schedule.mode, programs, Arc::clone(&history));
    if let Err(error) = world.and_then(|world| play(schedule, &world, until, &mut report)) {
        // Only a lab that hardly ran can miss the long deadlines of its actions.
        report.starved = history.timeline().starved_within(LIMIT);
        if report.starved < LIMIT / 2 {
            return Err(error);
        }
        report.abandoned = Some(format!("{error:#}"));
    }
    Ok(report)
}

fn play(schedule: &Schedule, world: &World, until: Until<'_>, report: &mut Report) -> Result<()> {
    let rounds = Rounds::default();
    thread::scope(|scope| {
        scope.spawn(|| world.watch());
        let mut steps = Vec::new();
        let mut judge = Judge::new(world, until, report);
        let mut play_rounds = || {
            judge.wait_for_start()?;
            // The last round has no steps: it judges the repair of the faults that are left.
            for (number, round) in (1..).zip(schedule.rounds.iter().chain([&Vec::new()])) {
                world.history.log(format_args!("round {number}"));
                rounds.advance();
                for &step in round {
                    let busy = rounds.enter();
                    steps.push(scope.spawn(move || actions::perform(world, step, busy)));
                }
                rounds.wait_for_quiet();
                for step in steps.extract_if(.., |step| step.is_finished()) {
                    step.join().map_err(|_| anyhow!("an action panicked"))??;
                }
                // In the last round, the quiet sessions get the time to show the effects of earlier ones.
                judge.judge(number, if number > schedule.rounds.len() { QUIET_TIMEOUT } else { REACTION })?;
                let is_over = match until {
                    Until::End => false,
                    Until::Starved => judge.report.outcome() == ChaosResult::NotRun,
                    Until::Broken(promise) => judge.report.violations.iter().any(|it| it.promise == promise),
                };
                if is_over {
                    return Ok(());
                }
            }
            if let Some(case) = schedule.setting {
                actions::try_setting(world, case)?;
            }
            judge.judge_end(schedule.rounds.len() + 1)
        };
        let outcome: Result<()> = play_rounds();
        world.finish();
        rounds.finish();
        judge.finish();
        outcome
    })
}

/// The state of the wait for a promise about the present.
#[derive(Debug, PartialEq, Eq)]
enum Convergence {
    Pending,
    Missed,
    /// The lab was starved too often to tell.
    Unknown,
}

impl Convergence {
    /// Starvation restarts the wait, but not for ever, and a little of it does not explain minutes.
    fn after(waited: Duration, timeline: &Timeline) -> Self {
        if waited > CONVERGENCE && timeline.starved_within(CONVERGENCE / 2).is_zero() {
            Self::Missed
        } else if waited <= CONVERGENCE_MAX {
            Self::Pending
        } else if timeline.starved_within(CONVERGENCE_MAX) < CONVERGENCE {
            Self::Missed
        } else {
            Self::Unknown
        }
    }
}

struct Judge<'a> {
    world: &'a World,
    /// The promises that are judged and not broken yet.
    promises: Vec<&'static Promise>,
    /// The excuses of each promise in its latest check that passed, as far as they are not in the report yet.
    excuses: BTreeMap<Name, Vec<Excuse>>,
    report: &'a mut Report,
}

impl<'a> Judge<'a> {
    fn new(world: &'a World, until: Until<'_>, report: &'a mut Report) -> Self {
        let is_wanted = |promise: &&Promise| match until {
            Until::Broken(only) => promise.name == only || promises::is_basic(promise),
            Until::End | Until::Starved => true,
        };
        Self {
            world,
            promises: promises::all().filter(is_wanted).collect(),
            excuses: BTreeMap::new(),
            report,
        }
    }

    /// Waits until the cluster serves, and starts the clients' records from there.
    fn wait_for_start(&self) -> Result<()> {
        let deadline = Instant::now() + CONVERGENCE;
        while let Err(error) = promises::cluster_is_up(&Scene::of(self.world)) {
            if Instant::now() > deadline {
                bail!("the cluster did not start: {error:#}");
            }
            thread::sleep(POLL);
        }
        // The start takes the most CPU. Starvation in it does no harm once its effects are over.
        let history = &self.world.history;
        let deadline = Instant::now() + 2 * REACTION;
        while !history.timeline().starved_within(REACTION).is_zero() && Instant::now() < deadline {
            thread::sleep(POLL);
        }
        history.forget(Fact::Starved, history.now().saturating_sub(REACTION));
        self.world.begin().context("cannot begin the run")
    }

    fn judge(&mut self, round: usize, quiet_period: Duration) -> Result<()> {
        let history = &self.world.history;
        history.log("quiet");
        thread::sleep(quiet_period);
        let (start, mut not_before) = (Instant::now(), Instant::now());
        while let Some((promise, evidence)) = self.first_broken(Class::Liveness) {
            actions::readmit_primary(self.world)?;
            match Convergence::after(start.elapsed(), &history.timeline()) {
                Convergence::Missed if Instant::now() > not_before => {
                    self.record(promise, round, &evidence);
                    // The promises after this one were not looked at yet, and get time of their own.
                    not_before = Instant::now() + REACTION;
                }
                Convergence::Unknown => {
                    history.log(format_args!("starved too often to judge {}: {evidence:#}", promise.name));
                    break;
                }
                Convergence::Missed | Convergence::Pending => {}
            }
            thread::sleep(POLL);
        }
        // A check of the past covers all earlier rounds, so only the last one counts.
        for promise in promises::all().filter(|promise| promise.class == Class::Liveness) {
            self.report.excuses.count(promise.name, &self.excuses.remove(promise.name).unwrap_or_default());
        }
        self.record_all(Class::Safety, round);
        self.report.starved = history.timeline().starved(Time::ZERO);
        history.log("judged");
        Ok(())
    }

    /// Stops the nodes, and judges the state of their hosts.
    fn judge_end(&mut self, round: usize) -> Result<()> {
        // The setting's promise knows no excuses, so in a starved run its breach proves nothing.
        if lock(&self.world.setting_breach).is_some() {
            self.report.starved = self.world.history.timeline().starved(Time::ZERO);
            lock(&self.world.setting_breach).take_if(|_| !self.report.starved.is_zero());
        }
        self.world.stop_nodes()?;
        self.record_all(Class::Final, round);
        Ok(())
    }

    fn finish(self) {
        self.excuses.iter().for_each(|(promise, excuses)| self.report.excuses.count(promise, excuses));
        self.report.excuses.add(&lock(&self.world.excuses));
        self.report.skipped.clone_from(&lock(&self.world.skipped));
    }

    fn record_all(&mut self, class: Class, round: usize) {
        while let Some((promise, evidence)) = self.first_broken(class) {
            self.record(promise, round, &evidence);
        }
    }

    fn first_broken(&mut self, class: Class) -> Option<(&'static Promise, anyhow::Error)> {
        let scene = Scene::of(self.world);
        for &promise in self.promises.iter().filter(|promise| promise.class == class) {
            if let Err(evidence) = (promise.check)(&scene) {
                return Some((promise, evidence));
            }
            self.excuses.insert(promise.name, scene.take_excuses());
        }
        None
    }

    fn record(&mut self, promise: &Promise, round: usize, evidence: &anyhow::Error) {
        let history = &self.world.history;
        history.log(format_args!("BROKEN {}: {evidence:#}", promise.name));
        self.world.nodes.save_status(promise.name);
        let facts: Vec<_> = history.timeline().facts().collect();
        let evidence = format!("{evidence:#}\njudged at {} with {facts:?}", At(history.now()));
        self.report.violations.push(Violation { promise: promise.name.to_owned(), round, evidence });
        self.promises.retain(|other| other.name != promise.name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_starved_run_never_passes_and_a_violation_in_it_counts() {
        let starved = Report { starved: Duration::from_millis(500), ..Report::default() };
        assert_eq!(
            (Report::default().outcome(), starved.outcome()),
            (ChaosResult::Passed, ChaosResult::NotRun)
        );
        let violation = Violation { promise: "served".to_owned(), round: 1, evidence: String::new() };
        assert_eq!(Report { violations: vec![violation], ..starved }.outcome(), ChaosResult::Broken);
    }

    #[test]
    fn only_much_starvation_explains_a_cluster_that_does_not_converge() {
        let after = |waited, from, until| {
            Convergence::after(Duration::from_secs(waited), &Timeline::of(&[(Fact::Starved, from, until)]))
        };
        assert_eq!(after(30, 10, 11), Convergence::Pending);
        assert_eq!(after(41, 10, 11), Convergence::Missed);
        assert_eq!(after(41, 995, 996), Convergence::Pending);
        assert_eq!(after(161, 995, 996), Convergence::Missed);
        assert_eq!(after(161, 900, 996), Convergence::Unknown);
    }
}

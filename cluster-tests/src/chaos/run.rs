//! Runs one schedule in a lab: each step on a thread of its own, then a quiet period, then the promises.

use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use serde::{Deserialize, Serialize};

use super::actions;
use super::history::At;
use super::promises::{self, Class, Promise, Scene};
use super::rounds::Rounds;
use super::schedule::Schedule;
use super::topology::REACTION;
use super::world::World;
use super::world::clients::QUIET_TIMEOUT;

/// How long the cluster has to converge after the last action of a round.
const CONVERGENCE: Duration = Duration::from_secs(40);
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

/// The result of a run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// The first violation of each promise.
    pub violations: Vec<Violation>,
    /// How long the lab lacked CPU. That excuses what any fault would, so the run proves less.
    pub starved: Duration,
}

/// Runs `schedule`. With `only`, it ends when that promise is broken.
/// To be called inside a lab.
///
/// # Errors
/// If the lab cannot be built, the cluster does not start, or an action cannot be carried out.
pub fn run(schedule: &Schedule, programs: &Programs, only: Option<&str>) -> Result<Report> {
    let world = World::start(schedule.witness, schedule.mode, programs)?;
    let rounds = Rounds::default();
    thread::scope(|scope| {
        scope.spawn(|| world.watch());
        let mut steps = Vec::new();
        let mut judge = Judge::new(&world, only);
        let mut play = || {
            judge.wait_for_start()?;
            // The last round has no steps: it judges the repair of the faults that are left.
            for (number, round) in (1..).zip(schedule.rounds.iter().chain([&Vec::new()])) {
                world.history.log(format_args!("round {number}"));
                rounds.advance();
                for &step in round {
                    let (world, busy) = (&world, rounds.enter());
                    steps.push(scope.spawn(move || actions::perform(world, step, busy)));
                }
                rounds.wait_for_quiet();
                for step in steps.extract_if(.., |step| step.is_finished()) {
                    step.join().map_err(|_| anyhow!("an action panicked"))??;
                }
                // In the last round, the quiet sessions get the time to show the effects of earlier ones.
                judge.judge(number, if number > schedule.rounds.len() { QUIET_TIMEOUT } else { REACTION });
                if judge.violations.iter().any(|violation| Some(violation.promise.as_str()) == only) {
                    return Ok(());
                }
            }
            judge.judge_end(schedule.rounds.len() + 1)
        };
        let outcome: Result<()> = play();
        world.finish();
        rounds.finish();
        let starved = world.history.timeline().starved(world.clients.traffic().since);
        outcome.map(|()| Report { violations: judge.violations, starved })
    })
}

struct Judge<'a> {
    world: &'a World,
    /// The promises that are judged and not broken yet.
    promises: Vec<&'static Promise>,
    violations: Vec<Violation>,
}

impl<'a> Judge<'a> {
    fn new(world: &'a World, only: Option<&str>) -> Self {
        let is_wanted =
            |promise: &&Promise| only.is_none_or(|only| promise.name == only || promises::is_basic(promise));
        Self { world, promises: promises::all().filter(is_wanted).collect(), violations: Vec::new() }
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
        self.world.begin().context("cannot begin the run")
    }

    fn judge(&mut self, round: usize, quiet_period: Duration) {
        self.world.history.log("quiet");
        thread::sleep(quiet_period);
        let mut deadline = Instant::now() + CONVERGENCE;
        while let Some((promise, evidence)) = self.first_broken(Class::Liveness) {
            // Starvation restarts the convergence, but not for ever.
            let timeline = self.world.history.timeline();
            let is_starved = !timeline.starved(timeline.now.saturating_sub(CONVERGENCE / 2)).is_zero();
            if Instant::now() > deadline + if is_starved { 3 * CONVERGENCE } else { Duration::ZERO } {
                self.record(promise, round, &evidence);
                // The promises after this one were not looked at yet, and get time of their own.
                deadline = Instant::now() + REACTION;
            }
            thread::sleep(POLL);
        }
        self.record_all(Class::Safety, round);
        self.world.history.log("judged");
    }

    /// Stops the nodes, and judges the state of their hosts.
    fn judge_end(&mut self, round: usize) -> Result<()> {
        self.world.stop_nodes()?;
        self.record_all(Class::Final, round);
        Ok(())
    }

    fn record_all(&mut self, class: Class, round: usize) {
        while let Some((promise, evidence)) = self.first_broken(class) {
            self.record(promise, round, &evidence);
        }
    }

    fn first_broken(&self, class: Class) -> Option<(&'static Promise, anyhow::Error)> {
        let scene = Scene::of(self.world);
        let is_mixed = scene.timeline.was_mixed(scene.timeline.now);
        let applies = |promise: &&Promise| promise.class == class && (promise.mixed || !is_mixed);
        let mut promises = self.promises.iter().copied().filter(applies);
        promises.find_map(|promise| Some((promise, (promise.check)(&scene).err()?)))
    }

    fn record(&mut self, promise: &Promise, round: usize, evidence: &anyhow::Error) {
        let history = &self.world.history;
        history.log(format_args!("BROKEN {}: {evidence:#}", promise.name));
        self.world.nodes.save_status(promise.name);
        let facts: Vec<_> = history.timeline().facts().collect();
        let evidence = format!("{evidence:#}\njudged at {} with {facts:?}", At(history.now()));
        self.violations.push(Violation { promise: promise.name.to_owned(), round, evidence });
        self.promises.retain(|other| other.name != promise.name);
    }
}

//! The command `cygnet-campaigns chaos`: runs seeds in labs of their own, shrinks failures, and prints them.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use cygnet_lab::enter::{self, Rights, SpawnHeld};
use cygnet_lab::peers::cygnet;
use cygnet_lab::probe::unix_ms;

use super::excuses::{self, Tally};
use super::run::{ChaosResult, Programs, Report, Until, Violation, run};
use super::schedule::Schedule;
use super::shrink::shrink;
use super::topology::Mode;
use super::world::lock;
use super::{actions, promises};

/// The exit status if nothing has failed, but a seed was starved in each attempt.
const NOT_RUN: u8 = 3;

/// The options of `cygnet-campaigns chaos`.
#[derive(Debug, Args)]
pub struct ChaosArguments {
    /// The first seed [default: a fresh one]
    #[arg(long)]
    seed: Option<u64>,
    /// How many seeds to run [default: 1 with --seed, else 10]
    #[arg(long, conflicts_with = "duration")]
    seeds: Option<u64>,
    /// Begin new seeds for this long, for example 2h
    #[arg(long, value_parser = humantime::parse_duration)]
    duration: Option<Duration>,
    /// Rounds of actions for each seed
    #[arg(long, default_value_t = 6)]
    rounds: usize,
    /// Labs that run in parallel
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..))]
    jobs: u16,
    /// Runs of a seed that is short of CPU; if all are, it counts as not run, and the exit status is 3
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    attempts: u16,
    /// Which nodes serve the public address [default: chosen by the seed]
    #[arg(long, value_enum, conflicts_with = "replay")]
    mode: Option<Mode>,
    /// A mixed pair: lb1 runs this program of the previous release until its first upgrade
    #[arg(long, value_name = "PROGRAM")]
    older: Option<PathBuf>,
    /// The time for shortening the first failure of each promise; 0 switches that off
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = humantime::parse_duration)]
    shrink: Duration,
    /// Keep the logs and schedules of failed runs below this folder
    #[arg(long, value_name = "FOLDER")]
    keep: Option<PathBuf>,
    /// Run the schedule in this file instead of seeds
    #[arg(long, value_name = "FILE", conflicts_with_all = ["seed", "seeds", "duration"])]
    replay: Option<PathBuf>,
    /// Print the schedules without running them
    #[arg(long)]
    dry_run: bool,
    /// List the actions, promises and excuses
    #[arg(long)]
    list: bool,
}

/// The options of the hidden command that runs one schedule inside its namespaces.
#[derive(Debug, Args)]
pub struct LabArguments {
    schedule: Schedule,
    #[arg(long)]
    older: Option<PathBuf>,
    #[arg(long)]
    only: Option<String>,
    #[arg(long)]
    until_starved: bool,
    #[arg(long)]
    keep: Option<PathBuf>,
}

/// Runs the seeds, and prints each result.
///
/// # Errors
/// If a promise was broken, or a run could not be completed.
pub fn campaign(arguments: &ChaosArguments) -> Result<ExitCode> {
    if arguments.list {
        list();
        return Ok(ExitCode::SUCCESS);
    }
    let campaign = Campaign { arguments, shrunk: Mutex::default(), totals: Mutex::default() };
    if let Some(file) = &arguments.replay {
        let text = fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
        campaign.test("replay", &text.parse().with_context(|| file.display().to_string())?);
    } else {
        campaign.test_seeds();
    }
    let Totals { passed, failed, not_run, starved_runs, excuses } = &*lock(&campaign.totals);
    if !arguments.dry_run {
        print!("excuses in the runs that were not starved:\n{}", excuses.table());
        println!(
            "{passed} passed, {} failed, {} not run; {starved_runs} runs were short of CPU",
            failed.len(),
            not_run.len()
        );
    }
    if !not_run.is_empty() {
        eprintln!("not run: {}; use fewer --jobs, or an idle machine", not_run.join(", "));
    }
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    Ok(if not_run.is_empty() { ExitCode::SUCCESS } else { NOT_RUN.into() })
}

fn list() {
    println!("actions:");
    for action in actions::all() {
        let targets: Vec<_> = action.targets.iter().copied().collect::<BTreeSet<_>>().into_iter().collect();
        println!("  {:<19} {}", action.name, targets.join(", "));
    }
    println!("promises:");
    promises::all().for_each(|promise| println!("  {:<19} {}", promise.name, promise.text));
    println!("excuses, with their reasons or their places in the manual:");
    for excuse in excuses::ALL {
        println!("  {:<19} {} {}", excuse.name, excuse.text, excuse.reason);
    }
}

#[derive(Default)]
struct Totals {
    passed: usize,
    failed: Vec<String>,
    not_run: Vec<String>,
    starved_runs: usize,
    excuses: Tally,
}

struct Campaign<'a> {
    arguments: &'a ChaosArguments,
    /// The promises for which a failure was shrunk already.
    shrunk: Mutex<BTreeSet<String>>,
    totals: Mutex<Totals>,
}

impl Campaign<'_> {
    fn test_seeds(&self) {
        let ChaosArguments { seed, seeds, duration, rounds, jobs, mode, .. } = *self.arguments;
        let first = seed.unwrap_or_else(unix_ms);
        let count = seeds.unwrap_or(if seed.is_some() { 1 } else { 10 });
        let (start, next) = (Instant::now(), AtomicU64::new(0));
        let work = || loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            if duration.map_or(index >= count, |duration| start.elapsed() >= duration) {
                break;
            }
            let seed = first.wrapping_add(index);
            self.test(&format!("seed-{seed}"), &Schedule::draw(seed, rounds, mode));
        };
        std::thread::scope(|scope| (0..jobs).for_each(|_| drop(scope.spawn(work))));
    }

    fn test(&self, name: &str, schedule: &Schedule) {
        if self.arguments.dry_run {
            return println!("{name}:\n{}", indented(schedule));
        }
        let attempts = self.arguments.attempts;
        let mut outcomes = (1..=attempts).map(|attempt| {
            self.attempt(name, schedule, if attempt < attempts { Until::Starved } else { Until::End })
        });
        match outcomes.find(|outcome| *outcome != ChaosResult::NotRun) {
            Some(ChaosResult::Passed) => lock(&self.totals).passed += 1,
            Some(_) => lock(&self.totals).failed.push(name.to_owned()),
            None => lock(&self.totals).not_run.push(name.to_owned()),
        }
    }

    /// Runs the schedule once, and prints the result.
    fn attempt(&self, name: &str, schedule: &Schedule, until: Until<'_>) -> ChaosResult {
        let (start, folder) = (Instant::now(), self.arguments.keep.as_ref().map(|keep| keep.join(name)));
        let report = match self.run_in_lab(schedule, until, folder.as_deref()) {
            Ok(report) => report,
            Err(error) => {
                println!("{name}: ERROR\n{}", indented(format_args!("{error:#}")));
                return ChaosResult::Broken;
            }
        };
        let (steps, seconds, starved) =
            (schedule.steps(), start.elapsed().as_secs(), report.starved.as_secs_f64());
        let result = match report.outcome() {
            ChaosResult::Passed => {
                format!("ok ({steps} steps in {seconds} s, {} skipped)", report.skipped.len())
            }
            ChaosResult::Broken => format!("FAILED ({starved:.1} of {seconds} s without CPU)"),
            ChaosResult::NotRun => format!("NOT RUN ({starved:.1} of {seconds} s without CPU)"),
        };
        println!("{name}: {result}\n    excuses: {}", report.excuses);
        if let Some(error) = &report.abandoned {
            print!("{}", indented(error));
        }
        match report.starved.is_zero() {
            true => lock(&self.totals).excuses.add(&report.excuses),
            false => lock(&self.totals).starved_runs += 1,
        }
        for violation in &report.violations {
            self.report(name, schedule, violation, folder.as_deref());
        }
        report.outcome()
    }

    fn report(&self, name: &str, schedule: &Schedule, violation: &Violation, folder: Option<&Path>) {
        let Violation { promise, round, evidence } = violation;
        let mut schedule = schedule.clone();
        schedule.rounds.truncate(*round);
        if ![promises::SETTING.name, promises::RESTORED.name].contains(&promise.as_str()) {
            schedule.setting = None;
        }
        let text = promises::all().find(|known| known.name == promise).map_or("", |known| known.text);
        let mut report = format!("{name}: BROKEN {promise} in round {round}: {text}\n{}", indented(evidence));
        let steps = schedule.steps();
        if !self.arguments.shrink.is_zero() && lock(&self.shrunk).insert(promise.clone()) {
            println!("{name}: shrinking the {steps} steps that break {promise}");
            schedule = self.shorten(schedule, promise, folder.map(|folder| folder.join(promise)).as_deref());
        }
        let _ =
            write!(report, "  {} of {steps} steps, for --replay:\n{}", schedule.steps(), indented(&schedule));
        if let Some(file) = folder.map(|folder| folder.join(format!("{promise}.schedule"))) {
            let _ = match fs::write(&file, schedule.to_string()) {
                Ok(()) => writeln!(report, "  saved beside the logs as {}", file.display()),
                Err(error) => writeln!(report, "  cannot write {}: {error}", file.display()),
            };
        }
        print!("{report}");
    }

    fn shorten(&self, schedule: Schedule, promise: &str, folder: Option<&Path>) -> Schedule {
        let start = Instant::now();
        shrink(schedule, |candidate| {
            (start.elapsed() < self.arguments.shrink).then(|| {
                let report = self.run_in_lab(candidate, Until::Broken(promise), folder).unwrap_or_default();
                report.violations.iter().any(|violation| violation.promise == promise)
            })
        })
    }

    fn run_in_lab(&self, schedule: &Schedule, until: Until<'_>, keep: Option<&Path>) -> Result<Report> {
        let mut command = enter::isolated(Rights::AsWeAre, &["chaos-lab", &schedule.to_string()])?;
        match until {
            Until::End => &mut command,
            Until::Starved => command.arg("--until-starved"),
            Until::Broken(promise) => command.args(["--only", promise]),
        };
        let options = [("--older", self.arguments.older.as_deref()), ("--keep", keep)];
        for (option, value) in options {
            if let Some(value) = value {
                command.arg(option).arg(value);
            }
        }
        let output = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn_held()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(serde_json::from_slice(&output.stdout)?)
    }
}

fn indented(text: impl ToString) -> String {
    text.to_string().lines().map(|line| format!("    {line}\n")).collect()
}

/// Runs one schedule, and prints its report as JSON.
///
/// # Errors
/// As [`run`], and outside a lab.
pub fn lab(arguments: &LabArguments) -> Result<()> {
    ensure!(enter::is_inside(), "this command is started by `cygnet-campaigns chaos`");
    enter::follow_standard_input()?;
    enter::prepare()?;
    let programs = Programs { current: cygnet::program()?, older: arguments.older.clone() };
    let until = match &arguments.only {
        Some(promise) => Until::Broken(promise),
        None if arguments.until_starved => Until::Starved,
        None => Until::End,
    };
    let outcome = run(&arguments.schedule, &programs, until);
    // A starved run is worth a look only if it is not repeated.
    let needs_logs = outcome.as_ref().map_or(true, |report| match report.outcome() {
        ChaosResult::Passed => false,
        ChaosResult::Broken => true,
        ChaosResult::NotRun => until == Until::End,
    });
    if let Some(folder) = arguments.keep.as_ref().filter(|_| needs_logs) {
        enter::keep_logs(folder)?;
    }
    println!("{}", serde_json::to_string(&outcome?)?);
    Ok(())
}

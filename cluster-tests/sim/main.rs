//! Campaigns of the simulator: `make sim SEEDS=10000`, `make sim SEED=4711`.
//!
//! ```text
//! cygnet-sim [--seeds N] [--from SEED] [--jobs N] [--only FEATURE] [--mutation NAME]     many seeds; the first that fails is shown
//! cygnet-sim --seed SEED [--only FEATURE] [--mutation NAME]                              one, with all that happens
//! cygnet-sim --seeds N --digests FILE                                                    also writes each seed's digest
//! ```

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use cygnet_base::coverage;
use cygnet_sim::{Campaign, Mutation, Options, Report, Run, Violation, budget, features, run, spread};

struct Arguments {
    seed: Option<u64>,
    campaign: Campaign,
    digests: Option<PathBuf>,
}

fn main() -> ExitCode {
    let arguments = match read(std::env::args().skip(1)) {
        Ok(arguments) => arguments,
        Err(error) => {
            eprintln!("sim: {error}");
            return ExitCode::from(2);
        }
    };
    if !coverage::IS_ENABLED {
        eprintln!("sim: this build lacks the assertions of the cores; use `make sim`");
    }
    // A failed assertion is a finding like any other, and is shown with its run.
    std::panic::set_hook(Box::new(|_| {}));
    let result = match arguments.seed {
        Some(seed) => show(&run(seed, Options { trace: true, ..arguments.campaign.options })),
        None => many(&arguments.campaign, arguments.digests.as_deref()),
    };
    result.unwrap_or_else(|error| {
        eprintln!("sim: {error}");
        ExitCode::FAILURE
    })
}

fn read(mut words: impl Iterator<Item = String>) -> Result<Arguments, String> {
    let mut arguments = Arguments { seed: None, campaign: Campaign::default(), digests: None };
    while let Some(word) = words.next() {
        let value = words.next().ok_or_else(|| format!("{word} wants a value"))?;
        let number = || value.parse::<u64>().map_err(|error| format!("{word} {value}: {error}"));
        match word.as_str() {
            "--seed" => arguments.seed = Some(number()?),
            "--seeds" => arguments.campaign.seeds = number()?,
            "--from" => arguments.campaign.from = number()?,
            "--digests" => {
                arguments.campaign.options.digest = true;
                arguments.digests = Some(PathBuf::from(&value));
            }
            "--jobs" => {
                arguments.campaign.jobs = usize::try_from(number()?).map_err(|error| error.to_string())?;
            }
            "--only" => {
                let names: Vec<&str> =
                    features::ALL.iter().map(|feature| feature.name).chain([spread::NAME]).collect();
                let unknown = || format!("there is no feature {value}; there are {}", names.join(", "));
                arguments.campaign.options.only =
                    Some(names.iter().find(|name| **name == value).ok_or_else(unknown)?);
            }
            "--mutation" => {
                let known = || {
                    let names: Vec<String> = Mutation::all().map(|(known, _)| known.name()).collect();
                    format!("there is no mutation {value}; there are {}", names.join(", "))
                };
                arguments.campaign.options.mutation = Some(Mutation::by_name(&value).ok_or_else(known)?);
            }
            _ => return Err(format!("{word} is not known; see the top of cluster-tests/sim/main.rs")),
        }
    }
    Ok(arguments)
}

fn show(run: &Run) -> io::Result<ExitCode> {
    let mut out = io::stdout().lock();
    out.write_all(run.trace.as_bytes())?;
    writeln!(out, "hash {:016x}, {} events, {} changes answered", run.hash, run.events, run.answers)?;
    for mark in &run.marks {
        writeln!(out, "reached: {mark}")?;
    }
    match &run.violation {
        Some(violation) => {
            writeln!(out, "VIOLATION: {}", violation.0)?;
            Ok(ExitCode::FAILURE)
        }
        None => {
            writeln!(
                out,
                "converged within {:?}; longest overlap {:?}, longest gap {:?}",
                run.converged, run.overlap, run.gap
            )?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

fn print_counts(out: &mut impl Write, report: &Report) -> io::Result<()> {
    let mut counts = report.counts.clone();
    writeln!(out, "\nUntidiness:")?;
    for budget::Budget { name, subject, faults } in budget::ALL {
        let count = counts.remove(name).unwrap_or(0);
        writeln!(out, "{count:>9} {name} (budget: one per {subject}, for each fault of {faults:?})")?;
    }
    writeln!(out, "\nSituations:")?;
    for (what, count) in counts {
        writeln!(out, "{count:>9} {what}")?;
    }
    writeln!(out, "\nRuns that reach a coverage mark:")?;
    for (mark, (runs, seed)) in &report.marks {
        writeln!(out, "{runs:>9} {mark} (seed {seed})")?;
    }
    Ok(())
}

fn many(campaign: &Campaign, digests: Option<&Path>) -> io::Result<ExitCode> {
    let started = Instant::now();
    // A campaign that is interrupted keeps its findings. A closed output fails the summary below.
    let report = campaign.run_with(&|seed: u64, violation: &Violation| {
        let _ = writeln!(io::stdout(), "  seed {seed}: {}", violation.0.lines().next().unwrap_or_default());
    });
    let took = started.elapsed();
    if let Some(path) = digests {
        let lines = report.digests.iter().map(|(seed, digest)| format!("{seed} {digest:016x}\n"));
        std::fs::write(path, lines.collect::<String>())?;
    }
    let mut out = io::stdout().lock();
    let rate = report.seeds as f64 / took.as_secs_f64().max(0.001);
    writeln!(
        out,
        "{} seeds of {} simulated seconds in {:.1} s: {rate:.1} seeds/s with {} threads; {} events, {} changes answered",
        report.seeds,
        report.lasted.as_secs() / report.seeds.max(1),
        took.as_secs_f64(),
        campaign.jobs,
        report.events,
        report.answers,
    )?;
    let slowest = |what: &str, (time, seed): (Duration, u64)| format!("{what} {time:?} (seed {seed})");
    writeln!(
        out,
        "longest: {}, {}, {}",
        slowest("convergence", report.converged),
        slowest("overlap", report.overlap),
        slowest("gap", report.gap)
    )?;
    print_counts(&mut out, &report)?;
    let Some((seed, violation)) = report.failed.first() else { return Ok(ExitCode::SUCCESS) };
    writeln!(out, "{} seeds failed", report.failed.len())?;
    let again = run(*seed, Options { trace: true, ..campaign.options });
    writeln!(out, "\nThe trace of seed {seed} ({}); alone: make sim SEED={seed}", violation.0)?;
    out.write_all(again.trace.as_bytes())?;
    Ok(ExitCode::FAILURE)
}

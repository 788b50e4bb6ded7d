//! The failure matrix: injects each fault into Cygnet and into the other pairs in one run, and records what a client
//! saw.
//!
//! Each trial is a lab of its own (`cygnet-campaigns trial`): nothing of one is left for the next. The contenders take
//! turns, so that a busy moment of the machine meets all of them. `docs/develop/failure-matrix.md` is generated only
//! by this module.

mod cell;
pub mod compare;
mod fault;
mod page;
mod settings;
mod spread;
mod stage;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use clap::{Args, ValueEnum};

pub use cell::{Cell, Contender, Trial};
pub use fault::{Fault, measure};
pub use spread::{SpreadTrialArguments, spread_trial};

/// The prefix of a trial's line on standard output.
const MARK: &str = "TRIAL ";
/// The number of runs behind the published figures.
const RUNS: usize = 20;
/// The number of runs for the other pairs, whose gaps are seconds: more would add nothing.
const PEER_RUNS: usize = 5;
/// A trial is invalid, and repeated, if the prober itself was late by more than this many milliseconds.
const LATE_MAX_MS: f64 = 150.0;
const ATTEMPTS: usize = 5;
/// Trials at once.
const ABREAST_TRIALS: usize = 2;

/// `cygnet-campaigns matrix`.
#[derive(Args)]
pub struct MatrixArguments {
    /// How often each fault is made on each contender
    #[arg(long, default_value_t = RUNS)]
    runs: usize,
    /// The number of runs for the other pairs, if that is less; spread over the whole row
    #[arg(long, default_value_t = PEER_RUNS)]
    peer_runs: usize,
    /// Only these faults, by name, separated by commas
    #[arg(long, value_delimiter = ',', value_enum)]
    rows: Vec<Fault>,
    /// Only these pairs, by name, separated by commas
    #[arg(long, value_delimiter = ',', value_enum)]
    contenders: Vec<Contender>,
    /// Only advertisements of these lengths, ms
    #[arg(long, value_delimiter = ',')]
    intervals: Vec<u64>,
    /// The number of concurrent trials, each in a lab of its own. Pairs mostly wait: two CPUs carry two well, and
    /// four badly. The document says how late the prober was
    #[arg(long, default_value_t = ABREAST_TRIALS)]
    abreast: usize,
    /// Only the section about several nodes that serve one address. The options that select pairs leave it out
    #[arg(long, conflicts_with_all = ["rows", "contenders", "intervals"])]
    spread: bool,
    /// Only the section about wrong settings. The options that select pairs leave it out
    #[arg(long, conflicts_with_all = ["rows", "contenders", "intervals", "spread"])]
    settings: bool,
    /// Where measured rows are kept; rows that are measured again replace their former figures
    #[arg(long, default_value = "target/matrix.json")]
    results: PathBuf,
    /// Write the document from all stored rows; its other rows stay
    #[arg(long, value_name = "FILE")]
    write: Option<PathBuf>,
}

/// `cygnet-campaigns trial`.
#[derive(Args)]
pub struct TrialArguments {
    #[arg(long, value_enum)]
    contender: Contender,
    #[arg(long, value_enum)]
    fault: Fault,
    #[arg(long)]
    interval_ms: u64,
}

/// Measures the selected cells, stores the results, and writes the document.
///
/// # Errors
/// If a trial could not be made; a contender that never recovers is a result, not an error.
pub fn run(arguments: &MatrixArguments) -> Result<()> {
    let mut kept = read(&arguments.results)?;
    let has_pairs = !arguments.spread && !arguments.settings;
    let is_whole = has_pairs
        && arguments.rows.is_empty()
        && arguments.contenders.is_empty()
        && arguments.intervals.is_empty();
    for row in rows(arguments).into_iter().filter(|_| has_pairs) {
        for cell in measure_row(row, arguments)?.into_iter().filter(|cell| !cell.trials.is_empty()) {
            kept.insert(cell.name(), cell);
        }
        // Stored after each row, so that an interrupted run keeps its results.
        std::fs::write(&arguments.results, serde_json::to_string_pretty(&kept)?)
            .with_context(|| arguments.results.display().to_string())?;
    }
    let former = arguments.write.as_ref().and_then(|file| std::fs::read_to_string(file).ok());
    let cells: Vec<Cell> = kept.into_values().collect();
    let former = former.unwrap_or_default();
    let (former, wrong) = former.split_at(former.find(settings::TITLE).unwrap_or(former.len()));
    let (pairs, several) = former.split_at(former.find(spread::TITLE).unwrap_or(former.len()));
    let machine = page::machine(&["haproxy", "keepalived", "pen", "ucarp"]);
    let mut page = if has_pairs { page::page(&cells, pairs, &machine) } else { pairs.to_owned() };
    if is_whole || arguments.spread {
        page += &spread::section(arguments.abreast, &page::machine(&["bird2"]).join("; "))?;
    } else {
        page += several;
    }
    if is_whole || arguments.settings {
        page += &settings::section(arguments.abreast, &page::machine(&["haproxy", "keepalived"]).join("; "))?;
    } else {
        page += wrong;
    }
    match &arguments.write {
        Some(file) => std::fs::write(file, page).with_context(|| file.display().to_string()),
        None => {
            println!("{page}");
            Ok(())
        }
    }
}

/// The contenders of each run: all in the first, and the peers in `peer_runs` evenly spaced runs.
fn turns(row: &[Cell], runs: usize, peer_runs: usize) -> Vec<(usize, usize)> {
    let is_due = |run: usize| (run * peer_runs).div_ceil(runs) < ((run + 1) * peer_runs).div_ceil(runs);
    let mut turns = Vec::new();
    for run in 0..runs {
        for (which, cell) in row.iter().enumerate() {
            if cell.contender.is_cygnet() || is_due(run) {
                turns.push((run, which));
            }
        }
    }
    turns
}

/// The contenders take turns; [`MatrixArguments::abreast`] trials run at once.
fn measure_row(row: Vec<Cell>, arguments: &MatrixArguments) -> Result<Vec<Cell>> {
    let turns = Mutex::new(turns(&row, arguments.runs, arguments.peer_runs.min(arguments.runs)).into_iter());
    let cells = Mutex::new(row);
    let lock = || cells.lock().unwrap_or_else(PoisonError::into_inner);
    let take_turns = || -> Result<()> {
        loop {
            let next = turns.lock().unwrap_or_else(PoisonError::into_inner).next();
            let Some((run, which)) = next else { return Ok(()) };
            let cell = Cell { trials: Vec::new(), ..lock()[which].clone() };
            let mut trial = run_isolated(&cell)?;
            for _ in 1..ATTEMPTS {
                if trial.late_ms <= LATE_MAX_MS {
                    break;
                }
                eprintln!("{} {}: made again: {}", cell.name(), run + 1, trial.line());
                trial = run_isolated(&cell)?;
            }
            eprintln!("{} {}/{}: {}", cell.name(), run + 1, arguments.runs, trial.line());
            lock()[which].trials.push(trial);
        }
    };
    std::thread::scope(|scope| {
        let hands: Vec<_> = (0..arguments.abreast.max(1)).map(|_| scope.spawn(take_turns)).collect();
        hands.into_iter().try_for_each(|hand| hand.join().map_err(|_| anyhow!("a trial panicked"))?)
    })?;
    Ok(cells.into_inner().unwrap_or_else(PoisonError::into_inner))
}

/// One trial, inside a lab of its own; its outcome goes to the standard output.
///
/// # Errors
/// If the trial could not be run.
pub fn trial(arguments: &TrialArguments) -> Result<()> {
    cygnet_lab::enter::program(|| {
        let interval = Duration::from_millis(arguments.interval_ms);
        let trial = measure(arguments.contender, arguments.fault, interval)?;
        println!("{MARK}{}", serde_json::to_string(&trial)?);
        Ok(())
    })
}

/// The selected cells. A row is one fault with one interval, for all contenders that support both.
fn rows(arguments: &MatrixArguments) -> Vec<Vec<Cell>> {
    let wanted = |fault: &Fault| arguments.rows.is_empty() || arguments.rows.contains(fault);
    let mut rows = Vec::new();
    for fault in Fault::ALL.into_iter().filter(wanted) {
        for interval_ms in fault.intervals_ms() {
            if !arguments.intervals.is_empty() && !arguments.intervals.contains(interval_ms) {
                continue;
            }
            let is_selected = |contender: &Contender| {
                let named = arguments.contenders.is_empty() || arguments.contenders.contains(contender);
                named && contender.tries(fault, *interval_ms)
            };
            let contenders = Contender::ALL.into_iter().filter(is_selected);
            let cell = |contender| Cell { fault, interval_ms: *interval_ms, contender, trials: Vec::new() };
            rows.push(contenders.map(cell).collect());
        }
    }
    rows
}

fn read(file: &Path) -> Result<BTreeMap<String, Cell>> {
    match std::fs::read_to_string(file) {
        Ok(text) => serde_json::from_str(&text).with_context(|| format!("{} is not ours", file.display())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(BTreeMap::new()),
        Err(error) => Err(error).with_context(|| file.display().to_string()),
    }
}

fn run_isolated(cell: &Cell) -> Result<Trial> {
    let (contender, fault, interval) =
        (word(&cell.contender), word(&cell.fault), cell.interval_ms.to_string());
    run_trial(&["trial", "--contender", &contender, "--fault", &fault, "--interval-ms", &interval])
}

/// Runs a trial in another process.
fn run_trial<T: serde::de::DeserializeOwned>(args: &[&str]) -> Result<T> {
    let output = Command::new(std::env::current_exe()?).args(args).stdin(Stdio::null()).output();
    let output = output.context("cannot start a trial")?;
    let said = String::from_utf8_lossy(&output.stdout);
    let Some(line) = said.lines().find_map(|line| line.strip_prefix(MARK)) else {
        bail!("`{}` has failed: {said}{}", args.join(" "), String::from_utf8_lossy(&output.stderr));
    };
    Ok(serde_json::from_str(line)?)
}

/// The name of a value on the command line.
pub(crate) fn word(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_runs_have_the_requested_count_and_are_spread_out() {
        let cell =
            |contender| Cell { fault: Fault::Stopped, interval_ms: 100, contender, trials: Vec::new() };
        let row = [cell(Contender::Cygnet), cell(Contender::Keepalived)];
        let of = |which: usize, peer_runs| -> Vec<usize> {
            let turns = turns(&row, 20, peer_runs).into_iter();
            turns.filter(|turn| turn.1 == which).map(|turn| turn.0).collect()
        };
        assert_eq!(of(0, 5), (0..20).collect::<Vec<_>>());
        assert_eq!(of(1, 5), [0, 4, 8, 12, 16]);
        assert_eq!(of(1, 20), (0..20).collect::<Vec<_>>());
        assert_eq!(of(1, 7).len(), 7);
    }
}

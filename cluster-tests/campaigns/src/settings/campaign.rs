//! The command `cygnet-campaigns settings`: runs each case in a lab of its own, and prints a line for it.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, ensure};
use clap::Args;
use cygnet_lab::enter::{self, Rights, SpawnHeld};

use super::judge::Breach;
use super::{Case, Ending, Observation, Software, Table, run};
use crate::matrix::word;

/// The options of `cygnet-campaigns settings`.
#[derive(Debug, Args)]
pub struct SettingsArguments {
    /// The rows to run, as NAME or NAME:TARGET [default: all]
    names: Vec<String>,
    /// Labs that run in parallel
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..))]
    jobs: u16,
    /// The last step of each trial
    #[arg(long, value_enum, default_value = "repair")]
    ending: Ending,
    /// Take the rows from this file instead of the built-in table
    #[arg(long, value_name = "FILE")]
    table: Option<PathBuf>,
    /// Keep the logs of failed rows below this folder
    #[arg(long, value_name = "FOLDER")]
    keep: Option<PathBuf>,
    /// List the rows without running them
    #[arg(long)]
    list: bool,
}

/// The options of the hidden command that runs one case inside its namespaces.
#[derive(Debug, Args)]
pub struct LabArguments {
    case: String,
    #[arg(value_enum)]
    software: Software,
    #[arg(value_enum)]
    ending: Ending,
    #[arg(long)]
    table: Option<PathBuf>,
    #[arg(long)]
    keep: Option<PathBuf>,
}

/// One case in a lab of its own.
pub(crate) struct Run<'a> {
    pub case: Case,
    pub software: Software,
    pub ending: Ending,
    pub table: Option<&'a Path>,
    pub keep: Option<&'a Path>,
}

impl Run<'_> {
    pub(crate) fn observe(&self) -> Result<Observation> {
        let (case, software, ending) = (self.case.to_string(), word(&self.software), word(&self.ending));
        let mut command = enter::isolated(Rights::AsWeAre, &["settings-lab", &case, &software, &ending])?;
        for (option, value) in [("--table", self.table), ("--keep", self.keep)] {
            if let Some(value) = value {
                command.arg(option).arg(value);
            }
        }
        let output = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn_held()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(serde_json::from_slice(&output.stdout)?)
    }
}

/// Maps `items` on `jobs` threads, and keeps their order.
pub(crate) fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    jobs: usize,
    map: impl Fn(&T) -> R + Sync,
) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let work = || {
        let indices = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        indices.map_while(|index| Some((index, map(items.get(index)?)))).collect::<Vec<_>>()
    };
    let mut results: Vec<(usize, R)> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs.max(1)).map(|_| scope.spawn(work)).collect();
        threads
            .into_iter()
            .flat_map(|it| it.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    });
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Runs the selected rows.
///
/// # Errors
/// If a row breaks the promise, or cannot be run.
pub fn campaign(arguments: &SettingsArguments) -> Result<()> {
    let table = load(arguments.table.as_deref())?;
    let cases: Vec<Case> = match arguments.names.is_empty() {
        true => table.cases().collect(),
        false => arguments.names.iter().map(|name| table.select(name)).collect::<Result<Vec<_>>>()?.concat(),
    };
    if arguments.list {
        for case in &cases {
            let limit =
                case.limit().map(|manual| format!(", missed: known-limits.md#{manual}")).unwrap_or_default();
            println!("{case:<46} {:?}{limit}", case.setting.effect);
        }
        return Ok(());
    }
    println!("{}", line(["setting", "result", "clients", "verdict", "seen", "moved", "conditions"]));
    let passes = in_parallel(&cases, arguments.jobs.into(), |&case| {
        let (table, keep) = (arguments.table.as_deref(), arguments.keep.as_deref());
        let run = Run { case, software: Software::Cygnet, ending: arguments.ending, table, keep };
        let (passes, text) = match run.observe() {
            Ok(observation) => (has_passed(case, &observation), describe(case, &observation)),
            Err(error) => (false, format!("{case:<46} NOT RUN\n    {error:#}")),
        };
        println!("{text}");
        passes
    });
    let failed: Vec<_> =
        cases.iter().zip(passes).filter(|(_, passes)| !passes).map(|(case, _)| case.to_string()).collect();
    println!("{} passed, {} failed", cases.len() - failed.len(), failed.len());
    ensure!(failed.is_empty(), "failed: {}", failed.join(" "));
    Ok(())
}

fn load(file: Option<&Path>) -> Result<&'static Table> {
    let Some(file) = file else { return Ok(Table::built_in()) };
    let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    Ok(Box::leak(Box::new(Table::parse(&text).with_context(|| file.display().to_string())?)))
}

fn has_passed(case: Case, observation: &Observation) -> bool {
    observation.breach.as_ref().is_none_or(|(breach, _)| *breach == Breach::Missed && case.limit().is_some())
}

fn line([setting, result, clients, verdict, seen, moved, conditions]: [&str; 7]) -> String {
    format!("{setting:<46} {result:<11} {clients:<18} {verdict:<13} {seen:>4}  {moved:<7}  {conditions}")
        .trim_end()
        .to_owned()
}

fn describe(case: Case, observation: &Observation) -> String {
    let result = match &observation.breach {
        None => "ok",
        Some(_) if has_passed(case, observation) => "known limit",
        Some((Breach::Missed, _)) => "MISSED",
        Some((Breach::FalseAlarm, _)) => "FALSE ALARM",
        Some((Breach::Harm, _)) => "HARM",
        Some((Breach::WrongRow, _)) => "WRONG ROW",
    };
    let moved = match (observation.address_moved, observation.share_moved) {
        (true, _) => "address",
        (false, true) => "share",
        (false, false) => "-",
    };
    let seen = observation.seen_after.map_or("-".to_owned(), |time| format!("{} s", time.as_secs()));
    let [verdicts, conditions] = [&observation.verdicts, &observation.conditions]
        .map(|words| words.iter().map(String::as_str).collect::<Vec<_>>().join(","));
    let mut text =
        line([&case.to_string(), result, &observation.clients(), &verdicts, &seen, moved, &conditions]);
    if let Some((_, evidence)) = observation.breach.as_ref().filter(|_| !has_passed(case, observation)) {
        for line in evidence.lines() {
            let _ = write!(text, "\n    {line}");
        }
    }
    text
}

/// Runs one case, and prints its observation as JSON.
///
/// # Errors
/// If the case cannot be run, and outside a lab.
pub fn lab(arguments: &LabArguments) -> Result<()> {
    ensure!(enter::is_inside(), "this command is started by `cygnet-campaigns settings`");
    let case = load(arguments.table.as_deref())?.case(&arguments.case)?;
    enter::follow_standard_input()?;
    enter::prepare()?;
    let observation = run(case, arguments.software, arguments.ending);
    if let Some(folder) = &arguments.keep
        && !observation.as_ref().is_ok_and(|observation| has_passed(case, observation))
    {
        enter::keep_logs(&folder.join(case.to_string()))?;
    }
    println!("{}", serde_json::to_string(&observation?)?);
    Ok(())
}

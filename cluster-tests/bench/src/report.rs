//! Figures for the terminal and for programs, and the verdict.

use std::fmt::Write;
use std::process::ExitCode;

use anyhow::{Context, Result};
use serde::Serialize;

use super::markdown::{number, ratio, ratio_and_spread};
use super::results::{Cost, Figure, Results, Row};
use super::{Contender, Workload, calls};

/// All figures of one load.
pub(super) fn details(results: &Results) -> String {
    let workload = results.workload;
    let mut out = format!("\n{}: {}\n", workload.name(), workload.title());
    for (position, row) in results.rows.iter().enumerate() {
        let cells = cells(results, row);
        if position == 0 {
            out += &line("", cells.iter().map(|(title, _)| *title));
        }
        out += &match &row.error {
            Some(error) => format!("{:14} failed: {error}\n", row.contender.title()),
            None => line(row.contender.title(), cells.iter().map(|(_, cell)| cell.as_str())),
        };
    }
    out
}

/// The cells of a row, each with the title of its column.
fn cells(results: &Results, row: &Row) -> Vec<(&'static str, String)> {
    let workload = results.workload;
    let median = |figure: Figure| row.median(figure).map(number).unwrap_or_default();
    let mut cells = vec![(workload.unit(), median(Cost::operation))];
    if workload.is_memory() {
        cells.push(("base MiB", number(row.base_mib)));
        return cells;
    }
    cells.push(("to best peer", ratio_and_spread(results.to_best_peer(row, Cost::operation))));
    if workload == Workload::Rest {
        cells.push(("wake-ups/s", number(row.wakeups)));
        return cells;
    }
    cells.extend([
        ("programs only", ratio_and_spread(results.to_best_peer(row, |cost| cost.programs))),
        ("with rest", ratio(results.to_best_peer(row, Cost::with_rest))),
        ("programs", median(|cost| cost.programs)),
        ("rest", median(|cost| cost.rest)),
        ("ends", median(|cost| cost.ends)),
        ("operations", row.operations.to_string()),
    ]);
    if results.row(Contender::CygnetOld).is_some() {
        cells.push(("to old", ratio(results.to_previous(row))));
    }
    if results.rows.iter().any(|row| row.lost + row.strays > 0) {
        cells.extend([("lost", row.lost.to_string()), ("strays", row.strays.to_string())]);
    }
    cells
}

fn line<'c>(title: &str, cells: impl Iterator<Item = &'c str>) -> String {
    // The first three columns can have a ratio with its spread.
    let widths = [11, 19, 19].into_iter().chain(std::iter::repeat(10));
    let cells: String = cells.zip(widths).map(|(cell, width)| format!(" {cell:>width$}")).collect();
    format!("{title:14}{cells}\n")
}

/// The figures of every round, from which `scripts/bench_chart.py` draws.
pub(super) fn json(all: &[Results]) -> Result<String> {
    #[derive(Serialize)]
    struct Entry<'a> {
        workload: String,
        title: &'static str,
        unit: &'static str,
        median: Option<f64>,
        #[serde(flatten)]
        row: &'a Row,
    }

    let mut entries = Vec::new();
    for Results { workload, rows } in all {
        entries.extend(rows.iter().map(|row| Entry {
            workload: workload.name(),
            title: row.contender.title(),
            unit: workload.unit(),
            median: row.median(Cost::operation),
            row,
        }));
    }
    serde_json::to_string_pretty(&entries).context("cannot write the figures")
}

/// System calls of all contenders under one load, side by side.
pub(super) fn calls(
    workload: Workload,
    most: Option<f64>,
    counted: &[(Contender, calls::Table)],
    all: bool,
) -> String {
    let mut out = format!("\nsystem calls: {}\n{:18}", workload.title(), "CALL");
    for (contender, _) in counted {
        let _ = write!(out, " {:>13}", contender.title());
    }
    out.push('\n');
    let tables: Vec<&calls::Table> = counted.iter().map(|(_, table)| table).collect();
    for name in calls::names(&tables) {
        // Rare calls are housekeeping.
        if !all && tables.iter().all(|table| table.per_operation(&name) < 0.005) {
            continue;
        }
        let _ = write!(out, "{name:18}");
        for table in &tables {
            let _ = write!(out, " {:>13.2}", table.per_operation(&name));
        }
        out.push('\n');
    }
    let _ = write!(out, "{:18}", "all");
    for table in &tables {
        let _ = write!(out, " {:>13.2}", table.total());
    }
    if let Some(most) = most {
        let _ = write!(out, "   (Cygnet at most {most})");
    }
    out.push('\n');
    out
}

/// Prints the failures; the exit code is success only if there are none.
pub(super) fn verdict(failures: &[String]) -> ExitCode {
    for failure in failures {
        eprintln!("FAILED: {failure}");
    }
    if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

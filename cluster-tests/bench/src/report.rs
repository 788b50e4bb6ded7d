//! Figures for people: medians with their spread, ratios round by round, and a verdict.

use std::fmt::Write;
use std::process::ExitCode;

use super::measure::Measured;
use super::{Contender, Workload, bars, calls, markdown};

/// Figures are marked as noisy if other programs use more than this share of the machine's CPU.
const NOISY: f64 = 0.10;

/// The middle, and the ends.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Spread {
    pub(super) median: f64,
    pub(super) least: f64,
    pub(super) most: f64,
}

impl Spread {
    /// The spread of the values; `None` if there are none.
    pub(super) fn of(values: impl IntoIterator<Item = f64>) -> Option<Self> {
        let mut values: Vec<f64> = values.into_iter().collect();
        values.sort_by(f64::total_cmp);
        let (&least, &most) = (values.first()?, values.last()?);
        let middle = values.len() / 2;
        let upper = *values.get(middle)?;
        let median =
            if values.len() % 2 == 1 { upper } else { f64::midpoint(*values.get(middle - 1)?, upper) };
        Some(Self { median, least, most })
    }
}

/// All rounds of one contender under one load; `None` where it could not be measured.
pub(super) struct Row {
    pub(super) workload: Workload,
    pub(super) contender: Contender,
    pub(super) rounds: Vec<Option<Measured>>,
}

impl Row {
    fn measured(&self) -> impl Iterator<Item = &Measured> {
        self.rounds.iter().flatten()
    }

    /// The cost of one operation.
    pub(super) fn cost(&self) -> Option<Spread> {
        Spread::of(self.measured().map(|measured| measured.value(self.workload)))
    }

    /// The ratio of this row's cost to the other's, round by round.
    pub(super) fn ratio_to(&self, other: &Self) -> Option<Spread> {
        let pairs = self.rounds.iter().zip(&other.rounds);
        Spread::of(pairs.filter_map(|(own, other)| {
            Some(own.as_ref()?.value(self.workload) / other.as_ref()?.value(self.workload))
        }))
    }
}

/// The peer with the lowest median.
fn best_peer(rows: &[Row]) -> Option<&Row> {
    rows.iter()
        .filter(|row| row.contender.is_peer())
        .filter_map(|row| Some((row, row.cost()?.median)))
        .min_by(|(_, a), (_, b)| a.total_cmp(b))
        .map(|(row, _)| row)
}

/// A figure compared with its limit, and the verdict. `None`: there is no limit, or nothing to compare.
struct Comparison {
    figure: f64,
    limit: f64,
    kept: bool,
}

fn judge(row: &Row, rows: &[Row]) -> Option<Comparison> {
    let limit = bars::of(row.contender, row.workload)?;
    let figure = if row.workload.is_memory() { row.cost()? } else { row.ratio_to(best_peer(rows)?)? }.median;
    // A datagram of one client must never reach another.
    let strays = row.measured().any(|measured| measured.done.strays > 0);
    Some(Comparison { figure, limit, kept: figure <= limit && !strays })
}

/// Describes the limits of one load that are missed.
pub(super) fn missed(workload: Workload, rows: &[Row]) -> Vec<String> {
    let mut missed = Vec::new();
    for row in rows.iter().filter(|row| bars::of(row.contender, workload).is_some()) {
        let name = format!("{} {}", workload.name(), row.contender.title());
        match judge(row, rows) {
            None => missed.push(format!("{name}: nothing to hold against the bar")),
            Some(judged) if !judged.kept => missed.push(format!("{name}: {}", words(workload, &judged))),
            Some(_) => {}
        }
    }
    missed
}

fn words(workload: Workload, judged: &Comparison) -> String {
    let unit = if workload.is_memory() { workload.unit() } else { "of the best peer" };
    format!("{:.2} {unit}, at most {:.2}", judged.figure, judged.limit)
}

/// The table of one load. WITH ENDS: the proxy, the servers and the load together, in the unit of the first column. On loopback
/// one side may do the kernel's work of another: a proxy that is cheap only in its own column has moved its work.
pub(super) fn workload(workload: Workload, rows: &[Row]) -> String {
    if workload.is_memory() {
        return memory(workload, rows);
    }
    let mut out = format!("\n{}: {}\n", workload.name(), workload.title());
    let _ = writeln!(
        out,
        "{:14} {:>10} {:>18}  {:>22} {:>9} {:>8} {:>9} {:>10} {:>7} {:>6}",
        "CONTENDER",
        workload.unit(),
        "MIN..MAX",
        "TO BEST PEER",
        "OPS/S",
        "SECONDS",
        "P99 MS",
        "WITH ENDS",
        "LOST %",
        "STRAYS"
    );
    for row in rows {
        let Some(cost) = row.cost() else {
            let _ = writeln!(out, "{:14} {:>10}", row.contender.title(), "failed");
            continue;
        };
        let median =
            |of: &dyn Fn(&Measured) -> f64| Spread::of(row.measured().map(of)).map_or(0.0, |s| s.median);
        let _ = writeln!(
            out,
            "{:14} {:>10.2} {:>18}  {:>22} {:>9.0} {:>8.3} {:>9.2} {:>10.2} {:>7} {:>6}",
            row.contender.title(),
            cost.median,
            format!("{:.2}..{:.2}", cost.least, cost.most),
            ratio(row, best_peer(rows)),
            median(&|m| m.done.operations as f64 * 1e6 / m.done.elapsed_us as f64),
            median(&|m| m.done.elapsed_us as f64 / 1e6),
            median(&|m| m.done.p99_us as f64 / 1e3),
            median(&|m| m.with_ends(workload)),
            lost(row),
            row.measured().map(|m| m.done.strays).sum::<u64>(),
        );
    }
    out
}

fn lost(row: &Row) -> String {
    let lost: u64 = row.measured().map(|m| m.done.lost).sum();
    let all: u64 = row.measured().map(|m| m.done.operations + m.done.lost).sum();
    if lost == 0 { "0".to_owned() } else { format!("{:.2}", lost as f64 * 100.0 / all as f64) }
}

fn ratio(row: &Row, to: Option<&Row>) -> String {
    to.and_then(|to| row.ratio_to(to))
        .map_or_else(|| "-".to_owned(), |r| format!("{:.2} ({:.2}..{:.2})", r.median, r.least, r.most))
}

/// The memory that a connection adds, and the size of the program without and with the connections.
fn memory(workload: Workload, rows: &[Row]) -> String {
    let mut out = format!("\n{}: {}\n", workload.name(), workload.title());
    let _ = writeln!(out, "{:14} {:>10} {:>10} {:>10}", "CONTENDER", "ADDED KIB", "BASE MIB", "TOTAL MIB");
    for row in rows {
        let Some((measured, memory)) = row.measured().find_map(|m| Some((m, m.memory.as_ref()?))) else {
            let _ = writeln!(out, "{:14} {:>10}", row.contender.title(), "failed");
            continue;
        };
        let _ = writeln!(
            out,
            "{:14} {:>10.2} {:>10.1} {:>10.1}",
            row.contender.title(),
            measured.value(workload),
            memory.base_mib(),
            memory.after_kib as f64 / 1024.0,
        );
    }
    out
}

/// The result as one Markdown table: the medians of all contenders, and Cygnet's ratio to the best peer with its limit.
pub(super) fn summary(contenders: &[Contender], tables: &[(Workload, Vec<Row>)]) -> String {
    let ours = || contenders.iter().filter(|it| matches!(it, Contender::Cygnet | Contender::CygnetFast));
    let has_old = contenders.contains(&Contender::CygnetOld);
    let mut header = vec!["workload".to_owned(), "unit".to_owned()];
    header.extend(contenders.iter().map(|contender| contender.title().to_owned()));
    header.extend(ours().map(|contender| format!("{} to the best peer (limit)", contender.title())));
    if has_old {
        header.push("Cygnet to the old one".to_owned());
    }
    let mut lines = Vec::new();
    for (workload, rows) in tables {
        let row_of = |contender: &Contender| rows.iter().find(|row| row.contender == *contender);
        let cells = |figure: &dyn Fn(&Row) -> Option<f64>| -> Vec<String> {
            let cell = |row| figure(row).map_or_else(|| "failed".to_owned(), markdown::number);
            contenders
                .iter()
                .map(|contender| row_of(contender).map_or_else(|| "-".to_owned(), cell))
                .collect()
        };
        let name = format!("`{}`", workload.name());
        let mut line = vec![name.clone(), workload.unit().to_owned()];
        line.extend(cells(&|row| Some(row.cost()?.median)));
        line.extend(ours().map(|contender| {
            let Some(Comparison { figure, limit, kept }) = row_of(contender).and_then(|row| judge(row, rows))
            else {
                return "-".to_owned();
            };
            let unit = if workload.is_memory() { " KiB" } else { "" };
            format!("{figure:.2}{unit} ({limit:.2}{})", if kept { "" } else { ", missed" })
        }));
        if has_old {
            let old = row_of(&Contender::CygnetOld);
            line.push(row_of(&Contender::Cygnet).map_or_else(|| "-".to_owned(), |row| ratio(row, old)));
        }
        lines.push(line);
        if workload.is_memory() {
            let mut line = vec![format!("{name}, base size"), "MiB".to_owned()];
            line.extend(cells(&|row| Some(row.measured().next()?.memory.as_ref()?.base_mib())));
            line.resize(header.len(), "-".to_owned());
            lines.push(line);
        }
    }
    markdown::table(&header, &lines)
}

/// How much else the machine did meanwhile.
pub(super) fn noise(rows: &[Row]) -> Option<String> {
    let foreign = Spread::of(rows.iter().flat_map(Row::measured).map(Measured::foreign))?;
    let advice = if foreign.median > NOISY {
        "; the machine was busy with other things: trust ratios only"
    } else {
        ""
    };
    Some(format!(
        "CPU of other programs and of kernel threads during the measurements: {:.0} % ({:.0}..{:.0}){advice}",
        foreign.median * 100.0,
        foreign.least * 100.0,
        foreign.most * 100.0
    ))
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

#[cfg(test)]
mod tests {
    use super::super::load::Done;
    use super::super::memory::Memory;
    use super::*;

    /// `costs_us`: 0 is a round that failed.
    fn row(contender: Contender, costs_us: &[u64]) -> Row {
        let measured = |cost: u64| Measured {
            done: Done { operations: 1000, elapsed_us: 1_000_000, ..Done::default() },
            proxy_ns: cost * 1_000_000,
            around_ns: 0,
            machine_ns: cost * 2_000_000,
            memory: None,
        };
        let rounds = costs_us.iter().map(|&cost| (cost > 0).then(|| measured(cost))).collect();
        Row { workload: Workload::KeepAlive, contender, rounds }
    }

    #[test]
    fn median_of_odd_and_even_counts() {
        assert_eq!(Spread::of([3.0, 1.0, 2.0]), Some(Spread { median: 2.0, least: 1.0, most: 3.0 }));
        assert_eq!(Spread::of([4.0, 1.0, 2.0, 3.0]).map(|s| s.median), Some(2.5));
        assert_eq!(Spread::of([]), None);
    }

    #[test]
    fn ratio_is_computed_per_round() {
        let (own, other) = (row(Contender::Cygnet, &[8, 16, 80]), row(Contender::Haproxy, &[10, 20, 100]));
        let ratio = own.ratio_to(&other).unwrap();
        assert!((ratio.least - 0.8).abs() < 1e-9 && (ratio.most - 0.8).abs() < 1e-9);
    }

    #[test]
    fn a_round_that_failed_is_left_out_of_the_ratio_and_shown_as_failed_if_all_did() {
        let (own, other) = (row(Contender::Cygnet, &[0, 10]), row(Contender::Haproxy, &[5, 10]));
        assert_eq!(own.ratio_to(&other).map(|r| r.median), Some(1.0));
        let table = workload(Workload::KeepAlive, &[row(Contender::Pen, &[0, 0]), other]);
        assert!(table.lines().any(|line| line.starts_with("Pen") && line.ends_with("failed")), "{table}");
    }

    #[test]
    fn baseline_is_the_best_peer_and_never_cygnet() {
        let rows = [row(Contender::Haproxy, &[10]), row(Contender::Pen, &[8]), row(Contender::Cygnet, &[7])];
        assert_eq!(best_peer(&rows).map(|row| row.contender), Some(Contender::Pen));
        assert_eq!(missed(Workload::KeepAlive, &rows), Vec::<String>::new());
        let slow = [row(Contender::Pen, &[8]), row(Contender::Cygnet, &[8])];
        assert_eq!(
            missed(Workload::KeepAlive, &slow),
            ["keep-alive Cygnet: 1.00 of the best peer, at most 0.95"]
        );
    }

    #[test]
    fn an_old_cygnet_is_no_peer_and_has_a_ratio_of_its_own() {
        let rows =
            [row(Contender::Pen, &[10]), row(Contender::Cygnet, &[6]), row(Contender::CygnetOld, &[8])];
        let contenders = rows.each_ref().map(|row| row.contender);
        let text = summary(&contenders, &[(Workload::KeepAlive, rows.into())]);
        assert!(text.ends_with("| 8.00 | 0.60 (0.95) | 0.75 (0.75..0.75) |\n"), "{text}");
    }

    #[test]
    fn contender_without_results_fails_its_limit() {
        let rows = [row(Contender::Pen, &[8]), row(Contender::Cygnet, &[0])];
        assert_eq!(missed(Workload::KeepAlive, &rows).len(), 1);
        let text = summary(&[Contender::Pen, Contender::Cygnet], &[(Workload::KeepAlive, rows.into())]);
        assert!(text.ends_with("| `keep-alive` | us/request | 8.00 | failed | - |\n"), "{text}");
    }

    #[test]
    fn the_memory_of_a_connection_and_the_base_size_are_separate_lines() {
        let mut own = Row { workload: Workload::Idle, ..row(Contender::Cygnet, &[1]) };
        own.rounds[0].as_mut().unwrap().memory = Some(Memory { before_kib: 8192, after_kib: 8492 });
        let text = summary(&[Contender::Cygnet], &[(Workload::Idle, vec![own])]);
        assert!(
            text.ends_with("| `idle` | KiB/conn | 0.30 | - |\n| `idle`, base size | MiB | 8.00 | - |\n"),
            "{text}"
        );
    }

    #[test]
    fn the_memory_limit_of_a_site_needs_no_peer() {
        let missed_with = |after_kib| {
            let mut own = Row { workload: Workload::SiteIdle, ..row(Contender::Cygnet, &[1]) };
            own.rounds[0].as_mut().unwrap().memory = Some(Memory { before_kib: 8000, after_kib });
            missed(Workload::SiteIdle, &[own])
        };
        assert_eq!(missed_with(9000), Vec::<String>::new());
        assert_eq!(missed_with(9200), ["site-idle Cygnet: 1.20 KiB/conn, at most 1.10"]);
    }

    #[test]
    fn one_misdelivered_datagram_fails_the_run() {
        let mut own = row(Contender::Cygnet, &[1]);
        if let Some(measured) = own.rounds.first_mut().and_then(Option::as_mut) {
            measured.done.strays = 1;
        }
        assert_eq!(missed(Workload::KeepAlive, &[own, row(Contender::Pen, &[8])]).len(), 1);
    }

    #[test]
    fn noise_is_the_cpu_time_of_other_processes() {
        let text = noise(&[row(Contender::Cygnet, &[10])]).unwrap();
        assert!(text.contains(" 50 % ") && text.contains("ratios only"), "{text}");
    }
}

//! The document. Pure, but for [`machine`].

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::Path;

use cygnet_lab::command;
use cygnet_lab::peers::version;

use super::cell::{Cell, Contender, Trial};
use super::fault::Fault;

/// Describes the machine, and the versions of the peers.
pub(super) fn machine(packages: &[&str]) -> Vec<String> {
    let cpus = std::thread::available_parallelism().map_or(0, usize::from);
    let kernel = command::run("uname", &["-sr"]).unwrap_or_default();
    let mut parts = vec![format!("{cpus} CPUs, {}", kernel.trim())];
    for &package in packages {
        let version = match package {
            // `cluster-tests/bench/peers.sh` may have replaced these two.
            "haproxy" | "nginx" => version::of_program(Path::new(package), "-v"),
            _ => version::of_package(package),
        };
        parts.push(format!("{package} {version}"));
    }
    parts
}

const HEAD: &str = "# Failure matrix\n\n\
    This page shows how long each fault interrupts clients with Cygnet, with keepalived and HAProxy, and with ucarp and Pen. \
    `make matrix` writes this file; do not edit it.\n\n\
    ## Method\n\n\
    - Two balancers, two servers and a client run in network namespaces on one machine.\n\
    - Each trial has new namespaces, and begins with the preferred lb1 holding the address. The contenders take turns; a few trials may \
    run at once.\n\
    - The client opens a connection every 2 ms, each with a request and a timeout of 250 ms. Five long connections exchange a line \
    every 50 ms.\n\
    - The *gap* runs from the start of the last successful request before the fault to the start of the first one after it.\n\
    - The *client delay* is the most that the client itself was behind its schedule. It is part of the gap. A trial with more than \
    150 ms does not count.\n\
    - *Never* counts the trials in which the service did not return within 15 s. Their gap ends at that time.\n\
    - Cygnet: VRRPv3, priorities 150 and 100, `forward = \"proxy\"`. With a *kernel service* (`forward = \"kernel\"`), the servers are in \
    the network of the clients.\n\
    - keepalived: VRRPv3, the same priorities, no script. *Checked*: with the usual script, which looks for HAProxy's process every 2 s \
    (weight 2, priorities 101 and 100). It makes no difference while that process lives.\n\
    - ucarp: advbase 1, skews 0 and 100, preemption. It supports whole seconds only.\n\
    - A gap of a few milliseconds depends on the machine, so compare only the figures of one table.\n";

const MEASURED: &str = "- Measured on: ";

fn machines_of(former: &str) -> Vec<String> {
    let line = former.lines().find_map(|line| line.strip_prefix(MEASURED)?.strip_suffix('.'));
    line.map(|line| line.split("; ").map(str::to_owned).collect()).unwrap_or_default()
}

/// The lines of a table, in their order.
type Lines = BTreeMap<(Reverse<u64>, Contender), String>;

/// Builds the document from the cells. Missing cells keep their text from the former document.
pub(super) fn page(cells: &[Cell], former: &str, machine: &[String]) -> String {
    let mut tables = String::new();
    let mut stays = false;
    for fault in Fault::ALL {
        let of_fault = cells.iter().filter(|cell| cell.fault == fault);
        let new: Lines =
            of_fault.map(|cell| ((Reverse(cell.interval_ms), cell.contender), line(cell))).collect();
        let mut lines = lines_of(fault, former);
        stays |= lines.keys().any(|key| !new.contains_key(key));
        lines.extend(new);
        if !lines.is_empty() {
            tables.push_str(&section(fault, &lines));
        }
    }
    // The kept rows may have been measured on another machine.
    let mut machines = if stays { machines_of(former) } else { Vec::new() };
    machines.extend(machine.iter().filter(|part| !machines.contains(part)).cloned().collect::<Vec<_>>());
    format!("{HEAD}{MEASURED}{}.\n{tables}", machines.join("; "))
}

/// The lines of a former document about a fault.
fn lines_of(fault: Fault, former: &str) -> Lines {
    let title = title(fault);
    let section = former.lines().skip_while(|line| *line != title).skip(1);
    let lines = section.take_while(|line| !line.starts_with('#')).filter_map(|line| {
        let mut fields = line.split('|').skip(1).map(str::trim);
        let interval_ms = fields.next()?.strip_suffix(" ms")?.parse().ok()?;
        let name = fields.next()?;
        let contender = Contender::ALL.into_iter().find(|contender| contender.name() == name)?;
        Some(((Reverse(interval_ms), contender), format!("{line}\n")))
    });
    lines.collect()
}

fn title(fault: Fault) -> String {
    format!("## {}", capital(fault.what()))
}

fn section(fault: Fault, lines: &Lines) -> String {
    let mut text = format!("\n{}\n\n", title(fault));
    text.push_str(
        "| adverts | pair | runs | gap, ms: median | longest | client delay, ms | never | failed requests: median | most | long connections | address \
         at the end |\n|---|---|---|---|---|---|---|---|---|---|---|\n",
    );
    text.extend(lines.values().map(String::as_str));
    text
}

fn line(cell: &Cell) -> String {
    let of = |value: fn(&Trial) -> f64| cell.trials.iter().map(value).collect::<Vec<f64>>();
    let (gaps, failed) = (of(|trial| trial.gap_ms), of(|trial| trial.failed as f64));
    let late = of(|trial| trial.late_ms);
    let never = cell.trials.iter().filter(|trial| !trial.recovered).count();
    format!(
        "| {} ms | {} | {} | {:.0} | {:.0} | {:.0} | {never} | {:.0} | {:.0} | {} | {} |\n",
        cell.interval_ms,
        cell.contender.name(),
        cell.trials.len(),
        median(&gaps),
        most(&gaps),
        most(&late),
        median(&failed),
        most(&failed),
        common(cell.trials.iter().map(|trial| trial.sessions.clone())),
        common(cell.trials.iter().map(|trial| match trial.holders.as_slice() {
            [] => "nobody".to_owned(),
            holders => holders.join(" and "),
        })),
    )
}

fn capital(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map_or_else(String::new, |first| first.to_uppercase().chain(chars).collect())
}

/// The middle value; the higher of two.
fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).copied().unwrap_or(0.0)
}

fn most(values: &[f64]) -> f64 {
    values.iter().copied().fold(0.0, f64::max)
}

/// The most frequent value, with its count unless it is the only one.
fn common(values: impl Iterator<Item = String>) -> String {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let mut all = 0;
    for value in values {
        *counts.entry(value).or_default() += 1;
        all += 1;
    }
    let most = counts.into_iter().max_by_key(|(_, count)| *count);
    most.map_or_else(
        || "-".to_owned(),
        |(value, count)| {
            if count == all { value } else { format!("{value} ({count} of {all})") }
        },
    )
}

#[cfg(test)]
mod tests {
    use super::super::Contender;
    use super::*;

    fn trial(gap_ms: f64, recovered: bool) -> Trial {
        Trial {
            gap_ms,
            late_ms: 1.0,
            recovered,
            failed: gap_ms as u64 / 2,
            requests: 1000,
            sessions: "reset 5".to_owned(),
            holders: if recovered { vec!["lb2".to_owned()] } else { vec!["lb1".into(), "lb2".into()] },
        }
    }

    #[test]
    fn row_shows_typical_worst_and_unrecovered_runs() {
        let trials = vec![trial(10.0, true), trial(30.0, true), trial(4000.0, false)];
        let cell =
            Cell { fault: Fault::LinkDown, interval_ms: 100, contender: Contender::Keepalived, trials };
        let page = page(&[cell], "", &["2 CPUs".to_owned()]);
        let row = page.lines().last().unwrap_or_default();
        assert_eq!(
            row,
            "| 100 ms | keepalived + HAProxy | 3 | 30 | 4000 | 1 | 1 | 15 | 2000 | reset 5 | lb2 (2 of 3) |"
        );
        assert!(page.contains("## The holder's interface down") && page.contains("2 CPUs"));
    }

    #[test]
    fn faults_that_were_not_measured_have_no_section() {
        assert!(!page(&[], "", &[]).contains("## The holder"));
    }

    #[test]
    fn rows_that_are_not_measured_again_are_kept() {
        let cell = |contender, gap_ms| {
            let trials = vec![trial(gap_ms, true)];
            Cell { fault: Fault::LinkDown, interval_ms: 100, contender, trials }
        };
        let former = page(&[cell(Contender::Cygnet, 10.0), cell(Contender::Ucarp, 30.0)], "", &[]);
        let later = page(&[cell(Contender::Cygnet, 20.0)], &former, &[]);
        let rows: Vec<&str> = later.lines().filter(|line| line.starts_with("| 100 ms")).collect();
        assert_eq!(rows.len(), 2);
        assert!(rows[0].contains("| Cygnet | 1 | 20 |") && rows[1].contains("| ucarp + Pen | 1 | 30 |"));
        assert_eq!(page(&[], &later, &[]), later);
    }
}

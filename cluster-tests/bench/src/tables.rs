//! The results of `run` as Markdown: the tables of docs/develop/benchmarks.md, and the README's summary.

use super::markdown::{self, number, ratio, ratio_and_spread};
use super::results::{Cost, Results, Row};
use super::{Contender, Workload};

/// Ratios within this distance of 1 show no winner.
const RESOLUTION: f64 = 0.05;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Section {
    Rest,
    Relays,
    Sites,
    Features,
    Memory,
}

const SECTIONS: [(Section, &str); 5] = [
    (Section::Rest, "A pair at rest"),
    (Section::Relays, "TCP, TLS and UDP"),
    (Section::Sites, "Sites"),
    (Section::Features, "Features of sites"),
    (Section::Memory, "Memory"),
];

fn section(workload: Workload) -> Section {
    match workload {
        Workload::Rest => Section::Rest,
        _ if workload.is_memory() => Section::Memory,
        _ if workload.feature().is_some() => Section::Features,
        _ if workload.is_site() => Section::Sites,
        _ => Section::Relays,
    }
}

/// All tables that have rows, each under its heading.
pub(super) fn all(all: &[Results]) -> String {
    let mut text = String::new();
    for (wanted, heading) in SECTIONS {
        let part: Vec<&Results> = all.iter().filter(|it| section(it.workload) == wanted).collect();
        let Some(first) = part.first() else { continue };
        let table = if wanted == Section::Rest { rest(first) } else { loads(&part, wanted) };
        text += &format!("\n### {heading}\n\n{table}");
    }
    text
}

fn cost(row: Option<&Row>) -> String {
    let Some(row) = row else { return "-".to_owned() };
    row.median(Cost::operation).map_or_else(|| "failed".to_owned(), number)
}

fn title(contender: Contender) -> String {
    match contender {
        Contender::CygnetOld => format!("Cygnet {}", contender.release()),
        _ => contender.title().to_owned(),
    }
}

fn rest(results: &Results) -> String {
    let header = ["pair", "CPU, % of a core", "to the best peer", "wake-ups a second"];
    let line = |row: &Row| {
        let to_best = ratio_and_spread(results.to_best_peer(row, Cost::operation));
        vec![title(row.contender), cost(Some(row)), to_best, number(row.wakeups)]
    };
    markdown::table(&header.map(str::to_owned), &results.rows.iter().map(line).collect::<Vec<_>>())
}

fn loads(part: &[&Results], section: Section) -> String {
    let takes_part = |contender: &Contender| part.iter().any(|results| results.row(*contender).is_some());
    let columns: Vec<Contender> =
        Contender::every().filter(|it| *it != Contender::CygnetOld).filter(takes_part).collect();
    let has_previous = takes_part(&Contender::CygnetOld);
    let mut header = vec!["load".to_owned(), "unit".to_owned()];
    header.extend(columns.iter().map(|contender| contender.title().to_owned()));
    if section != Section::Memory {
        header.extend(["Cygnet to the best peer", "programs only", "with rest"].map(str::to_owned));
    }
    if has_previous {
        header.push(format!("to {}", Contender::CygnetOld.release()));
    }

    let mut lines = Vec::new();
    for results in part {
        let workload = results.workload;
        let mut line =
            vec![format!("`{}`: {}", workload.name(), workload.title()), workload.unit().to_owned()];
        line.extend(columns.iter().map(|contender| cost(results.row(*contender))));
        if section != Section::Memory {
            let to_best = |figure| results.to_best_peer(results.row(Contender::Cygnet)?, figure);
            line.push(ratio_and_spread(to_best(Cost::operation)));
            line.push(ratio(to_best(|cost| cost.programs)));
            line.push(ratio(to_best(Cost::with_rest)));
        }
        if has_previous {
            line.push(ratio(results.row(Contender::Cygnet).and_then(|own| results.to_previous(own))));
        }
        lines.push(line);
    }
    if let Some(idle) = part.iter().find(|results| results.workload == Workload::Idle) {
        let base = |contender| idle.row(contender).filter(|row| row.error.is_none()).map(|row| row.base_mib);
        let mut line = vec!["the program without clients".to_owned(), "MiB".to_owned()];
        line.extend(columns.iter().map(|contender| base(*contender).map_or_else(|| "-".to_owned(), number)));
        line.resize(header.len(), "-".to_owned());
        lines.push(line);
    }
    markdown::table(&header, &lines)
}

/// The README's sentences. `None` if the run lacks their figures.
pub(super) fn summary(all: &[Results]) -> Option<String> {
    let rest = all.iter().find(|results| results.workload == Workload::Rest)?;
    let own_rest = rest.row(Contender::Cygnet)?.median(Cost::operation)?;
    let peer_rest = rest.row(Contender::Haproxy)?.median(Cost::operation)?;
    let timed = all.iter().filter(|it| it.workload != Workload::Rest && !it.workload.is_memory());
    let ratios: Vec<f64> = timed
        .filter_map(|results| results.to_best_peer(results.row(Contender::Cygnet)?, Cost::operation))
        .map(|ratio| ratio.median)
        .collect();
    let worst = ratios.iter().copied().max_by(f64::total_cmp)?;
    let less = ratios.iter().filter(|ratio| **ratio < 1.0 - RESOLUTION).count();
    let more = ratios.iter().filter(|ratio| **ratio > 1.0 + RESOLUTION).count();
    let losses = match more {
        0 => "more in none".to_owned(),
        _ => format!("up to {:.0} % more in {more}", (worst - 1.0) * 100.0),
    };
    Some(format!(
        "less CPU than the best of HAProxy, nginx and Pen with keepalived in {less} of {} loads, the same in {}, and \
         {losses}. At rest it needs {own_rest:.2} % of a core, and HAProxy {peer_rest:.2} %.",
        ratios.len(),
        ratios.len() - less - more,
    ))
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;
    use crate::results::tests::row;

    fn against_haproxy(workload: Workload, peer: f64, own: f64) -> Results {
        Results::new(workload, vec![row(Contender::Haproxy, &[peer]), row(Contender::Cygnet, &[own])])
    }

    #[test]
    fn a_load_has_each_cost_and_the_ratio_with_its_spread() {
        let own = row(Contender::Cygnet, &[5.0, 6.0, 8.0]);
        let rows = vec![row(Contender::Pen, &[10.0; 3]), own, row(Contender::CygnetOld, &[8.0; 3])];
        let text = all(&[Results::new(Workload::KeepAlive, rows)]);
        assert!(
            text.ends_with("| us/request | 10.0 | 6.00 | 0.60 (0.50–0.80) | 0.60 | 0.60 | 0.75 |\n"),
            "{text}"
        );
    }

    #[test]
    fn a_contender_without_results_is_shown_as_failed() {
        let rows = vec![row(Contender::Pen, &[8.0]), Row::failed(Contender::Cygnet, &anyhow!("status 502"))];
        let text = all(&[Results::new(Workload::KeepAlive, rows)]);
        assert!(text.ends_with("| 8.00 | failed | - | - | - |\n"), "{text}");
    }

    #[test]
    fn the_summary_counts_neither_rest_nor_memory_as_a_load() {
        let text = summary(&[
            against_haproxy(Workload::Rest, 0.1, 0.4),
            against_haproxy(Workload::KeepAlive, 10.0, 9.0),
            against_haproxy(Workload::Connection, 10.0, 10.4),
            against_haproxy(Workload::SiteLarge, 10.0, 12.0),
            against_haproxy(Workload::Idle, 1.0, 9.0),
        ]);
        let end = "in 1 of 3 loads, the same in 1, and up to 20 % more in 1. \
                   At rest it needs 0.40 % of a core, and HAProxy 0.10 %.";
        assert!(text.as_ref().unwrap().ends_with(end), "{text:?}");
    }
}

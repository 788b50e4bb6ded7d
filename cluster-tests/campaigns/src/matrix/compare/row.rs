//! One row of the comparison: an event on both contenders, with a cell for each service.

use std::fmt;
use std::path::Path;

use anyhow::{Context, Result};

use super::accepted::{is_new, regression};
use super::claims::{Claims, Untrue};
use super::events::Event;
use super::grade::{Grade, Run, Shortcoming, grade};
use super::measures::COLUMNS;
use super::services::Service;
use super::trial::{Trial, run_isolated};
use crate::matrix::word;
use crate::settings::{Software, in_parallel};

/// How often a trial is started before its row counts as not run.
const ATTEMPTS: usize = 3;

pub(super) struct Row {
    pub event: &'static Event,
    cells: Vec<(Service, Vec<Run>)>,
    /// Cygnet's account of the first run.
    pub claims: Claims,
    pub untrue: Vec<Untrue>,
    /// The statements that are not accepted, if the first run had one about the same service.
    repeated_untrue: Vec<Untrue>,
}

impl Row {
    /// Runs the event with all services, and again with those that were worse or had a new untrue statement.
    pub(super) fn measure(event: &'static Event, services: &[Service], logs: &Path) -> Result<Self> {
        let services = &Vec::from_iter(services.iter().copied().filter(event.applies_to));
        let cells = services.iter().map(|service| (*service, Vec::new())).collect();
        let mut row =
            Self { event, cells, claims: Claims::default(), untrue: Vec::new(), repeated_untrue: Vec::new() };
        // A trial without names of services would run them all.
        if services.is_empty() {
            return Ok(row);
        }
        let first = row.run(services, &logs.join("first"))?;
        row.claims = first.claims;
        row.untrue = first.untrue;
        let worse = row.services(Grade::Worse);
        let new = row.untrue.iter().filter(|statement| is_new(event.name, statement));
        let subjects: Vec<Option<String>> = new.map(|statement| statement.service.clone()).collect();
        // Any service may have caused an untrue verdict.
        let is_suspect = |service: &Service| {
            worse.iter().any(|it| it.name() == service.name())
                || subjects.contains(&None)
                || subjects.contains(&Some(service.name()))
        };
        let suspects: Vec<Service> = services.iter().copied().filter(is_suspect).collect();
        if !suspects.is_empty() {
            row.repeated_untrue = row.run(&suspects, &logs.join("repeat"))?.untrue;
            row.repeated_untrue.retain(|it| is_new(event.name, it) && subjects.contains(&it.service));
        }
        Ok(row)
    }

    /// Adds a run to the cells of `services`, and returns Cygnet's trial. Both contenders run at once, so that a busy
    /// moment of the machine meets both.
    fn run(&mut self, services: &[Service], logs: &Path) -> Result<Trial> {
        let mut trials = in_parallel(&[Software::Cygnet, Software::Keepalived], 2, |software| {
            valid_trial(self.event, *software, services, &logs.join(word(software)))
        });
        let mut peer = trials.pop().context("no trial")??;
        let mut cygnet = trials.pop().context("no trial")??;
        let is_refused = !cygnet.claims.refusals.is_empty();
        for (service, runs) in &mut self.cells {
            let figures = cygnet.services.remove(&service.name()).zip(peer.services.remove(&service.name()));
            runs.extend(figures.map(|(cygnet, peer)| Run { cygnet, peer, is_refused }));
        }
        Ok(cygnet)
    }

    /// A sentence for each cell and each statement that fails the comparison.
    pub(super) fn regressions(&self) -> Vec<String> {
        self.cells
            .iter()
            .filter_map(|(service, runs)| {
                regression(self.event.name, &service.name(), runs).or_else(|| self.loss(*service, runs))
            })
            .chain(self.repeated_untrue.iter().map(|it| format!("untrue in {}: {it}", self.event.name)))
            .collect()
    }

    /// A sentence if Cygnet has lost anything in an event that must be lossless.
    fn loss(&self, service: Service, runs: &[Run]) -> Option<String> {
        let lost: usize = runs.iter().map(|run| run.cygnet.failed + run.cygnet.reset + run.cygnet.hung).sum();
        (self.event.is_lossless && lost > 0).then(|| {
            format!("{} in {} has lost {lost} requests or sessions", service.name(), self.event.name)
        })
    }

    pub(super) fn services(&self, wanted: Grade) -> Vec<Service> {
        self.cells.iter().filter(|(_, runs)| grade(runs) == wanted).map(|(service, _)| *service).collect()
    }
}

fn valid_trial(event: &Event, software: Software, services: &[Service], logs: &Path) -> Result<Trial> {
    for _ in 1..ATTEMPTS {
        match run_isolated(event, software, services, logs) {
            Ok(trial) => return Ok(trial),
            Err(error) => eprintln!("{} on {software:?} does not count: {error:#}", event.name),
        }
    }
    run_isolated(event, software, services, logs)
}

/// All figures, with a line for each run of each cell.
impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "== {}: {}", self.event.name, self.event.description)?;
        writeln!(f, "{:>30} {COLUMNS} | peer: {COLUMNS}", "Cygnet:")?;
        for (service, runs) in &self.cells {
            let name = service.name();
            let grade = match grade(runs) {
                Grade::Better => "better",
                Grade::Same => "same",
                Grade::Worse if regression(self.event.name, &name, runs).is_none() => "worse",
                Grade::Worse => "WORSE",
            };
            for run in runs {
                let shortcomings: Vec<_> = run.shortcomings().into_iter().map(Shortcoming::as_str).collect();
                let shortcomings = shortcomings.join(", ");
                let line =
                    format!("{name:<23} {grade:<6} {} |       {}  {shortcomings}", run.cygnet, run.peer);
                writeln!(f, "{}", line.trim_end())?;
            }
        }
        writeln!(f, "verdicts: {}", self.claims.verdicts.join(", "))?;
        let untrue = self.untrue.iter().map(Untrue::to_string).collect();
        for (label, lines) in
            [("alert", &self.claims.alerts), ("REFUSED", &self.claims.refusals), ("UNTRUE", &untrue)]
        {
            for line in lines {
                writeln!(f, "{label}: {line}")?;
            }
        }
        Ok(())
    }
}

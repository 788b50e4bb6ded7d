//! A section of the document: several nodes serve one address, beside plain ECMP.

use std::fmt::Write;

use anyhow::Result;
use clap::{Args, ValueEnum};
use cygnet_lab::spread::{Cluster, Event, LoadTotals, Mode, Settings, measure};

use super::{MARK, run_trial, word};
use crate::settings::in_parallel;

/// The section's first line.
pub(super) const TITLE: &str = "\n## Several nodes serve one address\n";

const METHOD: &str = "\
    - Three nodes behind a Linux router ([spread.md](../pair/spread.md)), with advertisements every 300 ms. Where the address is routed, BIRD \
    runs on the nodes and on the router, with BFD at 100 ms. *Plain ECMP*: the same nodes without a `[[vip]]`.\n\
    - Clients have long connections, half of them idle, open new ones and send datagrams all the time. Half of them use IPv6, and a \
    third of the connections TLS. Each figure is the number lost, of all; a client waits for 20 s.\n\
    - Each row is one run. The slowest response is that of a long connection that survived.\n";

/// `cygnet-campaigns spread-trial`.
#[derive(Args)]
pub struct SpreadTrialArguments {
    #[arg(long, value_enum)]
    mode: Mode,
    #[arg(long, value_enum)]
    event: Event,
}

/// One trial, inside a lab of its own; its outcome goes to the standard output.
///
/// # Errors
/// If the trial could not be run.
pub fn spread_trial(&SpreadTrialArguments { mode, event }: &SpreadTrialArguments) -> Result<()> {
    cygnet_lab::enter::program(|| {
        let outcome = measure(&mut Cluster::start(Settings::new(mode))?, &[event])?;
        println!("{MARK}{}", serde_json::to_string(&outcome)?);
        Ok(())
    })
}

/// Measures all rows, `abreast` at once, and returns the section.
pub(super) fn section(abreast: usize, machine: &str) -> Result<String> {
    // Without Cygnet's `routed` nothing withdraws a killed node's route, and nodes that share nothing have no split.
    let applies = |row: &(Event, Mode)| !matches!(row, (Event::Kill | Event::Split, Mode::Ecmp));
    let of_event = |event: &'static Event| Mode::value_variants().iter().map(|mode| (*event, *mode));
    let rows: Vec<_> = Event::value_variants().iter().flat_map(of_event).filter(applies).collect();
    let outcomes =
        in_parallel(&rows, abreast, |row| measure_row(*row)).into_iter().collect::<Result<Vec<_>>>()?;
    let mut text = format!(
        "{TITLE}\n{METHOD}- Measured with: {machine}.\n\n\
         | event | mode | proxied, on living nodes | on the dead node | forwarded by the kernel | new connections | datagrams | \
         slowest response, ms |\n|---|---|---|---|---|---|---|---|\n"
    );
    for ((event, mode), LoadTotals { living, dead, kernel, new, datagrams, slowest_ms, .. }) in
        rows.into_iter().zip(outcomes)
    {
        let count = |(lost, all)| if all == 0 { "-".to_owned() } else { format!("{lost} of {all}") };
        let counts = [living, dead, kernel, new, datagrams].map(count).join(" | ");
        writeln!(text, "| {} | {} | {counts} | {slowest_ms} |", describe(event), name(mode))?;
    }
    Ok(text)
}

fn measure_row((event, mode): (Event, Mode)) -> Result<LoadTotals> {
    let outcome: LoadTotals = run_trial(&["spread-trial", "--mode", &word(&mode), "--event", &word(&event)])?;
    eprintln!("{}, {}: {outcome}", describe(event), name(mode));
    Ok(outcome)
}

fn describe(event: Event) -> &'static str {
    match event {
        Event::Add => "a node is added",
        Event::Drain => "a node is drained",
        Event::Upgrade => "all nodes are upgraded",
        Event::Changes => "20 random drains and returns",
        Event::PowerCut => "power cut, second node",
        Event::HolderPowerCut => "power cut, first node (the holder)",
        Event::Kill => "`kill -9` of the holder",
        Event::Split => "a node is split off for 3 s",
    }
}

fn name(mode: Mode) -> &'static str {
    match mode {
        Mode::Holder => "`spread`",
        Mode::Routed => "`spread`, `routed`",
        Mode::Tunnel => "`spread`, `routed`, tunnel",
        Mode::Ecmp => "plain ECMP",
    }
}

//! The comparison on an ordinary day: the same clients and the same event, once through Cygnet and once through its peers.
//!
//! No expectation is written down here, because the peer's result is the standard. `services` and `events` are the two
//! axes of the table. All services run side by side in one lab for each event and contender.
//! `docs/develop/comparison.md` is generated only by this module.

mod balancers;
mod claims;
mod clients;
mod cygnet;
mod events;
mod grade;
mod measures;
mod page;
mod peer;
mod row;
mod servers;
mod services;
mod stage;
mod trial;
mod wire;

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::settings::in_parallel;
use events::{EVENTS, Event};
use grade::Grade;
use row::Row;
use services::Service;
pub use trial::{TrialArguments, trial};

/// `cygnet-lab compare`.
#[derive(Args)]
pub struct Arguments {
    /// Only these events, separated by commas
    #[arg(long, value_delimiter = ',')]
    events: Vec<String>,
    /// Only these services, separated by commas
    #[arg(long, value_delimiter = ',')]
    services: Vec<String>,
    /// Events that run in parallel, each in two labs
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Keep the logs below this folder
    #[arg(long, value_name = "FOLDER", default_value = "target/compare")]
    keep: PathBuf,
    /// Write the page of the manual, if the whole table was run
    #[arg(long, value_name = "FILE")]
    write: Option<PathBuf>,
    /// List the events and services without running them
    #[arg(long)]
    list: bool,
}

/// Measures the selected cells, and prints their figures.
///
/// # Errors
/// If a cell is worse, or an event could not be run.
pub fn run(arguments: &Arguments) -> Result<()> {
    let services = Service::select(&arguments.services)?;
    let events: Vec<&Event> = match arguments.events.is_empty() {
        true => EVENTS.iter().collect(),
        false => arguments.events.iter().map(|name| Event::named(name)).collect::<Result<_>>()?,
    };
    if arguments.list {
        for event in events {
            println!("{:<20} {}", event.name, event.description);
        }
        println!("\nservices: {}", services.into_iter().map(Service::name).collect::<Vec<_>>().join(", "));
        return Ok(());
    }
    let rows = in_parallel(&events, arguments.jobs, |event| {
        let row = Row::measure(event, &services, &arguments.keep.join(event.name));
        match &row {
            Ok(row) => println!("{row}"),
            Err(error) => println!("== {}: no result\n{error:#}\n", event.name),
        }
        row
    });
    let rows: Vec<Row> = rows.into_iter().flatten().collect();
    println!("{}\nlogs: {}", page::table(&rows), arguments.keep.display());
    ensure!(rows.len() == events.len(), "events without a result: {}", events.len() - rows.len());
    if arguments.events.is_empty()
        && arguments.services.is_empty()
        && let Some(file) = &arguments.write
    {
        let machine = super::page::machine(&["haproxy", "keepalived", "nginx"]).join("; ");
        std::fs::write(file, page::page(&rows, &machine)).with_context(|| file.display().to_string())?;
    }
    let count = |row: &Row| row.services(Grade::Worse).len();
    let worse: usize = rows.iter().map(count).sum();
    let in_moves: usize = rows.iter().filter(|row| row.event.is_move).map(count).sum();
    ensure!(worse == 0, "worse cells: {worse}, of which {in_moves} in moves of the address");
    Ok(())
}

//! `cygnet why`.

use std::io;

use clap::Args;
use cygnet_ha::vip::shown;

use super::Session;
use super::client::with_query;
use super::exit::{Exit, Outcome};
use super::output::{Cell, Screen, Shown, Table, moment, or_dash};
use cygnet_daemon::status::age;
use cygnet_daemon::why::Why;
use cygnet_daemon::why::moves::{ReportedEvent, Story};
use cygnet_daemon::why::periods::{Period, ServiceHistory};

/// `cygnet why`.
#[derive(Debug, Args)]
#[command(after_help = "Example: cygnet why www\n\n\
                        Each node tells the others its newest events about the addresses, so that a node's part is \
                        known when it is gone. Their times are ages: no clock is compared with another.")]
pub(super) struct WhyArgs {
    /// The virtual address, by its name, a service with roles, or a machine that is drained; without it, all
    #[arg(value_name = "NAME")]
    vip: Option<String>,
}

pub(super) fn run(args: &WhyArgs, session: &mut Session<'_>) -> Outcome {
    let answer: Why = session.client.get(&with_query("/v1/why", &[("vip", args.vip.clone())]))?;
    if session.screen.has_written(&answer)? {
        return Ok(Exit::Ok);
    }
    for (at, story) in answer.stories.iter().enumerate() {
        if at > 0 {
            writeln!(session.screen.out)?;
        }
        tell(story, &mut session.screen)?;
    }
    for (at, history) in answer.services.iter().enumerate() {
        if at > 0 || !answer.stories.is_empty() {
            writeln!(session.screen.out)?;
        }
        tell_periods(history, &mut session.screen)?;
    }
    let has_told = !answer.stories.is_empty() || !answer.services.is_empty();
    if has_told && !answer.machines.is_empty() {
        writeln!(session.screen.out)?;
    }
    for machine in &answer.machines {
        session.screen.line(&machine.describe())?;
    }
    if !has_told && answer.machines.is_empty() {
        session.screen.line("no virtual address is configured")?;
    }
    Ok(Exit::Ok)
}

fn tell_periods(history: &ServiceHistory, screen: &mut Screen<'_>) -> io::Result<()> {
    /// So many fit on a screen; `-o wide` shows all.
    const SHOWN: usize = 16;
    let ServiceHistory { service, periods } = history;
    let Some(last) = periods.last() else { return Ok(()) };
    screen.line(&format!("service {service}: {}", last.what))?;
    let columns: [Shown<'_, Period>; 5] = [
        ("SINCE", &|period| Cell::from(moment(period.unix_ms))),
        (">FOR", &|period| Cell::from(or_dash(period.lasted_ms.map(age)))),
        ("+NODE", &|period| Cell::from(&period.node)),
        ("WHAT", &|period| Cell::from(&period.what)),
        ("WHY", &|period| Cell::from(&period.why)),
    ];
    let older = if screen.is_wide() || !screen.folds { 0 } else { periods.len().saturating_sub(SHOWN) };
    screen.table(&Table::of(&periods[older..], &columns))?;
    if older > 0 {
        screen.line(&format!("{older} earlier ones: -o wide"))?;
    }
    Ok(())
}

fn tell(story: &Story, screen: &mut Screen<'_>) -> io::Result<()> {
    let Story { vip, address, addresses, holder, last_move, course, silent } = story;
    // An older node only reports the first address.
    let address = if addresses.is_empty() { address.to_string() } else { shown(addresses) };
    let holder = or_dash(*holder);
    let Some(last) = last_move else {
        screen.line(&format!("vip {vip} ({address}), held by {holder}: no move is remembered"))?;
        return silent.iter().try_for_each(|line| screen.line(&format!("  {line}")));
    };
    let from = last.from.as_ref().map_or_else(String::new, |from| format!(" from {from}"));
    screen.line(&format!(
        "vip {vip} ({address}), held by {holder}: moved to {}{from} {} ago",
        last.to,
        age(last.age_ms)
    ))?;
    screen.line(&format!("  why: {}", last.why))?;
    if let Some(gap) = last.gap_ms {
        screen.line(&format!("  held by nobody meanwhile: about {}", age(gap)))?;
    }
    screen.line(&format!("  cost: {}", last.cost.as_deref().unwrap_or("not known")))?;
    for line in silent {
        screen.line(&format!("  {line}"))?;
    }
    let columns: [Shown<'_, ReportedEvent>; 3] = [
        (">AGO", &|told| Cell::from(age(told.age_ms))),
        ("NODE", &|told| Cell::from(&told.node)),
        ("WHAT", &|told| {
            let why = if told.why.is_empty() { String::new() } else { format!(" ({})", told.why) };
            Cell::from(format!("{}{why}", told.what))
        }),
    ];
    writeln!(screen.out)?;
    screen.table(&Table::of(course, &columns))
}

//! `cygnet why`.

mod client;

use std::io;

use clap::Args;
use cygnet_base::vip::shown;
use cygnet_daemon::base::age::age;
use cygnet_daemon::base::api::types::ErrorCode;
use cygnet_daemon::reporting::why::moves::{ReportedEvent, Story};
use cygnet_daemon::reporting::why::primaries::{Period, ServiceHistory};
use cygnet_daemon::reporting::why::{Wait, Why};
use cygnet_daemon::types::failures::ClientReport;
use cygnet_ha::spread::SpreadView;
use cygnet_ha::vip::ranking::{Comparison, RankedPeer, RankingView};
use serde::Serialize;

use super::Session;
use super::client::with_query;
use super::exit::{CommandResult, Exit};
use super::output::{Cell, ColumnSpec, Screen, Table, moment, or_dash};

/// `cygnet why`.
#[derive(Debug, Args)]
#[command(after_help = "Example: cygnet why 198.51.100.7\n\n\
                        For a client, it shows bans, access lists, rate limits, sticky servers and the last failures, \
                        from all nodes. It needs no access log.\n\n\
                        Each node sends its newest events about the addresses to the others, so that they are \
                        known when it is gone. Their times are ages: no clock is compared with another.")]
pub(super) struct WhyArgs {
    /// A client's address or network, or the name of a virtual address, a service or a drained machine [default: all names]
    #[arg(value_name = "CLIENT|NAME")]
    subject: Option<String>,
}

/// The JSON for an address. That of a drained machine, or a name in this form, has both parts.
#[derive(Serialize)]
struct Explained {
    #[serde(flatten)]
    named: Option<Why>,
    #[serde(flatten)]
    client: Option<ClientReport>,
}

pub(super) fn run(args: &WhyArgs, session: &mut Session<'_>) -> CommandResult {
    let named = session.client.get(&with_query("/v1/why", &[("vip", args.subject.clone())]));
    let address = args.subject.as_deref().filter(|subject| client::looks_like_client(subject));
    let report = || session.client.get(&with_query("/v1/failures", &[("client", args.subject.clone())]));
    let explained = match named {
        Ok(named) => Explained { named: Some(named), client: address.and_then(|_| report().ok()) },
        Err(error) if address.is_some() && error.code == ErrorCode::NotFound => {
            Explained { named: None, client: Some(report()?) }
        }
        Err(error) => return Err(error.into()),
    };
    if session.screen.write_if_json(&explained)? {
        return Ok(Exit::Ok);
    }
    if let Some(named) = &explained.named {
        print_named(named, session)?;
    }
    if let Some((address, report)) = address.zip(explained.client.as_ref()) {
        if explained.named.is_some() {
            writeln!(session.screen.out)?;
        }
        client::print(address, report, &mut session.screen)?;
    }
    Ok(Exit::Ok)
}

fn print_named(response: &Why, session: &mut Session<'_>) -> io::Result<()> {
    for (at, story) in response.stories.iter().enumerate() {
        if at > 0 {
            writeln!(session.screen.out)?;
        }
        let waits: Vec<&Wait> = response.waits.iter().filter(|wait| wait.vip == story.vip).collect();
        let no_ranking = RankingView::default();
        let ranking = response.rankings.get(&story.vip).unwrap_or(&no_ranking);
        let now = describe_present(&response.node, ranking, &waits);
        print_result(story, &now, &mut session.screen)?;
    }
    for (at, history) in response.services.iter().enumerate() {
        if at > 0 || !response.stories.is_empty() {
            writeln!(session.screen.out)?;
        }
        print_periods(history, &mut session.screen)?;
    }
    for condition in &response.conditions {
        session.screen.print_advice("", 0, &condition.reason.what, &condition.reason.remedy)?;
    }
    let has_printed =
        !response.stories.is_empty() || !response.services.is_empty() || !response.conditions.is_empty();
    if has_printed && !response.machines.is_empty() {
        writeln!(session.screen.out)?;
    }
    for machine in &response.machines {
        session.screen.line(&machine.describe())?;
    }
    if !has_printed && response.machines.is_empty() {
        session.screen.line("no virtual address is configured")?;
    }
    Ok(())
}

fn print_periods(history: &ServiceHistory, screen: &mut Screen<'_>) -> io::Result<()> {
    /// Number of entries that fit on a screen; `-o wide` shows all.
    const SHOWN: usize = 16;
    let ServiceHistory { service, periods } = history;
    let Some(last) = periods.last() else { return Ok(()) };
    screen.line(&format!("service {service}: {}", last.what))?;
    let columns: [ColumnSpec<'_, Period>; 5] = [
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

/// Prints the last change of the nodes that serve an address, and why the others do not.
fn print_shares(spread: &SpreadView, screen: &mut Screen<'_>) -> io::Result<()> {
    if !spread.last_change.is_empty() {
        screen.line(&format!("  for {} {}", age(spread.last_change_ms), spread.last_change))?;
    }
    let mut idle = spread.nodes.iter().filter(|node| !node.reason.is_empty());
    idle.try_for_each(|node| screen.line(&format!("  {} gets no new clients: {}", node.node, node.reason)))
}

/// The lines that say which nodes could hold an address now. An objection to this node already has the cause of its low
/// rank and of its wait, so these get no lines of their own.
fn describe_present(here: &str, ranking: &RankingView, waits: &[&Wait]) -> Vec<String> {
    let has_objection = ranking.objection.is_some();
    let mut lines = Vec::new();
    lines.extend(ranking.objection.iter().map(|why| format!("now: {here} should not hold it: {why}")));
    for RankedPeer { node, comparison, why, .. } in &ranking.peers {
        let why = why.as_deref().unwrap_or_default();
        // A node that waits for a check may rank the same, but is not known to serve as well.
        let is_in_doubt = waits.iter().any(|wait| wait.node == here || wait.node == *node);
        match comparison {
            Comparison::Worse => lines.push(format!("now: {node} ranks below {here}: {why}")),
            _ if has_objection => {}
            Comparison::Better => lines.push(format!("now: {here} ranks below {node}: {why}")),
            Comparison::Equal if is_in_doubt => {}
            Comparison::Equal => lines.push(format!("now: {here} and {node} would serve equally well")),
        }
    }
    for wait in waits.iter().filter(|wait| wait.node != here || !has_objection) {
        lines.push(format!("now: {} takes it from no working node: {}", wait.node, wait.result));
    }
    lines
}

fn print_result(story: &Story, ranking: &[String], screen: &mut Screen<'_>) -> io::Result<()> {
    let Story { vip, address: _, addresses, holder, last_move, course, silent, spread } = story;
    let address = shown(addresses);
    let holder = or_dash(*holder);
    let Some(last) = last_move else {
        screen.line(&format!("vip {vip} ({address}), held by {holder}: no move is remembered"))?;
        spread.iter().try_for_each(|spread| print_shares(spread, screen))?;
        return ranking.iter().chain(silent).try_for_each(|line| screen.line(&format!("  {line}")));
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
    spread.iter().try_for_each(|spread| print_shares(spread, screen))?;
    for line in ranking.iter().chain(silent) {
        screen.line(&format!("  {line}"))?;
    }
    let columns: [ColumnSpec<'_, ReportedEvent>; 3] = [
        (">AGO", &|reported| Cell::from(age(reported.age_ms))),
        ("NODE", &|reported| Cell::from(&reported.node)),
        ("WHAT", &|reported| {
            let why = if reported.why.is_empty() { String::new() } else { format!(" ({})", reported.why) };
            Cell::from(format!("{}{why}", reported.what))
        }),
    ];
    writeln!(screen.out)?;
    screen.table(&Table::of(course, &columns))
}

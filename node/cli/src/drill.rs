//! `cygnet drill`.

use clap::Args;

use super::Session;
use super::exit::{CommandResult, Exit};
use super::output::{Cell, Colour, ColumnSpec, Table, moment, or_dash};
use cygnet_daemon::base::age::age;
use cygnet_daemon::types::drill::{Drill, DrillMove, DrillVerdict, Drilled, Leg, ProbeResult, Vantage};

/// `cygnet drill`.
#[derive(Debug, Args)]
#[command(after_help = "Example: cygnet drill --dry-run && cygnet drill --yes > drill.txt\n\n\
    Moves the addresses that this node holds to another one and back, as `cygnet switchover` does, while the nodes connect to their listeners \
    every 20 ms, and writes a report. It takes some seconds, a minute at most, and is carried to its end also when this command is \
    interrupted. A witness or a third node sees the move as clients do. The two nodes of the move test only their own \
    listeners. See docs/pair/maintenance.md.\n\n\
    Exits with 0 when everything is back and nothing was lost, with 4 when connections were lost or a service was down, with 6 when nothing could be moved, and \
    with 1 when an address has not come back: the report says where it is. Run it on the node that holds the addresses.")]
pub(super) struct DrillArgs {
    /// The other node [default: the best standby]
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// Only these virtual addresses; may be repeated. Without it, all that this node holds
    #[arg(long, value_name = "NAME")]
    vip: Vec<String>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Only show what would move; exits with 3
    #[arg(long)]
    dry_run: bool,
}

pub(super) fn run(args: &DrillArgs, session: &mut Session<'_>) -> CommandResult {
    let author = session.author.to_owned();
    let request = Drill { to: args.to.clone(), vips: args.vip.clone(), dry_run: true, author };
    let plan: Drilled = session.client.post("/v1/drill", &request)?;
    if args.dry_run {
        print_result(&plan, session)?;
        return Ok(Exit::Differs);
    }
    let vips: Vec<&str> = plan.moves.iter().map(|one| one.vip.as_str()).collect();
    let question =
        format!("{} moves {} to {} and takes it back. Go on?", plan.node, vips.join(", "), plan.other);
    session.confirm(args.yes, &question)?;
    let done: Drilled = session.client.post("/v1/drill", &Drill { dry_run: false, ..request })?;
    print_result(&done, session)?;
    Ok(match done.verdict {
        Some(DrillVerdict::Passed) => Exit::Ok,
        Some(DrillVerdict::Incomplete | DrillVerdict::WithLosses) => Exit::Degraded,
        Some(DrillVerdict::NotMoved) => Exit::Refused,
        Some(DrillVerdict::NotBack) | None => Exit::Error,
    })
}

fn print_result(report: &Drilled, session: &mut Session<'_>) -> std::io::Result<()> {
    if session.screen.is_json() {
        return session.screen.json(report);
    }
    let Drilled { node, other, author, .. } = report;
    match report.verdict {
        None => {
            session.screen.line(&format!("would move to {other} and back to {node}; nothing was changed"))?;
        }
        Some(verdict) => {
            let colour = match verdict {
                DrillVerdict::Passed => Colour::Good,
                DrillVerdict::Incomplete | DrillVerdict::WithLosses | DrillVerdict::NotMoved => {
                    Colour::Warning
                }
                DrillVerdict::NotBack => Colour::Bad,
            };
            let word = session.screen.paint(verdict.word(), Some(colour));
            writeln!(session.screen.out, "DRILL: {word}")?;
            let (began, took) = (moment(report.began_ms), age(report.took_ms));
            session.screen.line(&format!("{node} to {other} and back, {began}, took {took}, by {author}"))?;
        }
    }
    for reason in &report.reasons {
        session.screen.line(&format!("- {reason}"))?;
    }
    if !report.moves.is_empty() {
        session.screen.line("")?;
        session.screen.table(&move_table(report))?;
    }
    if report.seen.is_empty() {
        return Ok(());
    }
    session.screen.line("")?;
    session.screen.table(&probe_table(&report.seen))?;
    let outside = |seen: &ProbeResult| seen.vantage == Vantage::Outside && seen.failed < seen.attempts;
    if !report.seen.iter().any(outside) {
        let what = "No node without a part in the moves reached the service: how a client sees them was not measured.";
        session.screen.line(what)?;
    }
    Ok(())
}

fn move_table(report: &Drilled) -> Table {
    let columns: [ColumnSpec<'_, DrillMove>; 5] = [
        ("VIP", &|one| Cell::from(&one.vip)),
        ("FROM", &|one| Cell::from(&one.from)),
        ("TO", &|one| Cell::from(&one.to)),
        (">TOOK", &|one| Cell::from(or_dash(one.took_ms.map(age)))),
        ("CONNECTIONS", &|one| Cell::from(or_dash(report.verdict.map(|_| describe_connections(one))))),
    ];
    Table::of(&report.moves, &columns)
}

fn describe_connections(one: &DrillMove) -> String {
    let count = one.connections.map_or_else(|| "an unknown number".to_owned(), |count| count.to_string());
    match (&one.stays, &one.broken, one.took_ms) {
        (Some(why), ..) => format!("it stays: {why}"),
        (_, Some(why), _) => format!("{count} broken: {why}"),
        (.., None) => "it came back by itself (preempt)".to_owned(),
        _ => format!("{count} went on, 0 broken"),
    }
}

fn probe_table(seen: &[ProbeResult]) -> Table {
    let columns: [ColumnSpec<'_, ProbeResult>; 7] = [
        ("MOVE", &|one| Cell::from(if one.leg == Leg::There { "there" } else { "back" })),
        ("SEEN FROM", &|one| Cell::from(&one.node)),
        ("WHICH IS", &|one| {
            Cell::from(match one.vantage {
                Vantage::Outside if one.attempts > 0 && one.failed == one.attempts => {
                    "outside, without a route"
                }
                Vantage::Outside => "outside",
                Vantage::OldHolder => "the old holder",
                Vantage::NewHolder => "the new holder",
            })
        }),
        (">TRIED", &|one| Cell::from(one.attempts)),
        (">OVER NETWORK", &|one| Cell::from(one.over_network)),
        (">FAILED", &|one| Cell::from(one.failed)),
        (">LONGEST GAP", &|one| Cell::from(age(one.gap_ms))),
    ];
    Table::of(seen, &columns)
}

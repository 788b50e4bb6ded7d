//! `cygnet connections remaining`, the wait of `cygnet node drain`, and the hint for `cygnet drain`.

use std::time::{Duration, Instant};

use clap::Args;
use cygnet_base::vip::{AtDeadline, LeftView};
use cygnet_daemon::base::age::age;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::types::counts::plural;
use cygnet_daemon::types::drain::{DRAIN_LISTED_MAX, Drain, Drains, LeftConnection, LeftProtocol};

use super::Session;
use super::client::with_query;
use super::counts::{OUTAGE_MAX, POLL_INTERVAL};
use super::exit::{CommandResult, Exit};
use super::output::{Cell, ColumnSpec, Table, or_dash};

/// Default number of connections on a terminal: one screen.
const DEFAULT_LISTED: usize = 20;

/// `cygnet drain`.
#[derive(Debug, Args)]
pub(super) struct DrainArgs {
    // Accepted so that an attempt to drain something gets a hint.
    #[arg(hide = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct RemainingArgs {
    /// Maximum number of listed connections [default: 20 on a terminal, otherwise 50000]
    #[arg(long, value_name = "N", value_parser = parse_limit)]
    limit: Option<usize>,
    /// Exit with 3 also while only UDP flows remain; a VPN or a call may never end by itself
    #[arg(long)]
    flows: bool,
}

fn parse_limit(text: &str) -> Result<usize, String> {
    let limit = text.parse().ok().filter(|n| *n <= DRAIN_LISTED_MAX);
    limit.ok_or_else(|| format!("write 0 to {DRAIN_LISTED_MAX}"))
}

pub(super) fn hint() -> CommandResult {
    let remedy = "`cygnet server drain` drains a server, and `cygnet node drain` this node; `cygnet connections remaining` \
                  lists the connections that are left here after a move";
    Err(ApiError::new(ErrorCode::Usage, "`cygnet drain` drains nothing", remedy).into())
}

pub(super) fn list_remaining(
    RemainingArgs { limit, flows }: &RemainingArgs,
    session: &mut Session<'_>,
) -> CommandResult {
    let all = if session.screen.shortens() { DEFAULT_LISTED } else { DRAIN_LISTED_MAX };
    let query = [("limit", Some(limit.unwrap_or(all).to_string()))];
    let response: Drains = session.client.get(&with_query("/v1/drain", &query))?;
    let has_flows = *flows && response.drains.iter().any(|drain| drain.left.flows > 0);
    let exit = if obstacles(&response).is_empty() && !has_flows { Exit::Ok } else { Exit::Differs };
    if session.screen.write_if_json(&response)? {
        return Ok(exit);
    }
    if !response.active.is_empty() {
        let names = response.active.join(", ");
        session.screen.line(&format!("{} has {names}: a stop may break connections", response.node))?;
    }
    if response.drains.is_empty() {
        let line = format!("no connection goes on through {} after a move", response.node);
        session.screen.line(&line)?;
        return Ok(exit);
    }
    for drain in &response.drains {
        let Drain { vip, left, .. } = drain;
        let flows = if left.flows > 0 { format!(" and {} UDP flows", left.flows) } else { String::new() };
        let line = format!(
            "vip {vip}: {} of {} connections{flows} go on here, through {}, {} after the move{}",
            left.left,
            left.of,
            left.through,
            age(left.since_ms),
            deadline(left)
        );
        session.screen.line(&line)?;
    }
    if response.drains.iter().all(|drain| drain.connections.is_empty()) {
        return Ok(exit);
    }
    writeln!(session.screen.out)?;
    session.screen.table(&connection_table(&response.drains))?;
    let (listed, left) = response.drains.iter().fold((0, 0), |(listed, left), drain| {
        (listed + drain.connections.len(), left + drain.left.left + drain.left.flows)
    });
    if listed < left {
        session.screen.line(&format!("{listed} of {left}; more: --limit {left}"))?;
    }
    Ok(exit)
}

/// Why a stop of the node would break connections.
fn obstacles(Drains { active, drains, .. }: &Drains) -> Vec<String> {
    let open = drains.iter().filter(|drain| drain.left.left > 0);
    let open =
        open.map(|drain| format!("{} of vip {} still open", plural(drain.left.left as u64), drain.vip));
    active.iter().map(|vip| format!("it still has vip {vip}")).chain(open).collect()
}

/// Polls until the node has neither an address nor a connection through one.
pub(super) fn wait_until_none_remain(timeout: Duration, session: &Session<'_>) -> Result<(), ApiError> {
    let started = Instant::now();
    let mut responded = started;
    loop {
        match session.client.get::<Drains>("/v1/drain?limit=0") {
            Ok(response) => {
                responded = Instant::now();
                let obstacles = obstacles(&response);
                if obstacles.is_empty() {
                    return Ok(());
                }
                if started.elapsed() >= timeout {
                    let time = humantime::format_duration(timeout);
                    let error =
                        format!("{} is not idle after {time}: {}", response.node, obstacles.join("; "));
                    let remedy = "the drain stays; wait again, or see `cygnet connections remaining` and `cygnet connections close`";
                    return Err(ApiError::new(ErrorCode::TimedOut, error, remedy));
                }
            }
            Err(_) if responded.elapsed() < OUTAGE_MAX && started.elapsed() < timeout => {}
            Err(error) => return Err(error),
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Describes the deadline and its action, as the end of a line.
pub(super) fn deadline(left: &LeftView) -> String {
    match (left.deadline_ms, left.at_deadline) {
        (None, _) => String::new(),
        (Some(0), AtDeadline::Close) => format!("; the deadline is over, {} were closed", left.closed),
        (Some(0), AtDeadline::Keep) => "; the deadline is over, they are kept".to_owned(),
        (Some(ms), AtDeadline::Close) => format!("; closed in {}", age(ms)),
        (Some(ms), AtDeadline::Keep) => format!("; the deadline is in {}, and keeps them", age(ms)),
    }
}

fn connection_table(drains: &[Drain]) -> Table {
    let all = drains.iter().flat_map(|drain| drain.connections.iter().map(move |one| (&drain.vip, one)));
    let columns: [ColumnSpec<'_, (&String, &LeftConnection)>; 6] = [
        ("VIP", &|(vip, _)| Cell::from(vip)),
        ("CLIENT", &|(_, one)| Cell::from(one.client)),
        ("TO", &|(_, one)| match one.protocol {
            LeftProtocol::Tcp => Cell::from(one.to),
            LeftProtocol::Udp => Cell::from(format!("{}/udp", one.to)),
        }),
        ("SERVICE", &|(_, one)| Cell::from(or_dash(one.service.as_ref()))),
        ("SERVER", &|(_, one)| Cell::from(or_dash(one.server.as_ref()))),
        (">IDLE", &|(_, one)| Cell::from(or_dash(one.idle_ms.map(age)))),
    ];
    Table::of(&all.collect::<Vec<_>>(), &columns)
}

//! Connection counts over all nodes, for the commands that show servers and services; and waiting until they are zero.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use serde::Serialize;

use super::Session;
use super::client::{Client, with_query};
use super::exit::Stop;
use super::output::Screen;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::reporting::status::Status;
use cygnet_daemon::types::connections::{Gap, SilentNode};
use cygnet_daemon::types::counts::{Counts, CountsQuery, plural};
use cygnet_daemon::types::findings::{Reason, Verdict};

/// The interval at which `--wait` polls.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long `--wait` tolerates a node that does not respond. The API moves to the new process during an upgrade.
pub(super) const OUTAGE_MAX: Duration = Duration::from_secs(5);

/// A response in JSON, with the counts of all nodes beside its own fields.
#[derive(Serialize)]
pub(super) struct WithCounts<'w, T> {
    #[serde(flatten)]
    pub(super) body: &'w T,
    pub(super) counts: &'w Counts,
}

pub(super) fn get(query: &CountsQuery, client: &Client) -> Result<Counts, ApiError> {
    let CountsQuery { service, server, machine } = query.clone();
    let query = [("service", service), ("server", server), ("machine", machine.map(|at| at.to_string()))];
    client.get(&with_query("/v1/connections/counts", &query))
}

/// The counts of several queries together.
fn get_all(queries: &[CountsQuery], client: &Client) -> Result<Counts, ApiError> {
    let mut all = Counts::default();
    for query in queries {
        let Counts { nodes, servers, mut silent, absent } = get(query, client)?;
        silent.retain(|node| !all.silent.contains(node));
        all.nodes = nodes;
        all.absent = absent;
        all.servers.extend(servers);
        all.silent.extend(silent);
    }
    Ok(all)
}

/// Prints a line for each node or old process that could not be counted.
pub(super) fn print_gaps(counts: &Counts, screen: &mut Screen<'_>) -> io::Result<()> {
    counts.silent.iter().try_for_each(|silent| screen.print_advice("", 2, &silent.describe(), ""))
}

/// Adds the connections of all nodes to the services of a status, and a note about those that could not be counted.
pub(super) fn complete(status: &mut Status, session: &Session<'_>) -> Result<(), ApiError> {
    if status.facts.services.is_empty() {
        return Ok(());
    }
    let counts = get(&CountsQuery::default(), &session.client)?;
    let sums = counts.sums(|count| count.upstream.service.as_str());
    for service in &mut status.facts.services {
        service.connections = sums.get(service.name.as_str()).copied().unwrap_or(0);
    }
    let note = |what| Reason { verdict: Verdict::Ok, what, remedy: String::new() };
    status.reasons.extend(counts.silent.iter().map(SilentNode::describe).map(note));
    Ok(())
}

/// The servers that `server drain` is about.
pub(super) struct Drain<'d> {
    pub(super) name: &'d str,
    /// Their counts; no server is in two.
    pub(super) queries: Vec<CountsQuery>,
    /// `--move`.
    pub(super) moves: bool,
    /// `--wait`.
    pub(super) wait: Option<Duration>,
}

impl Drain<'_> {
    /// Prints the result, as `line` or as `body`, with the connections that are left, and waits for their end.
    pub(super) fn report(
        &self,
        body: &impl Serialize,
        line: &str,
        session: &mut Session<'_>,
    ) -> Result<(), Stop> {
        let mut counts = get_all(&self.queries, &session.client)?;
        let all = get(&CountsQuery::default(), &session.client)?;
        let screen = &mut session.screen;
        if !screen.is_json() {
            screen.line(line)?;
            if counts.total() > 0 {
                let fate =
                    if self.moves { "being ended, so that clients go elsewhere" } else { "still open" };
                screen.line(&format!("{} {fate}", counts.describe()))?;
            }
            print_gaps(&counts, screen)?;
            for silent in counts.silent.iter().filter(|it| it.gap == Gap::Disconnected) {
                let what =
                    format!("if {} is alive, it may send new clients there until it reconnects", silent.node);
                screen.print_advice("", 2, &what, "")?;
            }
            for (machine, connections) in former_machines(&counts, &all) {
                let what = format!(
                    "not included: {} to {machine}, a former server of the same service",
                    plural(connections)
                );
                screen.print_advice("", 2, &what, &format!("cygnet server drain {machine} --wait"))?;
            }
            screen.out.flush()?;
        }
        if let Some(timeout) = self.wait {
            counts = wait_until_idle(self.name, &self.queries, timeout, session)?;
        }
        if !session.screen.write_if_json(&WithCounts { body, counts: &counts })? && self.wait.is_some() {
            let nodes = if counts.absent.is_empty() {
                "any node".to_owned()
            } else {
                format!(
                    "{}; {} is lost, and holds no address",
                    counts.nodes.join(" or "),
                    counts.absent.join(", ")
                )
            };
            session.screen.line(&format!("{} is idle: no connection is left on {nodes}", self.name))?;
        }
        Ok(())
    }
}

/// The connections that the services of `own` still have to machines that have left them, and that `own` lacks.
fn former_machines(own: &Counts, all: &Counts) -> BTreeMap<IpAddr, u64> {
    let current = own.servers.iter().filter(|count| !count.removed);
    let services: BTreeSet<&String> = current.map(|count| &count.upstream.service).collect();
    let mut machines = BTreeMap::new();
    for count in
        all.servers.iter().filter(|count| count.removed && services.contains(&count.upstream.service))
    {
        let is_included = own.servers.iter().any(|included| included.upstream == count.upstream);
        if let Some(machine) = count.upstream.machine().filter(|_| !is_included) {
            *machines.entry(machine).or_default() += count.connections;
        }
    }
    machines
}

/// Why the servers are not idle yet; empty if they are.
fn reasons_not_idle(counts: &Counts) -> Vec<String> {
    let open = (counts.total() > 0).then(|| format!("{} still open", counts.describe()));
    let serving = counts.servers.iter().find(|count| !count.drained);
    let serving = serving.map(|count| format!("it is not drained on {}", count.node));
    let bound = counts.servers.iter().find(|count| count.bound_clients);
    let bound =
        bound.map(|count| format!("its cookie or sticky clients still send requests through {}", count.node));
    open.into_iter()
        .chain(serving)
        .chain(bound)
        .chain(counts.silent.iter().filter(|it| !counts.absent.contains(&it.node)).map(SilentNode::describe))
        .collect()
}

/// Polls until every node has drained these servers, and no connection to them is left.
///
/// # Errors
/// [`ErrorCode::TimedOut`], also if a node or an old process could not be counted until then.
fn wait_until_idle(
    name: &str,
    queries: &[CountsQuery],
    timeout: Duration,
    session: &Session<'_>,
) -> Result<Counts, ApiError> {
    let started = Instant::now();
    let (mut responded, mut was_idle) = (started, false);
    loop {
        let counts = match get_all(queries, &session.client) {
            Ok(counts) => counts,
            Err(_) if responded.elapsed() < OUTAGE_MAX && started.elapsed() < timeout => {
                std::thread::sleep(POLL_INTERVAL);
                continue;
            }
            Err(error) => return Err(error),
        };
        responded = Instant::now();
        let obstacles = reasons_not_idle(&counts);
        // Twice in a row: while an address moves, neither node may count its kernel connections.
        if obstacles.is_empty() && was_idle {
            return Ok(counts);
        }
        was_idle = obstacles.is_empty();
        if !was_idle && started.elapsed() >= timeout {
            let time = humantime::format_duration(timeout);
            let error = format!("{name} is not idle after {time}: {}", obstacles.join("; "));
            let remedy = match counts.silent.iter().any(|silent| silent.gap == Gap::Disconnected) {
                true => {
                    "the drain stays; a node that is switched off has no connections, but one that is cut off may"
                }
                false => {
                    "the drain stays; wait again, or see `cygnet connections list` and `cygnet connections close`"
                }
            };
            return Err(ApiError::new(ErrorCode::TimedOut, error, remedy));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

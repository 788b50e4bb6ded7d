//! `cygnet switchover`.

mod plan;

use std::time::{Duration, Instant};

use clap::Args;
use cygnet_ha::vip::driver::{Moved, NotMoved};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Session;
use super::exit::{CommandResult, Exit, Stop};
use super::output::{Cell, Table};
use cygnet_daemon::base::age::age;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::reporting::status::Status;
use cygnet_daemon::shared::view::UPGRADE_TIME;
use cygnet_daemon::types::facts::{Facts, MemberFacts};
use cygnet_daemon::types::switchover::{SwitchOver, SwitchedOver};
use plan::Plan;

/// How often to check whether an upgrade has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// `cygnet switchover`.
#[derive(Debug, Args)]
#[command(after_help = "Example: cygnet switchover --to lb2\n\n\
                        Run it on any node. Without --vip it moves the addresses that this node holds; if it holds none, or is \
                        the target, those of the other nodes.\n\n\
                        The target node takes each address and announces it before the old one lets go: no new connection \
                        fails. Open connections and UDP flows go on through the old node until they end, where both kernels have \
                        nf_tables; --dry-run says so, and how many there are; `cygnet connections remaining` there lists them. \
                        The address stays on the new node, even if the old node is preferred. It returns when you move it back, \
                        when the new node fails, or after the old node has been down.")]
pub(super) struct SwitchoverArgs {
    /// The node that is to hold the addresses [default: the best standby]
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// Only these virtual addresses; may be repeated.
    #[arg(long, value_name = "NAME")]
    vip: Vec<String>,
    /// Even if the target node cannot serve some service, or reaches fewer servers
    #[arg(long)]
    force: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Only show what would happen; exits with 3 if anything would
    #[arg(long)]
    dry_run: bool,
}

/// The result in JSON.
#[derive(Serialize)]
struct Report<'r> {
    /// The results of all holders together, under the name of the first.
    #[serde(flatten)]
    total: SwitchedOver,
    /// The result of each holder, if there are several.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    holders: &'r [SwitchedOver],
    /// The addresses that the target holds already.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    already: &'r [String],
}

/// Sends the requests of one command.
struct Requests<'r> {
    args: &'r SwitchoverArgs,
    facts: &'r Facts,
}

impl Requests<'_> {
    /// Lists the addresses that a node holds now. The status would not do: it lags behind a move that has just ended.
    fn held_by(&self, node: &str, session: &Session<'_>) -> Result<Vec<String>, ApiError> {
        let request = SwitchOver { to: None, force: true, ..self.request(node, Vec::new(), true, session) };
        Ok(addresses(&post(&request, session)?))
    }

    fn request(&self, holder: &str, vips: Vec<String>, dry_run: bool, session: &Session<'_>) -> SwitchOver {
        SwitchOver {
            from: (holder != self.facts.node).then(|| holder.to_owned()),
            to: self.args.to.clone(),
            vips,
            force: self.args.force,
            dry_run,
            author: session.author.to_owned(),
        }
    }

    /// A script that empties a node before its reboot does the opposite on a standby.
    fn warn_of_pull(&self, mut result: SwitchedOver) -> SwitchedOver {
        let here = &self.facts.node;
        if self.args.to.is_none() && result.moved.iter().any(|one| one.to == *here) {
            result.warnings.push(format!(
                "this moves addresses onto this node, {here}; `cygnet node drain` keeps them off it"
            ));
        }
        result
    }

    /// Carries out one holder's part of the plan. The request names the holder and the addresses of the dry run, so
    /// an address that has moved since then is refused instead of moved again.
    fn carry_out(
        &self,
        planned: &SwitchedOver,
        earlier: &[SwitchedOver],
        session: &Session<'_>,
    ) -> Result<SwitchedOver, ApiError> {
        let vips = addresses(planned);
        let mut request = self.request(&planned.node, vips.clone(), false, session);
        let has_all = self.facts.vips.iter().all(|vip| vips.contains(&vip.name));
        if self.args.vip.is_empty() && request.from.is_none() && has_all {
            // No other address can have arrived, and the audit log keeps the operator's words.
            request.vips.clear();
        }
        if !earlier.is_empty() {
            // An address takes its whole group along, which may include one that this command has just moved there.
            let again = addresses(&post(&SwitchOver { dry_run: true, ..request.clone() }, session)?);
            if let Some(vip) = again.iter().find(|vip| !vips.contains(vip)) {
                let error = format!("{vip} has arrived in its group, and would move again");
                return Err(ApiError::new(ErrorCode::Refused, error, "see `cygnet status`"));
            }
        }
        let mut done = post(&request, session)?;
        let reported = addresses(&done);
        let gone = vips.into_iter().filter(|vip| !reported.contains(vip));
        done.refused.extend(gone.map(NotMoved::not_held));
        Ok(self.warn_of_pull(done))
    }
}

fn post(request: &SwitchOver, session: &Session<'_>) -> Result<SwitchedOver, ApiError> {
    post_after_upgrade("/v1/switchover", request, session)
}

/// Repeats a request while the node refuses it for an upgrade, which may have begun since the last status.
pub(super) fn post_after_upgrade<T: DeserializeOwned>(
    path: &str,
    request: &impl Serialize,
    session: &Session<'_>,
) -> Result<T, ApiError> {
    let deadline = Instant::now() + UPGRADE_TIME;
    loop {
        match session.client.post(path, request) {
            Err(refusal) if refusal.upgrading && Instant::now() < deadline => {
                std::thread::sleep(POLL_INTERVAL);
            }
            result => return result,
        }
    }
}

/// All addresses in a result.
fn addresses(result: &SwitchedOver) -> Vec<String> {
    let moved = result.moved.iter().map(|one| &one.vip);
    moved.chain(result.refused.iter().map(|kept| &kept.vip)).cloned().collect()
}

/// The status, once no node starts or is being upgraded. A move that meets an upgrade all the same waits for it, or is refused.
pub(super) fn facts_after_upgrades(session: &Session<'_>) -> Result<Facts, ApiError> {
    let deadline = Instant::now() + UPGRADE_TIME;
    loop {
        let Status { facts, .. } = session.client.get("/v1/status")?;
        if !facts.members.iter().any(MemberFacts::awaits_process) || Instant::now() >= deadline {
            return Ok(facts);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

pub(super) fn run(args: &SwitchoverArgs, session: &mut Session<'_>) -> CommandResult {
    let facts = facts_after_upgrades(session)?;
    let requests = Requests { args, facts: &facts };
    let make_plan =
        || plan::plan(&facts, args.to.as_deref(), &args.vip, |node| requests.held_by(node, session));
    let mut plan = make_plan()?;
    if !plan.unheld.is_empty() {
        // The nodes are queried in turn, so an address that has moved meanwhile was seen on none.
        plan = make_plan()?;
    }
    let dry_run = |(holder, vips): &(String, Vec<String>)| {
        post(&requests.request(holder, vips.clone(), true, session), session)
            .map(|result| requests.warn_of_pull(result))
    };
    let planned: Vec<SwitchedOver> = plan.moves.iter().map(dry_run).collect::<Result<_, _>>()?;
    let moves_any = planned.iter().any(|result| !result.moved.is_empty());
    let exit = |results: &[SwitchedOver]| {
        let refused: Vec<&NotMoved> = results.iter().flat_map(|result| &result.refused).collect();
        if refused.iter().any(|kept| kept.is_unknown()) {
            Exit::TimedOut
        } else if refused.is_empty() && plan.unheld.is_empty() {
            Exit::Ok
        } else {
            Exit::Refused
        }
    };
    if args.dry_run || !moves_any {
        print_results(&planned, &plan, &requests, session)?;
        return Ok(match (moves_any, args.dry_run && plan.already.is_empty()) {
            (true, _) => Exit::Differs,
            (false, true) => Exit::Refused,
            (false, false) => exit(&planned),
        });
    }
    session.confirm(args.yes, &question(&planned, &facts.node))?;
    let mut done = Vec::new();
    for part in &planned {
        if part.moved.is_empty() {
            done.push(part.clone());
            continue;
        }
        match requests.carry_out(part, &done, session) {
            Ok(result) => done.push(result),
            Err(error) => return Err(with_earlier_moves(error, &done).into()),
        }
    }
    print_results(&done, &plan, &requests, session)?;
    Ok(exit(&done))
}

fn describe_moves(result: &SwitchedOver) -> String {
    result.moved.iter().map(|one| format!("{} to {}", one.vip, one.to)).collect::<Vec<_>>().join(", ")
}

fn question(planned: &[SwitchedOver], here: &str) -> String {
    let sentence = |part: &SwitchedOver| {
        let SwitchedOver { node, connections, .. } = part;
        let place = if node == here { "here" } else { "there" };
        let breaks = part.moved.iter().find_map(|one| Some(format!("they break: {}", one.breaks.as_ref()?)));
        let flows = part.moved.iter().find_map(broken_flows);
        let lost: String = breaks
            .iter()
            .chain(&flows)
            .chain(&part.lost)
            .chain(&part.warnings)
            .map(|lost| format!("; {lost}"))
            .collect();
        format!("{node} moves {} ({connections} connections run {place}{lost}). ", describe_moves(part))
    };
    planned.iter().filter(|part| !part.moved.is_empty()).map(sentence).collect::<String>() + "Go on?"
}

/// Adds to the error of one holder what the holders before it have moved.
fn with_earlier_moves(mut error: ApiError, done: &[SwitchedOver]) -> ApiError {
    for result in done.iter().filter(|result| !result.moved.is_empty()) {
        error.error += &format!("; before that, {} has moved {}", result.node, describe_moves(result));
    }
    error
}

/// The effect of a move on the connections of the address, or of a planned move.
pub(super) fn connection_effect(one: &Moved, node: &str, dry: bool) -> String {
    let connections = match (one.breaks.as_ref().filter(|_| one.reset && one.uncounted.is_none()), dry) {
        (Some(why), true) => format!("would move: {} connections will be reset: {why}", one.connections),
        (Some(why), false) => {
            format!("moved: no connection goes on; {} were broken by a reset: {why}", one.connections)
        }
        (None, true) => describe_planned_effect(one, node),
        (None, false) => describe_effect(one, node),
    };
    match broken_flows(one) {
        Some(flows) => format!("{connections}; {flows}"),
        None if one.breaks.is_some() || one.uncounted.is_some() => connections,
        None => format!("{connections}; 0 {}", if dry { "will break" } else { "were broken" }),
    }
}

/// The UDP flows that a move does not keep, if there are any.
pub(super) fn broken_flows(one: &Moved) -> Option<String> {
    let why = one.flows_break.as_ref()?;
    Some(format!("{} UDP flows break, and start again: {why}", one.flows))
}

/// "3 connections", with the UDP flows that go on too.
fn describe_kept(one: &Moved) -> String {
    if one.flows > 0 && one.flows_break.is_none() {
        format!("{} connections and {} UDP flows", one.connections, one.flows)
    } else {
        format!("{} connections", one.connections)
    }
}

/// The effect of a planned move on the connections.
fn describe_planned_effect(one: &Moved, node: &str) -> String {
    match (&one.breaks, &one.uncounted) {
        (None, Some(why)) => format!(
            "stays, unless the kernel lists its connections by then: how many there are is not known: {why}"
        ),
        (Some(breaks), Some(why)) => format!(
            "would move: its connections, which cannot be counted ({why}), will break when their clients send next: {breaks}"
        ),
        (None, None) => {
            format!("would move: {} will go on through {node} until they end", describe_kept(one))
        }
        (Some(why), None) => format!(
            "would move: {} connections will break when their clients send next: {why}",
            one.connections
        ),
    }
}

/// The effect of a move on the connections.
fn describe_effect(one: &Moved, node: &str) -> String {
    match (&one.breaks, &one.uncounted) {
        (Some(breaks), Some(why)) => format!(
            "moved: its connections, which could not be counted ({why}), break when their clients send next: {breaks}"
        ),
        (None, _) => format!("moved: {} go on through {node} until they end", describe_kept(one)),
        (Some(why), None) => {
            format!("moved: {} connections break when their clients send next: {why}", one.connections)
        }
    }
}

fn print_results(
    results: &[SwitchedOver],
    plan: &Plan,
    requests: &Requests<'_>,
    session: &mut Session<'_>,
) -> Result<(), Stop> {
    let unheld = plan.unheld.iter().map(|vip| NotMoved::stays(vip, plan::UNHELD));
    let total = SwitchedOver {
        node: results.first().map_or(&requests.facts.node, |first| &first.node).clone(),
        connections: results.iter().map(|result| result.connections).sum(),
        moved: results.iter().flat_map(|result| result.moved.clone()).collect(),
        refused: results.iter().flat_map(|result| result.refused.clone()).chain(unheld).collect(),
        lost: results.iter().flat_map(|result| result.lost.clone()).collect(),
        warnings: results.iter().flat_map(|result| result.warnings.clone()).collect(),
    };
    if session.screen.is_json() {
        let holders = if results.len() > 1 { results } else { &[] };
        return Ok(session.screen.json(&Report { total, holders, already: &plan.already })?);
    }
    if !total.moved.is_empty() || !total.refused.is_empty() {
        session.screen.table(&table(results, &plan.unheld, requests.args.dry_run))?;
    } else if plan.already.is_empty() {
        session.screen.line("there is no virtual address to move")?;
    }
    if let Some(to) = requests.args.to.as_ref().filter(|_| !plan.already.is_empty()) {
        session.screen.line(&format!("{to} holds {} already", plan.already.join(", ")))?;
    }
    for line in total.lost.iter().chain(&total.warnings) {
        session.screen.line(line)?;
    }
    Ok(())
}

fn table(results: &[SwitchedOver], unheld: &[String], dry: bool) -> Table {
    let mut table = Table::new(&["VIP", "FROM", "TO", ">TOOK", "WHAT"]);
    let mut row = |cells: [&str; 5]| table.row(cells.into_iter().map(Cell::from).collect());
    for SwitchedOver { node, moved, refused, .. } in results {
        for one in moved {
            let took = if dry { "-".to_owned() } else { age(one.took_ms) };
            row([&one.vip, node, &one.to, &took, &connection_effect(one, node, dry)]);
        }
        for kept in refused {
            let result = if kept.is_unknown() { "unknown, see `cygnet status`" } else { "stays" };
            row([&kept.vip, node, "-", "-", &format!("{result}: {}", kept.why)]);
        }
    }
    for vip in unheld {
        row([vip, "-", "-", "-", plan::UNHELD]);
    }
    table
}

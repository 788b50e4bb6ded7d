//! `cygnet switchover`.

use clap::Args;
use cygnet_ha::vip::Role;
use cygnet_ha::vip::driver::Moved;

use super::Session;
use super::exit::{Exit, Outcome};
use super::output::{Cell, Table};
use cygnet_daemon::status::{MemberFacts, Status, age};
use cygnet_daemon::switchover::types::{SwitchOver, SwitchedOver};

/// `cygnet switchover`.
#[derive(Debug, Args)]
#[command(after_help = "Example: cygnet switchover --to lb2\n\n\
                        The other node takes each address and announces it before this one lets go: no new connection \
                        fails. Connections that run here go on through this node until they end, where both kernels \
                        have nf_tables; --dry-run says so, and how many there are; `cygnet drain status` says who is left. The address \
                        stays there, also if this node is preferred, until it is moved back, the other node fails, or \
                        this one has been down.\n\n\
                        Run it on the node that holds the addresses.")]
pub(super) struct SwitchoverArgs {
    /// The node that is to hold the addresses [default: the best standby]
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// Only these virtual addresses; may be repeated. Without it, all that this node holds
    #[arg(long, value_name = "NAME")]
    vip: Vec<String>,
    /// Even if the other node cannot serve some service, or reaches fewer servers
    #[arg(long)]
    force: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Only show what would happen; exits with 3 if anything would
    #[arg(long)]
    dry_run: bool,
}

pub(super) fn run(args: &SwitchoverArgs, session: &mut Session<'_>) -> Outcome {
    let request = SwitchOver {
        to: args.to.clone(),
        vips: args.vip.clone(),
        force: args.force,
        dry_run: true,
        author: session.author.to_owned(),
    };
    let first: SwitchedOver = session.client.post("/v1/switchover", &request)?;
    if args.dry_run {
        print_result(&first, true, session)?;
        return Ok(if first.moved.is_empty() { Exit::Refused } else { Exit::Differs });
    }
    if !first.moved.is_empty() {
        let moves: Vec<String> = first.moved.iter().map(|one| format!("{} to {}", one.vip, one.to)).collect();
        let lost = first.lost.iter().map(|lost| format!("; {lost}")).collect::<String>();
        let question = format!(
            "{} moves {} ({} connections run here{lost}). Go on?",
            first.node,
            moves.join(", "),
            first.connections
        );
        session.confirm(args.yes, &question)?;
    }
    let done: SwitchedOver =
        session.client.post("/v1/switchover", &SwitchOver { dry_run: false, ..request })?;
    print_result(&done, false, session)?;
    Ok(if done.refused.is_empty() { Exit::Ok } else { Exit::Refused })
}

/// The effect of a move on the connections of the address, or of a planned move.
pub(super) fn connection_effect(one: &Moved, node: &str, dry: bool) -> String {
    if dry { describe_planned_effect(one, node) } else { describe_effect(one, node) }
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
        (None, None) => format!(
            "would move: {} connections will go on through {node} until they end; 0 will break",
            one.connections
        ),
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
        (None, _) => format!(
            "moved: {} connections go on through {node} until they end; 0 were broken",
            one.connections
        ),
        (Some(why), None) => {
            format!("moved: {} connections break when their clients send next: {why}", one.connections)
        }
    }
}

fn print_result(
    response: &SwitchedOver,
    dry: bool,
    session: &mut Session<'_>,
) -> Result<(), super::exit::Stop> {
    if session.screen.is_json() {
        session.screen.json(response)?;
        return Ok(());
    }
    if response.moved.is_empty() && response.refused.is_empty() {
        let holders = other_holders(session)?;
        let remedy = if holders.is_empty() {
            String::new()
        } else {
            format!("; run the command on {}", holders.join(", "))
        };
        session.screen.line(&format!("{} holds no virtual address{remedy}", response.node))?;
        return Ok(());
    }
    let mut table = Table::new(&["VIP", "FROM", "TO", ">TOOK", "WHAT"]);
    for one in &response.moved {
        table.row(vec![
            Cell::from(&one.vip),
            Cell::from(&response.node),
            Cell::from(&one.to),
            Cell::from(if dry { "-".to_owned() } else { age(one.took_ms) }),
            Cell::from(connection_effect(one, &response.node, dry)),
        ]);
    }
    for kept in &response.refused {
        table.row(vec![
            Cell::from(&kept.vip),
            Cell::from(&response.node),
            Cell::from("-"),
            Cell::from("-"),
            Cell::from(format!("stays: {}", kept.why)),
        ]);
    }
    session.screen.table(&table)?;
    for lost in &response.lost {
        session.screen.line(lost)?;
    }
    Ok(())
}

/// The other nodes that hold a virtual address, according to their latest reports.
fn other_holders(session: &Session<'_>) -> Result<Vec<String>, super::exit::Stop> {
    let status: Status = session.client.get("/v1/status")?;
    let holds = |member: &MemberFacts| {
        let report = member.report.as_ref().filter(|_| member.connected && !member.here);
        report.is_some_and(|report| report.roles.values().any(|role| *role == Role::Active))
    };
    Ok(status.facts.members.into_iter().filter(holds).map(|member| member.name).collect())
}

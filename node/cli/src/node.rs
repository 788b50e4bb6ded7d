//! `cygnet node`.

use std::io;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::exit::{CommandResult, Exit};
use super::output::{Cell, Colour, Table, or_dash};
use super::switchover::{broken_flows, connection_effect, facts_after_upgrades, post_after_upgrade};
use super::{Session, wait};
use cygnet_daemon::base::age::age;
use cygnet_daemon::base::api::types::Admin;
use cygnet_daemon::types::drain::{NodeSet, SetNode};
use cygnet_daemon::types::facts::{Facts, MemberFacts};

/// `cygnet node`.
#[derive(Debug, Args)]
pub(super) struct NodeArgs {
    #[command(subcommand)]
    verb: Option<Verb>,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the nodes, as this one sees them (the default)
    #[command(after_help = "Example: cygnet node list")]
    List,
    /// Take this node out of service: it gives up its addresses and takes none
    #[command(
        after_help = "Example: cygnet node drain --comment 'new kernel' --yes --wait=30m && reboot\n\n\
                            The setting is stored in a local file, across restarts and without a quorum, until \
                            `cygnet node ready`. Its addresses are handed over first, as by `switchover`: running connections and UDP flows \
                            go on through the node while it runs. If they cannot be kept, the drain is refused. \
                            --force drains anyway, and names the connections that break."
    )]
    Drain {
        #[command(flatten)]
        args: DrainArgs,
        /// Wait until this node has no address and no connection through one, at most 10m or this time; exits with 7 if some
        /// are left. UDP flows do not count
        #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true, default_missing_value = wait::DRAIN_DEFAULT,
              value_parser = wait::parse_timeout, conflicts_with = "dry_run")]
        wait: Option<Duration>,
    },
    /// Run beside another balancer: take no port and no address, but keep connections alive when an address moves
    #[command(after_help = "Example: cygnet node coexist\n\n\
                            For the change-over from keepalived or ucarp (docs/migrate/change-over.md). The setting is stored like a drain, \
                            until `cygnet node ready`. An address for which no other node is ready is left to the other \
                            daemons. If none takes it within four advertisement intervals and a second, this node takes it \
                            back, unless --force is given.")]
    Coexist(DrainArgs),
    /// Return this node to service, so that it may hold addresses again
    #[command(after_help = "Example: cygnet node ready")]
    Ready {
        /// End `coexist` even if keepalived or ucarp runs on this machine
        #[arg(long)]
        force: bool,
        /// Only show what would change; exits with 3 if anything would
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Debug, Args)]
struct DrainArgs {
    /// The reason, for other operators
    #[arg(long, value_name = "TEXT", default_value = "")]
    comment: String,
    /// Even if no other node takes over, connections break, or the other node cannot serve some service
    #[arg(long)]
    force: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Only show what would change; exits with 3 if anything would
    #[arg(long)]
    dry_run: bool,
}

pub(super) fn run(args: &NodeArgs, session: &mut Session<'_>) -> CommandResult {
    match args.verb.as_ref().unwrap_or(&Verb::List) {
        Verb::List => list(session),
        Verb::Drain { args, wait } => drain(args, false, *wait, session),
        Verb::Coexist(args) => drain(args, true, None, session),
        Verb::Ready { force, dry_run } => {
            let request = build_request(Admin::Ready, session);
            send_change(&SetNode { force: *force, dry_run: *dry_run, ..request }, None, session)
        }
    }
}

fn build_request(admin: Admin, session: &Session<'_>) -> SetNode {
    let author = session.author.to_owned();
    SetNode { admin, watch: false, author, comment: String::new(), force: false, dry_run: false }
}

fn list(session: &mut Session<'_>) -> CommandResult {
    let facts = session.client.node_facts()?;
    let members = &facts.members;
    if session.screen.write_if_json(&serde_json::json!({ "nodes": members }))? {
        return Ok(Exit::Ok);
    }
    let mut table = Table::new(&["NODE", "ADDRESS", "STATE", ">CONFIG", ">CONNECTIONS", "HEARD"]);
    for member in members {
        let report = member.report.as_ref();
        table.row(vec![
            Cell::from(&member.name),
            Cell::from(member.address),
            state_cell(member, &facts),
            Cell::from(or_dash(report.map(|report| format!("v{}", report.config_version)))),
            Cell::from(or_dash(report.map(|report| report.connections))),
            Cell::from(match member.heard_age_ms {
                _ if member.here => "here".to_owned(),
                Some(ms) => format!("{} ago", age(ms)),
                None => "never".to_owned(),
            }),
        ]);
    }
    session.screen.table(&table)?;
    Ok(Exit::Ok)
}

fn state_cell(member: &MemberFacts, facts: &Facts) -> Cell {
    let reported = member.report.as_ref().map(|report| (report.ready, report.ready_reason.as_str()));
    let reported = if member.here { Some((facts.ready, facts.ready_reason.as_str())) } else { reported };
    match reported {
        _ if member.is_upgrading() => Cell::from("upgrading"),
        _ if !member.connected => Cell::coloured("not connected", Colour::Bad),
        _ if member.witness && member.unfit.is_some() => {
            Cell::coloured("witness, not voting", Colour::Warning)
        }
        _ if member.witness => Cell::from("witness"),
        Some((true, _)) if member.unfit.is_some() => Cell::coloured("last resort", Colour::Warning),
        Some((true, _)) => Cell::from("ready"),
        Some((false, reason)) => Cell::coloured(reason, Colour::Warning),
        None => Cell::coloured("no report yet", Colour::Warning),
    }
}

fn drain(args: &DrainArgs, watch: bool, wait: Option<Duration>, session: &mut Session<'_>) -> CommandResult {
    let (comment, force) = (args.comment.clone(), args.force);
    let request = SetNode { watch, comment, force, ..build_request(Admin::Drain, session) };
    let dry = SetNode { dry_run: true, ..request.clone() };
    if args.dry_run {
        return send_change(&dry, None, session);
    }
    if !force {
        facts_after_upgrades(session)?;
    }
    let first: NodeSet = post_after_upgrade("/v1/node", &dry, session)?;
    if first.changed && !first.gives_up.is_empty() {
        let question = format!(
            "{} gives up {}{}. {}",
            first.node,
            first.gives_up.join(", "),
            describe_impact(&first),
            if watch { "Go on?" } else { "Drain it?" }
        );
        session.confirm(args.yes, &question)?;
    }
    send_change(&request, wait, session)
}

/// The effect of a drain on clients, for the confirmation prompt.
fn describe_impact(first: &NodeSet) -> String {
    let broken = first.moved.iter().filter(|one| one.breaks.is_some()).map(|one| one.vip.as_str());
    let broken: Vec<&str> = broken.chain(first.refused.iter().map(|kept| kept.vip.as_str())).collect();
    if !first.lost.is_empty() {
        return format!(" ({})", first.lost.join("; "));
    }
    let flows = first.moved.iter().find_map(broken_flows);
    match (first.without_standby.as_slice(), broken.as_slice()) {
        ([], []) => flows
            .iter()
            .chain(&first.warnings)
            .map(|warning| format!(" ({warning})"))
            .collect::<Vec<_>>()
            .concat(),
        ([], names) => format!(" (connections of {} will break)", names.join(", ")),
        (names, _) if first.watch => format!(" (keepalived or ucarp must take {})", names.join(", ")),
        (names, _) => format!(" (no node takes {}: clients will be turned away)", names.join(", ")),
    }
}

/// Sends the change, prints its effects, and waits for the end of the connections.
fn send_change(request: &SetNode, wait: Option<Duration>, session: &mut Session<'_>) -> CommandResult {
    let set: NodeSet = post_after_upgrade("/v1/node", request, session)?;
    if !session.screen.is_json() {
        print_effects(&set, request, session)?;
        session.screen.out.flush()?;
    }
    if let Some(timeout) = wait {
        super::drain::wait_until_none_remain(timeout, session)?;
    }
    if !session.screen.write_if_json(&set)? && wait.is_some() {
        session.screen.line(&format!("{} is idle, and can be stopped", set.node))?;
    }
    Ok(if request.dry_run && set.changed { Exit::Differs } else { Exit::Ok })
}

fn print_effects(set: &NodeSet, request: &SetNode, session: &mut Session<'_>) -> io::Result<()> {
    let word = match set.admin {
        Admin::Drain if set.watch => "set to coexist",
        Admin::Drain => "drained",
        Admin::Ready => "ready",
    };
    let node = &set.node;
    session.screen.line(&match (set.changed, request.dry_run) {
        (false, _) => format!("{node} is {word} already"),
        (true, true) => format!("{node} would be {word} (dry run)"),
        (true, false) => format!("{node} is {word}"),
    })?;
    if !set.gives_up.is_empty() {
        let tense = if request.dry_run { "would give" } else { "gives" };
        session.screen.line(&format!("it {tense} up: {}", set.gives_up.join(", ")))?;
    }
    if !set.shares.is_empty() {
        let (names, tense) = (set.shares.join(", "), if request.dry_run { "would go" } else { "goes" });
        let flows = match set.share_flows {
            Some(count @ 1..) => format!("; {count} UDP flows break, and start again there"),
            _ => String::new(),
        };
        let line = format!("its share of {names} {tense} to the other nodes; its connections go on{flows}");
        session.screen.line(&line)?;
    }
    for one in &set.moved {
        let effect = connection_effect(one, node, request.dry_run);
        session.screen.line(&format!("{} to {}: {effect}", one.vip, one.to))?;
    }
    for kept in &set.refused {
        let tense = if request.dry_run { "would break" } else { "break" };
        session.screen.line(&format!("{}: its connections {tense}: {}", kept.vip, kept.why))?;
    }
    if set.watch && !request.dry_run && !request.force {
        for vip in &set.without_standby {
            session.screen.line(&format!("{vip}: another router has taken it"))?;
        }
    }
    for line in set.lost.iter().chain(&set.warnings) {
        session.screen.line(line)?;
    }
    if !set.watched.is_empty() {
        let names = set.watched.join(", ");
        session.screen.line(&format!(
            "another daemon here holds {names}: move it there, unless it runs `cygnet vip check`"
        ))?;
    }
    Ok(())
}

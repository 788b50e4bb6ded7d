//! `cygnet vip`.

mod check;
mod follow;
mod shares;
mod table;

use clap::{Args, Subcommand};

use super::Session;
use super::exit::{CommandResult, Exit};
use super::replay::{self, ReplayArgs};
use check::CheckArgs;
use cygnet_daemon::reporting::status::Vips;
use follow::FollowArgs;
pub(super) use shares::print_shares;
pub(super) use table::table;

/// `cygnet vip`.
#[derive(Debug, Args)]
#[command(after_help = "Example: cygnet vip -o wide\n\n\
                        Below the table are the shares and packets of spread addresses, the routes of the held addresses, the connections that a move has left, and each kind of anomaly on the wire with its count, \
                        its age and the last occurrence. Not every anomaly causes an event.")]
pub(super) struct VipArgs {
    #[command(subcommand)]
    verb: Option<Verb>,
}

impl VipArgs {
    /// Whether the command keeps printing until its reader goes away.
    pub(super) fn only_streams(&self) -> bool {
        matches!(self.verb, Some(Verb::Follow(_) | Verb::Replay(_)))
    }
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the addresses with their role here, their active node, and anomalies on the wire (the default)
    #[command(alias = "list")]
    Status,
    /// Exit with 0 if this node may hold an address; for the scripts of keepalived and ucarp
    Check(CheckArgs),
    /// Print a line whenever a role, the active node or a rival changes, and for each event
    Follow(FollowArgs),
    /// Analyse the advertisements in a packet capture; needs no running node
    Replay(ReplayArgs),
}

pub(super) fn run(args: &VipArgs, session: &mut Session<'_>) -> CommandResult {
    match &args.verb {
        Some(Verb::Replay(args)) => replay::run(args, session),
        Some(Verb::Check(args)) => check::run(args, session),
        Some(Verb::Follow(args)) => follow::run(args, session),
        Some(Verb::Status) | None => show_status(session),
    }
}

fn show_status(session: &mut Session<'_>) -> CommandResult {
    let response: Vips = session.client.get("/v1/vips")?;
    if session.screen.write_if_json(&response)? {
        return Ok(Exit::Ok);
    }
    session.screen.table(&table(&response.vips))?;
    print_shares(&response.vips, &mut session.screen)?;
    shares::print_packets(&response.vips, &mut session.screen)?;
    table::routes(&response.vips, &mut session.screen)?;
    table::moved(&response.vips, &mut session.screen)?;
    table::anomalies(&response.vips, &mut session.screen)?;
    Ok(Exit::Ok)
}

//! `cygnet ban`.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use cygnet_base::time::milliseconds;
use cygnet_daemon::base::age::age;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::types::bans::{AddBans, BanListing, BanTarget, BanView, BansChanged, RemoveBans};
use cygnet_daemon::types::connections::{Gap, SilentNode};

use super::Session;
use super::client::with_query;
use super::config::read_text;
use super::exit::{CommandResult, Exit};
use super::output::{Cell, ColumnSpec, Screen, Table};

/// `cygnet ban`.
#[derive(Debug, Args)]
pub(super) struct BanArgs {
    #[command(subcommand)]
    verb: Option<Verb>,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the bans in force (the default)
    #[command(after_help = "Example: cygnet ban list 198.51.100.7")]
    List {
        /// Only the bans that apply to this address or network
        #[arg(value_name = "ADDRESS")]
        client: Option<String>,
    },
    /// Refuse clients on all nodes for a time, and end their connections
    #[command(
        after_help = "Example: cygnet ban add 198.51.100.7 --for 1h --comment \"guessed passwords\"\n\n\
                            A longer ban of the same network stays. Exits with 4 if a connected node does not enforce the bans."
    )]
    Add {
        #[command(flatten)]
        networks: NetworkArgs,
        /// How long the ban lasts, 1s to 365d
        #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = humantime::parse_duration)]
        duration: Duration,
        /// The reason, for other operators
        #[arg(long, value_name = "TEXT", default_value = "")]
        comment: String,
        /// Ban nothing, but warn if this would shut out many recent clients
        #[arg(long)]
        dry_run: bool,
    },
    /// End bans before their time
    #[command(after_help = "Example: cygnet ban remove 198.51.100.7\n\n\
                            Without --if-comment, exits with 1 if another ban still applies to these addresses.")]
    Remove {
        #[command(flatten)]
        networks: NetworkArgs,
        /// Only remove bans that have this comment
        #[arg(long, value_name = "TEXT")]
        if_comment: Option<String>,
    },
}

#[derive(Debug, Args)]
struct NetworkArgs {
    /// Addresses, or networks such as 198.51.100.0/24. An IPv6 address stands for its /64, unless that contains a node or a trusted proxy
    #[arg(value_name = "ADDRESS", required_unless_present = "file")]
    addresses: Vec<String>,
    /// A file with one address or network on each line; - for standard input
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
}

impl NetworkArgs {
    fn read(&self) -> Result<Vec<String>, ApiError> {
        let mut networks = self.addresses.clone();
        if let Some(file) = &self.file {
            networks.extend(networks_in(&read_text(file)?).map_err(|error| {
                ApiError::new(ErrorCode::Usage, format!("{}: {error}", file.display()), "nothing was changed")
            })?);
        }
        Ok(networks)
    }
}

/// The networks in a file, whose comments begin with `#` or `;`.
fn networks_in(text: &str) -> Result<Vec<String>, String> {
    let mut networks = Vec::new();
    for (number, line) in cygnet_config::entries_of(text) {
        let entry = line.split(['#', ';']).next().unwrap_or_default().trim();
        if !entry.is_empty() {
            BanTarget::parse(entry).map_err(|error| format!("line {number}: {error}"))?;
            networks.push(entry.to_owned());
        }
    }
    Ok(networks)
}

pub(super) fn run(args: &BanArgs, session: &mut Session<'_>) -> CommandResult {
    let author = session.author.to_owned();
    match args.verb.as_ref().unwrap_or(&Verb::List { client: None }) {
        Verb::List { client } => list(client.clone(), session),
        Verb::Add { networks, duration, comment, dry_run } => {
            let for_ms = milliseconds(*duration);
            let request = AddBans {
                networks: networks.read()?,
                for_ms,
                author,
                comment: comment.clone(),
                dry_run: *dry_run,
            };
            let done: BansChanged = session.client.post("/v1/bans", &request)?;
            let verb = if *dry_run { "would be banned" } else { "banned" };
            let headline =
                format!("{} {verb} for {}", count(done.changed), humantime::format_duration(*duration));
            Ok(report(&done, &headline, &mut session.screen)?)
        }
        Verb::Remove { networks, if_comment } => {
            let request = RemoveBans { networks: networks.read()?, if_comment: if_comment.clone(), author };
            let done: BansChanged = session.client.post("/v1/bans/remove", &request)?;
            let exit = report(&done, &format!("{} unbanned", count(done.changed)), &mut session.screen)?;
            Ok(if if_comment.is_none() && !done.kept.is_empty() { Exit::Error } else { exit })
        }
    }
}

fn count(networks: u64) -> String {
    if networks == 1 { "1 network".to_owned() } else { format!("{networks} networks") }
}

fn report(done: &BansChanged, headline: &str, screen: &mut Screen<'_>) -> io::Result<Exit> {
    if !screen.write_if_json(done)? {
        screen.line(headline)?;
        screen.list("warning: ", &done.warnings)?;
        let kept = done
            .kept
            .iter()
            .map(|ban| format!("{} stays banned for {}, by {}", ban.network, age(ban.left_ms), ban.author));
        screen.list("", &kept.collect::<Vec<_>>())?;
        if done.pending {
            screen.line("there is no quorum, so the change is stored here and committed later")?;
        }
        for SilentNode { node, gap, why } in &done.unconfirmed {
            screen.line(&match gap {
                Gap::Disconnected => format!("{node} cannot be reached, and gets the change when it is back"),
                _ => format!("{node} does not confirm that it enforces the change: {why}"),
            })?;
        }
    }
    let is_enforced = done.unconfirmed.iter().all(|silent| silent.gap == Gap::Disconnected);
    Ok(if is_enforced { Exit::Ok } else { Exit::Degraded })
}

fn list(client: Option<String>, session: &mut Session<'_>) -> CommandResult {
    let listing: BanListing = session.client.get(&with_query("/v1/bans", &[("client", client)]))?;
    let screen = &mut session.screen;
    if screen.write_if_json(&listing)? {
        return Ok(Exit::Ok);
    }
    if listing.bans.is_empty() {
        screen.line("no bans")?;
        return Ok(Exit::Ok);
    }
    let columns: [ColumnSpec<'_, BanView>; 4] = [
        ("NETWORK", &|ban| Cell::from(&ban.network)),
        ("LEFT", &|ban| Cell::from(age(ban.left_ms))),
        ("AUTHOR", &|ban| Cell::from(&ban.author)),
        ("COMMENT", &|ban| Cell::from(comment_with_notes(ban))),
    ];
    screen.table(&Table::of(&listing.bans[..screen.room_for(listing.bans.len())], &columns))?;
    screen.print_rest(listing.bans.len())?;
    Ok(Exit::Ok)
}

fn comment_with_notes(ban: &BanView) -> String {
    let mut text = ban.comment.clone();
    if ban.pending {
        text += " (waits for a quorum)";
    }
    if let Some(exempt) = &ban.exempt {
        text += &format!(" (except {exempt})");
    }
    text.trim_start().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_may_have_comments_and_its_errors_name_their_line() {
        let text = "# a list\r\n\r\n 198.51.100.7 \r\n203.0.113.0/24 ; listed since May\r\n";
        assert_eq!(networks_in(text).unwrap(), ["198.51.100.7", "203.0.113.0/24"]);
        assert_eq!(networks_in(&text.replace('\n', "")), networks_in(text));
        assert!(networks_in(&format!("{text}example.org")).unwrap_err().starts_with("line 5: "));
    }
}

//! `cygnet forward`: commands for kernel forwarding that act on this host directly.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use cygnet_config::{DEFAULT_API, DEFAULT_STATE_DIR};
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::features::forward::clean;
use cygnet_daemon::run::read_node;
use cygnet_daemon::run::standalone::Directory;
use cygnet_netlink::netfilter::forward::{Change, Removed};
use serde_json::json;

use super::Session;
use super::exit::{CommandResult, Exit};

const DEFAULT_CONFIG: &str = "/etc/cygnet/node.toml";

#[derive(Debug, Args)]
pub(super) struct ForwardArgs {
    #[command(subcommand)]
    command: ForwardCommand,
}

#[derive(Debug, Subcommand)]
enum ForwardCommand {
    /// Remove Cygnet's nftables rules from this host and restore its sysctls; the node must be stopped
    #[command(after_help = "Example: systemctl stop cygnet && cygnet forward clean")]
    Clean {
        /// The node's file, which names its state directory
        #[arg(long, value_name = "FILE", default_value = DEFAULT_CONFIG)]
        config: PathBuf,
    },
}

pub(super) fn run(args: &ForwardArgs, session: &mut Session<'_>) -> CommandResult {
    let ForwardCommand::Clean { config } = &args.command;
    if session.client.is_remote() {
        let what = "`forward clean` acts on the host where it runs";
        return Err(ApiError::new(ErrorCode::Error, what, "run it on that node, without --node").into());
    }
    // A standalone node has no node file, and a package may be removed before its node was ever configured.
    let removed = if config == Path::new(DEFAULT_CONFIG) && config.try_exists().is_ok_and(|exists| !exists) {
        let standalone = Some(Directory::of_system().state()).filter(|state| state.is_dir());
        clean(&standalone.unwrap_or_else(|| DEFAULT_STATE_DIR.into()), Path::new(DEFAULT_API))
    } else {
        read_node(config).and_then(|node| clean(&node.state_dir, &node.api))
    };
    let Removed { tables, settings, entries } =
        removed.map_err(|error| ApiError::new(ErrorCode::Error, format!("{error:#}"), ""))?;
    if session.screen.is_json() {
        let setting = |it: &Change| json!({ "name": it.setting, "from": it.from, "to": it.to });
        let settings: Vec<_> = settings.iter().map(setting).collect();
        session.screen.object(
            "forward_clean",
            &json!({ "tables": tables, "settings": settings, "entries": entries }),
        )?;
        return Ok(Exit::Ok);
    }
    let mut lines: Vec<String> = tables.iter().map(|table| format!("removed table {table}")).collect();
    lines.extend(settings.iter().map(|it| format!("restored {}={}", it.setting, it.to)));
    lines.extend((entries > 0).then(|| format!("removed {entries} conntrack entries")));
    if lines.is_empty() {
        lines.push("nothing to remove".to_owned());
    }
    lines.iter().try_for_each(|line| session.screen.line(line))?;
    Ok(Exit::Ok)
}

//! `cygnet upgrade`.

use std::path::{PathBuf, absolute};
use std::time::Duration;

use clap::Args;
use cygnet_base::time::milliseconds;
use cygnet_daemon::base::age::age;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::types::upgrade::{UdpFlows, Upgrade, Upgraded};
use serde::de::IgnoredAny;

use super::exit::{CommandResult, Exit};
use super::{Session, reload};

/// `cygnet upgrade`.
#[derive(Debug, Default, Args)]
#[command(after_help = "Example: cygnet upgrade --dry-run && cygnet upgrade --deadline 1h\n\n\
    The new program takes the listening sockets, the UDP flows, the cluster database and the virtual addresses over from the one that runs; connections go on in \
    the old process until they end (`cygnet status` tells how many). Exits with 0 when the new program runs the node (with \
    --dry-run: when it could, and nothing was changed), with 6 when it does not come up, or would lose something now: then \
    nothing has changed.")]
pub(super) struct UpgradeArgs {
    /// The new program; only root or the node's user may have write access to it [default: the path of the running
    /// one]
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// Cut the connections of the old process after this time, such as 1h [default: wait until they end]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    deadline: Option<Duration>,
    /// Only check whether the new program could take over
    #[arg(long)]
    dry_run: bool,
}

pub(super) fn run(args: &UpgradeArgs, session: &mut Session<'_>) -> CommandResult {
    let request = Upgrade {
        binary: args.binary.as_ref().map(absolute).transpose().map_err(explain_wrong_path)?,
        deadline_ms: args.deadline.map(milliseconds),
        dry_run: args.dry_run,
        author: session.author.to_owned(),
    };
    let mut done = send(&request, session)?;
    let refused = if done.dry_run { None } else { refused_edit(session) };
    let exit = if refused.is_some() { Exit::Differs } else { Exit::Ok };
    done.notes.extend(refused);
    if session.screen.is_json() {
        session.screen.json(&done)?;
    } else {
        session.screen.line(&describe(&done, request.deadline_ms))?;
        for note in &done.notes {
            session.screen.line(&format!("note: {note}"))?;
        }
    }
    Ok(exit)
}

/// Requests an upgrade, and waits for the new process.
pub(super) fn send(request: &Upgrade, session: &Session<'_>) -> Result<Upgraded, ApiError> {
    let done: Upgraded = session.client.post("/v1/upgrade", request)?;
    if !done.dry_run {
        // The new process responds once its start is complete, which on a standalone node includes applying the file.
        // The upgrade has succeeded, whatever the response.
        let _ = session.client.get::<IgnoredAny>("/v1/drain");
    }
    Ok(done)
}

/// The new process of a standalone node applies its files, and keeps the stored configuration if it refuses them.
fn refused_edit(session: &Session<'_>) -> Option<String> {
    if !reload::setup(session).ok()?.standalone {
        return None;
    }
    let reason = reload::unapplied_edit(session)?;
    Some(format!("{}; {}", reason.what, reason.remedy))
}

fn explain_wrong_path(error: std::io::Error) -> ApiError {
    ApiError::new(ErrorCode::Usage, format!("invalid path of the program: {error}"), "")
}

fn describe(done: &Upgraded, deadline_ms: Option<u64>) -> String {
    let Upgraded { node, from, to, connections, .. } = done;
    if done.dry_run {
        return format!(
            "{node}: {} ({}) could take over from {from}: {connections} connections would go on there until they end; \
             {}; nothing was changed",
            to.version,
            done.binary.display(),
            describe_flows(done, "would go on", "would break")
        );
    }
    let held = match &*done.held {
        [] => String::new(),
        held => format!(", and holds {}", held.join(", ")),
    };
    let until =
        deadline_ms.map_or_else(|| "until they end".to_owned(), |ms| format!("for {} at most", age(ms)));
    format!(
        "{node}: {to} has taken over from {from} in {}{held}: \
         {connections} connections go on in the old process {until}; {}",
        age(done.took_ms),
        describe_flows(done, "go on", "were broken")
    )
}

/// Only UDP flows can break at an upgrade.
fn describe_flows(done: &Upgraded, go_on: &str, broke: &str) -> String {
    match done.flows {
        None => "any UDP flows may start again: they were not counted".to_owned(),
        Some(UdpFlows { kept: 0, broken: 0 }) => format!("0 {broke}"),
        Some(UdpFlows { kept, broken }) => {
            format!("{kept} UDP flows {go_on} in the new process; {broken} {broke}")
        }
    }
}

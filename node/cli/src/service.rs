//! `cygnet service`.

use clap::{Args, Subcommand};
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::reporting::status::Status;
use cygnet_daemon::types::counts::CountsQuery;

use super::counts::{self, WithCounts};
use super::exit::{CommandResult, Exit};
use super::{Session, status};

/// `cygnet service`.
#[derive(Debug, Args)]
pub(super) struct ServiceArgs {
    #[command(subcommand)]
    verb: Option<Verb>,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the services with their listeners, connections and usable servers (the default)
    #[command(after_help = "Example: cygnet service list -o wide")]
    List,
}

pub(super) fn run(args: &ServiceArgs, session: &mut Session<'_>) -> CommandResult {
    let (Some(Verb::List) | None) = args.verb;
    let mut status: Status = session.client.get("/v1/status")?;
    if status.facts.members.iter().any(|member| member.here && member.witness) {
        let error = "this node is a witness and carries no traffic";
        return Err(
            ApiError::new(ErrorCode::NotFound, error, "run the command on a node with traffic").into()
        );
    }
    if session.screen.is_json() {
        let counts = counts::get(&CountsQuery::default(), &session.client)?;
        let body = serde_json::json!({ "services": status.facts.services });
        session.screen.json(&WithCounts { body: &body, counts: &counts })?;
        return Ok(Exit::Ok);
    }
    if status.facts.services.is_empty() {
        session
            .screen
            .line("there are no services; [[site]] or [[service]] in the cluster file makes one")?;
        return Ok(Exit::Ok);
    }
    // The reasons that remain are the notes about nodes whose connections are not counted.
    status.reasons.clear();
    counts::complete(&mut status, session)?;
    let (table, _) =
        status::services(&status, session.screen.is_wide(), status::Totals::Always, (usize::MAX, usize::MAX));
    session.screen.table(&table)?;
    for note in &status.reasons {
        session.screen.print_advice("", 2, &note.what, &note.remedy)?;
    }
    Ok(Exit::Ok)
}

//! `cygnet reload`.

use clap::Args;
use cygnet_base::events::ConditionKind;

use super::config::own_files::{has_cluster_file, reload_local_files};
use super::config::review;
use super::config::served::Served;
use super::exit::{CommandResult, Exit, Stop};
use super::output::printable;
use super::upgrade::UpgradeArgs;
use super::{Session, compat, upgrade};
use cygnet_daemon::base::api::types::ApiError;
use cygnet_daemon::operations::configuration::change::Force;
use cygnet_daemon::operations::configuration::source::skipped_files;
use cygnet_daemon::reporting::status::Status;
use cygnet_daemon::types::configuration::{Reload, ReloadFiles, Reloaded, Setup};
use cygnet_daemon::types::findings::Reason;
use cygnet_daemon::types::upgrade::Upgrade;

/// `cygnet reload`.
#[derive(Debug, Args)]
#[command(after_help = "Example: cygnet reload\n\n\
    Prints the changes, and exits with 0 when they run. It refuses what `cygnet config apply --yes` refuses, and then changes nothing. It exits with 3 if a changed certificate or other local file is unusable. \
    It works only on a standalone node, and never asks. `cygnet config apply` works there and in a cluster.")]
pub(super) struct ReloadArgs {
    /// For service managers: first upgrade, if the program or a library was replaced. On a member of a cluster, this applies no edit. It exits with 3 if an edit waits for `cygnet config apply`
    #[arg(long)]
    upgrade: bool,
}

pub(super) fn run(args: &ReloadArgs, session: &mut Session<'_>) -> CommandResult {
    let setup = setup(session)?;
    if args.upgrade && !setup.standalone {
        return run_on_member(&setup, session);
    }
    if args.upgrade && setup.outdated {
        if session.screen.is_json() {
            upgrade::send(&Upgrade { author: session.author.to_owned(), ..Upgrade::default() }, session)?;
        } else {
            upgrade::run(&UpgradeArgs::default(), session)?;
        }
    }
    let served = Served::now(session)?;
    let mut reloaded: Reloaded =
        session.client.post("/v1/reload", &Reload { author: session.author.to_owned() })?;
    compat::add_findings(&mut reloaded.difference);
    if !session.screen.write_if_json(&reloaded)? {
        print_reloaded(&reloaded, &setup, session)?;
    }
    let mut errors = reload_local_files(ReloadFiles::default(), session)?;
    if reloaded.difference.changed {
        errors.extend(served.lost(session)?);
    }
    report_unapplied(&errors, session)
}

/// Prints the edits that are not in use. They are errors, because a job or a service manager shows only whether a command has failed.
pub(super) fn report_unapplied(errors: &[String], session: &mut Session<'_>) -> CommandResult {
    for error in errors {
        writeln!(session.screen.err, "error: {}", printable(error))?;
    }
    Ok(if errors.is_empty() { Exit::Ok } else { Exit::Differs })
}

/// `reload --upgrade` on a member.
fn run_on_member(setup: &Setup, session: &mut Session<'_>) -> CommandResult {
    let waiting = unapplied_edit(session)
        .map(|Reason { what, remedy, .. }| (what, remedy))
        .or_else(|| unapplied_first_file(setup, session))
        .map(|(what, remedy)| {
            format!("{what}, and a reload does not change the configuration of a cluster; run: {remedy}")
        });
    let mut errors = Vec::from_iter(waiting);
    errors.extend(reload_local_files(ReloadFiles::default(), session)?);
    reload_member(setup, session)?;
    report_unapplied(&errors, session)
}

fn print_reloaded(reloaded: &Reloaded, setup: &Setup, session: &mut Session<'_>) -> Result<(), Stop> {
    review::print(&reloaded.difference, Force::Elsewhere, session)?;
    if !reloaded.difference.losses.is_empty() {
        session.screen.line(
            "note: a rollback lasts until the next reload or start, unless you restore the files too",
        )?;
    }
    if !session.client.is_remote() {
        session.screen.list("note: ", &skipped_files(&setup.source))?;
    }
    if reloaded.difference.changed {
        session.screen.line(&format!("v{} runs", reloaded.version))?;
    }
    Ok(())
}

/// The edit of the cluster file or of a shared file that waits for `config apply`.
pub(super) fn unapplied_edit(session: &Session<'_>) -> Option<Reason> {
    let status: Status = session.client.get("/v1/status").ok()?;
    let mut conditions = status.conditions.into_iter();
    Some(conditions.find(|it| it.kind == ConditionKind::ConfigUnapplied.word())?.reason)
}

/// The cluster file of a new cluster, and the remedy. The status reports no edit while there is no version to compare.
fn unapplied_first_file(setup: &Setup, session: &Session<'_>) -> Option<(String, String)> {
    let status: Status = session.client.get("/v1/status").ok()?;
    let is_waiting = status.facts.config.committed == 0 && has_cluster_file(&setup.source);
    is_waiting
        .then(|| (format!("{} was never applied", setup.source.display()), "cygnet config apply".to_owned()))
}

/// A move prevents the upgrade, but that is no failure if the new process would equal the running one.
fn reload_member(setup: &Setup, session: &mut Session<'_>) -> CommandResult {
    let Setup { outdated: false, node_file_changed: false, blocking_move: Some(why), .. } = setup else {
        return upgrade::run(&UpgradeArgs::default(), session);
    };
    let line = format!("the process was kept: its program and node file are unchanged, and {why}");
    session.screen.json_or_line(&setup, &line)?;
    Ok(Exit::Ok)
}

pub(super) fn setup(session: &Session<'_>) -> Result<Setup, ApiError> {
    session.client.get("/v1/setup")
}

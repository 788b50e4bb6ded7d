//! The verbs that change the cluster's configuration.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use cygnet_base::names::FirstNames;
use cygnet_base::time::milliseconds;
use cygnet_config::model::ClusterConfig;
use cygnet_daemon::base::age::age;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::features::acme::preflight::{new_authorities, terms};
use cygnet_daemon::operations::configuration::routes::{check_harm, nodes};
use cygnet_daemon::operations::configuration::source::skipped_files;
use cygnet_daemon::reporting::status::Status;
use cygnet_daemon::types::configuration::{
    Applied, ApplyConfig, ConfigChecked, ConfigConfirmed, ConfigDiff, ConfigText, ConfigVersion,
    ConfirmConfig, NodeApplied, ReloadFiles, RollBack, RolledBack, SUPERVISION_MARGIN,
};

use super::super::Session;
use super::super::exit::{CommandResult, Exit, Stop};
use super::super::output::printable;
use super::{
    describe_pending_confirmation, lint_notes, own_files, print_difference, shared_files, supervision,
};

/// Default of `--wait`. A node applies a version within milliseconds, and a starting node within
/// some seconds.
const DEFAULT_WAIT: &str = "30s";
/// How long a change waits for the other nodes without `--wait`.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The pause after a slow check is this multiple of its duration, so that polling does not delay a large change.
const BACKOFF_FACTOR: u32 = 4;

/// `cygnet config apply`.
#[derive(Debug, Args)]
pub(super) struct ApplyArgs {
    /// The cluster file, or a directory of them [default: the files of this machine's node]
    file: Option<PathBuf>,
    /// Only check and show the changes; exits with 3 if there are any
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    options: ChangeOptions,
}

/// `cygnet config rollback`.
#[derive(Debug, Args)]
pub(super) struct RollbackArgs {
    /// The version whose text is to run again
    version: Option<u64>,
    /// Only check and show the changes; exits with 3 if there are any
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    options: ChangeOptions,
}

// Options of a change. Not a doc comment, because clap would use it as the help of the whole command.
#[derive(Debug, Args)]
struct ChangeOptions {
    /// Refuse unless this version is running
    #[arg(long, value_name = "N")]
    if_version: Option<u64>,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// The reason, for the history
    #[arg(long, value_name = "TEXT")]
    comment: Option<String>,
    /// Undo the change after this time, unless `cygnet config confirm` is run before
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    confirm_within: Option<Duration>,
    /// With --confirm-within: undo the change as soon as a working service goes down, and otherwise confirm it at the end
    #[arg(long, requires = "confirm_within")]
    auto: bool,
    /// Even if it removes more than half of the virtual addresses, services or servers, resets open connections, or has a
    /// changed health check that fails on working servers
    #[arg(long)]
    force: bool,
    /// Wait until all reachable nodes run the version, at most 30s or this time; exits with 7 and names those that do not
    #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true, default_missing_value = DEFAULT_WAIT,
          value_parser = crate::wait::parse_timeout)]
    wait: Option<Duration>,
}

impl ChangeOptions {
    fn confirm_within_ms(&self) -> Option<u64> {
        let margin = if self.auto { SUPERVISION_MARGIN } else { Duration::ZERO };
        self.confirm_within.map(|period| milliseconds(period.saturating_add(margin)))
    }

    /// With `--auto`, the services that work before the change.
    fn working_services(
        &self,
        difference: &ConfigDiff,
        session: &mut Session<'_>,
    ) -> Result<Option<BTreeSet<String>>, Stop> {
        match self.confirm_within {
            Some(period) if self.auto => supervision::prepare(period, &difference.losses, session).map(Some),
            _ => Ok(None),
        }
    }
}

pub(super) fn apply(args: &ApplyArgs, session: &mut Session<'_>) -> CommandResult {
    let options = &args.options;
    let path = match &args.file {
        Some(path) => path.clone(),
        None => own_files::source("apply", session)?,
    };
    let (text, difference) = shared_files::read_and_compare(&path, session)?;
    if args.file.is_none() {
        own_files::refuse_outdated(&path, &difference, session)?;
    }
    let warnings = own_files::review(&text, &path, &difference, session)?;
    if let Some(expected) = options.if_version.filter(|expected| *expected != difference.version) {
        let error = format!("version {} is running, not {expected}", difference.version);
        let remedy = "check `cygnet config diff FILE` and apply again";
        return Err(ApiError::new(ErrorCode::Refused, error, remedy).into());
    }
    if !session.screen.is_json() {
        print_difference(&difference, session)?;
        session.screen.list("note: ", &skipped_files(&path))?;
        let cluster = cygnet_config::parse_cluster(&text.text, &text.file).ok();
        session.screen.list("note: ", &cluster.iter().flat_map(lint_notes).collect::<Vec<_>>())?;
        if let Some(cluster) = cluster.filter(|cluster| !cluster.acme_certificates().is_empty()) {
            name_authorities(&cluster, session)?;
        }
    }
    warn_beside_json(&difference, session)?;
    for warning in warnings {
        writeln!(session.screen.err, "warning: {}", printable(&warning))?;
    }
    if !options.force {
        check_harm(&difference)?;
    }
    if args.dry_run {
        return dry_run(&text, &difference, session);
    }
    if difference.changed {
        let count = difference.changes.len();
        let action = format!("apply {count} change(s) to v{}", difference.version);
        session.confirm(options.yes, &question(&action, &difference))?;
    }
    let change = ApplyConfig {
        text: text.text,
        file: text.file,
        files: text.files,
        sources: text.sources,
        author: session.author.to_owned(),
        comment: options.comment.clone().unwrap_or_default(),
        // The change must apply to the version that was shown and confirmed. After a concurrent change, the node
        // refuses.
        if_version: Some(difference.version),
        confirm_within_ms: options.confirm_within_ms(),
        force: options.force,
        is_rollback: false,
    };
    let working = options.working_services(&difference, session)?;
    let applied: Applied = session.client.post("/v1/config/apply", &change)?;
    let exit = finish(applied, working, options, session)?;
    for warning in own_files::reload_local_files(ReloadFiles { all_nodes: true }, session)? {
        writeln!(session.screen.err, "warning: {}", printable(&warning))?;
    }
    Ok(exit)
}

fn question(action: &str, difference: &ConfigDiff) -> String {
    match &difference.losses[..] {
        [] => format!("{action}?"),
        losses => format!("STOP SERVING {}, and {action}?", printable(&FirstNames(losses).to_string())),
    }
}

/// The JSON of a committed change has no differences, so its warnings go to standard error.
fn warn_beside_json(difference: &ConfigDiff, session: &mut Session<'_>) -> Result<(), Stop> {
    if session.screen.is_json() {
        for warning in &difference.warnings {
            writeln!(session.screen.err, "warning: {}", printable(warning))?;
        }
    }
    Ok(())
}

/// Names the certificate authorities that a change starts to use, with their terms of service.
fn name_authorities(cluster: &ClusterConfig, session: &mut Session<'_>) -> Result<(), Stop> {
    let running: ConfigVersion = session.client.get("/v1/config")?;
    let running = cygnet_config::parse_cluster(&running.text, "").unwrap_or_default();
    for authority in new_authorities(cluster, &running) {
        let terms = session.client.block_on(terms(&authority));
        session.screen.line(&format!("note: {terms}"))?;
    }
    Ok(())
}

fn dry_run(text: &ConfigText, difference: &ConfigDiff, session: &mut Session<'_>) -> CommandResult {
    let checked: ConfigChecked = session.client.post("/v1/config/check", text)?;
    let objections = cygnet_daemon::operations::configuration::routes::objections(&checked.peers);
    if !objections.is_empty() {
        return Err(ApiError::new(ErrorCode::Refused, objections.join("; "), "").into());
    }
    let unchecked =
        checked.unchecked.map(|why| format!("only the text was checked, and not the nodes: {why}"));
    if session.screen.is_json() {
        let mut difference = difference.clone();
        difference.warnings.extend(unchecked);
        session.screen.json(&difference)?;
    } else {
        if let Some(warning) = unchecked {
            session.screen.line(&format!("warning: {warning}"))?;
        }
        for peer in checked.peers.iter().filter(|peer| !peer.reached) {
            session.screen.line(&format!("{} could not be reached", peer.node))?;
        }
        session.screen.line("nothing was changed (dry run)")?;
    }
    Ok(if difference.changed { Exit::Differs } else { Exit::Ok })
}

pub(super) fn rollback(args: &RollbackArgs, session: &mut Session<'_>) -> CommandResult {
    let options = &args.options;
    let mut request = RollBack {
        version: args.version,
        author: session.author.to_owned(),
        comment: options.comment.clone().unwrap_or_default(),
        if_version: options.if_version,
        confirm_within_ms: options.confirm_within_ms(),
        force: options.force,
        dry_run: true,
    };
    let RolledBack { back_to, text, difference, .. } =
        session.client.post("/v1/config/rollback", &request)?;
    if args.dry_run {
        let stored: ConfigVersion = session.client.get(&format!("/v1/config?version={back_to}"))?;
        let text = ConfigText::new(text.unwrap_or(stored.text), format!("v{back_to}"));
        if !session.screen.is_json() {
            print_difference(&difference, session)?;
        }
        return dry_run(&text, &difference, session);
    }
    if !session.screen.is_json() {
        print_difference(&difference, session)?;
    }
    warn_beside_json(&difference, session)?;
    let action = format!("go back to v{back_to}, as v{}", difference.version + 1);
    session.confirm(options.yes, &question(&action, &difference))?;
    // The rollback must have the effect that was shown and confirmed.
    (request.version, request.if_version, request.dry_run) = (Some(back_to), Some(difference.version), false);
    let working = options.working_services(&difference, session)?;
    let rolled: RolledBack = session.client.post("/v1/config/rollback", &request)?;
    match rolled.applied {
        Some(applied) => finish(applied, working, options, session),
        None => Err(ApiError::new(ErrorCode::Error, "the node only made a dry run", "").into()),
    }
}

pub(super) fn confirm(version: Option<u64>, session: &mut Session<'_>) -> CommandResult {
    let request = ConfirmConfig { version, author: session.author.to_owned() };
    let confirmed: ConfigConfirmed = session.client.post("/v1/config/confirm", &request)?;
    session.screen.json_or_line(&confirmed, &format!("v{} is confirmed", confirmed.version))?;
    Ok(Exit::Ok)
}

/// Waits if requested, and prints which nodes run the version.
fn finish(
    mut applied: Applied,
    working: Option<BTreeSet<String>>,
    options: &ChangeOptions,
    session: &mut Session<'_>,
) -> CommandResult {
    let is_supervised = options.auto && applied.changed && applied.confirmation.is_some();
    if is_supervised && let Some(working) = working {
        supervision::begin(applied.version, working, session)?;
    }
    let unable = match options.wait {
        Some(limit) => wait_for_nodes(&mut applied, limit, session)?,
        // The other nodes follow a moment later. Without `--wait`, it is no error if some do not.
        None if applied.changed => match wait_for_nodes(&mut applied, TIMEOUT, session) {
            Err(Stop::Failed(error)) if error.code == ErrorCode::TimedOut => {
                applied.notes.push(format!("{}; {}", error.error, error.remedy));
                Vec::new()
            }
            waited => waited?,
        },
        None => session.client.get::<Status>("/v1/status")?.unable(),
    };
    if is_supervised && session.screen.is_json() {
        applied.notes.push(supervision::wait(applied.version, session)?.why);
        applied.confirmation = None;
    }
    if session.screen.write_if_json(&applied)? {
        return Ok(Exit::Ok);
    }
    if applied.changed || options.wait.is_some() {
        let nodes: Vec<String> = applied.nodes.iter().map(format_node_version).collect();
        let word = if applied.changed { "applied" } else { "runs" };
        session.screen.line(&format!("v{} {word}: {}", applied.version, nodes.join(", ")))?;
    }
    session.screen.list("note: ", &applied.notes)?;
    session.screen.list("", &unable)?;
    if !applied.unreached.is_empty() {
        let names = applied.unreached.join(", ");
        session.screen.line(&format!(
            "not reached: {names}; a node gets the change when it returns, and its status says if it cannot run it"
        ))?;
    }
    if is_supervised {
        let version = applied.version;
        let period = humantime::format_duration(options.confirm_within.unwrap_or_default());
        session.screen.line(&format!(
            "v{version} is on trial for {period}; the node decides even if you interrupt this command"
        ))?;
        session.screen.out.flush()?;
        let why = supervision::wait(version, session)?.why;
        session.screen.line(&format!("v{version} is confirmed; {why}"))?;
    } else if let Some(waiting) = &applied.confirmation {
        session.screen.line(&describe_pending_confirmation(waiting))?;
    }
    Ok(Exit::Ok)
}

/// Polls until all connected nodes run the version. Returns the services that they cannot serve, one per
/// line.
fn wait_for_nodes(
    applied: &mut Applied,
    limit: Duration,
    session: &mut Session<'_>,
) -> Result<Vec<String>, Stop> {
    let started = Instant::now();
    loop {
        let requested = Instant::now();
        let status: Status = session.client.get("/v1/status")?;
        applied.nodes = nodes(&status.facts);
        let runs = |node: &NodeApplied| node.version.is_some_and(|version| version >= applied.version);
        let behind = applied.nodes.iter().filter(|node| node.connected && !runs(node));
        let behind: Vec<String> = behind.map(format_node_version).collect();
        if behind.is_empty() {
            return Ok(status.unable());
        }
        if started.elapsed() >= limit {
            let (version, seconds) = (applied.version, limit.as_secs_f64());
            let error = format!(
                "v{version} is committed, but after {seconds} s these nodes do not run it: {}",
                behind.join(", ")
            );
            let remedy = "see `cygnet status` and `cygnet events` there";
            return Err(ApiError::new(ErrorCode::TimedOut, error, remedy).into());
        }
        let pause = (requested.elapsed() * BACKOFF_FACTOR).min(limit.saturating_sub(started.elapsed()));
        std::thread::sleep(pause.max(POLL_INTERVAL));
    }
}

/// `lb2 v42 (120ms ago)`.
fn format_node_version(node: &NodeApplied) -> String {
    let version = node.version.map_or_else(|| "unknown".to_owned(), |version| format!("v{version}"));
    let age = node.age_ms.map_or_else(String::new, |ms| format!(" ({} ago)", age(ms)));
    let gone = if node.connected { "" } else { ", not connected" };
    format!("{} {version}{age}{gone}", node.node)
}

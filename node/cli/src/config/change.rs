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
use cygnet_daemon::operations::configuration::change::{Force, decide, same_version};
use cygnet_daemon::operations::configuration::routes::nodes;
use cygnet_daemon::operations::configuration::source::skipped_files;
use cygnet_daemon::reporting::status::Status;
use cygnet_daemon::types::configuration::{
    Applied, ApplyConfig, ConfigConfirmed, ConfigDiff, ConfigText, ConfigVersion, ConfirmConfig, Depth,
    NodeApplied, ReloadFiles, RollBack, RolledBack, SUPERVISION_MARGIN, Scope,
};

use super::super::exit::{CommandResult, Exit, Stop};
use super::super::output::printable;
use super::super::{Session, compat, reload};
use super::served::Served;
use super::{describe_pending_confirmation, own_files, review, shared_files, supervision};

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
    /// Apply the files even if they have missed someone else's change, as a job does whose repository is the only truth
    #[arg(long)]
    overwrite: bool,
    /// Only run the tests, and show the changes; exits with 3 if there are any, and fails if they would be refused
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
    /// Only run the tests, and show the changes; exits with 3 if there are any, and fails if they would be refused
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
    /// Even if the tests find harm, such as a port in use or a service left without a server. They still run, and what is
    /// overridden is printed
    #[arg(long)]
    force: bool,
    /// Wait until all reachable nodes run the version, at most 30s or this time; exits with 7 and names those that do not
    #[arg(long, value_name = "TIME", num_args = 0..=1, require_equals = true, default_missing_value = DEFAULT_WAIT,
          value_parser = crate::wait::parse_timeout)]
    wait: Option<Duration>,
}

impl ChangeOptions {
    fn force(&self) -> Force {
        Force::of_option(self.force)
    }

    /// How far the node tests a change before it is told to commit it. If nobody is asked, it need not test twice.
    fn scope(&self, is_dry_run: bool) -> Scope {
        let depth = if self.yes && !is_dry_run { Depth::Text } else { Depth::Full };
        Scope { depth, trial: self.confirm_within.is_some() }
    }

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
    let text = shared_files::read_with_sources(&path, args.overwrite, session)?;
    let difference = review::request(&text, options.scope(args.dry_run), session)?;
    let warnings = own_files::review(&text, &path, session)?;
    same_version(options.if_version, difference.version)?;
    review::print(&difference, options.force(), session)?;
    if !session.screen.is_json() {
        session.screen.list("note: ", &skipped_files(&path))?;
        let cluster = cygnet_config::parse_cluster(&text.text, &text.file).ok();
        if let Some(cluster) = cluster.filter(|cluster| !cluster.acme_certificates().is_empty()) {
            name_authorities(&cluster, session)?;
        }
    }
    for warning in warnings {
        writeln!(session.screen.err, "warning: {}", printable(&warning))?;
    }
    if options.scope(args.dry_run).depth == Depth::Full {
        decide(&difference.findings, options.force(), &text.file)?;
    }
    if args.dry_run {
        return end_dry_run(&difference, session);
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
    };
    let working = options.working_services(&difference, session)?;
    let served = (difference.changed && !options.force).then(|| Served::now(session)).transpose()?;
    let applied: Applied = session.client.post("/v1/config/apply", &change)?;
    finish(applied, &difference, working, options, session)?;
    report_harm(served, session)
}

/// Fails if a node has a bad local file, or can no longer serve one of the services that were `served`.
fn report_harm(served: Option<Served>, session: &mut Session<'_>) -> CommandResult {
    let mut errors = own_files::reload_local_files(ReloadFiles { all_nodes: true }, session)?;
    if let Some(served) = served {
        errors.extend(served.lost(session)?);
    }
    reload::report_unapplied(&errors, session)
}

fn question(action: &str, difference: &ConfigDiff) -> String {
    match &difference.losses[..] {
        [] => format!("{action}?"),
        losses => format!("STOP SERVING {}, and {action}?", printable(&FirstNames(losses).to_string())),
    }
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

fn end_dry_run(difference: &ConfigDiff, session: &mut Session<'_>) -> CommandResult {
    session.screen.json_or_line(difference, "nothing was changed (dry run)")?;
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
    let scope = options.scope(args.dry_run);
    let RolledBack { back_to, text, mut difference, .. } =
        session.client.post(&review::scoped("/v1/config/rollback", scope), &request)?;
    compat::add_findings(&mut difference);
    let file = format!("v{back_to}");
    if args.dry_run && difference.depth.is_none() {
        let stored: ConfigVersion = session.client.get(&format!("/v1/config?version={back_to}"))?;
        compat::add_objections(
            &mut difference,
            &ConfigText::new(text.unwrap_or(stored.text), file.clone()),
            session,
        )?;
    }
    review::print(&difference, options.force(), session)?;
    if scope.depth == Depth::Full {
        decide(&difference.findings, options.force(), &file)?;
    }
    if args.dry_run {
        return end_dry_run(&difference, session);
    }
    let action = format!("go back to v{back_to}, as v{}", difference.version + 1);
    session.confirm(options.yes, &question(&action, &difference))?;
    // The rollback must have the effect that was shown and confirmed.
    (request.version, request.if_version, request.dry_run) = (Some(back_to), Some(difference.version), false);
    let working = options.working_services(&difference, session)?;
    let served = (!options.force).then(|| Served::now(session)).transpose()?;
    let rolled: RolledBack = session.client.post("/v1/config/rollback", &request)?;
    let applied =
        rolled.applied.ok_or_else(|| ApiError::new(ErrorCode::Error, "the node only made a dry run", ""))?;
    finish(applied, &difference, working, options, session)?;
    report_harm(served, session)
}

pub(super) fn confirm(version: Option<u64>, session: &mut Session<'_>) -> CommandResult {
    let request = ConfirmConfig { version, author: session.author.to_owned() };
    let confirmed: ConfigConfirmed = session.client.post("/v1/config/confirm", &request)?;
    session.screen.json_or_line(&confirmed, &format!("v{} is confirmed", confirmed.version))?;
    Ok(Exit::Ok)
}

/// Prints the findings that were not `shown` before the commit, waits if requested, and prints which nodes run the version.
fn finish(
    mut applied: Applied,
    shown: &ConfigDiff,
    working: Option<BTreeSet<String>>,
    options: &ChangeOptions,
    session: &mut Session<'_>,
) -> CommandResult {
    let unseen = applied.findings.iter().filter(|finding| !shown.findings.contains(finding));
    review::print_findings(unseen, options.force(), session)?;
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
    applied.notes.retain(|note| applied.findings.iter().all(|finding| finding.to_string() != *note));
    session.screen.list("note: ", &applied.notes)?;
    session.screen.list("", &unable)?;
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

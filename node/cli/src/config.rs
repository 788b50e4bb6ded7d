//! `cygnet config`.

mod change;
mod explain;
mod import;
mod next_start;
pub(super) mod own_files;
pub(super) mod review;
mod schema;
pub(super) mod served;
pub(super) mod shared_files;
mod supervision;
mod update;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{Args, Subcommand};
use cygnet_base::names::FirstNames;
use cygnet_config::finding::{Finding, Kind, locate_findings};
use cygnet_config::model::{ClusterConfig, NodeConfig};
use cygnet_config::{FileKind, PROBLEMS_MAX, Problem, TEXT_BYTES_MAX};
use cygnet_daemon::base::age::age;
use cygnet_daemon::base::api::types::{ApiError, ErrorCode};
use cygnet_daemon::operations::configuration::change::{Force, decide};
use cygnet_daemon::operations::configuration::lint;
use cygnet_daemon::operations::configuration::preflight::unusable_files;
use cygnet_daemon::operations::configuration::source::{Source, resolve_paths, skipped_files};
use cygnet_daemon::types::configuration::{
    ConfigDiff, ConfigEntry, ConfigHistory, ConfigText, ConfigVersion, Confirmation, Scope,
};
use cygnet_traffic::access::geo::Countries;
use cygnet_traffic::plan::certificate_findings;
use serde::Serialize;

use super::client::with_query;
use super::cluster::without_address;
use super::exit::{CommandResult, Exit};
use super::output::{Cell, ColumnSpec, Format, Table, moment, or_dash, printable};
use super::{Session, from_pen, reload};

/// The remedy for files that the user may not read or write.
pub(super) const AS_ROOT: &str = "run it as root, with `sudo`";

/// `cygnet config`.
#[derive(Debug, Args)]
pub(super) struct ConfigArgs {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Check node files, a cluster file or directory, or both against each other
    ///
    /// With FILE, it needs no node, and fails for the mistakes that the files alone prove. Notes name the files that this machine lacks.
    /// For the running node's own files, it also runs the tests of an apply, and fails if that or the next start would refuse them.
    #[command(after_help = "Example: cygnet config check /etc/cygnet/node.toml cluster.toml")]
    Check {
        /// The node files and the cluster file to check [default: the cluster file or directory of this machine's node]
        #[arg(value_name = "FILE")]
        files: Vec<PathBuf>,
    },
    /// Show the changes in a cluster file, or between two versions; exits with 3 if there are any, and fails if an apply would
    #[command(after_help = "Examples: cygnet config diff cluster.toml\n          \
                            cygnet config diff 3 5")]
    Diff {
        /// The cluster file or directory, or the number of a version [default: the files of this machine's node]
        #[arg(value_name = "FILE|VERSION")]
        from: Option<PathBuf>,
        /// The number of a later version; without it, the running one
        #[arg(value_name = "VERSION")]
        to: Option<u64>,
        /// Compare as `apply --overwrite` does
        #[arg(long)]
        overwrite: bool,
    },
    /// Show which site and rule take a request, and where it goes
    ///
    /// No request is sent, and all servers are assumed to be usable. Lists and password files are read on this machine.
    #[command(after_help = "Examples: cygnet config explain https://www.example.org/api/users\n          \
                            cygnet config explain --file cluster.toml --client 10.0.0.7 https://www.example.org/admin")]
    Explain(explain::ExplainArgs),
    /// Apply an edit, on one machine or in a cluster: check it on all nodes, show the changes, and ask
    #[command(after_help = "Examples: cygnet config apply\n          \
                            cygnet config apply cluster.toml --comment 'second web server'")]
    Apply(change::ApplyArgs),
    /// Add the changes of others to your copy of the files, and keep your edits; applies nothing
    ///
    /// If both sides have changed the same line, the file gets both between markers, and the command exits with 1.
    /// In an empty directory, it writes the files that run.
    #[command(after_help = "Examples: cygnet config update\n          \
                            cygnet config update cluster.toml")]
    Update {
        /// The cluster file, or a directory of them [default: the files of this machine's node]
        file: Option<PathBuf>,
    },
    /// Print the running configuration, or an earlier version
    #[command(after_help = "Example: cygnet config show --version 40 > cluster.toml")]
    Show {
        /// The version [default: the newest]
        #[arg(long, value_name = "N")]
        version: Option<u64>,
        /// First have a quorum confirm that this node has the newest version
        #[arg(long)]
        agreed: bool,
    },
    /// List the stored versions, newest first
    #[command(after_help = "Example: cygnet config history")]
    History,
    /// Go back to an earlier version: it is checked, shown, confirmed and committed like any other change
    ///
    /// Without VERSION: the version before a change that waits for its confirmation, else the previous one.
    #[command(after_help = "Example: cygnet config rollback 40 --comment 'the new servers are not ready'")]
    Rollback(change::RollbackArgs),
    /// Keep a version that was applied with --confirm-within
    #[command(after_help = "Example: cygnet config confirm")]
    Confirm {
        /// The version [default: the one that waits for confirmation]
        version: Option<u64>,
    },
    /// Print a JSON Schema, with which an editor completes and checks the keys
    #[command(after_help = "Examples: cygnet config schema > cluster.schema.json\n          \
                            cygnet config schema node > node.schema.json")]
    Schema(schema::SchemaArgs),
    /// Convert the files of HAProxy, nginx, keepalived and ucarp; exits with 3 if a setting is lost
    ///
    /// Writes cluster.toml, NODE/node.toml for each node, and files/ with error pages and password files. Each directive is
    /// reported as translated, different, not needed or lost; `-o wide` lists those that are not needed, too.
    ///
    /// Without FILE, the files are those of the programs that run on this machine, or else those of their systemd units or at
    /// their usual paths. Nothing is run, and no node is changed.
    #[command(after_help = "Examples: cygnet config import --to new\n          \
                            cygnet config import haproxy.cfg lb1/keepalived.conf lb2/keepalived.conf\n          \
                            nginx -T | cygnet config import - /etc/keepalived/keepalived.conf")]
    Import(import::ImportArgs),
    /// Convert Pen's files or command line to a cluster file
    #[command(after_help = "Examples: cygnet config from-pen /etc/pen/www.cfg > cluster.toml\n          \
                            cygnet config from-pen --command-line -- pen -r 80 10.0.0.1:8080 10.0.0.2:8080")]
    FromPen {
        /// Files of Pen's commands, in the order in which they are read
        #[arg(
            value_name = "FILE",
            required_unless_present = "command_line",
            conflicts_with = "command_line"
        )]
        files: Vec<PathBuf>,
        /// Pen's arguments follow after `--`
        #[arg(long)]
        command_line: bool,
        /// Pen's arguments
        #[arg(last = true, value_name = "ARGUMENT", requires = "command_line")]
        arguments: Vec<String>,
    },
}

pub(super) fn run(args: &ConfigArgs, session: &mut Session<'_>) -> CommandResult {
    match &args.verb {
        Verb::Check { files } if files.is_empty() => check(&[own_files::source("check", session)?], session),
        Verb::Check { files } => check(files, session),
        Verb::Diff { from: None, overwrite, .. } => {
            diff(&own_files::source("diff", session)?, None, *overwrite, session)
        }
        Verb::Diff { from: Some(from), to, overwrite } => diff(from, *to, *overwrite, session),
        Verb::Update { file } => update::run(file.as_deref(), session),
        Verb::Explain(args) => explain::run(args, session),
        Verb::Apply(args) => change::apply(args, session),
        Verb::Rollback(args) => change::rollback(args, session),
        Verb::Confirm { version } => change::confirm(*version, session),
        Verb::Show { version, agreed } => show(*version, *agreed, session),
        Verb::History => show_history(session),
        Verb::Schema(args) => schema::run(args, session),
        Verb::Import(args) => import::run(args, session),
        Verb::FromPen { files, arguments, .. } => from_pen::run(files, arguments, session),
    }
}

/// Reads a file, a directory or standard input (`-`). Relative paths in files start at their directory.
pub(super) fn read(path: &Path) -> Result<ConfigText, ApiError> {
    if path.is_dir() {
        return read_source(path)?.config_text().map_err(ApiError::invalid);
    }
    let mut read = read_file(path)?;
    let absolute = std::path::absolute(path).ok().filter(|path| path.is_file() && !path.starts_with("/dev"));
    if let Some(directory) = absolute.as_deref().and_then(Path::parent) {
        read.text = resolve_paths(read.text, directory);
    }
    Ok(read)
}

pub(super) fn read_source(path: &Path) -> Result<Source, ApiError> {
    Source::read(path).map_err(|error| file_error("read", path, &error))
}

pub(super) fn file_error(verb: &str, path: &Path, error: &std::io::Error) -> ApiError {
    let remedy = if error.kind() == ErrorKind::PermissionDenied { AS_ROOT } else { "" };
    ApiError::new(ErrorCode::Error, format!("cannot {verb} {}: {error}", path.display()), remedy)
}

/// Reads up to the maximum length of a configuration, also from a pipe.
fn read_file(path: &Path) -> Result<ConfigText, ApiError> {
    Ok(ConfigText::new(read_text(path)?, path.display().to_string()))
}

/// Reads a text in any usual encoding; `-` is standard input.
pub(super) fn read_text(path: &Path) -> Result<String, ApiError> {
    let file = path.display().to_string();
    let fail = |what: &str, remedy: &str| {
        ApiError::new(ErrorCode::Error, format!("cannot read {file}: {what}"), remedy)
    };
    let mut bytes = Vec::new();
    let limit = TEXT_BYTES_MAX as u64 + 1;
    let read = if path == Path::new("-") {
        std::io::stdin().lock().take(limit).read_to_end(&mut bytes)
    } else {
        File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes))
    };
    read.map_err(|error| file_error("read", path, &error))?;
    if bytes.len() > TEXT_BYTES_MAX {
        let what = format!("it has more than {} MiB, which is the limit", TEXT_BYTES_MAX >> 20);
        return Err(fail(&what, "is it the right file?"));
    }
    cygnet_config::text_of(&bytes).map_err(|why| fail(&why.to_string(), cygnet_config::NotText::REMEDY))
}

/// What a cluster file and the files that it names prove without a node.
fn findings(path: &Path, read: &ConfigText, cluster: &ClusterConfig, session: &Session<'_>) -> Vec<Finding> {
    let cluster = shared_files::on_this_machine(cluster, path, session);
    let mut findings = lint::findings(&cluster);
    findings.extend(certificate_findings(&cluster, &ClusterConfig::default(), &Arc::default()));
    locate_findings(&mut findings, &read.file, &read.text);
    findings
}

/// The result for a valid file.
#[derive(Serialize)]
struct CheckedFile {
    file: String,
    summary: String,
    /// Valid settings that are probably mistakes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notes: Vec<String>,
    /// Services that could have `forward = "kernel"` as they are.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    could_forward: Vec<String>,
}

#[derive(Serialize)]
struct CheckedFiles {
    ok: bool,
    files: Vec<CheckedFile>,
}

fn check(paths: &[PathBuf], session: &mut Session<'_>) -> CommandResult {
    let mut problems = Vec::new();
    let mut nodes: Vec<(ConfigText, NodeConfig)> = Vec::new();
    let mut clusters: Vec<(ConfigText, ClusterConfig)> = Vec::new();
    let mut files = Vec::new();
    for path in paths {
        let read = read(path)?;
        let good = match cygnet_config::file_kind(&read.text) {
            FileKind::Node => cygnet_config::parse_node(&read.text, &read.file).map(|node| {
                let summary = format!("node {} of cluster {}", node.name, node.cluster);
                let address = without_address(&node).map(|what| format!("{what}, which is the node's own"));
                let notes = missing_interfaces(&node)
                    .into_iter()
                    .chain(address)
                    .chain(country_database_problem(&node));
                let (notes, could_forward) = (notes.collect(), Vec::new());
                files.push(CheckedFile { file: read.file.clone(), summary, notes, could_forward });
                nodes.push((read, node));
            }),
            FileKind::Cluster => parse_cluster(&read).map(|cluster| {
                let (facts, mistakes): (Vec<_>, Vec<_>) = findings(path, &read, &cluster, session)
                    .into_iter()
                    .partition(|it| it.kind == Kind::Fact);
                problems.extend(mistakes.into_iter().take(PROBLEMS_MAX).map(|mistake| mistake.problem));
                let (vips, services) = (cluster.vips.len(), cluster.services.len());
                let summary = format!("cluster file, virtual addresses: {vips}, services: {services}");
                let empty = (vips + services == 0).then(|| "it configures nothing".to_owned());
                let notes = empty
                    .into_iter()
                    .chain(facts.iter().map(Finding::to_string))
                    .chain(skipped_files(path))
                    .chain(shared_files::notes(&read, path, session))
                    .chain(refusals_here(path, &read, &cluster, session))
                    .collect();
                let could_forward =
                    cygnet_config::could_forward(&cluster).into_iter().map(str::to_owned).collect();
                files.push(CheckedFile { file: read.file.clone(), summary, notes, could_forward });
                clusters.push((read, cluster));
            }),
        };
        problems.extend(good.err().unwrap_or_default());
    }
    if clusters.len() > 1 {
        let names: Vec<&str> = clusters.iter().map(|(read, _)| read.file.as_str()).collect();
        let error = format!("{} cluster files: {}", names.len(), names.join(", "));
        return Err(ApiError::new(
            ErrorCode::Usage,
            error,
            "check one at a time, with any number of node files",
        )
        .into());
    }
    for (cluster_read, cluster) in &clusters {
        for (node_read, node) in &nodes {
            problems.extend(check_against_node((node_read, node), (cluster_read, cluster)));
        }
    }
    if !problems.is_empty() {
        return Err(ApiError::invalid(problems).into());
    }
    let facts = next_start::check(paths, session)?;
    let of_cluster =
        files.iter_mut().find(|checked| clusters.iter().any(|(read, _)| read.file == checked.file));
    if let Some(CheckedFile { notes, .. }) = of_cluster {
        let unknown: Vec<String> =
            facts.iter().map(Finding::to_string).filter(|it| !notes.contains(it)).collect();
        notes.extend(unknown);
    }
    if session.screen.is_json() {
        session.screen.json(&CheckedFiles { ok: true, files })?;
    } else {
        for CheckedFile { file, summary, notes, could_forward } in files {
            session.screen.line(&format!("{file}: ok, {summary}"))?;
            for note in notes {
                session.screen.line(&format!("  note: {note}"))?;
            }
            // A hint for a person at a terminal, not for scripts.
            if session.interactive && !could_forward.is_empty() {
                let names = FirstNames(&could_forward);
                session.screen.line(&format!(
                    "  idea: with forward = \"kernel\" the connections of {names} would survive the death of a node"
                ))?;
            }
        }
    }
    Ok(Exit::Ok)
}

/// Notes about settings that this machine would refuse. These are no errors, because the file may be for another one.
fn refusals_here(
    path: &Path,
    read: &ConfigText,
    cluster: &ClusterConfig,
    session: &Session<'_>,
) -> Vec<String> {
    let cluster = &shared_files::on_this_machine(cluster, path, session);
    // Only the node knows its ports, its stored certificates, and what its user may read.
    if !session.client.is_remote() && reload::setup(session).is_ok_and(|setup| setup.standalone) {
        let Err(error) = shared_files::rehearse_reload(read, path, session) else {
            // A reload keeps the former versions of the files that are in use.
            return describe_unusable(read, cluster, "the node accepts it, but this user cannot load a file");
        };
        if error.problems.is_empty() {
            return vec![format!("the running node would refuse it: {error}")];
        }
        return error
            .problems
            .iter()
            .map(|problem| format!("the running node would refuse it: {problem}"))
            .collect();
    }
    describe_unusable(read, cluster, "a running node refuses it on this machine")
}

fn describe_unusable(read: &ConfigText, cluster: &ClusterConfig, consequence: &str) -> Vec<String> {
    let mut problems = unusable_files(cluster);
    cygnet_config::locate_all(&mut problems, cygnet_config::CLUSTER_FILE, &read.file, &read.text);
    problems.iter().map(|problem| format!("{consequence}: {problem}")).collect()
}

/// Parses a cluster file. A file with only comments and white space is valid, but has probably been truncated.
fn parse_cluster(ConfigText { text, file, .. }: &ConfigText) -> Result<ClusterConfig, Vec<Problem>> {
    if cygnet_config::entries_of(text).next().is_none() {
        return Err(vec![Problem::new(
            file,
            "",
            "the file has no settings",
            "is it the right file, and was it saved?",
        )]);
    }
    cygnet_config::parse_cluster(text, file)
}

/// Interfaces in a node's file that this machine does not have. This is no error: the file may be for another
/// node, or the interface may be created later.
fn missing_interfaces(node: &NodeConfig) -> Vec<String> {
    let named = node
        .per_vip
        .values()
        .flat_map(|vip| vip.interface.iter().chain(vip.interfaces.values()).chain(&vip.track_interfaces));
    let named = node.interface.iter().chain(named);
    let missing: BTreeSet<&String> =
        named.filter(|name| !cygnet_netlink::network::kernel::has_interface(name)).collect();
    missing.into_iter().map(|name| format!("this machine has no interface {name}; see `ip link`")).collect()
}

/// Why this machine cannot use the country database that a node's file names. This is not an error, because the file
/// may be for another node.
fn country_database_problem(node: &NodeConfig) -> Option<String> {
    let error = Countries::open(node.countries.as_deref()?, None).err()?;
    Some(format!("{}; {}", error.what(), error.remedy()))
}

/// The contradictions between two files, with their line numbers.
fn check_against_node(
    node: (&ConfigText, &NodeConfig),
    cluster: (&ConfigText, &ClusterConfig),
) -> Vec<Problem> {
    let mut problems = cygnet_config::check_against_node(node.1, cluster.1);
    problems.extend(cygnet_daemon::operations::configuration::guard::own_files(node.1, cluster.1));
    cygnet_config::locate_all(&mut problems, cygnet_config::NODE_FILE, &node.0.file, &node.0.text);
    cygnet_config::locate_all(&mut problems, cygnet_config::CLUSTER_FILE, &cluster.0.file, &cluster.0.text);
    problems
}

fn diff(from: &Path, to: Option<u64>, overwrite: bool, session: &mut Session<'_>) -> CommandResult {
    let version = from.to_str().and_then(|name| name.trim_start_matches('v').parse::<u64>().ok());
    let difference = match version.filter(|_| to.is_some() || !from.exists()) {
        Some(version) => diff_versions(version, to, session)?,
        None if to.is_some() => {
            let error = format!("{} is not the number of a version", from.display());
            return Err(ApiError::new(ErrorCode::Usage, error, "see `cygnet config history`").into());
        }
        None => review::request(
            &shared_files::read_with_sources(from, overwrite, session)?,
            Scope::default(),
            session,
        )?,
    };
    let decision = decide(&difference.findings, Force::Elsewhere, &from.display().to_string());
    if session.screen.write_if_json(&difference)? {
        // The findings say why.
        if let Err(refusal) = decision {
            return Ok(refusal.code.into());
        }
    } else {
        review::print(&difference, Force::Elsewhere, session)?;
        decision?;
    }
    Ok(if difference.changed { Exit::Differs } else { Exit::Ok })
}

/// The changes from one version to another, or to the running one.
fn diff_versions(from: u64, to: Option<u64>, session: &mut Session<'_>) -> Result<ConfigDiff, ApiError> {
    let text = |version: Option<u64>| -> Result<ConfigVersion, ApiError> {
        let version = version.map(|version| version.to_string());
        session.client.get(&with_query("/v1/config", &[("version", version)]))
    };
    let (old, new) = (text(Some(from))?, text(to)?);
    let model = |version: &ConfigVersion| {
        let file = format!("v{}", version.entry.version);
        cygnet_config::parse_cluster(&version.text, &file).map_err(ApiError::invalid)
    };
    Ok(ConfigDiff {
        version: from,
        changed: old.text != new.text,
        changes: cygnet_config::diff::diff(&model(&old)?, &model(&new)?),
        ..ConfigDiff::default()
    })
}

fn show(version: Option<u64>, agreed: bool, session: &mut Session<'_>) -> CommandResult {
    let is_running = version.is_none();
    let version = version.map(|version| version.to_string());
    let agreed = agreed.then(|| "true".to_owned());
    let path = with_query("/v1/config", &[("version", version), ("agreed", agreed)]);
    let shown: ConfigVersion = session.client.get(&path)?;
    if session.screen.write_if_json(&shown)? {
        return Ok(Exit::Ok);
    }
    // A reader may not do this, and cannot apply the copy either.
    let _ = shared_files::record_shown(is_running.then_some(&shown.text), session);
    if session.screen.format == Format::Wide {
        let entry = &shown.entry;
        let head = format!(
            "# v{} by {} at {}: {}",
            entry.version,
            entry.author,
            moment(entry.unix_ms),
            entry.comment
        );
        session.screen.line(&head)?;
    }
    // TOML allows no control characters except tab and newline, so any others in the text are printed
    // escaped.
    for line in shown.text.lines() {
        writeln!(session.screen.out, "{}", line.split('\t').map(printable).collect::<Vec<_>>().join("\t"))?;
    }
    Ok(Exit::Ok)
}

fn show_history(session: &mut Session<'_>) -> CommandResult {
    let history: ConfigHistory = session.client.get("/v1/config/history")?;
    if session.screen.write_if_json(&history)? {
        return Ok(Exit::Ok);
    }
    let columns: [ColumnSpec<'_, ConfigEntry>; 6] = [
        (">VERSION", &|entry| Cell::from(format!("v{}", entry.version))),
        ("TIME (UTC)", &|entry| Cell::from(moment(entry.unix_ms))),
        ("AUTHOR", &|entry| Cell::from(&entry.author)),
        ("CHANGE", &|entry| Cell::from(or_dash(entry.change))),
        ("COMMENT", &|entry| Cell::from(&entry.comment)),
        ("FILES", &|entry| Cell::from(FirstNames(&entry.files).to_string())),
    ];
    let has_files = history.versions.iter().any(|entry| !entry.files.is_empty());
    let columns = if has_files { &columns[..] } else { &columns[..5] };
    session.screen.table(&Table::of(&history.versions, columns))?;
    if let Some(waiting) = &history.confirmation {
        session.screen.line("")?;
        session.screen.line(&describe_pending_confirmation(waiting))?;
    }
    Ok(Exit::Ok)
}

/// Describes the pending rollback of an unconfirmed version.
fn describe_pending_confirmation(waiting: &Confirmation) -> String {
    let Confirmation { version, back_to, left_ms } = waiting;
    format!(
        "v{version} is on trial: v{back_to} comes back in {} unless it is confirmed; cygnet config confirm",
        age(*left_ms)
    )
}

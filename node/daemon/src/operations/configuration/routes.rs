//! The routes for the cluster's configuration, and the checks before a change is proposed to the log.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::State;
use axum::extract::connect_info::ConnectInfo;
use axum::response::Response;
use axum::routing::{get, post};
use cygnet_base::names::FirstNames;
use cygnet_config::diff::{ChangeSize, changed_files, diff};
use cygnet_config::losses::{is_second_file, losses};
use cygnet_config::model::{ClusterConfig, NodeConfig};
use cygnet_config::removal::{Issuers, REMOVED_PERCENT_MAX, excessive, resets, side_effects};
use cygnet_config::shortened;
use cygnet_ha::state::configuration::CONFIRM_WITHIN_MAX_MS;
use serde::Deserialize;

use super::drains::{Drains, ended_by_renames};
use super::guard;
use super::preflight::with_real_file;
use super::shared_files::conflicts::Review;
use super::shared_files::warnings::restored_lists;
use super::trial::findings;
use crate::base::api::audit::{Command, command};
use crate::base::api::handler::body;
use crate::base::api::roles::{ConnectedCaller, Role};
use crate::base::api::types::{ApiError, ErrorCode};
use crate::base::api::{ApiResult, AuditEntry, Body, Params, params, respond};
use crate::shared::parsed;
use crate::types::attachments::Attachments;
use crate::types::configuration::{
    Applied, ApplyConfig, CONFIRM_WITHIN_MIN_MS, ConfigChecked, ConfigConfirmed, ConfigDiff, ConfigEntry,
    ConfigHistory, ConfigText, ConfigVersion, ConfirmConfig, NodeApplied, PeerCheck, RollBack, RolledBack,
    SourceBases, SourceFile, Sources, Trial,
};
use crate::types::connections::SilentNode;
use crate::types::facts::Facts;

/// The operations behind the routes for the configuration. The tests of the commands use a fake.
pub trait ConfigApi: Send + Sync + 'static {
    /// The current status, with the version that each node runs.
    fn facts(&self) -> Facts;

    /// The file of this node, against which a cluster configuration is checked.
    fn node_config(&self) -> Arc<NodeConfig>;

    /// The services that have a valid ACME certificate, each with its issuer.
    fn certificate_issuers(&self) -> Issuers;

    /// The servers that are drained in one service, and not with their machine.
    fn drained_servers(&self) -> Drains;

    /// The effects of a change that its file does not show, and that need no `force`.
    fn warnings(&self, old: &ClusterConfig, new: &ClusterConfig) -> Vec<String>;

    /// Warns of new virtual addresses and ports that are in use, and of routes and peers that do not fit a node's network.
    fn network_warnings(
        &self,
        old: &ClusterConfig,
        new: &ClusterConfig,
        new_text: &str,
    ) -> impl Future<Output = Vec<String>> + Send;

    /// Why clients would refuse the certificates that a change gives them. Reads files.
    fn certificate_warnings(&self, old: &ClusterConfig, new: &ClusterConfig) -> Vec<String>;

    /// The services that a change would cost many of their recent clients. Reads files.
    fn client_warnings(&self, old: &ClusterConfig, new: &ClusterConfig, files: &Attachments) -> Vec<String>;

    /// Compares the shared files of a change with the changes that they have had in the cluster.
    fn review_sources(&self, new: &ClusterConfig, files: &Attachments, sources: &Sources) -> Review;

    /// Warns of the entries of password files and lists that a rollback to `new` brings back.
    fn restored_entries(&self, new: &ClusterConfig) -> Vec<String>;

    /// The digests that were last taken from the sources of a `remote` caller, or from those on this machine.
    fn source_bases(&self, remote: Option<&str>) -> SourceBases;

    /// Stores the digests of such sources after an apply.
    fn remember_sources(&self, remote: Option<&str>, sources: &[SourceFile]);

    /// Edits the text of a rollback so that it undoes no revocation, and returns the lists that stay. Reads files.
    fn keep_newer_lists(&self, config: &mut ConfigText) -> ApiResult<Vec<String>>;

    /// A version of the cluster's configuration; `None`: the last committed one. Version 0 is the empty
    /// configuration before the first. A version that is no longer kept is
    /// [`ErrorCode::NotFound`].
    fn config(&self, version: Option<u64>) -> impl Future<Output = ApiResult<ConfigVersion>> + Send;

    /// Waits, with a time limit, until this node has applied everything that was committed before the call. A quorum
    /// confirms the commit index.
    fn agreed(&self) -> impl Future<Output = ApiResult<()>> + Send;

    /// As [`ConfigApi::agreed`], but needs no quorum if the other nodes cannot commit without this one.
    fn refresh(&self) -> impl Future<Output = ApiResult<()>> + Send;

    /// The kept versions, newest first.
    fn history(&self) -> impl Future<Output = ApiResult<Vec<ConfigVersion>>> + Send;

    /// Has every node check whether it could run this text.
    fn preflight(
        &self,
        text: &str,
        files: &Attachments,
    ) -> impl Future<Output = ApiResult<Vec<PeerCheck>>> + Send;

    /// Tries the new and changed health checks of this text once, on each node that carries traffic. The router has
    /// checked that the caller may apply it: the checks send passwords.
    fn try_checks(&self, text: &str) -> impl Future<Output = Vec<Result<Trial, SilentNode>>> + Send;

    /// Commits a configuration that has passed the checks here and on the peers, and waits, with a time
    /// limit, until this node runs it. If a version other than `if_version` is running, the result is
    /// [`ErrorCode::Refused`].
    fn apply(&self, change: ApplyConfig) -> impl Future<Output = ApiResult<Applied>> + Send;

    /// Confirms the version that waits for its confirmation, and returns it. For another version, or if none
    /// waits, the result is [`ErrorCode::Refused`].
    fn confirm_config(&self, version: u64, author: &str) -> impl Future<Output = ApiResult<u64>> + Send;

    /// Restores the configuration from before `version`, which waits for its confirmation, and waits, with a
    /// time limit, until this node runs it.
    fn return_config(
        &self,
        version: u64,
        author: &str,
        comment: &str,
    ) -> impl Future<Output = ApiResult<Applied>> + Send;
}

pub fn routes<A: ConfigApi>(api: Arc<A>) -> Router {
    Router::new()
        .route("/v1/config", get(show::<A>))
        .route("/v1/config/history", get(history::<A>))
        .route("/v1/config/sources", get(source_bases::<A>))
        .route("/v1/config/check", post(check::<A>))
        .route("/v1/config/diff", post(show_diff::<A>))
        .route("/v1/config/apply", post(apply_change::<A>))
        .route("/v1/config/rollback", post(rollback::<A>))
        .route("/v1/config/confirm", post(confirm::<A>))
        .with_state(api)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WhichVersion {
    version: Option<u64>,
    /// Have a quorum confirm first that no newer version was committed before the request.
    #[serde(default)]
    agreed: bool,
}

async fn show<A: ConfigApi>(
    State(api): State<Arc<A>>,
    ConnectInfo(caller): ConnectInfo<ConnectedCaller>,
    which: Params<WhichVersion>,
) -> Response {
    respond(async {
        let WhichVersion { version, agreed } = params(which)?;
        if agreed {
            api.agreed().await?;
        }
        let mut shown = api.config(version).await?;
        if caller.role < Role::Operator {
            shown.text = cygnet_config::without_secrets(&shown.text);
        }
        Ok(shown)
    })
    .await
}

async fn source_bases<A: ConfigApi>(
    State(api): State<Arc<A>>,
    ConnectInfo(caller): ConnectInfo<ConnectedCaller>,
) -> Response {
    respond(async { Ok(api.source_bases(caller.remote_name())) }).await
}

async fn history<A: ConfigApi>(State(api): State<Arc<A>>) -> Response {
    respond(async {
        let versions = api.history().await?;
        let confirmation = api.facts().config.confirmation;
        Ok(ConfigHistory { versions: with_sizes(versions), confirmation })
    })
    .await
}

/// Adds the size of each change, newest first. The very first version is compared with an empty
/// configuration.
fn with_sizes(versions: Vec<ConfigVersion>) -> Vec<ConfigEntry> {
    let read = |version: &ConfigVersion| cygnet_config::parse_cluster(&version.text, "").ok();
    // Only two models exist at a time.
    let mut before =
        versions.last().filter(|oldest| oldest.entry.version == 1).map(|_| ClusterConfig::default());
    let entry = |version: ConfigVersion| {
        let after = read(&version);
        let change = before.as_ref().zip(after.as_ref()).map(|(old, new)| ChangeSize::of(&diff(old, new)));
        let files = before.as_ref().zip(after.as_ref()).map(|(old, new)| changed_files(old, new));
        before = after;
        ConfigEntry { change, files: files.unwrap_or_default(), ..version.entry }
    };
    let mut entries: Vec<_> = versions.into_iter().rev().map(entry).collect();
    entries.reverse();
    entries
}

async fn check<A: ConfigApi>(
    State(api): State<Arc<A>>,
    ConnectInfo(caller): ConnectInfo<ConnectedCaller>,
    request: Body<ConfigText>,
) -> Response {
    respond(async {
        let ConfigText { text, file, files, .. } = body(request)?;
        let new = parse_for(api.as_ref(), caller.role, &text, &file).await?;
        let running = api.config(None).await?;
        let unchecked = why_unchecked(api.as_ref(), caller.role, &running, &new);
        let peers = if unchecked.is_none() {
            preflight(api.as_ref(), &text, &file, &files).await?
        } else {
            Vec::new()
        };
        Ok(ConfigChecked { ok: peers.iter().all(|peer| peer.objection.is_none()), peers, unchecked })
    })
    .await
}

/// Why a caller may not have the nodes read the files and resolve the names of a configuration.
fn why_unchecked<A: ConfigApi>(
    api: &A,
    role: Role,
    running: &ConfigVersion,
    new: &ClusterConfig,
) -> Option<String> {
    if role >= Role::Operator {
        return authorise(api, role, running, new).err().map(|refusal| refusal.error);
    }
    let resource = guard::new_resource(&parsed(running), new)?;
    Some(format!("{resource} is new, and only an operator may have the nodes look at it"))
}

/// Checks that an operator may replace the running configuration by `new`.
fn authorise<A: ConfigApi>(
    api: &A,
    role: Role,
    running: &ConfigVersion,
    new: &ClusterConfig,
) -> ApiResult<()> {
    if role == Role::Host {
        Ok(())
    } else {
        guard::check_remote_change(&api.node_config(), &parsed(running), new)
    }
}

/// A text that this program cannot parse, because another version wrote it, counts as empty. So it grants nothing, and
/// nothing counts as removed from it.
fn parsed(running: &ConfigVersion) -> Arc<ClusterConfig> {
    parsed::peek(&running.text).unwrap_or_default()
}

/// How long the regular expressions in a reader's text may take to compile. Thousands of usual ones take less.
const READER_REGEX_TIME_MAX: Duration = Duration::from_secs(2);

/// By how much a reader's text may exceed twice the running one. Parsing can take a hundred times the text in memory.
const READER_EXTRA_BYTES_MAX: usize = 256 * 1024;

/// [`check_here`], with a limit on the memory and the time that a reader can take.
async fn parse_for<A: ConfigApi>(
    api: &A,
    role: Role,
    text: &str,
    file: &str,
) -> ApiResult<Arc<ClusterConfig>> {
    if role >= Role::Operator {
        return check_here(api, text, file);
    }
    let refusal = |error: String| ApiError::new(ErrorCode::Forbidden, error, "check the file as an operator");
    let bytes_max = 2 * api.config(None).await?.text.len() + READER_EXTRA_BYTES_MAX;
    if text.len() > bytes_max {
        let file = shortened(file);
        return Err(refusal(format!(
            "{file} has more than {bytes_max} bytes, which is the limit for readers"
        )));
    }
    let began = Instant::now();
    for pattern in cygnet_config::regex_patterns(text) {
        // The parser reports the errors.
        let _ = cygnet_config::compile_regex(&pattern, true);
        if began.elapsed() > READER_REGEX_TIME_MAX {
            let error = format!(
                "the regular expressions of {} take more than {} s to compile, which is the limit for readers",
                shortened(file),
                READER_REGEX_TIME_MAX.as_secs()
            );
            return Err(refusal(error));
        }
    }
    check_here(api, text, file)
}

/// How long a comparison waits for the latest version before it reports that nothing differs.
const DIFF_REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

async fn show_diff<A: ConfigApi>(
    State(api): State<Arc<A>>,
    ConnectInfo(caller): ConnectInfo<ConnectedCaller>,
    request: Body<ConfigText>,
) -> Response {
    respond(async {
        let ConfigText { text, file, files, sources } = body(request)?;
        let new = parse_for(api.as_ref(), caller.role, &text, &file).await?;
        if api.config(None).await?.text == text {
            // A node that has just started may lack a newer version. Without a quorum, it compares with its own.
            let _ = tokio::time::timeout(DIFF_REFRESH_TIMEOUT, api.refresh()).await;
        }
        let running = api.config(None).await?;
        let mut difference = difference(api.as_ref(), &running, &new, &text);
        // A reader must not make the node send packets, or read the keys that the text names.
        if caller.role >= Role::Operator && authorise(api.as_ref(), caller.role, &running, &new).is_ok() {
            difference.warnings.extend(api.network_warnings(&parsed(&running), &new, &text).await);
            difference.warnings.extend(api.certificate_warnings(&parsed(&running), &new));
            difference.warnings.extend(api.client_warnings(&parsed(&running), &new, &files));
            let Review { conflicts, warnings } = api.review_sources(&new, &files, &sources);
            difference.side_effects.extend(conflicts);
            difference.warnings.extend(warnings);
        }
        Ok(difference)
    })
    .await
}

/// Checks a text from the view of this node.
fn check_here<A: ConfigApi>(api: &A, text: &str, file: &str) -> ApiResult<Arc<ClusterConfig>> {
    parsed::cluster_for(&api.node_config(), text, file).map_err(ApiError::invalid)
}

pub(crate) fn difference<A: ConfigApi>(
    api: &A,
    running: &ConfigVersion,
    new: &ClusterConfig,
    new_text: &str,
) -> ConfigDiff {
    let old = parsed(running);
    ConfigDiff { changes: diff(&old, new), ..consequences(api, running, new, new_text) }
}

/// The [`difference`] with the flaws of the new certificates. It reads their keys, so a reader may not cause it.
pub(crate) fn difference_with_flaws<A: ConfigApi>(
    api: &A,
    running: &ConfigVersion,
    new: &ClusterConfig,
    new_text: &str,
) -> ConfigDiff {
    let mut difference = difference(api, running, new, new_text);
    difference.warnings.extend(api.certificate_warnings(&parsed(running), new));
    difference
}

/// The [`difference`] without its list of changes, which has each field of each new site and server.
pub(crate) fn consequences<A: ConfigApi>(
    api: &A,
    running: &ConfigVersion,
    new: &ClusterConfig,
    new_text: &str,
) -> ConfigDiff {
    let old = parsed(running);
    let losses = losses(&old, new);
    let mut warnings = loss_warnings(&losses, running.entry.version, &old, new);
    warnings.extend(api.warnings(&old, new));
    ConfigDiff {
        version: running.entry.version,
        changed: running.text != new_text,
        changes: Vec::new(),
        excessive: excessive(&old, new).iter().map(ToString::to_string).collect(),
        resets: resets(&old, new),
        side_effects: [
            side_effects(&old, new, &api.certificate_issuers()),
            ended_by_renames(&old, new, &api.drained_servers()),
        ]
        .concat(),
        warnings,
        losses,
    }
}

/// Names what clients lose when `new` replaces this `version`, and the way back.
fn loss_warnings(losses: &[String], version: u64, old: &ClusterConfig, new: &ClusterConfig) -> Vec<String> {
    if losses.is_empty() {
        return Vec::new();
    }
    let needs_force = !excessive(new, old).is_empty()
        || !resets(new, old).is_empty()
        || !side_effects(new, old, &Issuers::new()).is_empty();
    let force = if needs_force { " --force" } else { "" };
    let lost = first_items(losses, ", ");
    let mut warnings =
        vec![format!("clients lose {lost}; to undo this change: cygnet config rollback {version}{force}")];
    if is_second_file(old, new) {
        let remedy = "to keep them, put all files into one directory, and apply that";
        warnings.push(format!(
            "this replaces the whole configuration, and keeps none of the former sites and services; {remedy}"
        ));
    }
    warnings
}

async fn apply_change<A: ConfigApi>(
    State(api): State<Arc<A>>,
    ConnectInfo(caller): ConnectInfo<ConnectedCaller>,
    request: Body<ApplyConfig>,
) -> Response {
    command(request, async |change| {
        let sources: Vec<SourceFile> = change.sources.values().cloned().collect();
        let applied = apply(api.as_ref(), caller.role, change).await?;
        api.remember_sources(caller.remote_name(), &sources);
        Ok(applied)
    })
    .await
}

/// Checks that a caller may replace the running configuration by this text. Every command that changes the configuration
/// passes here, and commits only if `running` is still the current version.
pub(crate) fn admit<A: ConfigApi>(
    api: &A,
    role: Role,
    running: &ConfigVersion,
    text: &str,
    file: &str,
) -> ApiResult<Arc<ClusterConfig>> {
    let new = check_here(api, text, file)?;
    if cygnet_config::lacks_secrets(text) {
        let error = format!("{file} is a reader's copy, in which secrets are hidden");
        return Err(ApiError::new(
            ErrorCode::Refused,
            error,
            "use the original, or `cygnet config show` as an operator",
        ));
    }
    authorise(api, role, running, &new)?;
    Ok(new)
}

async fn apply<A: ConfigApi>(api: &A, role: Role, mut change: ApplyConfig) -> ApiResult<Applied> {
    time_to_confirm(change.confirm_within_ms)?;
    if api.config(None).await?.text == change.text {
        api.refresh().await?;
    }
    let running = api.config(None).await?;
    let new = admit(api, role, &running, &change.text, &change.file)?;
    let version = running.entry.version;
    same_version(change.if_version, version)?;
    let mut difference = difference(api, &running, &new, &change.text);
    if !difference.changed {
        let facts = api.facts();
        let (nodes, confirmation) = (nodes(&facts), facts.config.confirmation);
        return Ok(Applied {
            version,
            changed: false,
            nodes,
            unreached: Vec::new(),
            notes: Vec::new(),
            confirmation,
        });
    }
    if !change.force {
        if !change.is_rollback {
            difference
                .side_effects
                .extend(api.review_sources(&new, &change.files, &change.sources).conflicts);
        }
        check_harm(&difference)?;
    }
    let unreached = preflight_all(api, &change).await?;
    let mut notes =
        if change.force { Vec::new() } else { findings::decide(api.try_checks(&change.text).await)? };
    if change.confirm_within_ms.is_some() {
        notes.extend(restored_lists(&new, &parsed(&running)));
    }
    // The log refuses the change if another one was committed since the comparison and the checks.
    change.if_version = Some(version);
    let is_trial = change.confirm_within_ms.is_some();
    let applied = api.apply(change).await?;
    if is_trial {
        let restored = api.restored_entries(&parsed(&running));
        notes.extend(restored.iter().map(|what| format!("unless this version is confirmed, {what}")));
    }
    Ok(Applied { unreached, notes, ..applied })
}

fn time_to_confirm(within_ms: Option<u64>) -> ApiResult<()> {
    let allowed = CONFIRM_WITHIN_MIN_MS..=CONFIRM_WITHIN_MAX_MS;
    if within_ms.is_none_or(|ms| allowed.contains(&ms)) {
        return Ok(());
    }
    let error = format!(
        "a confirmation is waited for {} s to {} h",
        CONFIRM_WITHIN_MIN_MS / 1000,
        CONFIRM_WITHIN_MAX_MS / 3_600_000
    );
    Err(ApiError::new(ErrorCode::Usage, error, "choose another --confirm-within"))
}

fn same_version(expected: Option<u64>, version: u64) -> ApiResult<()> {
    let Some(expected) = expected.filter(|expected| *expected != version) else { return Ok(()) };
    let error = format!("version {version} is running, not {expected}");
    Err(ApiError::new(ErrorCode::Refused, error, "check `cygnet config diff FILE` and apply again"))
}

/// Refuses a change that needs `force`.
pub fn check_harm(ConfigDiff { excessive, resets, side_effects, .. }: &ConfigDiff) -> ApiResult<()> {
    if !side_effects.is_empty() {
        return Err(ApiError::new(
            ErrorCode::Refused,
            first_items(side_effects, "; "),
            "if that is intended, add --force",
        ));
    }
    if !resets.is_empty() {
        let error = format!(
            "turning direct server return on or off resets the open connections of {}",
            FirstNames(resets)
        );
        return Err(ApiError::new(ErrorCode::Refused, error, "choose a quiet moment, and add --force"));
    }
    if excessive.is_empty() {
        return Ok(());
    }
    let error = format!("this change removes {}", excessive.join(", "));
    let remedy =
        format!("is it the right file, and whole? if so, add --force (needed above {REMOVED_PERCENT_MAX} %)");
    Err(ApiError::new(ErrorCode::Refused, error, remedy))
}

fn first_items(all: &[String], separator: &str) -> String {
    const SHOWN: usize = 20;
    let more = all.len().checked_sub(SHOWN + 1).map(|more| format!("and {} more", more + 1));
    all.iter().take(SHOWN).cloned().chain(more).collect::<Vec<_>>().join(separator)
}

/// Runs the preflight on every node before a change is proposed. One objection is enough to refuse it. Nodes that
/// cannot be reached are returned by name and do not block the change: the log decides whether there is a quorum.
async fn preflight_all<A: ConfigApi>(api: &A, change: &ApplyConfig) -> ApiResult<Vec<String>> {
    let checks = preflight(api, &change.text, &change.file, &change.files).await?;
    let objections = objections(&checks);
    if objections.is_empty() {
        return Ok(checks.into_iter().filter(|check| !check.reached).map(|check| check.node).collect());
    }
    let remedy = "nothing was changed; correct the file or that node, and apply again";
    Err(ApiError::new(ErrorCode::Refused, objections.join("; "), remedy))
}

/// [`ConfigApi::preflight`], with objections that name `file`.
pub(crate) async fn preflight<A: ConfigApi>(
    api: &A,
    text: &str,
    file: &str,
    files: &Attachments,
) -> ApiResult<Vec<PeerCheck>> {
    let mut checks = api.preflight(text, files).await?;
    for objection in checks.iter_mut().flat_map(|check| &mut check.objection) {
        *objection = with_real_file(objection, file, text);
    }
    Ok(checks)
}

/// One line for each node that objects. A reason that several nodes have is given once.
#[must_use]
pub fn objections(checks: &[PeerCheck]) -> Vec<String> {
    let line = |check: &PeerCheck| {
        let reasons: Vec<&str> = check.objection.as_ref()?.lines().collect();
        let first = checks.iter().find(|other| other.objection == check.objection)?;
        let why = if first.node == check.node {
            reasons.join("; ")
        } else {
            format!("the same as on {}", first.node)
        };
        Some(format!("{} cannot run it: {why}", check.node))
    };
    checks.iter().filter_map(line).collect()
}

/// The configuration version of each node with traffic, as far as it is known.
pub fn nodes(facts: &Facts) -> Vec<NodeApplied> {
    let carries_traffic = facts.members.iter().filter(|member| !member.witness);
    let node = carries_traffic.map(|member| NodeApplied {
        node: member.name.clone(),
        version: if member.here {
            Some(facts.config.running)
        } else {
            member.report.as_ref().map(|report| report.config_version)
        },
        age_ms: member.report_age_ms,
        connected: member.connected,
    });
    node.collect()
}

async fn rollback<A: ConfigApi>(
    State(api): State<Arc<A>>,
    ConnectInfo(caller): ConnectInfo<ConnectedCaller>,
    request: Body<RollBack>,
) -> Response {
    command(request, async |request| roll_back(api.as_ref(), caller.role, request).await).await
}

async fn roll_back<A: ConfigApi>(api: &A, role: Role, request: RollBack) -> ApiResult<RolledBack> {
    let confirmation = api.facts().config.confirmation;
    let running = api.config(None).await?;
    same_version(request.if_version, running.entry.version)?;
    let waiting = confirmation.filter(|waiting| waiting.version == running.entry.version);
    let back_to = match request.version.or(waiting.map(|waiting| waiting.back_to)) {
        Some(version) => version,
        None => version_before(api, running.entry.version).await?,
    };
    if back_to == running.entry.version {
        return Err(ApiError::new(
            ErrorCode::Usage,
            format!("v{back_to} is running"),
            "name an older version",
        ));
    }
    let trial = waiting.filter(|waiting| waiting.back_to == back_to);
    let mut config = ConfigText::new(api.config(Some(back_to)).await?.text, format!("v{back_to}"));
    admit(api, role, &running, &config.text, &config.file)?;
    let kept_lists = if trial.is_some() { Vec::new() } else { api.keep_newer_lists(&mut config)? };
    let ConfigText { text, file, files, sources } = config;
    let new = check_here(api, &text, &file)?;
    let mut difference = difference_with_flaws(api, &running, &new, &text);
    if trial.is_some() {
        difference.warnings.extend(restored_lists(&parsed(&running), &new));
    }
    difference.warnings.extend(api.restored_entries(&new));
    let mut edited = None;
    if !kept_lists.is_empty() {
        let warning = describe_kept_lists(&kept_lists, back_to, &difference);
        difference.warnings.push(warning);
        edited = Some(text.clone());
    }
    if request.dry_run {
        // The end of a trial is urgent, and would happen anyway.
        if trial.is_none() {
            difference.warnings.extend(api.network_warnings(&parsed(&running), &new, &text).await);
        }
        return Ok(RolledBack { back_to, text: edited, difference, applied: None });
    }
    let comment = if request.comment.is_empty() { format!("back to v{back_to}") } else { request.comment };
    let applied = if let Some(waiting) = trial {
        // This version would be restored at the deadline anyway. It ran before, so it needs no preflight.
        api.return_config(waiting.version, &request.author, &comment).await?
    } else {
        let change = ApplyConfig {
            text,
            file,
            files,
            sources,
            author: request.author,
            comment,
            if_version: Some(running.entry.version),
            confirm_within_ms: request.confirm_within_ms,
            force: request.force,
            is_rollback: true,
        };
        apply(api, role, change).await?
    };
    Ok(RolledBack { back_to, text: edited, difference, applied: Some(applied) })
}

fn describe_kept_lists(names: &[String], back_to: u64, difference: &ConfigDiff) -> String {
    let kept =
        format!("the newer revocation list {} stays in place of that of v{back_to}", FirstNames(names));
    if difference.changes.is_empty() {
        format!(
            "{kept}, and nothing else differs; to go back further, name a version from `cygnet config history`"
        )
    } else {
        kept
    }
}

async fn version_before<A: ConfigApi>(api: &A, version: u64) -> ApiResult<u64> {
    let versions = api.history().await?;
    let older = versions.iter().map(|kept| kept.entry.version).find(|kept| *kept < version);
    older.ok_or_else(|| {
        let remedy = "see `cygnet config history`";
        ApiError::new(ErrorCode::NotFound, "no older version is kept", remedy)
    })
}

async fn confirm<A: ConfigApi>(State(api): State<Arc<A>>, request: Body<ConfirmConfig>) -> Response {
    command(request, async |ConfirmConfig { version, author }| {
        let waiting = api.facts().config.confirmation.map(|waiting| waiting.version);
        let Some(version) = version.or(waiting) else {
            let remedy = "see `cygnet config history`";
            return Err(ApiError::new(ErrorCode::Refused, "nothing waits for a confirmation", remedy));
        };
        Ok(ConfigConfirmed { version: api.confirm_config(version, &author).await? })
    })
    .await
}

impl Command for ApplyConfig {
    fn audit(&self) -> AuditEntry<'_> {
        let force = if self.force { " --force" } else { "" };
        let command_line = format!("config apply {}{force}", shortened(&self.file));
        AuditEntry { command_line: Some(command_line), author: &self.author, comment: &self.comment }
    }
}

impl Command for RollBack {
    fn audit(&self) -> AuditEntry<'_> {
        let to = self.version.map_or_else(String::new, |version| format!(" {version}"));
        let command_line = (!self.dry_run).then(|| format!("config rollback{to}"));
        AuditEntry { command_line, author: &self.author, comment: &self.comment }
    }
}

impl Command for ConfirmConfig {
    fn audit(&self) -> AuditEntry<'_> {
        AuditEntry { command_line: Some("config confirm".to_owned()), author: &self.author, comment: "" }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objections_are_merged_into_one_line_without_duplicates() {
        let check =
            |node: &str| PeerCheck { node: node.into(), reached: true, objection: Some("a\nb".into()) };
        let expected = ["lb1 cannot run it: a; b", "lb2 cannot run it: the same as on lb1"];
        assert_eq!(objections(&["lb1", "lb2"].map(check)), expected);
    }
}

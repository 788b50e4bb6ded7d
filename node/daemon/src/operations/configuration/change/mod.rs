//! The one path of every change: an apply, a rollback, a reload, and the files of a standalone node at its start or upgrade.
//!
//! | step | file |
//! |---|---|
//! | 1. Parse the text, and check the caller's role. | `admission` |
//! | 2. Compare it with the running version. | `comparison` |
//! | 3. Test it on the nodes. | `examination`, `on_nodes` |
//! | 4. Decide, once, on the findings of all tests. | `decision` |
//! | 5. Commit it, unless another version was committed meanwhile. | here |
//!
//! `config check`, `config diff` and `--dry-run` end after step 3, and the command calls the same [`decide`].

mod admission;
mod comparison;
mod decision;
pub(super) mod examination;
pub(crate) mod on_nodes;
pub(super) mod rollback;

use std::sync::Arc;

use cygnet_config::diff::diff;
use cygnet_config::finding::{Cause, Finding, Kind, locate_findings};
use cygnet_config::model::ClusterConfig;
use cygnet_ha::state::configuration::CONFIRM_WITHIN_MAX_MS;

pub(crate) use admission::{admit, admit_for_review};
pub use decision::{Force, decide, describe, of_preflight};

use super::routes::{ConfigApi, nodes};
use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::types::configuration::{
    Applied, ApplyConfig, CONFIRM_WITHIN_MIN_MS, ConfigDiff, ConfigText, Depth, PeerCheck,
};

/// Where a change comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The files of a command, with the name of its caller if that is on another machine.
    Command { remote: Option<String> },
    /// A stored version.
    Rollback,
    /// The version that would return by itself, unless the running one is confirmed.
    EndOfTrial,
    /// The own files of a running standalone node.
    Reload,
    /// The same at a start, which can run the stored version instead.
    Start,
    /// The same at a start that has no such version.
    FirstStart,
}

/// A valid text that is to replace the running one.
pub struct Change {
    pub origin: Origin,
    pub config: ConfigText,
    /// The number of the running version.
    pub version: u64,
    /// Whether the text differs, even if only in comments.
    pub is_changed: bool,
    /// Whether it is rolled back unless it is confirmed.
    pub is_trial: bool,
    pub old: Arc<ClusterConfig>,
    pub new: Arc<ClusterConfig>,
}

/// The results of the tests on the nodes.
#[derive(Default)]
pub struct Examined {
    pub findings: Vec<Finding>,
    /// Empty if there was no preflight.
    pub peers: Vec<PeerCheck>,
}

/// The results of all tests.
pub(crate) struct Review {
    pub(crate) difference: ConfigDiff,
    pub(crate) peers: Vec<PeerCheck>,
}

/// Runs the tests of a change, up to `depth`.
pub(crate) async fn review<A: ConfigApi>(api: &A, change: &Change, depth: Depth) -> ApiResult<Review> {
    let Change { config, old, new, .. } = change;
    let (mut difference, mut findings) = comparison::compare(change, || api.services());
    // A start prints no changes, and they have each field of each new site and server.
    if !matches!(change.origin, Origin::Start | Origin::FirstStart) {
        difference.changes = diff(old, new);
    }
    let Examined { findings: on_nodes, peers } = api.examine(change, depth).await?;
    findings.extend(on_nodes);
    findings.extend(of_preflight(&peers, api.node_config().standalone));
    if change.origin == Origin::EndOfTrial {
        findings.iter_mut().for_each(|finding| finding.kind = Kind::Fact);
    }
    locate_findings(&mut findings, &config.file, &config.text);
    difference.depth = Some(depth);
    difference.add(findings);
    Ok(Review { difference, peers })
}

/// The options of a command that commits a change.
pub(super) struct Order {
    pub(super) author: String,
    pub(super) comment: String,
    pub(super) if_version: Option<u64>,
    pub(super) confirm_within_ms: Option<u64>,
    pub(super) force: bool,
}

/// Tests and commits the change of a command, and waits until this node runs it.
pub(super) async fn carry_out<A: ConfigApi>(
    api: &A,
    mut change: Change,
    order: Order,
) -> ApiResult<(ConfigDiff, Applied)> {
    time_to_confirm(order.confirm_within_ms)?;
    same_version(order.if_version, change.version)?;
    change.is_trial = order.confirm_within_ms.is_some();
    let Review { difference, peers } = review(api, &change, Depth::Full).await?;
    decide(&difference.findings, Force::of_option(order.force), &change.config.file)?;
    let mut applied = if change.is_changed {
        let ConfigText { text, file, files, sources } = change.config;
        let Order { author, comment, confirm_within_ms, force, .. } = order;
        // The log refuses the change if another one was committed since the tests.
        let if_version = Some(change.version);
        api.apply(ApplyConfig {
            text,
            file,
            files,
            sources,
            author,
            comment,
            if_version,
            confirm_within_ms,
            force,
        })
        .await?
    } else {
        let facts = api.facts();
        Applied {
            version: change.version,
            nodes: nodes(&facts),
            confirmation: facts.config.confirmation,
            ..Applied::default()
        }
    };
    applied.unreached = peers.into_iter().filter(|peer| !peer.reached).map(|peer| peer.node).collect();
    let of_checks = difference.findings.iter().filter(|finding| finding.cause == Cause::CheckFails);
    applied.notes = of_checks.map(Finding::to_string).collect();
    applied.findings.clone_from(&difference.findings);
    Ok((difference, applied))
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

/// Fails if another `version` runs than the caller expects.
pub fn same_version(expected: Option<u64>, version: u64) -> ApiResult<()> {
    let Some(expected) = expected.filter(|expected| *expected != version) else { return Ok(()) };
    let error = format!("version {version} is running, not {expected}");
    Err(ApiError::new(ErrorCode::Refused, error, "check `cygnet config diff FILE` and apply again"))
}

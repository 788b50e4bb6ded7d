//! The cluster's configuration and its versions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use cygnet_config::diff::{Change, ChangeSize};
use cygnet_config::finding::{Cause, Finding, Kind};
pub use cygnet_ha::consensus::Confirmation;
use cygnet_ha::state::Version;
use serde::{Deserialize, Serialize};

use super::attachments::Attachments;

/// Minimum time to wait for a confirmation, ms. In less, no operator could check the result.
pub const CONFIRM_WITHIN_MIN_MS: u64 = 1000;

/// `GET /v1/config[?version=N]`: one version of the cluster's configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigVersion {
    /// Author, time and reason. Version 0 is the empty configuration before the first one.
    #[serde(flatten)]
    pub entry: ConfigEntry,
    /// The text, as it was applied.
    pub text: String,
}

impl From<&Version> for ConfigVersion {
    fn from(version: &Version) -> Self {
        let entry = ConfigEntry {
            version: version.version,
            author: version.author.clone(),
            unix_ms: version.unix_ms,
            comment: version.comment.clone(),
            change: None,
            files: Vec::new(),
        };
        Self { entry, text: version.text.to_string() }
    }
}

/// One line of the configuration's history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigEntry {
    /// The version number, from 1.
    pub version: u64,
    /// The user who applied the version.
    pub author: String,
    /// When the version was applied, in ms since 1970, by the clock of the node that got the request.
    pub unix_ms: u64,
    /// The author's reason.
    pub comment: String,
    /// The size of the change; `None` if the previous version is no longer kept, or this node cannot parse
    /// one of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<ChangeSize>,
    /// The shared files that the change has added, removed or changed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<String>,
}

/// `GET /v1/config/history`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigHistory {
    /// The kept versions, newest first.
    pub versions: Vec<ConfigEntry>,
    /// Set if the newest version waits for its confirmation.
    #[serde(default)]
    pub confirmation: Option<Confirmation>,
}

/// `POST /v1/config/check` and `/v1/config/diff`: a text to check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfigText {
    pub text: String,
    /// The file name for messages.
    #[serde(default = "default_file")]
    pub file: String,
    /// The shared files that the text names. Those that the cluster stores may be left out.
    #[serde(default, skip_serializing_if = "Attachments::is_empty")]
    pub files: Attachments,
    /// Where the text and the shared files come from.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sources: Sources,
}

/// The sources of a change: its shared files by their names, and the cluster file as [`CLUSTER_SOURCE`].
pub type Sources = BTreeMap<String, SourceFile>;

/// The name of the cluster file or directory in [`Sources`]. No shared file can have it.
pub const CLUSTER_SOURCE: &str = "";

/// A source, as a command has found it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceFile {
    /// The absolute path on the command's machine. That of a directory ends in `/`.
    pub path: String,
    /// Tells its directory from an earlier one at the same path, if the file system can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
    /// The digest of its content.
    pub digest: String,
    /// Whether the cluster file names it with another digest.
    #[serde(default)]
    pub contradicts_name: bool,
    /// Whether it counts even if it has missed a change.
    #[serde(default)]
    pub overwrite: bool,
}

/// The base of a source, as nodes store it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BaseRecord {
    /// The name in the certificate of a remote caller; `None` for a path on the node's machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) remote: Option<String>,
    pub(crate) path: String,
    /// See [`SourceFile::directory`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) directory: Option<String>,
    pub(crate) digest: String,
    /// The user whose command has set the base; empty if the node has.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) author: String,
}

/// `POST /v1/config/sources`: these sources have each change up to the contents that their digests name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordSources {
    pub sources: Sources,
    pub author: String,
}

/// The response to `POST /v1/config/upstream`: what brings the files of a [`ConfigText`] up to date.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upstream {
    /// The running version.
    pub version: u64,
    /// Its text.
    pub text: String,
    /// The text on which the caller's cluster file is based, if that is known and kept.
    pub base: Option<String>,
    /// The shared files of the running version, by their names.
    pub files: BTreeMap<String, UpdatedFile>,
    /// The merged contents.
    pub contents: Attachments,
}

/// What an update does to a shared file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UpdatedFile {
    /// The caller's file has missed nothing.
    Current,
    /// It is to get the content with this digest.
    Merged { digest: String, conflicts: usize },
    /// It has no base, and not the content that its name has. It may be any file.
    Unrelated,
    /// Both sides have changed a file that has no lines.
    NoText,
    /// The content has password hashes that a remote caller lacks, or the node cannot decrypt it.
    Withheld,
}

impl ConfigText {
    /// A text without shared files.
    #[must_use]
    pub fn new(text: String, file: String) -> Self {
        Self { text, file, files: Attachments::default(), sources: Sources::new() }
    }
}

fn default_file() -> String {
    "cluster.toml".to_owned()
}

/// The response to `POST /v1/config/check` for a text that is valid on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigChecked {
    /// True if no reachable node has an objection.
    pub ok: bool,
    /// The result of each other node.
    pub peers: Vec<PeerCheck>,
    /// Why only the text was checked, and not the nodes' files, names and interfaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unchecked: Option<String>,
}

/// The check of a configuration by another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerCheck {
    pub node: String,
    /// Whether the node was reached.
    pub reached: bool,
    /// The node's objection; `None` if it has none, or was not reached.
    pub objection: Option<String>,
    /// Whether the node runs an older release.
    #[serde(rename = "older", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_older: bool,
}

/// How far a change is tested. Each depth includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Depth {
    /// It is compared with the running version.
    Text,
    /// The nodes read its files, and check that they could run it.
    Preflight,
    /// The nodes also try its ports, addresses and servers.
    #[default]
    Full,
}

/// The query of `POST /v1/config/diff`, and of the dry run of a rollback.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Scope {
    pub depth: Depth,
    /// Whether the change will have to be confirmed.
    pub trial: bool,
}

/// The response to `POST /v1/config/diff`: the changes in a text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigDiff {
    /// The running version for the comparison. Pass it as `if_version` when applying the text.
    pub version: u64,
    /// Whether the text differs at all, even if only in comments.
    pub changed: bool,
    /// The differences in meaning; empty if only comments or layout differ.
    pub changes: Vec<Change>,
    /// How far the nodes have tested the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub depth: Option<Depth>,
    /// The results of these tests. Commands decide on them alone; the fields below only repeat parts of them.
    #[serde(default)]
    pub findings: Vec<Finding>,
    /// Removals that exceed the limit for a change without `force`, with their numbers.
    #[serde(default)]
    pub excessive: Vec<String>,
    /// The services whose open connections the change resets. It needs `force` then.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub resets: Vec<String>,
    /// The sentences of all other mistakes and harm.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub side_effects: Vec<String>,
    /// The sentences of the facts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The virtual addresses, host names and ports that are no longer served. `warnings` has a sentence about them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub losses: Vec<String>,
}

impl ConfigDiff {
    /// Adds findings, with their sentences.
    pub fn add(&mut self, findings: Vec<Finding>) {
        for finding in findings {
            match finding.cause {
                _ if finding.kind == Kind::Fact => self.warnings.push(finding.to_string()),
                Cause::RemovesMost | Cause::ResetsConnections => {}
                _ => self.side_effects.push(finding.to_string()),
            }
            self.findings.push(finding);
        }
    }
}

/// `POST /v1/reload`: a standalone node applies its files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reload {
    /// The author of the change.
    pub author: String,
}

/// The response to [`Reload`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reloaded {
    /// The version that runs now.
    pub version: u64,
    pub difference: ConfigDiff,
}

/// `POST /v1/reload/files`: reads the changed certificates and other local files at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReloadFiles {
    /// The other nodes read theirs too.
    #[serde(default)]
    pub all_nodes: bool,
}

/// The response to [`ReloadFiles`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilesReloaded {
    /// The nodes with a file that is unusable or has been emptied, each with the reason.
    pub unusable: BTreeMap<String, String>,
    /// The nodes whose result is unknown, each with the reason.
    pub unchecked: BTreeMap<String, String>,
}

/// `GET /v1/setup`: how this node is installed on its machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setup {
    pub node: String,
    pub cluster: String,
    pub standalone: bool,
    /// The cluster file or directory.
    pub source: PathBuf,
    /// The node file. A standalone node becomes a member at its next start or upgrade once that exists.
    pub node_file: PathBuf,
    pub state_dir: PathBuf,
    pub api: PathBuf,
    /// The page's address that the node has chosen while it was standalone.
    pub default_page: Option<SocketAddr>,
    /// The capabilities that the process would need to hold a virtual address.
    pub missing_capabilities: Vec<String>,
    /// Whether the program or one of its libraries was replaced since the process started.
    pub outdated: bool,
    /// Whether the node file was edited since the process started.
    #[serde(default)]
    pub node_file_changed: bool,
    /// The move whose connections prevent an upgrade now.
    pub blocking_move: Option<String>,
}

/// `POST /v1/config/apply`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ApplyConfig {
    pub text: String,
    /// The file name for messages.
    #[serde(default = "default_file")]
    pub file: String,
    /// The shared files that the text names. Those that the cluster stores may be left out.
    #[serde(default, skip_serializing_if = "Attachments::is_empty")]
    pub files: Attachments,
    /// Where the text and the shared files come from. The node remembers them if the apply succeeds.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sources: Sources,
    /// The author of the change.
    pub author: String,
    /// The author's reason.
    #[serde(default)]
    pub comment: String,
    /// Refuse the change unless this version is running, so that no concurrent change is lost.
    #[serde(default)]
    pub if_version: Option<u64>,
    /// Time in which the change must be confirmed, ms. Otherwise the previous version returns by itself.
    #[serde(default)]
    pub confirm_within_ms: Option<u64>,
    /// Commit it although the tests find harm.
    #[serde(default)]
    pub force: bool,
}

/// The cluster file on a node's disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileFacts {
    pub path: String,
    /// On a standalone node: the process that applies the file on SIGHUP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reload_pid: Option<u32>,
    /// Whether the file has changes that were not applied.
    pub edited: bool,
    /// The sources of shared files that have such changes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub edited_shared: Vec<String>,
    /// Why a standalone node cannot read the file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreadable: Option<String>,
    /// Why a standalone node has refused the file as it is now, one problem per line.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
    /// A description of the cluster file that a standalone node skips, because it is named `node.toml`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub misnamed: Option<String>,
}

/// `POST /v1/config/rollback`: applies the text of an earlier version again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RollBack {
    /// The earlier version; `None`: the one that would return by itself, or else the one before the running
    /// version.
    #[serde(default)]
    pub version: Option<u64>,
    /// The author of the change.
    pub author: String,
    /// The reason for the rollback; if empty, a description is generated.
    #[serde(default)]
    pub comment: String,
    /// Refuse the change unless this version is running.
    #[serde(default)]
    pub if_version: Option<u64>,
    /// As in [`ApplyConfig`].
    #[serde(default)]
    pub confirm_within_ms: Option<u64>,
    /// As in [`ApplyConfig`].
    #[serde(default)]
    pub force: bool,
    /// Change nothing, but report what would happen.
    #[serde(default)]
    pub dry_run: bool,
}

/// The response to [`RollBack`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolledBack {
    /// The version whose text is running again, or would be.
    pub back_to: u64,
    /// The text, if it differs from that version's because newer revocation lists stay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// The changes.
    pub difference: ConfigDiff,
    /// The new version; `None` for a dry run.
    pub applied: Option<Applied>,
}

/// `POST /v1/config/confirm`: keeps the version that waits for its confirmation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfirmConfig {
    /// The version; `None`: the one that waits.
    #[serde(default)]
    pub version: Option<u64>,
    /// The user who confirms the version.
    pub author: String,
}

/// The response to [`ConfirmConfig`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigConfirmed {
    /// The confirmed version.
    pub version: u64,
}

/// A supervised change is confirmed this long before its deadline, which a slow commit must not miss.
pub const SUPERVISION_MARGIN: Duration = Duration::from_secs(10);

/// `POST /v1/config/supervision`: leaves it to the verdict whether an unconfirmed version is kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Supervise {
    pub version: u64,
    /// The services that were not down before the change.
    pub working: BTreeSet<String>,
    pub author: String,
}

/// `GET /v1/config/supervision`: the last change that this process has supervised.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Supervision {
    /// 0 if there was none.
    pub version: u64,
    pub state: SupervisionState,
    pub why: String,
    /// After a confirmation: the services that have served no client since the change.
    pub unverified: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SupervisionState {
    #[default]
    None,
    Running,
    Confirmed,
    RolledBack,
    /// A command or the deadline has put another version in its place.
    Replaced,
}

/// The response to a committed change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    /// The version that is running now.
    pub version: u64,
    /// False if this text is already running, and nothing was written.
    pub changed: bool,
    /// The versions of all nodes, as far as this node knows at this moment.
    pub nodes: Vec<NodeApplied>,
    /// Nodes that were not reached by the preflight. They apply the change when they return, or report in their status
    /// why they cannot.
    #[serde(rename = "unasked", default)]
    pub unreached: Vec<String>,
    /// Results of the trial of new and changed health checks that did not refuse the change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The facts, and the harm that `force` has overridden.
    #[serde(default)]
    pub findings: Vec<Finding>,
    /// Set if the version waits for its confirmation.
    #[serde(default)]
    pub confirmation: Option<Confirmation>,
}

/// The configuration version of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeApplied {
    pub node: String,
    /// The version that the node runs; `None` if it has not reported one.
    pub version: Option<u64>,
    /// The age of the node's report; `None` for this node.
    pub age_ms: Option<u64>,
    /// Whether the node is connected.
    #[serde(default)]
    pub connected: bool,
}

/// A result of one node's trial of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialFinding {
    pub service: String,
    /// The predicate of a sentence about the service's check.
    pub what: String,
    /// True if the finding is a reason to refuse the change.
    pub is_harmful: bool,
    /// Set unless the finding is about a check that fails.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<Cause>,
}

/// The results of the tests that a node runs for itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    pub node: String,
    #[serde(rename = "findings")]
    pub of_servers: Vec<TrialFinding>,
    /// About its ports, routes and certificates; `None` if it has not tested them.
    #[serde(default)]
    pub of_machine: Option<Vec<Finding>>,
}

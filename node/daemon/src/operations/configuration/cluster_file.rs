//! Compares a node's cluster file with the committed configuration.
//!
//! A member of a cluster never applies the `cluster.toml` next to its node file, but people who edit it and reload
//! expect that. So the status reports an edit, with the command that applies it. A standalone node applies its file
//! only at a reload, and reports an edit likewise.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::clock::unix_ms;
use cygnet_base::events::Severity;
use cygnet_config::directory;
use cygnet_ha::state::Configuration;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{sleep, timeout};

use super::shared_files::bases::BaseStore;
use super::shared_files::sources::{self, Attached};
use super::source::{Source, misnamed_file};
use super::stamps::Stamps;
use crate::base::task;
use crate::shared::context::NodeContext;
use crate::shared::parsed;
use crate::types::configuration::{ConfigVersion, FileFacts};

/// The usual name of the cluster file.
const FILE: &str = "cluster.toml";
/// The time that a node needs after its start to catch up with reachable peers.
pub(crate) const CATCH_UP_TIME: Duration = Duration::from_secs(5);
/// How often the file is checked for the metrics. A request for the status checks it at once.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a request waits for a slow file system. It then gets the previous result.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// The content of a file or a directory, or why it cannot be read.
pub(crate) type Content = Result<Source, String>;

/// How a file relates to the committed configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Relation {
    /// It has the same meaning, or there is nothing to compare.
    #[default]
    Same,
    /// It is a copy of an earlier version.
    Stale,
    Edited,
}

#[derive(Default)]
struct Comparison {
    /// The inputs of the comparison: the file's content and time, and the digest of the configuration.
    of: Option<(Content, Option<u64>, u64)>,
    /// Taken before the content was read.
    stamps: Stamps,
    relation: Relation,
    shared: Attached,
    /// The content that the last reload has refused, and why.
    refused: Option<(Content, String)>,
    /// See [`FileFacts::refused_shared`].
    refused_shared: BTreeMap<String, String>,
    misnamed: Option<String>,
}

impl Comparison {
    /// A failed read is always repeated, because its cause need not show in a stamp.
    fn is_current(&self, stamps: &Stamps, digest: u64) -> bool {
        matches!(self.of, Some((Ok(_), _, known)) if known == digest)
            && stamps.is_unchanged_since(&self.stamps)
    }
}

pub(crate) struct ClusterFile {
    node: Arc<NodeContext>,
    given: PathBuf,
    pub(crate) bases: Arc<BaseStore>,
    comparison: Mutex<Comparison>,
    /// Held while the file is read, so that a file system that hangs blocks only one thread.
    reading: Arc<tokio::sync::Mutex<()>>,
}

/// The cluster file next to a node file.
pub(crate) fn next_to(node_file: &Path) -> PathBuf {
    let file = node_file.with_file_name(FILE);
    std::path::absolute(&file).unwrap_or(file)
}

impl ClusterFile {
    pub(crate) fn new(node: Arc<NodeContext>, given: PathBuf) -> Self {
        let bases = Arc::new(BaseStore::new(Arc::clone(&node)));
        Self { node, given, bases, comparison: Mutex::default(), reading: Arc::default() }
    }

    /// The file or directory. If the cluster's configuration came from a directory, a member's `cluster.toml` is at most a
    /// part of it, and applying that alone would remove the rest.
    pub(crate) fn path(&self) -> &Path {
        let is_joined = || directory::files(&self.node.replicated.borrow().text()).next().is_some();
        let is_part = !self.node.config.standalone && self.given.ends_with(FILE) && is_joined();
        self.given.parent().filter(|_| is_part).unwrap_or(&self.given)
    }

    /// The result of the last comparison; `None` if the status need not mention the file.
    pub(crate) fn facts(&self) -> Option<FileFacts> {
        let (comparison, is_standalone) = (self.comparison(), self.node.config.standalone);
        let content = comparison.of.as_ref().map(|(content, ..)| content);
        let refused = comparison.refused.as_ref().filter(|(refused, _)| Some(refused) == content);
        let edited = comparison.relation == Relation::Edited;
        let state_dir = &self.node.config.state_dir;
        let outdated = comparison.shared.outdated.iter();
        let outdated_shared: BTreeMap<_, _> = outdated
            .map(|(source, copy)| (source.display().to_string(), state_dir.join(copy).display().to_string()))
            .collect();
        (is_standalone || edited || !outdated_shared.is_empty()).then(|| FileFacts {
            path: self.path().display().to_string(),
            reload_pid: is_standalone.then(std::process::id),
            edited,
            edited_shared: comparison.shared.changed.iter().map(|path| path.display().to_string()).collect(),
            outdated_shared,
            refused_shared: comparison.refused_shared.clone(),
            unreadable: content.and_then(|content| content.as_ref().err().cloned()),
            misnamed: comparison.misnamed.clone(),
            refused: refused.map(|(_, why)| why.clone()),
        })
    }

    /// Records the outcome of a reload: the content that was refused and why, or `None`.
    pub(crate) fn set_refused(&self, refused: Option<(Content, String)>) {
        let mut comparison = self.comparison();
        if refused.is_none() {
            comparison.refused_shared.clear();
        }
        comparison.refused = refused;
    }

    /// Keeps the comparison current. Runs until it is dropped.
    pub(crate) async fn watch(self: Arc<Self>) {
        loop {
            self.refresh().await;
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Compares the file as it is now.
    pub(crate) async fn refresh(self: &Arc<Self>) {
        let refreshed = async {
            let (reading, file) = (Arc::clone(&self.reading).lock_owned().await, Arc::clone(self));
            task::spawn_blocking(move || {
                file.compare();
                drop(reading);
            })
            .await
        };
        let _ = timeout(READ_TIMEOUT, refreshed).await;
    }

    fn compare(&self) {
        let is_standalone = self.node.config.standalone;
        if is_standalone {
            let misnamed = misnamed_file(self.path());
            self.comparison().misnamed = misnamed;
        }
        let replicated = Arc::clone(&self.node.replicated.borrow());
        let digest = replicated.configuration.digest();
        // The lock is not held during I/O, which may hang.
        let former = self.comparison().stamps.clone();
        let shared_sources = self.comparison().shared.sources.clone();
        let stamps = former.next(self.path(), &shared_sources, unix_ms());
        if self.comparison().is_current(&stamps, digest) {
            return;
        }
        let of = (read(self.path()), stamps.modified_ms(), digest);
        let changed_ms = stamps.changed_ms();
        self.comparison().stamps = stamps;
        if shared_sources.is_empty() && self.comparison().of.as_ref() == Some(&of) {
            return;
        }
        let mut shared = Attached::default();
        let mut config = of.0.as_ref().map(Source::config_text);
        if let (Ok(source), Ok(Ok(read))) = (&of.0, &mut config) {
            let running = replicated.configuration.current().map(ConfigVersion::from).unwrap_or_default();
            shared = sources::attach(read, &source.directory(), &running, &self.bases.of(None));
            self.bases.record(None, &shared.unchanged);
        }
        let relation = match config {
            Err(_) => Relation::Same,
            // The text may not show the edit of a source, or may look like an earlier version.
            _ if !shared.changed.is_empty() => Relation::Edited,
            Ok(Ok(read)) if !is_standalone => {
                relation(&read.text, of.1, changed_ms, &replicated.configuration)
            }
            // The file is the only source of a standalone node, so a return to an earlier version is an edit too.
            Ok(Ok(read)) if is_same(&read.text, &replicated.text()) => Relation::Same,
            Ok(_) => Relation::Edited,
        };
        let mut comparison = self.comparison();
        // `config apply` can commit what a reload has refused, once the cause is gone.
        let is_new_version = comparison.of.as_ref().is_some_and(|(.., known)| *known != digest);
        if is_new_version && relation == Relation::Same && of.0.is_ok() {
            comparison.refused = None;
        }
        (comparison.of, comparison.relation) = (Some(of), relation);
        comparison.refused_shared.retain(|source, _| !shared.is_in_sync(Path::new(source)));
        comparison.shared = shared;
    }

    /// Reports a difference between the file and the running configuration, some time `after` a start or an upgrade.
    pub(crate) async fn warn_if_different(self: Arc<Self>, after: Duration) {
        sleep(after).await;
        if let Some((what, why)) = self.difference().await {
            self.node.events.record(Severity::Warning, "node", what, why);
        }
    }

    /// The difference between the file and the running configuration, and the commands that help. Each process of
    /// a standalone node applies the file, so that only reports a wrong one.
    pub(crate) async fn difference(self: &Arc<Self>) -> Option<(String, String)> {
        self.refresh().await;
        let (shown, version) = (self.path().display(), self.node.replicated.borrow().version());
        if self.node.config.standalone {
            let (content, ..) = self.comparison().of.clone()?;
            let is_valid = content
                .is_ok_and(|source| source.config_text().is_ok_and(|it| parsed::peek(&it.text).is_some()));
            let what = format!("{shown} cannot be served, and v{version} still runs");
            return (!is_valid).then(|| (what, "correct it, and run `cygnet config apply`".to_owned()));
        }
        let what =
            format!("{shown} differs from the configuration of the cluster (version {version}), which runs");
        let why = format!(
            "nodes do not read this file; `cygnet config apply {shown}` applies it, and `cygnet config show` prints what runs"
        );
        (self.comparison().relation != Relation::Same).then_some((what, why))
    }

    fn comparison(&self) -> MutexGuard<'_, Comparison> {
        self.comparison.lock()
    }
}

pub(crate) fn read(path: &Path) -> Content {
    Source::read(path).map_err(|error| match error.kind() {
        ErrorKind::PermissionDenied => {
            format!("{error}; the user that Cygnet runs as must be able to read it")
        }
        _ => error.to_string(),
    })
}

fn relation(
    text: &str,
    modified_ms: Option<u64>,
    changed_ms: Option<u64>,
    configuration: &Configuration,
) -> Relation {
    let Some(oldest) = configuration.history().next() else { return Relation::Same };
    let matches = same_as(text);
    let is_newer = configuration.history().all(|version| changed_ms > Some(version.unix_ms));
    if configuration.current().is_some_and(|current| matches(&current.text)) {
        return Relation::Same;
    }
    // Comparing meanings parses every version.
    let earlier = || configuration.history().rev().skip(1);
    match earlier().any(|version| *version.text == *text) || earlier().any(|version| matches(&version.text)) {
        // The file was changed back after the last apply, as by `git revert`.
        true if is_newer => Relation::Edited,
        true => Relation::Stale,
        // The file may equal a version that the history no longer has.
        false if oldest.version > 1 && modified_ms.is_none_or(|ms| ms < oldest.unix_ms) => Relation::Stale,
        false => Relation::Edited,
    }
}

fn is_same(text: &str, other: &str) -> bool {
    same_as(text)(other)
}

/// A test whether another cluster file has the meaning of `text`. Comments and the order of keys do not matter.
fn same_as(text: &str) -> impl Fn(&str) -> bool {
    let model = std::cell::LazyCell::new(move || parsed::peek(text));
    move |other| text.trim() == other.trim() || (model.is_some() && *model == parsed::peek(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_semantic_changes_count_as_a_difference() {
        let text = include_str!("../../../../../examples/pair/cluster.toml");
        assert!(is_same(text, text));
        assert!(is_same(&format!("# mine\n{text}\n").replace('\n', "\r\n"), text));
        assert!(!is_same(&text.replace("10.0.0.11", "10.0.0.13").replace("10.1.0.11", "10.1.0.13"), text));
        assert!(!is_same("[[vip", text));
        assert_eq!(next_to(Path::new("/etc/cygnet/node.toml")), Path::new("/etc/cygnet/cluster.toml"));
    }
}

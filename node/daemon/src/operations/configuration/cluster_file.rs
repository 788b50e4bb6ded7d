//! Compares a node's own cluster files with the committed configuration.
//!
//! A member of a cluster never applies the files next to its node file, but people who edit them and reload expect that. So
//! the status reports an edit, with the command that applies it. A standalone node applies its files only at a reload, and
//! reports an edit likewise.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::clock::unix_ms;
use cygnet_base::events::Severity;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{sleep, timeout};

use super::merge::text;
use super::shared_files::sources;
use super::source::{Source, as_source, misnamed_file};
use super::stamps::Stamps;
use super::working_copies::Bases;
use crate::base::task;
use crate::shared::context::NodeContext;
use crate::shared::parsed;
use crate::shared::running::problem_lines;
use crate::types::configuration::{CLUSTER_SOURCE, FileFacts};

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
    /// It has no edit, but the cluster has changed.
    Stale,
    Edited,
}

/// What the files have, beside the running version.
#[derive(Default)]
struct Found {
    relation: Relation,
    /// The paths of all shared files.
    shared: Vec<PathBuf>,
    /// Those of the edited ones.
    edited_shared: Vec<String>,
    /// Why the files cannot be read or parsed, one problem per line. A refusal lasts while there is one.
    problem: Option<String>,
}

#[derive(Default)]
struct Comparison {
    /// The inputs of the comparison: the content, the digest of the configuration, and the generation of the bases.
    of: Option<(Content, u64, u64)>,
    /// Taken before the content was read.
    stamps: Stamps,
    found: Found,
    /// The content that the last reload has refused, and why.
    refused: Option<(Content, String)>,
    misnamed: Option<String>,
}

impl Comparison {
    /// A failed read is always repeated, because its cause need not show in a stamp.
    fn is_current(&self, stamps: &Stamps, digest: u64, generation: u64) -> bool {
        matches!(self.of, Some((Ok(_), known, of_bases)) if known == digest && of_bases == generation)
            && stamps.is_unchanged_since(&self.stamps)
    }
}

pub(crate) struct ClusterFile {
    node: Arc<NodeContext>,
    path: PathBuf,
    pub(crate) bases: Arc<Bases>,
    comparison: Mutex<Comparison>,
    /// Held while the file is read, so that a file system that hangs blocks only one thread.
    reading: Arc<tokio::sync::Mutex<()>>,
}

impl ClusterFile {
    pub(crate) fn new(node: Arc<NodeContext>, path: PathBuf, bases: Arc<Bases>) -> Self {
        Self { node, path, bases, comparison: Mutex::default(), reading: Arc::default() }
    }

    /// The file or directory.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The result of the last comparison; `None` if the status need not mention the file.
    pub(crate) fn facts(&self) -> Option<FileFacts> {
        let (comparison, is_standalone) = (self.comparison(), self.node.config.standalone);
        let content = comparison.of.as_ref().map(|(content, ..)| content);
        let refused = comparison.refused.as_ref().filter(|(refused, _)| Some(refused) == content);
        let edited = comparison.found.relation == Relation::Edited;
        (is_standalone || edited).then(|| FileFacts {
            path: self.path().display().to_string(),
            reload_pid: is_standalone.then(std::process::id),
            edited,
            edited_shared: comparison.found.edited_shared.clone(),
            unreadable: content.and_then(|content| content.as_ref().err().cloned()),
            misnamed: comparison.misnamed.clone(),
            refused: refused.map(|(_, why)| why.clone()),
        })
    }

    /// Records the outcome of a reload: the content that was refused and why, or `None`.
    pub(crate) fn set_refused(&self, refused: Option<(Content, String)>) {
        self.comparison().refused = refused;
    }

    /// Keeps the comparison current. Runs until it is dropped.
    pub(crate) async fn watch(self: Arc<Self>) {
        loop {
            self.refresh().await;
            self.node.beat.sleep(POLL_INTERVAL).await;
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
        if self.bases.own.is_none() {
            return;
        }
        if self.node.config.standalone {
            let misnamed = misnamed_file(self.path());
            self.comparison().misnamed = misnamed;
        }
        let replicated = Arc::clone(&self.node.replicated.borrow());
        let digest = replicated.configuration.digest();
        let generation = self.bases.generation();
        // The lock is not held during I/O, which may hang.
        let shared = self.comparison().found.shared.clone();
        let stamps = Stamps::of(self.path(), &shared, unix_ms());
        if self.comparison().is_current(&stamps, digest, generation) {
            return;
        }
        let of = (read(self.path()), digest, generation);
        self.comparison().stamps = stamps;
        if shared.is_empty() && self.comparison().of.as_ref() == Some(&of) {
            return;
        }
        let found = match &of.0 {
            Ok(source) if self.node.config.standalone || replicated.version() > 0 => {
                self.examine(source, &replicated.text())
            }
            Ok(_) => Found::default(),
            Err(why) => Found {
                problem: Some(format!("cannot read {}: {why}", self.path.display())),
                ..Found::default()
            },
        };
        let mut comparison = self.comparison();
        if comparison.refused.is_some() {
            match &found.problem {
                Some(why) => comparison.refused = Some((of.0.clone(), why.clone())),
                None if found.relation == Relation::Same => comparison.refused = None,
                None => {}
            }
        }
        comparison.of = Some(of);
        comparison.found = found;
    }

    fn examine(&self, source: &Source, running: &str) -> Found {
        let mut config = match source.config_text() {
            Ok(config) => config,
            Err(problems) => {
                return Found {
                    relation: Relation::Edited,
                    problem: Some(problem_lines(&problems)),
                    ..Found::default()
                };
            }
        };
        let attached = sources::attach(&mut config, &source.directory(), running);
        let mut own = as_source(self.path(), &config.text);
        let is_same = is_same(&config.text, running);
        if is_same && self.bases.lacks_base(&own) {
            // Whatever its comments are, it has missed no setting.
            own.digest = text::digest(running);
        }
        config.sources.insert(CLUSTER_SOURCE.to_owned(), own);
        let edited = self.bases.follow_own(&config.sources);
        // A file that the node may not read says nothing, but one that is too large or has a conflict was edited.
        let relation = if attached.has_bad_content {
            Relation::Edited
        } else if is_same {
            Relation::Same
        } else if edited.is_empty() && !self.node.config.standalone {
            Relation::Stale
        } else {
            Relation::Edited
        };
        let edited_shared = edited.iter().filter(|name| *name != CLUSTER_SOURCE);
        let edited_shared = edited_shared.map(|name| config.sources[name].path.clone()).collect();
        let mut problem = attached.errors.first().map(ToString::to_string);
        if !is_same && self.comparison().refused.is_some() {
            problem =
                parsed::cluster(&config.text, &config.file).err().map(|it| problem_lines(&it)).or(problem);
        }
        Found { relation, shared: attached.sources, edited_shared, problem }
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
        let why = "`cygnet config apply` applies an edit of these files, and `cygnet config update` brings them up to date".to_owned();
        (self.comparison().found.relation != Relation::Same).then_some((what, why))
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

/// Whether two cluster files have one meaning. Comments and the order of keys do not matter.
fn is_same(text: &str, other: &str) -> bool {
    text.trim() == other.trim() || parsed::peek(text).is_some_and(|model| Some(model) == parsed::peek(other))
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
    }
}

//! Keeps an operator's copy of the files from undoing a change that it has missed.
//!
//! The cluster file and each shared file are *sources*. The *base* of a source is the content that the cluster had when
//! the two were last in step: at an apply, an update, or a `config show` into that file. One rule holds for all of them:
//!
//! | the source | `apply` |
//! |---|---|
//! | has no base, as in a fresh checkout | takes it |
//! | has each change that the cluster has had since its base | takes it |
//! | has missed one | refuses it, unless the request says that its files win |
//!
//! A member's own files are never a fresh checkout, so without a base they are refused too.
//!
//! The node stores the `records` of bases, and not the command: a directory may be read-only or under version control, and
//! the node sees when its own files come into step without a command. The `past` has the contents. `review` applies the
//! rule, and `routes` serves `config update`.

mod past;
mod records;
mod review;
pub(crate) mod routes;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cygnet_config::finding::Finding;
use cygnet_ha::state::StoredFile;
use parking_lot::Mutex;

use super::merge::text;
use super::source::file_source;
use crate::base::costly::aside;
use crate::shared::context::NodeContext;
use crate::shared::peer::Peers;
use crate::shared::peer::message::PeerRequest;
use crate::types::configuration::{BaseRecord, CLUSTER_SOURCE, ConfigText, SourceFile, Sources};
use past::Past;
use records::Records;
use review::Review;

/// The file in the state directory.
const FILE: &str = "sources.json";
/// How long a command waits for the other nodes to store the bases of a remote caller.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// The bases of all sources that this node knows.
pub(crate) struct Bases {
    node: Arc<NodeContext>,
    peers: Arc<Peers>,
    /// The node's own cluster file or directory, if it has one.
    pub(super) own: Option<PathBuf>,
    /// Held from reading the file to writing it.
    writing: Mutex<()>,
    /// Counts the changes of the file.
    generation: AtomicU64,
}

impl Bases {
    pub(crate) fn new(node: Arc<NodeContext>, peers: Arc<Peers>, own: Option<PathBuf>) -> Self {
        Self { node, peers, own, writing: Mutex::default(), generation: AtomicU64::default() }
    }

    /// A finding for each source that has missed a change. `remote` is the name in the caller's certificate. Blocks.
    pub(crate) fn review(&self, remote: Option<&str>, config: &ConfigText) -> Vec<Finding> {
        let ConfigText { text, files, sources, .. } = config;
        if self.node.config.standalone && self.is_own(remote, sources) {
            // Its next start would apply them anyway.
            return Vec::new();
        }
        self.with_review(remote, sources, |review| review.findings(text, &files.0))
    }

    /// Makes the content of each source its base.
    pub(crate) async fn record(&self, remote: Option<&str>, author: &str, sources: &Sources) {
        let records = sources.values().map(|source| records::of(source, remote, author));
        self.store_everywhere(remote, records.collect()).await;
    }

    /// After a rollback of the `undone` version, gives the author's own sources the restored contents as their bases. They
    /// then count as edits that can be corrected and applied again. Anybody else's copy has missed the rollback.
    pub(crate) async fn take_back(&self, remote: Option<&str>, author: &str, undone: u64) {
        let replicated = Arc::clone(&self.node.replicated.borrow());
        let history = &replicated.configuration;
        let Some((undone, restored)) = history.get(undone).zip(history.get(undone + 1)) else { return };
        let records = aside(|| {
            self.read().taken_back(
                remote,
                author,
                &text::digests(&undone.text),
                &text::digests(&restored.text),
            )
        });
        self.store_everywhere(remote, records).await;
    }

    /// Records the node's own sources that are in step with the cluster, and returns the names of those with an edit. Blocks.
    pub(crate) fn follow_own(&self, sources: &Sources) -> Vec<String> {
        let (in_step, edited) =
            self.with_review(None, sources, |review| (review.new_bases(), review.edited()));
        self.store(in_step.into_iter().map(|source| records::of(source, None, "")).collect());
        edited
    }

    /// Whether no base of this local source is recorded. Blocks.
    pub(crate) fn lacks_base(&self, source: &SourceFile) -> bool {
        self.read().find(None, source).is_none()
    }

    /// Changes whenever a base does.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Blocks on the disk.
    pub(crate) fn store(&self, new: Vec<BaseRecord>) {
        if new.is_empty() {
            return;
        }
        let _writing = self.writing.lock();
        let mut records = self.read();
        if !records.add(new) {
            return;
        }
        if let Err(error) = self.node.files.write_json(FILE, &records) {
            tracing::warn!(%error, "the bases of the operators' files cannot be stored yet");
        }
        self.generation.fetch_add(1, Ordering::Release);
    }

    /// A remote caller may send the next change to another node. A local path means nothing there.
    async fn store_everywhere(&self, remote: Option<&str>, records: Vec<BaseRecord>) {
        aside(|| self.store(records.clone()));
        if remote.is_some() && !records.is_empty() && crate::compat::all_store_bases(&self.node.log) {
            self.peers.broadcast(None, PeerRequest::StoreBases(records), PEER_TIMEOUT, |_| Some(())).await;
        }
    }

    fn read(&self) -> Records {
        self.node.files.read_json(FILE)
    }

    fn with_review<'s, T>(
        &self,
        remote: Option<&str>,
        sources: &'s Sources,
        work: impl FnOnce(&Review<'_, 's>) -> T,
    ) -> T {
        let replicated = Arc::clone(&self.node.replicated.borrow());
        let open = |files: &[StoredFile]| self.node.log.open_files(files);
        let past = Past::new(&replicated.configuration, &open);
        let is_own = self.is_own(remote, sources);
        work(&Review { past: &past, records: &self.read(), remote, sources, is_own })
    }

    /// Whether the caller has named the node's own files.
    fn is_own(&self, remote: Option<&str>, sources: &Sources) -> bool {
        let (None, Some(own), Some(named)) = (remote, &self.own, sources.get(CLUSTER_SOURCE)) else {
            return false;
        };
        let base = records::of(&file_source(own, ""), None, "");
        records::is_of(&base, named) || (self.node.config.standalone && records::includes(&base, named))
    }
}

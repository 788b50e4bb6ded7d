//! Remembers the digest that was last taken from each source.
//!
//! The node stores them, and not the command: the directory of the sources may be read-only, several operators share it,
//! and the node also sees when a source has been brought up to date without an apply.

use std::collections::HashSet;
use std::sync::Arc;

use cygnet_ha::state::{Configuration, StoredFile};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::lineage::{descends_from, has_replaced, newest};
use crate::shared::context::NodeContext;
use crate::types::configuration::{SourceBases, SourceFile};

/// The file in the state directory.
const FILE: &str = "sources.json";
/// Maximum number of sources: four times the files of one version. The oldest are forgotten.
const SOURCES_MAX: usize = 4 * cygnet_config::shared_files::FILES_MAX;
/// A source with a longer path is not remembered, bytes.
const PATH_BYTES_MAX: usize = 1024;

/// The bases of all sources, the most recently changed one last. Pure.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Bases(Vec<Base>);

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Base {
    /// The name in the certificate of a remote caller; `None` for a path on this machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    remote: Option<String>,
    path: String,
    digest: String,
}

impl Bases {
    /// Returns whether any base is new.
    pub(super) fn record<'s>(
        &mut self,
        remote: Option<&str>,
        sources: impl Iterator<Item = &'s SourceFile>,
    ) -> bool {
        let known: HashSet<&Base> = self.0.iter().collect();
        let bases = sources
            .filter(|source| source.path.len() <= PATH_BYTES_MAX && source.digest.len() <= PATH_BYTES_MAX)
            .map(|source| Base {
                remote: remote.map(str::to_owned),
                path: source.path.clone(),
                digest: source.digest.clone(),
            });
        let new: Vec<Base> = bases.filter(|base| !known.contains(base)).collect();
        if new.is_empty() {
            return false;
        }
        let paths: HashSet<&String> = new.iter().map(|base| &base.path).collect();
        self.0.retain(|base| base.remote.as_deref() != remote || !paths.contains(&base.path));
        self.0.extend(new);
        self.0.drain(..self.0.len().saturating_sub(SOURCES_MAX));
        true
    }

    pub(super) fn of(&self, remote: Option<&str>, history: &Configuration) -> SourceBases {
        let own = self.0.iter().filter(|base| base.remote.as_deref() == remote);
        let bases = own.map(|base| (base.path.clone(), after_rollback(&base.digest, history).to_owned()));
        SourceBases { bases: bases.collect() }
    }
}

/// A rollback takes the base back with the content. The source then counts as an edit that can be applied again.
fn after_rollback<'a>(base: &'a str, history: &'a Configuration) -> &'a str {
    let running = history.current().map_or(&[][..], |version| &version.files);
    if running.iter().any(|file| file.digest == base) {
        return base;
    }
    let Some(undone) = newest(history, base) else { return base };
    // Each of two contents has replaced the other if a user was added and removed again.
    let is_superseded = running.iter().any(|file| has_replaced(file, base));
    let was_undone = |file: &&StoredFile| {
        if is_superseded { descends_from(undone, file) } else { has_replaced(undone, &file.digest) }
    };
    running.iter().find(was_undone).map_or(base, |file| &file.digest)
}

/// The [`Bases`] on this node's disk. Its methods block.
pub(crate) struct BaseStore {
    node: Arc<NodeContext>,
    /// Held from reading the file to writing it.
    writing: Mutex<()>,
}

impl BaseStore {
    pub(crate) fn new(node: Arc<NodeContext>) -> Self {
        Self { node, writing: Mutex::default() }
    }

    /// The bases of a `remote` caller's paths, or of those on this machine.
    pub(crate) fn of(&self, remote: Option<&str>) -> SourceBases {
        let replicated = Arc::clone(&self.node.replicated.borrow());
        self.node.files.read_json::<Bases>(FILE).of(remote, &replicated.configuration)
    }

    pub(crate) fn record(&self, remote: Option<&str>, sources: &[SourceFile]) {
        if sources.is_empty() {
            return;
        }
        let _writing = self.writing.lock();
        let mut bases: Bases = self.node.files.read_json(FILE);
        if bases.record(remote, sources.iter())
            && let Err(error) = self.node.files.write_json(FILE, &bases)
        {
            tracing::warn!(%error, "the digests of the sources of shared files cannot be stored yet");
        }
    }
}

//! Compares the files that each node reads from its own disk: passwords, lists, pages, CAs and revocation lists.
//!
//! Nodes with the same configuration list the same files in the same order, so their reports need only the digests.

mod comparison;
mod inventory;
pub(crate) mod lifecycle;
pub(crate) mod status;
#[cfg(test)]
mod tests;

use std::time::Duration;

use cygnet_traffic::file_digests::FileDigests;
use parking_lot::{Mutex, MutexGuard};

use crate::shared::context::NodeContext;
use crate::shared::running::Running;
use crate::types::local_files::LocalFilesReport;
use comparison::Comparison;

#[derive(Default)]
pub(crate) struct LocalFiles(Mutex<Comparison>);

impl LocalFiles {
    /// Records the files in use. `interval` is the time between two reloads of the files.
    pub(crate) fn update(&self, running: &Running, digests: &FileDigests, interval: Duration) {
        let groups = inventory::groups(&running.configured, digests);
        self.comparison().set_own(running.version, groups, interval);
    }

    /// Compares the files with those of the other nodes, for the report of a node that runs `version`.
    pub(crate) fn report(&self, node: &NodeContext, version: u64) -> LocalFilesReport {
        let view = node.view();
        let peers = view.balancers().filter_map(|peer| Some((peer.name.as_str(), peer.report()?)));
        self.comparison().compare(node.now(), version, peers)
    }

    fn comparison(&self) -> MutexGuard<'_, Comparison> {
        self.0.lock()
    }
}

//! A standalone node, which serves a cluster file or a directory without a node file.
//!
//! It is an ordinary node, and the only member of a cluster that it creates by itself. `directory` has its state and
//! its socket. `reload` applies the file at the start and on request. `relay` keeps the command in its terminal
//! across upgrades.
//!
//! So it grows into a pair without a migration: it gets a node file, and an upgrade starts a process that reads it.

mod directory;
mod relay;
mod reload;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use cygnet_config::model::{ClusterConfig, NodeConfig};
use cygnet_config::{FileKind, certain_kind, name_problem, standalone_node};
use cygnet_ha::consensus::credentials::IdentityFile;
use cygnet_ha::consensus::join::{Newcomer, init};

use crate::operations::configuration::source::Source;
use crate::shared::parsed;
use crate::shared::running::problem_lines;

pub use directory::Directory;
pub(crate) use relay::Relay;
pub(crate) use reload::Reloader;

/// The author of changes, in the history.
pub(super) const AUTHOR: &str = "cygnet run";
/// The name of the node, if the host name is no valid one.
const DEFAULT_NAME: &str = "local";

/// Checks as much of the file as needs no state, so that a wrong file leaves nothing behind.
pub(crate) fn check_file(file: &Path) -> anyhow::Result<Arc<ClusterConfig>> {
    let shown = file.display().to_string();
    let read = Source::read(file).with_context(|| format!("cannot read {shown}"))?.config_text();
    if read.as_ref().is_ok_and(|read| certain_kind(&read.text) == Some(FileKind::Node)) {
        bail!(
            "{shown} is a node file, not a cluster file; start its node with `cygnet run --config {shown}`"
        );
    }
    let node = standalone_node(DEFAULT_NAME.to_owned(), PathBuf::new(), PathBuf::new());
    match read.and_then(|read| parsed::cluster_for(&node, &read.text, &read.file)) {
        Ok(cluster) => Ok(cluster),
        Err(problems) => bail!("the file cannot be served\n{}", problem_lines(&problems)),
    }
}

/// The settings of a standalone node. The first call creates its cluster.
pub(crate) fn node_config(directory: &Directory) -> anyhow::Result<NodeConfig> {
    directory.create()?;
    let lock = File::open(directory.path()).with_context(|| directory.path().display().to_string())?;
    // Not every file system can lock a directory. The lock only matters for two first starts at the same moment.
    let _ = lock.lock();
    let Some(identity) = IdentityFile::load(&directory.state())? else {
        let config = standalone_node(host_name(), directory.state(), directory.socket());
        create_cluster(&config).with_context(|| format!("cannot create {}", config.state_dir.display()))?;
        return Ok(config);
    };
    let config = standalone_node(identity.name, directory.state(), directory.socket());
    Ok(NodeConfig { cluster: identity.cluster, ..config })
}

/// Creates the state under another name first, so that an interrupted start leaves no partial state.
fn create_cluster(config: &NodeConfig) -> anyhow::Result<()> {
    let draft = config.state_dir.with_extension("new");
    if draft.exists() {
        fs::remove_dir_all(&draft)?;
    }
    directory::create_private(&draft)?;
    let address = config.members.first().context("the node is no member")?.address;
    let own =
        Newcomer { cluster: config.cluster.clone(), name: config.name.clone(), address, witness: false };
    // No node can join, so the token for a second one expires at once.
    init(&draft, &own, Duration::ZERO, AUTHOR)?;
    Ok(fs::rename(draft, &config.state_dir)?)
}

/// The name of a node on this machine, unless a node file gives it another.
#[must_use]
pub fn host_name() -> String {
    let system = rustix::system::uname();
    let name = system.nodename().to_str().ok().and_then(|name| name.split('.').next());
    name.filter(|name| name_problem(name).is_none()).unwrap_or(DEFAULT_NAME).to_owned()
}

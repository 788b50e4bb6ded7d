//! A node's copies of the shared files, in its state directory.
//!
//! The log has the contents, so a copy is never synced, and is written again whenever it differs. Its path has the
//! digest, so the preflight of a change never touches a file that is in use.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use cygnet_config::model::{ClusterConfig, SharedFile};
use cygnet_config::shared_files;
use cygnet_ha::state::{FileContents, Version};
use cygnet_netlink::process::atomic_file::{self, Durability};
use parking_lot::Mutex;

use super::sources;
use crate::base::task;
use crate::shared::context::NodeContext;
use crate::shared::parsed;

/// How often the copies are compared with the log.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(60);
/// How long an unused copy stays: longer than the checks of a change can take.
const UNUSED_LIFETIME: Duration = Duration::from_secs(600);

/// Held while copies are written or removed.
static FOLDER: Mutex<()> = Mutex::new(());

/// Writes the copies that `cluster` needs. Blocks on the disk.
pub(crate) fn write(
    state_dir: &Path,
    cluster: &ClusterConfig,
    contents: &FileContents,
) -> Result<(), String> {
    for file in shared_files::used(cluster) {
        let content = file.digest.and_then(|digest| contents.get(digest));
        let Some((path, content)) = file.copy_in(state_dir).zip(content) else {
            return Err(format!(
                "the shared file {} cannot be decrypted; restore authority.key from another node, and restart",
                file.name
            ));
        };
        write_copy(&path, content).map_err(|error| {
            format!(
                "the shared file {} cannot be written to {}: {error}; check the free space and the owner",
                file.name,
                state_dir.join(SharedFile::FOLDER).display()
            )
        })?;
    }
    Ok(())
}

/// [`write`] for a committed version and its model.
pub(crate) fn restore(node: &NodeContext, version: &Version, cluster: &ClusterConfig) -> Result<(), String> {
    write(&node.config.state_dir, cluster, &node.log.open_files(&version.files))
}

fn write_copy(path: &Path, content: &[u8]) -> io::Result<()> {
    let _folder = FOLDER.lock();
    let folder = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    if sources::read(path).is_ok_and(|present| present == content) {
        // The folder's time is that of the last use. A disk that refuses this cannot remove the copy either.
        let _ = File::open(folder).and_then(|folder| folder.set_modified(SystemTime::now()));
        return Ok(());
    }
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    atomic_file::replace(path, content, 0o600, Durability::Cached)
}

/// Replaces the paths of copies in a message by the names that the operator knows.
pub(crate) fn with_names(mut message: String, state_dir: &Path, cluster: &ClusterConfig) -> String {
    for file in shared_files::used(cluster) {
        if let Some(copy) = file.copy_in(state_dir) {
            message = message.replace(&*copy.to_string_lossy(), &file.without_digest().to_string());
        }
    }
    message
}

/// Repairs the copies of the running version, and removes the others. Runs until it is dropped.
pub(crate) async fn maintain(node: Arc<NodeContext>) {
    // Holding the model saves parsing the text in each round.
    let mut _model = None;
    loop {
        tokio::time::sleep(MAINTENANCE_INTERVAL).await;
        let node = Arc::clone(&node);
        _model = task::spawn_blocking(move || maintain_once(&node)).await.ok().flatten();
    }
}

fn maintain_once(node: &NodeContext) -> Option<Arc<ClusterConfig>> {
    // A witness runs no elections, and has no copies.
    node.vips.as_ref()?;
    let running = Arc::clone(&node.running.borrow());
    let version =
        running.made_from.configuration.get(running.version).filter(|_| running.problem.is_none())?;
    let cluster =
        if version.files.is_empty() { Arc::default() } else { parsed::cluster(&version.text, "").ok()? };
    if let Err(problem) = restore(node, version, &cluster) {
        tracing::warn!("{problem}");
    }
    remove_unused(&node.config.state_dir, &cluster, SystemTime::now());
    Some(cluster)
}

/// A copy that cannot be removed is tried again in the next round.
pub(super) fn remove_unused(state_dir: &Path, running: &ClusterConfig, now: SystemTime) {
    let copies = shared_files::used(running).into_iter().filter_map(|file| file.copy_in(state_dir));
    let used: BTreeSet<PathBuf> = copies.filter_map(|copy| Some(copy.parent()?.to_owned())).collect();
    let _folder = FOLDER.lock();
    for versions in folders_in(&state_dir.join(SharedFile::FOLDER)) {
        for version in folders_in(&versions) {
            let last_use = fs::metadata(&version).and_then(|it| it.modified()).unwrap_or(now);
            if !used.contains(&version) && now.duration_since(last_use).is_ok_and(|age| age > UNUSED_LIFETIME)
            {
                let _ = fs::remove_dir_all(version);
            }
        }
        // This fails unless the folder is empty.
        let _ = fs::remove_dir(versions);
    }
}

fn folders_in(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|it| it.is_dir())).map(|entry| entry.path()).collect()
}

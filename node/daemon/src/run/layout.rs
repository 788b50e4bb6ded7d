//! Where the files of a node are, and whether it is standalone or a member.
//!
//! | command line | node file | without that file |
//! |---|---|---|
//! | `run --config FILE` | FILE | an error |
//! | `run FILE` | `node.toml` in its [`Directory`] | serves FILE |
//! | `run` | `/etc/cygnet/node.toml` | serves `/etc/cygnet` |
//!
//! So `cygnet cluster grow` only writes the node file, and the same command line starts a member from then on.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use cygnet_config::DEFAULT_STATE_DIR;
use cygnet_config::model::NodeConfig;
use cygnet_ha::consensus::credentials::IdentityFile;

use super::RunArgs;
use super::standalone::Directory;
use crate::operations::configuration::source::{self, NODE_FILE};

const SYSTEM_DIRECTORY: &str = "/etc/cygnet";

#[derive(Clone)]
pub(super) struct Layout {
    /// The cluster file or directory.
    pub(super) source: PathBuf,
    pub(super) node_file: PathBuf,
    /// The content of the node file when this process started.
    node_bytes: Option<Vec<u8>>,
    pub(super) is_standalone: bool,
    /// Where a standalone node with this command line has its state.
    pub(super) directory: Option<Directory>,
}

impl Layout {
    pub(super) fn of(args: &RunArgs) -> anyhow::Result<Self> {
        let layout = Self::by_files(args)?;
        if let Some(state) = layout.directory.as_ref().filter(|_| layout.is_standalone).map(Directory::state)
            && let Ok(Some(identity)) = IdentityFile::load(&state)
            && identity.members.len() > 1
        {
            return Err(lost_node_file(&layout.node_file, &state));
        }
        Ok(layout)
    }

    fn by_files(args: &RunArgs) -> anyhow::Result<Self> {
        if let Some(node_file) = &args.config {
            return Ok(Self::of_member(node_file.clone(), None));
        }
        if let Some(file) = &args.file {
            let source =
                std::path::absolute(file).with_context(|| format!("cannot find {}", file.display()))?;
            let directory = Directory::of_user()?;
            let node_file = directory.path().join(NODE_FILE);
            return Ok(Self {
                source,
                is_standalone: !node_file.exists(),
                node_bytes: std::fs::read(&node_file).ok(),
                node_file,
                directory: Some(directory),
            });
        }
        let (source, directory) = (PathBuf::from(SYSTEM_DIRECTORY), Some(Directory::of_system()));
        let node_file = source.join(NODE_FILE);
        let is_missing = node_file.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound);
        if is_missing && matches!(IdentityFile::load(Path::new(DEFAULT_STATE_DIR)), Ok(Some(_))) {
            return Err(lost_node_file(&node_file, Path::new(DEFAULT_STATE_DIR)));
        }
        let has_files = source::files_in(&source).map_or(source.exists(), |files| !files.is_empty());
        // Files that have vanished are an edit like any other.
        let has_run_alone = directory.as_ref().and_then(Directory::source).as_ref() == Some(&source);
        if !is_missing || !(has_files || has_run_alone) {
            return Ok(Self::of_member(node_file, directory));
        }
        Ok(Self { source, node_file, node_bytes: None, is_standalone: true, directory })
    }

    fn of_member(node_file: PathBuf, directory: Option<Directory>) -> Self {
        let mut source = std::path::absolute(&node_file).unwrap_or_else(|_| node_file.clone());
        source.pop();
        Self {
            source,
            node_bytes: std::fs::read(&node_file).ok(),
            node_file,
            is_standalone: false,
            directory,
        }
    }

    /// Whether a standalone node has run from these files before.
    pub(super) fn has_stored_version(&self) -> bool {
        self.directory.as_ref().is_some_and(|directory| directory.has_served(&self.source))
    }

    /// The cluster file or directory that the node compares with what runs. Beside a node file of another name, as in `/etc`,
    /// the files may belong to anything.
    pub(super) fn own_files(&self) -> Option<PathBuf> {
        (self.is_standalone || self.node_file.ends_with(NODE_FILE)).then(|| self.source.clone())
    }

    /// The node file with which this process has started.
    pub(super) fn node_text(&self) -> Option<String> {
        cygnet_config::text_of(self.node_bytes.as_ref()?).ok()
    }

    pub(super) fn has_new_node_file(&self) -> bool {
        std::fs::read(&self.node_file).ok() != self.node_bytes
    }

    /// The directory of a node that is standalone, or has grown from one.
    pub(super) fn directory_of(&self, config: &NodeConfig) -> Option<&Directory> {
        self.directory.as_ref().filter(|directory| directory.state() == config.state_dir)
    }
}

/// A member that has lost its node file must not serve its copy of the cluster file alone.
fn lost_node_file(node_file: &Path, state: &Path) -> anyhow::Error {
    anyhow!(
        "this node is a member of a cluster, and its node file is missing; restore {}, or clear {} to start over",
        node_file.display(),
        state.display()
    )
}

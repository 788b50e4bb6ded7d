//! Reads the files that belong to a version of the configuration, with the rights of the node.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use cygnet_config::model::NodeConfig;
use cygnet_config::shared_files::digests;
use cygnet_ha::state::Configuration;

use crate::operations::configuration::guard::{loaded_files, needed_files};
use crate::operations::configuration::shared_files::sources;
use crate::operations::configuration::source::Source;
use crate::shared::parsed;
use crate::types::backup::Base64;

/// The limit for all local files together, so that the response stays below what a command reads.
const BYTES_MAX: u64 = 96 << 20;
/// The name for the committed text in a directory.
const MAIN_FILE: &str = "cluster.toml";
/// The extension of a file that differs from the committed version. No node reads such a file.
const SET_ASIDE: &str = "saved";

#[derive(Default)]
pub(super) struct Files {
    pub(super) contents: BTreeMap<PathBuf, Base64>,
    pub(super) warnings: Vec<String>,
    pub(super) not_included: BTreeSet<PathBuf>,
    bytes: u64,
}

pub(super) fn lacks(path: &Path, error: &io::Error) -> String {
    format!("the backup lacks {}: {error}", path.display())
}

impl Files {
    /// `source` is the node's own cluster file or directory. Blocks on the disk.
    pub(super) fn collect(node: &NodeConfig, source: Option<&Path>, configuration: &Configuration) -> Self {
        let mut files = Self::default();
        let back_to = configuration.unconfirmed().map(|trial| &trial.back_to);
        let versions = configuration.current().into_iter().chain(back_to);
        let mut wanted: BTreeSet<PathBuf> = node.countries.iter().cloned().collect();
        for version in versions {
            let Some(cluster) = parsed::peek(&version.text) else {
                let what = format!(
                    "the backup lacks the local files of v{}, which this node cannot parse",
                    version.version
                );
                files.warnings.push(what);
                continue;
            };
            let loaded = loaded_files(&cluster);
            files.not_included.extend(needed_files(&cluster).difference(&loaded).map(PathBuf::from));
            wanted.extend(loaded.into_iter().map(Path::to_owned));
        }
        // A restore writes the state directory anew.
        for path in wanted.iter().filter(|path| !path.starts_with(&node.state_dir)) {
            if let Err(error) = if path.is_dir() { files.add_directory(path) } else { files.add(path) } {
                files.warnings.push(lacks(path, &error));
            }
        }
        if let Some((source, current)) = source.zip(configuration.current()) {
            files.add_source(source, &current.text, node.standalone);
        }
        files
    }

    /// A directory of certificates or CAs.
    fn add_directory(&mut self, directory: &Path) -> io::Result<()> {
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            if path.is_file()
                && let Err(error) = self.add(&path)
            {
                self.warnings.push(lacks(&path, &error));
            }
        }
        Ok(())
    }

    fn add(&mut self, path: &Path) -> io::Result<()> {
        if path.to_str().is_none() {
            return Err(io::Error::new(ErrorKind::InvalidFilename, "its name is not UTF-8"));
        }
        // Opening a pipe would wait for its other end.
        if !fs::metadata(path)?.is_file() {
            return Err(io::Error::new(ErrorKind::InvalidData, "it is not a regular file"));
        }
        let room = BYTES_MAX - self.bytes;
        let mut content = Vec::new();
        let length = File::open(path)?.take(room + 1).read_to_end(&mut content)? as u64;
        if length > room {
            let what = format!("the local files have more than {} MiB, which is the limit", BYTES_MAX >> 20);
            return Err(io::Error::new(ErrorKind::FileTooLarge, what));
        }
        self.bytes += length;
        self.contents.insert(path.to_owned(), Base64(content));
        Ok(())
    }

    /// Adds the operator's cluster files and shared files. A standalone node applies them when it starts, so those with
    /// an edit that was not committed are set aside, and the `committed` text takes their place.
    fn add_source(&mut self, path: &Path, committed: &str, is_standalone: bool) {
        let read = match Source::read(path) {
            Ok(source) => Some(WorkingCopy::of(&source, committed)),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => {
                self.warnings.push(lacks(path, &error));
                None
            }
        };
        // A member needs no files of its own.
        let Some(copy) = read.or_else(|| is_standalone.then(WorkingCopy::default)) else { return };
        for (file, content) in copy.files {
            let file = if copy.is_committed { file } else { file.with_added_extension(SET_ASIDE) };
            self.contents.insert(file, Base64(content));
        }
        self.contents.extend(copy.unedited.into_iter().map(|(file, content)| (file, Base64(content))));
        if !copy.is_committed {
            let file = if path.is_dir() { path.join(MAIN_FILE) } else { path.to_owned() };
            self.contents.insert(file, Base64(committed.into()));
        }
    }
}

/// The operator's files. Each is read once, so the comparison holds for the very contents that the backup gets.
#[derive(Default)]
struct WorkingCopy {
    files: Vec<(PathBuf, Vec<u8>)>,
    /// The shared files that have their committed content, and are not in `files`.
    unedited: Vec<(PathBuf, Vec<u8>)>,
    is_committed: bool,
}

impl WorkingCopy {
    fn of(source: &Source, committed: &str) -> Self {
        let directory = source.directory();
        let parts =
            source.parts.iter().map(|part| (directory.join(&part.name), part.text.clone().into_bytes()));
        let mut copy = Self { files: parts.collect(), ..Self::default() };
        let Ok(mut config) = source.config_text() else { return copy };
        let Some(cluster) = parsed::peek(committed) else { return copy };
        let committed_digests = digests(&cluster);
        let is_readable = sources::attach(&mut config, &directory, committed).errors.is_empty();
        for (name, shared) in &config.sources {
            let Some(content) = config.files.0.get(&shared.digest) else { continue };
            let is_unedited = committed_digests.get(name.as_str()) == Some(&shared.digest.as_str());
            let list = if is_unedited { &mut copy.unedited } else { &mut copy.files };
            list.push((directory.join(name), content.clone()));
        }
        // The text of a directory differs from that of its only file, although both mean the same.
        copy.is_committed = is_readable && parsed::peek(&config.text).is_some_and(|own| own == cluster);
        copy
    }
}

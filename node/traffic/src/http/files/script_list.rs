//! The scripts that a rule lists, and the one that a request runs.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use cygnet_config::model::{Rule, ScriptPattern};
use percent_encoding::{percent_decode, percent_encode};

use super::IN_NAME;
use crate::http::rules::path::has_dot_segment;

/// The script that a request runs.
#[derive(Clone, Debug)]
pub struct Script {
    /// The directory as the servers see it.
    pub root: PathBuf,
    /// Relative to the root.
    pub path: PathBuf,
    /// Its names without links, and in the directories of other rules: relative within the root, and otherwise absolute.
    pub other_names: Vec<PathBuf>,
    pub path_info: PathInfo,
    /// Whether the request's path does not name it.
    pub is_fallback: bool,
    /// For a fallback: whether the request's path begins with a file or directory that exists beside the script.
    pub is_among_files: bool,
}

impl Script {
    /// Whether the request's path is not that of the script.
    #[must_use]
    pub fn has_other_path(&self) -> bool {
        self.is_fallback || !self.path_info.encoded.is_empty()
    }

    pub fn names(&self) -> impl Iterator<Item = &PathBuf> {
        self.other_names.iter().chain([&self.path])
    }

    /// Appends the path of a request that names it, with its `PATH_INFO`.
    pub fn write_path(&self, out: &mut Vec<u8>) {
        for name in &self.path {
            out.push(b'/');
            out.extend(percent_encode(name.as_bytes(), IN_NAME).flat_map(str::bytes));
        }
        out.extend_from_slice(self.path_info.encoded());
    }
}

/// What follows the script in a request's path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PathInfo {
    encoded: Vec<u8>,
    decoded: Vec<u8>,
}

impl PathInfo {
    /// `None` if a script that takes it for a file's name could be led to another file.
    pub(super) fn new(encoded: &[u8]) -> Option<Self> {
        let mut decoded: Vec<u8> = percent_decode(encoded).collect();
        decoded.dedup_by(|one, other| *one == b'/' && *other == b'/');
        (!decoded.contains(&0) && !has_dot_segment(&decoded))
            .then(|| Self { encoded: encoded.to_vec(), decoded })
    }

    #[must_use]
    pub fn encoded(&self) -> &[u8] {
        &self.encoded
    }

    #[must_use]
    pub fn decoded(&self) -> &[u8] {
        &self.decoded
    }
}

/// The `scripts` of a rule.
#[derive(Debug)]
pub(super) struct ScriptList {
    patterns: Vec<ScriptPattern>,
    /// Whether this node has the files, and so can verify that a script is one.
    is_local: bool,
}

impl ScriptList {
    pub(super) fn of(rule: &Rule) -> Self {
        Self { patterns: rule.scripts.clone(), is_local: rule.files.is_some() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.patterns.is_empty()
    }

    /// Whether a decoded path is listed. If `/a.phar/b.php` does not exist, php-fpm runs `/a.phar` in its place. So without
    /// the files, a wildcard stands for no directory that looks like one.
    pub(super) fn has(&self, path: &[u8]) -> bool {
        let name = memchr::memrchr(b'/', path).unwrap_or(0);
        let has_dotted_directory = |matched: &[u8]| {
            let start = matched.as_ptr().addr() - path.as_ptr().addr();
            matched[..matched.len().min(name.saturating_sub(start))].contains(&b'.')
        };
        let mut found = self.patterns.iter().filter_map(|pattern| pattern.find(path));
        found.any(|matched| self.is_local || !has_dotted_directory(matched))
    }

    /// Like [`Self::has`], for a path that is relative to the root.
    pub(super) fn has_file(&self, file: &Path) -> bool {
        !self.is_empty() && self.has(&[b"/", file.as_os_str().as_bytes()].concat())
    }
}

//! The metadata of the cluster files, which shows a change without reading them.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::source::files_in;

/// The coarsest resolution of file times (FAT), ms. A second write within it can leave the same stamp.
const RESOLUTION_MS: u64 = 2000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    modified_ms: u64,
    changed_ms: u64,
}

impl Stamp {
    fn of(file: &Path) -> Option<Self> {
        let found = fs::metadata(file).ok()?;
        Some(Self {
            inode: found.ino(),
            modified_ms: to_ms(found.mtime(), found.mtime_nsec()),
            changed_ms: to_ms(found.ctime(), found.ctime_nsec()),
        })
    }
}

fn to_ms(seconds: i64, nanoseconds: i64) -> u64 {
    u64::try_from(seconds.saturating_mul(1000).saturating_add(nanoseconds / 1_000_000)).unwrap_or(0)
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Stamps {
    files: BTreeMap<PathBuf, Option<Stamp>>,
    /// Any further write gives another stamp.
    is_settled: bool,
}

impl Stamps {
    /// The stamps of a file or a directory, and of its `shared` files.
    pub(super) fn of(path: &Path, shared: &[PathBuf], unix_ms: u64) -> Self {
        let listed = files_in(path).unwrap_or_else(|_| vec![path.to_owned()]);
        let files: BTreeMap<_, _> =
            listed.iter().chain(shared).map(|file| (file.clone(), Stamp::of(file))).collect();
        Self {
            is_settled: files
                .values()
                .flatten()
                .all(|stamp| stamp.changed_ms.abs_diff(unix_ms) > RESOLUTION_MS),
            files,
        }
    }

    pub(super) fn is_unchanged_since(&self, former: &Self) -> bool {
        former.is_settled && self == former
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_or_recent_cluster_files_need_a_read() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        fs::write(path.join("a.toml"), "").unwrap();
        let settled = Stamps::of(path, &[], u64::MAX);
        let written_ms = Stamp::of(&path.join("a.toml")).unwrap().changed_ms;
        let recent = Stamps::of(path, &[], written_ms);
        assert!(!Stamps::of(path, &[], written_ms).is_unchanged_since(&recent));

        fs::write(path.join(".a.toml.swp"), "").unwrap();
        assert!(Stamps::of(path, &[], u64::MAX).is_unchanged_since(&settled));
        fs::rename(path.join(".a.toml.swp"), path.join("a.toml")).unwrap();
        assert!(!Stamps::of(path, &[], u64::MAX).is_unchanged_since(&settled));
    }
}

//! The state of files when they were last read, to notice changes.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::error::ContextError;
use super::kept::Kept;

/// The state of files: device, inode, length and time of change of each that exists. For a certificate from
/// the cluster's store it is the certificate itself, for a directory of authorities its digest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(super) files: Vec<Option<[i64; 5]>>,
    pub(super) kept: Option<Kept>,
    pub(super) directory: Option<[u8; 32]>,
}

impl Stamp {
    pub(crate) fn of<'a>(paths: impl IntoIterator<Item = &'a Path>) -> Self {
        let stat = |path: &Path| {
            let facts = std::fs::metadata(path).ok()?;
            let (device, inode, length) =
                (facts.dev().cast_signed(), facts.ino().cast_signed(), facts.size().cast_signed());
            Some([device, inode, length, facts.ctime(), facts.ctime_nsec()])
        };
        Self { files: paths.into_iter().map(stat).collect(), kept: None, directory: None }
    }
}

/// A reported problem with files. It is reported again when the files or the reason have changed, not at
/// every check.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Reported(Stamp, String);

impl Reported {
    pub(super) fn new(stamp: Stamp, problem: &ContextError) -> Self {
        Self(stamp, problem.to_string())
    }

    /// The text of the problem.
    pub(super) fn text(&self) -> &str {
        &self.1
    }
}

//! A file that travels with the configuration.

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

/// The value `shared:NAME` or `shared:NAME#DIGEST`. The model has it in place of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SharedFile<'a> {
    /// The path of the source, as written.
    pub name: &'a str,
    /// Identifies the content. Every file of a committed configuration has one.
    pub digest: Option<&'a str>,
}

impl<'a> SharedFile<'a> {
    /// The start of such a value.
    pub const PREFIX: &'static str = "shared:";
    /// The number of hexadecimal digits in a digest, which is the first half of a SHA-256.
    pub const DIGEST_DIGITS: usize = 32;
    /// The folder with the copies, in a node's state directory.
    pub const FOLDER: &'static str = "shared-files";

    /// `None` for any other value.
    #[must_use]
    pub fn parse(value: &'a str) -> Option<Self> {
        let rest = value.strip_prefix(Self::PREFIX)?;
        Some(match rest.rsplit_once('#') {
            Some((name, digest)) if is_digest(digest) => Self { name, digest: Some(digest) },
            _ => Self { name: rest, digest: None },
        })
    }

    /// `None` for a local file.
    #[must_use]
    pub fn of(path: &'a Path) -> Option<Self> {
        Self::parse(path.to_str()?)
    }

    /// The same file with any content.
    #[must_use]
    pub fn without_digest(self) -> Self {
        Self { digest: None, ..self }
    }

    /// The path of a node's copy. It keeps the file's name, whose extension selects the type of a page.
    #[must_use]
    pub fn copy_in(self, state_dir: &Path) -> Option<PathBuf> {
        let mut hasher = DefaultHasher::new();
        self.name.hash(&mut hasher);
        let versions = state_dir.join(Self::FOLDER).join(format!("{:016x}", hasher.finish()));
        Some(versions.join(self.digest?).join(Path::new(self.name).file_name()?))
    }

    /// For a node's copy, the folder with all versions of its file; `None` for any other path.
    #[must_use]
    pub fn versions_of(copy: &Path) -> Option<&Path> {
        let version = copy.parent()?;
        let versions = version.parent()?;
        let is_copy = is_digest(version.file_name()?.to_str()?) && versions.parent()?.ends_with(Self::FOLDER);
        is_copy.then_some(versions)
    }
}

impl fmt::Display for SharedFile<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}{}", Self::PREFIX, self.name)?;
        self.digest.map_or(Ok(()), |digest| write!(out, "#{digest}"))
    }
}

fn is_digest(text: &str) -> bool {
    text.len() == SharedFile::DIGEST_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

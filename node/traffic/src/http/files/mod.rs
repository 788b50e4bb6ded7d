//! The HTTP of static files: the file that a request names, and the response to its conditions and range.

mod response;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use super::compression;
use super::rules::path::Reading;
pub use response::{Representation, Selected};

/// A content coding in which a file may be stored beside its original.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Precompressed {
    pub coding: &'static str,
    pub extension: &'static str,
}

/// The better one comes first.
pub const PRECOMPRESSED: [Precompressed; 2] =
    [Precompressed { coding: "br", extension: "br" }, Precompressed { coding: "gzip", extension: "gz" }];

/// The file that a request is for, below its root.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// `None` for a hidden file.
    pub path: Option<PathBuf>,
    /// Whether the path ends with a slash.
    pub is_directory: bool,
    /// Whether a path without that slash may name a directory too.
    pub may_lack_slash: bool,
    pub fallback: Option<PathBuf>,
    /// Whether the client accepts each of [`PRECOMPRESSED`].
    pub accepts: [bool; 2],
}

impl Wanted {
    /// `path` is still encoded. `fields` are the request's header lines.
    #[must_use]
    pub fn new(path: &[u8], fallback: Option<&str>, fields: &[u8]) -> Self {
        // The rules have seen this reading, so no other one may select the file.
        let mut decoded = Vec::with_capacity(path.len());
        Reading::Normalised.read(path, &mut decoded);
        Self {
            path: relative(&decoded),
            is_directory: decoded.ends_with(b"/"),
            may_lack_slash: true,
            // A missing script must not get a page with status 200.
            fallback: fallback
                .filter(|_| super::lines::accepts_html(fields))
                .and_then(|file| relative(file.as_bytes())),
            accepts: PRECOMPRESSED.map(|stored| compression::accepts(fields, stored.coding)),
        }
    }
}

fn relative(path: &[u8]) -> Option<PathBuf> {
    let segments = path.split(|byte| *byte == b'/').filter(|segment| !segment.is_empty());
    let is_public = |segment: &[u8]| !segment.starts_with(b".") || segment == b".well-known";
    segments.map(|segment| is_public(segment).then(|| OsStr::from_bytes(segment))).collect()
}

#[must_use]
pub fn media_type(path: &Path) -> &'static str {
    mime_guess::from_path(path).first_raw().unwrap_or("application/octet-stream")
}

/// The `Location` line that adds a slash to the path of a request target. It is relative, so it cannot name another host.
#[must_use]
pub fn directory_redirect(target: &[u8]) -> Option<Vec<u8>> {
    let (path, query) = target.split_at(memchr::memchr(b'?', target).unwrap_or(target.len()));
    let name = path.rsplit(|byte| *byte == b'/').next().filter(|name| !name.is_empty())?;
    Some([b"Location: ./", name, b"/", query, b"\r\n"].concat())
}

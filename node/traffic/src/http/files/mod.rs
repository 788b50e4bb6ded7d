//! The HTTP of static files: the file that a request names, and the response to its conditions and range.

mod directory;
mod downloads;
pub mod listing;
pub mod media_types;
mod mount;
mod response;
mod script_list;
pub mod scripts;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC};

pub use directory::{Candidate, Directory, Role, Usage, Wanted, is_public};
pub use downloads::{Download, Downloads};
pub use mount::{KnownMount, Medium, Mount};
pub use response::{Representation, Selected};
pub use script_list::{PathInfo, Script};

/// The bytes of a name that are encoded in a URL. With a colon, a relative link could have a scheme.
pub const IN_NAME: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'+')
    .remove(b',')
    .remove(b'=')
    .remove(b'@');

/// A content coding in which a file may be stored beside its original.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Precompressed {
    pub coding: &'static str,
    pub extension: &'static str,
}

/// The better one comes first.
pub const PRECOMPRESSED: [Precompressed; 2] =
    [Precompressed { coding: "br", extension: "br" }, Precompressed { coding: "gzip", extension: "gz" }];

/// The `Location` line that adds a slash to the path of a request target. It is relative, so it cannot name another host.
#[must_use]
pub fn directory_redirect(target: &[u8]) -> Option<Vec<u8>> {
    let (path, query) = target.split_at(memchr::memchr(b'?', target).unwrap_or(target.len()));
    let name = path.rsplit(|byte| *byte == b'/').next().filter(|name| !name.is_empty())?;
    Some([b"Location: ./", name, b"/", query, b"\r\n"].concat())
}

#[cfg(test)]
mod tests;

//! Finds and replaces the files that travel with a configuration, in its model and in its text.
//!
//! The operator writes `shared:PATH`, and `config apply` appends the digest of the content. So the text alone identifies
//! a version, and a copy of it can be applied on any node. Before a node runs it, [`with_paths`] substitutes the node's
//! copies, which it loads like any other file.
//!
//! The contents travel encrypted in the same entry of the log as the text (docs/reference/shared-files.md).

mod model;
#[cfg(test)]
mod tests;
mod text;

pub use model::{digests, local, revealed, used, with_copies, with_paths};
pub use text::{is_used, rewrite, share};

/// Maximum total size of the shared files of one version, in bytes. The history stores them with each version.
pub const BYTES_MAX: usize = 2 << 20;
/// Maximum number of shared files in one version.
pub const FILES_MAX: usize = 1024;

/// Counts files against the limits.
#[derive(Debug, Default)]
pub struct Budget {
    files: usize,
    bytes: usize,
}

impl Budget {
    /// Counts a file of this size, unless it would exceed a limit. Returns whether it fits.
    pub fn admit(&mut self, bytes: usize) -> bool {
        let fits = self.files < FILES_MAX && bytes <= BYTES_MAX - self.bytes;
        if fits {
            self.files += 1;
            self.bytes += bytes;
        }
        fits
    }
}

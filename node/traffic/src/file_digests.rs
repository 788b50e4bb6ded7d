//! Digests of the content of files as it is in use, which the nodes compare.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use openssl::sha::Sha256;

/// The digests by path. A file can have several, such as one of its CAs and one of its revocation lists.
#[derive(Debug, Default)]
pub struct FileDigests(BTreeSet<(PathBuf, [u8; 32])>);

impl FileDigests {
    /// Adds the digest of a content of `path`.
    pub fn add(&mut self, path: &Path, digest: [u8; 32]) {
        self.0.insert((path.to_owned(), digest));
    }

    /// One short digest of these files, and of all files in these directories.
    pub fn combined<'p>(&self, paths: impl IntoIterator<Item = &'p Path>) -> u32 {
        let mut hasher = Sha256::new();
        for path in paths {
            let following = self.0.range((path.to_owned(), [0; 32])..);
            for (file, digest) in following.take_while(|(file, _)| file.starts_with(path)) {
                hasher.update(file.as_os_str().as_encoded_bytes());
                hasher.update(digest);
            }
        }
        let digest = hasher.finish();
        u32::from_be_bytes(std::array::from_fn(|at| digest[at]))
    }
}

/// A digest that does not depend on the order of `entries`.
pub(crate) fn digest_of_set<T: AsRef<[u8]> + Ord>(mut entries: Vec<T>) -> [u8; 32] {
    entries.sort_unstable();
    let mut hasher = Sha256::new();
    for entry in &entries {
        hasher.update(&(entry.as_ref().len() as u64).to_be_bytes());
        hasher.update(entry.as_ref());
    }
    hasher.finish()
}

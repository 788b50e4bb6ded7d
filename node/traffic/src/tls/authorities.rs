//! The certificate authorities by which a peer's certificate is verified.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use openssl::error::ErrorStack;
use openssl::sha::{Sha256, sha256};
use openssl::stack::Stack;
use openssl::x509::store::{X509Store, X509StoreBuilder};
use openssl::x509::{X509, X509Name};

use super::credentials::{PEM_MAX, add_directory, certificates, read};
use super::error::ContextError;

/// Authorities from a file (PEM), a directory of hashed names, or both.
pub(super) struct Authorities {
    /// The certificates from the CA file.
    pub(super) members: Vec<X509>,
    directory: Option<PathBuf>,
}

impl Authorities {
    pub(super) fn load(file: Option<&Path>, directory: Option<&Path>) -> Result<Self, ContextError> {
        let members = file.map(certificates).transpose()?.unwrap_or_default();
        let authorities = Self { members, directory: directory.map(Path::to_owned) };
        if let Some(file) = file {
            authorities.members().map_err(|stack| ContextError::refused(file, &stack))?;
        }
        Ok(authorities)
    }

    fn members(&self) -> Result<X509StoreBuilder, ErrorStack> {
        let mut store = X509StoreBuilder::new()?;
        for member in &self.members {
            store.add_cert(member.clone())?;
        }
        Ok(store)
    }

    /// Builds a store of all CA certificates, for verification.
    pub(super) fn store(&self) -> Result<X509Store, ContextError> {
        let mut store = self.members()?;
        if let Some(directory) = &self.directory {
            add_directory(&mut store, directory)?;
        }
        Ok(store.build())
    }

    /// The names that are sent to a client, so that it finds the right certificate.
    pub(super) fn names(&self) -> Result<Stack<X509Name>, ErrorStack> {
        let mut names = Stack::new()?;
        for member in &self.members {
            names.push(member.subject_name().to_owned()?)?;
        }
        Ok(names)
    }
}

/// A digest of a directory of authorities: nodes with the same files have the same one. The library reads the
/// directory when a client connects, and caches what it has found, so it does not notice that an authority
/// was removed.
pub(super) fn digest(directory: &Path) -> Result<[u8; 32], ContextError> {
    let unreadable = |source| ContextError::Unreadable { path: directory.to_owned(), source };
    let mut names = Vec::new();
    for file in std::fs::read_dir(directory).map_err(unreadable)? {
        names.push(file.map_err(unreadable)?.file_name());
    }
    names.retain(|name| is_hash(name));
    names.sort();
    let mut digest = Sha256::new();
    for name in names {
        // The library ignores a file that it cannot read.
        let content = read(&directory.join(&name), PEM_MAX, "an authority").unwrap_or_default();
        digest.update(&sha256(&[name.as_encoded_bytes(), b"\0", &content].concat()));
    }
    Ok(digest.finish())
}

/// Whether the library would look for a file of this name: `9d66eef0.0`, the hash of a subject and a number.
fn is_hash(name: &OsStr) -> bool {
    let Some((hash, number)) = name.to_str().and_then(|name| name.split_once('.')) else { return false };
    hash.len() == 8
        && hash.bytes().all(|byte| byte.is_ascii_hexdigit())
        && number.bytes().all(|byte| byte.is_ascii_digit())
}

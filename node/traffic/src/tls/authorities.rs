//! The certificate authorities by which a peer's certificate is verified.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use cygnet_netlink::tls::ssl::add_revocation_list;
use openssl::error::ErrorStack;
use openssl::sha::{Sha256, sha256};
use openssl::stack::Stack;
use openssl::x509::store::{X509Store, X509StoreBuilder};
use openssl::x509::verify::X509VerifyFlags;
use openssl::x509::{X509, X509Name};

use super::credentials::{PEM_MAX, add_directory, parse, read};
use super::error::ContextError;
use super::pem;
use super::revocations::Revocations;
use crate::file_digests::{FileDigests, digest_of_set};

/// Authorities from a file (PEM), a directory of hashed names, or both.
#[derive(Clone, Default)]
pub(super) struct Authorities {
    /// The certificates from the CA file.
    pub(super) members: Vec<X509>,
    pub(super) members_digest: [u8; 32],
    pub(super) file: Option<PathBuf>,
    pub(super) directory: Option<PathBuf>,
    pub(super) revocations: Option<Revocations>,
    /// A file among the authorities that has a revocation list, which is not read from there.
    pub(super) ignored_list: Option<PathBuf>,
}

impl Authorities {
    pub(super) fn load(
        file: Option<&Path>,
        directory: Option<&Path>,
        revocations: Option<&Path>,
    ) -> Result<Self, ContextError> {
        let mut authorities = Self {
            members: Vec::new(),
            members_digest: [0; 32],
            file: file.map(Path::to_owned),
            directory: directory.map(Path::to_owned),
            revocations: revocations.map(Revocations::load).transpose()?,
            ignored_list: None,
        };
        if let (Some(directory), None) = (directory, revocations) {
            let list = hashed_names(directory)?.into_iter().find(|name| is_list(name));
            authorities.ignored_list = list.map(|name| directory.join(name));
        }
        if let Some(file) = file {
            let content = read(file, PEM_MAX, "certificates")?;
            authorities.set_members(parse(file, &content)?)?;
            authorities.members().map_err(|stack| ContextError::refused(file, &stack))?;
            if revocations != Some(file) && pem::blocks(&content).contains("-----BEGIN X509 CRL") {
                authorities.ignored_list = Some(file.to_owned());
            }
        }
        Ok(authorities)
    }

    /// The certificates of the file and of the directory; `None` if one of them cannot be read here.
    pub(super) fn all(&self) -> Option<Vec<X509>> {
        let mut all = self.members.clone();
        let Some(directory) = &self.directory else { return Some(all) };
        for name in hashed_names(directory).ok()?.iter().filter(|name| !is_list(name)) {
            let path = directory.join(name);
            all.extend(parse(&path, &read(&path, PEM_MAX, "an authority").ok()?).ok()?);
        }
        Some(all)
    }

    /// Reads the same files again.
    pub(super) fn reload(&self) -> Result<Self, ContextError> {
        Self::load(self.file.as_deref(), self.directory.as_deref(), self.lists_file())
    }

    pub(super) fn lists_file(&self) -> Option<&Path> {
        self.revocations.as_ref().map(|lists| lists.path.as_path())
    }

    pub(super) fn add_digests(&self, digests: &mut FileDigests) {
        if let Some(file) = &self.file {
            digests.add(file, self.members_digest);
        }
        if let Some(lists) = &self.revocations {
            digests.add(&lists.path, lists.digest);
        }
    }

    /// Identifies the CAs of the file, and the lists.
    pub(super) fn short_digest(&self) -> u64 {
        let lists = self.revocations.as_ref().map_or([0; 32], |lists| lists.digest);
        let digest = sha256(&[self.members_digest, lists].concat());
        u64::from_be_bytes(std::array::from_fn(|at| digest[at]))
    }

    pub(super) fn set_members(&mut self, members: Vec<X509>) -> Result<(), ErrorStack> {
        let encoded: Vec<_> = members.iter().map(|member| member.to_der()).collect::<Result<_, _>>()?;
        self.members_digest = digest_of_set(encoded);
        self.members = members;
        Ok(())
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
        Ok(self.builder()?.build())
    }

    /// The store for the peers of open connections. It ignores dates, because an expiry would otherwise end a connection at
    /// whatever time a list happens to change.
    pub(super) fn store_for_open(&self) -> Option<X509Store> {
        let mut store = self.builder().ok()?;
        store.set_flags(X509VerifyFlags::NO_CHECK_TIME).ok()?;
        Some(store.build())
    }

    fn builder(&self) -> Result<X509StoreBuilder, ContextError> {
        let mut store = self.members()?;
        if let Some(directory) = &self.directory {
            add_directory(&mut store, directory)?;
        }
        if let Some(revocations) = &self.revocations {
            for list in &revocations.lists {
                add_revocation_list(&mut store, list)?;
            }
            store.set_flags(X509VerifyFlags::CRL_CHECK | X509VerifyFlags::CRL_CHECK_ALL)?;
        }
        Ok(store)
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
    let mut digest = Sha256::new();
    for name in hashed_names(directory)? {
        // The library ignores a file that it cannot read.
        let content = read(&directory.join(&name), PEM_MAX, "an authority").unwrap_or_default();
        digest.update(&sha256(&[name.as_encoded_bytes(), b"\0", &content].concat()));
    }
    Ok(digest.finish())
}

/// The files of a directory that the library would look for, sorted.
fn hashed_names(directory: &Path) -> Result<Vec<OsString>, ContextError> {
    let unreadable = |source| ContextError::Unreadable { path: directory.to_owned(), source };
    let mut names = Vec::new();
    for file in std::fs::read_dir(directory).map_err(unreadable)? {
        names.push(file.map_err(unreadable)?.file_name());
    }
    names.retain(|name| is_hash(name));
    names.sort();
    Ok(names)
}

/// Whether a hashed name is that of a revocation list: `9d66eef0.r0`.
fn is_list(name: &OsStr) -> bool {
    name.as_encoded_bytes().contains(&b'r')
}

/// Whether the library would look for a file of this name: `9d66eef0.0`, the hash of a subject and a number.
fn is_hash(name: &OsStr) -> bool {
    let Some((hash, number)) = name.to_str().and_then(|name| name.split_once('.')) else { return false };
    hash.len() == 8
        && hash.bytes().all(|byte| byte.is_ascii_hexdigit())
        && number.trim_start_matches('r').bytes().all(|byte| byte.is_ascii_digit())
}

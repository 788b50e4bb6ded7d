//! The directory of certificates by server name: `NAME.crt` with `NAME.key`, `NAME.ca` and `NAME.ocsp`.
//!
//! The directory is read when the context is built, and at every reload and refresh; a handshake only looks a name up
//! in memory. So no input of a client ever becomes a file name, and no handshake waits for a disk.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::client_hello::is_host_name;
use super::entry::Entry;
use super::error::ContextError;

/// Maximum number of certificates in a directory. Each needs a context of the library, about 20 KiB.
pub(super) const NAMES_MAX: usize = 4096;
/// The prefix of wildcard files: `_.example.org.crt` is for `*.example.org`.
const WILDCARD: &str = "_.";

#[derive(Clone, Default)]
pub(super) struct Names {
    exact: HashMap<Box<str>, Arc<Entry>>,
    /// The wildcard certificates, by the part of the name after the first label.
    wildcards: HashMap<Box<str>, Arc<Entry>>,
    /// The names and wildcards whose own client authorities are not in force, because one of their files is unusable.
    /// Each has the reason.
    pub(super) closed: BTreeMap<String, String>,
}

impl Names {
    /// The certificate for a name in lower case.
    pub(super) fn find(&self, name: &str) -> Option<&Arc<Entry>> {
        let wildcard = || self.wildcards.get(name.split_once('.')?.1);
        self.exact.get(name).or_else(wildcard)
    }

    /// Whether the clients of a name in lower case are refused. Another certificate would come with other authorities.
    pub(super) fn is_closed(&self, name: &str) -> bool {
        let parent = name.split_once('.').map(|(_, parent)| parent);
        let is_wildcard =
            |closed: &String| closed.strip_prefix("*.").is_some_and(|rest| Some(rest) == parent);
        self.closed.contains_key(name)
            || (self.closed.keys().any(is_wildcard) && !self.exact.contains_key(name))
    }

    /// The certificate that was inserted for exactly this name or wildcard.
    pub(super) fn get(&self, name: &str) -> Option<&Arc<Entry>> {
        match name.strip_prefix("*.") {
            Some(rest) => self.wildcards.get(rest),
            None => self.exact.get(name),
        }
    }

    pub(super) fn insert(&mut self, name: &str, entry: Arc<Entry>) {
        match name.strip_prefix("*.") {
            Some(rest) => self.wildcards.insert(rest.into(), entry),
            None => self.exact.insert(name.into(), entry),
        };
    }

    /// The names and wildcards, each with its certificate.
    pub(super) fn by_name(&self) -> impl Iterator<Item = (String, &Arc<Entry>)> {
        let wildcards = self.wildcards.iter().map(|(rest, entry)| (format!("*.{rest}"), entry));
        self.exact.iter().map(|(name, entry)| (name.to_string(), entry)).chain(wildcards)
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.exact.values().chain(self.wildcards.values())
    }

    pub(super) fn len(&self) -> usize {
        self.exact.len() + self.wildcards.len()
    }
}

/// The files of one name.
pub(super) struct Files {
    /// The name or wildcard, in lower case.
    pub(super) name: String,
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
    pub(super) authorities: PathBuf,
    pub(super) ocsp: PathBuf,
}

impl Files {
    /// Whether `NAME.ca` exists, if only as a link to a missing file.
    pub(super) fn has_authorities(&self) -> bool {
        self.authorities.symlink_metadata().is_ok()
    }
}

/// The names for which a directory has certificates, sorted. Files whose names are no host names are skipped.
pub(super) fn scan(directory: &Path) -> Result<Vec<Files>, ContextError> {
    let unreadable = |source| ContextError::Unreadable { path: directory.to_owned(), source };
    let mut found = Vec::new();
    for file in std::fs::read_dir(directory).map_err(unreadable)? {
        let certificate = file.map_err(unreadable)?.path();
        let stem =
            certificate.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default().to_ascii_lowercase();
        if certificate.extension().is_none_or(|ending| ending != "crt") || !is_host_name(&stem) {
            continue;
        }
        if found.len() == NAMES_MAX {
            return Err(ContextError::TooManyNames { path: directory.to_owned(), limit: NAMES_MAX });
        }
        found.push(Files {
            name: stem.strip_prefix(WILDCARD).map(|rest| format!("*.{rest}")).unwrap_or(stem),
            key: certificate.with_extension("key"),
            authorities: certificate.with_extension("ca"),
            ocsp: certificate.with_extension("ocsp"),
            certificate,
        });
    }
    found.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(found)
}

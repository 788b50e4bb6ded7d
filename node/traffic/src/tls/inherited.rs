//! The certificates that the old process of an upgrade presents although their files have changed, as after a failed
//! renewal. They become the former versions in the new process, which replaces them as soon as their files are usable.
//! The CAs and revocation lists that verify clients are passed on likewise.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

use cygnet_base::secrets::PrivatePem;
use cygnet_config::model::TlsListen;
use serde::{Deserialize, Serialize};

use super::authorities::Authorities;
use super::credentials::{Paths, Presented};
use super::entry::Entry;
use super::kept::Kept;
use super::parsed;
use super::revocations::Revocations;

/// Some fifty certificates. With the rest of an upgrade's state, they fit into one message.
const BYTES_MAX: usize = 192 * 1024;

#[derive(Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct InheritedCertificates {
    /// By the path of the certificate's file, or by [`authorities_key`].
    by_file: BTreeMap<String, Inherited>,
    /// The files whose certificates did not fit.
    #[serde(skip)]
    pub omitted: BTreeSet<String>,
}

#[derive(Serialize, Deserialize)]
struct Inherited {
    /// The certificates with their chains and keys.
    pem: String,
    /// The names for which a new version is judged.
    names: Vec<String>,
}

impl Inherited {
    fn size(&self) -> usize {
        self.pem.len() + self.names.iter().map(String::len).sum::<usize>()
    }
}

impl InheritedCertificates {
    /// Adds a certificate if there is room.
    pub(super) fn add(&mut self, entry: &Entry, names: &[String]) {
        let all = std::iter::once(&entry.presented.preferred).chain(&entry.presented.rsa);
        let pem = all.map(|it| String::from_utf8(it.to_pem().ok()?.as_bytes().to_vec()).ok()).collect();
        let (Some(pem), Some(file)) = (pem, entry.file.to_str()) else { return };
        self.insert(file, Inherited { pem, names: names.to_vec() });
    }

    /// Adds CAs with their revocation lists if there is room.
    pub(super) fn add_authorities(&mut self, authorities: &Authorities) {
        let key = authorities_key(authorities.file.as_deref(), authorities.lists_file());
        if self.by_file.contains_key(&key) || self.omitted.contains(&key) {
            return;
        }
        let lists = authorities.revocations.iter().flat_map(|it| &it.lists).map(|list| list.to_pem());
        let blocks = authorities.members.iter().map(|member| member.to_pem()).chain(lists);
        if let Some(pem) = blocks.map(|block| String::from_utf8(block.ok()?).ok()).collect() {
            self.insert(&key, Inherited { pem, names: Vec::new() });
        }
    }

    /// The former content of a `file` of CAs, and of the lists that `listen` names.
    pub(super) fn find_authorities(&self, file: Option<&Path>, listen: &TlsListen) -> Option<Authorities> {
        let lists_file = listen.client_revocations.as_deref();
        let pem = &self.by_file.get(&authorities_key(file, lists_file))?.pem;
        let lists = parsed::revocation_lists(pem).ok()?;
        let mut authorities = Authorities {
            file: file.map(Path::to_owned),
            directory: listen.client_authorities_directory.clone(),
            revocations: lists_file.map(|path| Revocations::new(path, lists)).transpose().ok()?,
            ..Authorities::default()
        };
        authorities.set_members(parsed::certificates(pem).ok()?).ok()?;
        Some(authorities)
    }

    fn insert(&mut self, file: &str, inherited: Inherited) {
        if self.by_file.values().map(Inherited::size).sum::<usize>() + inherited.size() <= BYTES_MAX {
            self.by_file.insert(file.to_owned(), inherited);
        } else if !self.by_file.contains_key(file) {
            self.omitted.insert(file.to_owned());
        }
    }

    /// The former content of a file, and the names that it has served.
    pub(super) fn find(&self, file: &Path) -> Option<(Presented, Vec<String>)> {
        let Inherited { pem, names } = self.by_file.get(file.to_str()?)?;
        let kept = Some(Kept::Open(PrivatePem::new(pem.clone().into_bytes())));
        let presented =
            Presented::load(&Paths { certificate: PathBuf::from(file), kept, ..Paths::default() });
        Some((presented.ok()?, names.clone()))
    }
}

/// A name that no certificate's file has.
fn authorities_key(file: Option<&Path>, lists: Option<&Path>) -> String {
    let paths: Vec<_> = file.into_iter().chain(lists).map(Path::to_string_lossy).collect();
    format!("the CA files {}", paths.join(" and "))
}

/// Shows no key.
impl fmt::Debug for InheritedCertificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.by_file.keys()).finish()
    }
}

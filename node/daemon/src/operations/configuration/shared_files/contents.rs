//! Collects the contents of a new version's files from its request and from the history. Without I/O.

use std::collections::BTreeSet;

use cygnet_config::model::{ClusterConfig, HttpFile, Service, SharedFile};
use cygnet_config::shared_files::{self, BYTES_MAX, Budget, FILES_MAX};
use cygnet_ha::state::{Configuration, FileContents, StoredFile};

use crate::base::api::ApiResult;
use crate::base::api::types::{ApiError, ErrorCode};
use crate::operations::configuration::merge::digest_of;
use crate::shared::parsed;

pub(super) fn too_large(name: &str) -> ApiError {
    let error = format!("with {name}, the shared files exceed {} MiB or {FILES_MAX} files", BYTES_MAX >> 20);
    ApiError::new(ErrorCode::Invalid, error, "copy the largest to each node, and name them without `shared:`")
}

/// The contents of all files of `new`. `open` decrypts stored files.
pub(crate) fn collect(
    new: &ClusterConfig,
    sent: &FileContents,
    history: &Configuration,
    open: impl Fn(&[StoredFile]) -> FileContents,
) -> ApiResult<FileContents> {
    let mut contents = FileContents::new();
    let mut missing = BTreeSet::new();
    let files = shared_files::used(new);
    for digest in files.iter().filter_map(|file| file.digest) {
        match sent.get(digest).filter(|content| digest_of(content) == digest) {
            Some(content) => drop(contents.insert(digest.to_owned(), content.clone())),
            None => drop(missing.insert(digest)),
        }
    }
    contents.extend(stored(new, missing, history, open)?);

    let mut budget = Budget::default();
    let mut names = BTreeSet::new();
    for SharedFile { name, digest } in files {
        if !names.insert(name) {
            let error = format!("the shared file {name} is named with two different contents");
            return Err(ApiError::new(
                ErrorCode::Invalid,
                error,
                "remove `#` and the digest wherever it is named",
            ));
        }
        let Some(content) = digest.and_then(|digest| contents.get(digest)) else {
            let error =
                format!("the content of the shared file {name} was not sent, and is not stored for this use");
            let remedy = format!("write \"shared:{name}\", and run `cygnet config apply` where that file is");
            return Err(ApiError::new(ErrorCode::Invalid, error, remedy));
        };
        if !budget.admit(content.len()) {
            return Err(too_large(name));
        }
    }
    Ok(contents)
}

/// The `missing` contents that the history has. A stored password file never becomes a page or a list: an operator on
/// another machine knows its digest, and must not learn its content.
fn stored(
    new: &ClusterConfig,
    mut missing: BTreeSet<&str>,
    history: &Configuration,
    open: impl Fn(&[StoredFile]) -> FileContents,
) -> ApiResult<FileContents> {
    let revealed = shared_files::revealed(new);
    let mut found = FileContents::new();
    for version in history.history().rev().chain(history.unconfirmed().map(|trial| &trial.back_to)) {
        if !version.files.iter().any(|file| missing.contains(file.digest.as_str())) {
            continue;
        }
        let contents = open(&version.files);
        if contents.len() < version.files.len() {
            return Err(cygnet_ha::consensus::ProposeError::Locked.into());
        }
        let old = parsed::peek(&version.text).unwrap_or_default();
        let was_revealed = shared_files::revealed(&old);
        for (digest, content) in contents {
            let is_allowed = was_revealed.contains(digest.as_str()) || !revealed.contains(digest.as_str());
            if is_allowed && missing.remove(digest.as_str()) {
                found.insert(digest, content);
            }
        }
    }
    Ok(found)
}

/// The warning of a cluster with plain links, if `new` shares a password file that `old` does not.
pub(crate) fn unencrypted_passwords(old: &ClusterConfig, new: &ClusterConfig) -> Option<String> {
    let known = shared_files::digests(old);
    let files = new.services.iter().flat_map(Service::loaded_files);
    let file = files
        .filter(|(_, kind, _)| *kind == HttpFile::Passwords)
        .filter_map(|(.., path)| SharedFile::of(path))
        .find(|file| !known.contains_key(file.name))?;
    Some(format!(
        "the hashes in {} are sent and stored unencrypted, because the node file has insecure = true; \
         a cluster from `cygnet cluster init` encrypts them",
        file.name
    ))
}

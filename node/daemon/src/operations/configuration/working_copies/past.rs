//! The contents that each source has had in the kept versions. Without I/O.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use cygnet_ha::state::configuration::ROLLBACK_AUTHOR;
use cygnet_ha::state::{Configuration, FileContents, StoredFile, Version};

use crate::operations::configuration::merge::text;
use crate::types::configuration::{BaseRecord, CLUSTER_SOURCE};

pub(super) struct Past<'h> {
    /// The oldest first.
    versions: Vec<Kept<'h>>,
    /// Decrypts stored files.
    open: &'h dyn Fn(&[StoredFile]) -> FileContents,
}

struct Kept<'h> {
    version: &'h Version,
    /// Finding them takes a parse, which most requests need only for the running version.
    digests: OnceCell<BTreeMap<String, String>>,
}

impl Kept<'_> {
    fn digest(&self, name: &str) -> Option<&str> {
        self.digests.get_or_init(|| text::digests(&self.version.text)).get(name).map(String::as_str)
    }
}

impl<'h> Past<'h> {
    pub(super) fn new(history: &'h Configuration, open: &'h dyn Fn(&[StoredFile]) -> FileContents) -> Self {
        let versions = history.history().map(|version| Kept { version, digests: OnceCell::new() });
        Self { versions: versions.collect(), open }
    }

    pub(super) fn running(&self) -> Option<&'h Version> {
        self.versions.last().map(|kept| kept.version)
    }

    pub(super) fn running_digest(&self, name: &str) -> Option<&str> {
        self.versions.last()?.digest(name)
    }

    /// The newest version in which the source had this content.
    pub(super) fn version_with(&self, name: &str, digest: &str) -> Option<&'h Version> {
        Some(self.versions[self.position(name, digest)?].version)
    }

    /// The content, in the form in which it is compared.
    pub(super) fn content(&self, name: &str, digest: &str) -> Option<Vec<u8>> {
        let version = self.version_with(name, digest)?;
        if name == CLUSTER_SOURCE {
            return Some(text::plain(&version.text).into_bytes());
        }
        let file = version.files.iter().find(|file| file.digest == digest)?;
        (self.open)(std::slice::from_ref(file)).remove(digest)
    }

    /// The digest of the base. When the author's own trial is undone, the base goes back with it.
    pub(super) fn base<'a>(&'a self, name: &str, record: &'a BaseRecord) -> &'a str {
        let Some(position) = self.position(name, &record.digest) else { return &record.digest };
        match &self.versions[position..] {
            [trial, next, ..]
                if trial.version.author == record.author && next.version.author == ROLLBACK_AUTHOR =>
            {
                next.digest(name).unwrap_or(&record.digest)
            }
            _ => &record.digest,
        }
    }

    /// The versions that have changed the source since it had the content `base`, as far as they are kept.
    pub(super) fn changes_since(&self, name: &str, base: Option<&str>) -> Vec<&'h Version> {
        let start = base.and_then(|base| self.position(name, base)).unwrap_or(0);
        let steps = self.versions[start..].windows(2);
        steps
            .filter(|step| step[0].digest(name) != step[1].digest(name))
            .map(|step| step[1].version)
            .collect()
    }

    fn position(&self, name: &str, digest: &str) -> Option<usize> {
        self.versions.iter().rposition(|kept| kept.digest(name) == Some(digest))
    }
}

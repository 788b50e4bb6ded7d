//! Applies the rule to the sources of one request. Without I/O.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use cygnet_base::names::FirstNames;
use cygnet_config::diff::diff;
use cygnet_config::finding::{Cause, Finding};
use cygnet_config::model::{HttpFile, Service, SharedFile};
use cygnet_config::{shortened, text_of};
use cygnet_ha::state::{FileContents, Version};

use super::past::Past;
use super::records::Records;
use crate::operations::configuration::merge::entries::Identity;
use crate::operations::configuration::merge::lines::{self, Merged};
use crate::operations::configuration::merge::{digest_of, text};
use crate::operations::configuration::status::shell_word;
use crate::shared::parsed;
use crate::types::attachments::Attachments;
use crate::types::configuration::{CLUSTER_SOURCE, SourceFile, Sources, UpdatedFile, Upstream};

/// Maximum number of differences in a message.
const DIFFERENCES_SHOWN: usize = 8;

pub(super) struct Review<'r, 's> {
    pub(super) past: &'r Past<'r>,
    pub(super) records: &'r Records,
    pub(super) remote: Option<&'r str>,
    pub(super) sources: &'s Sources,
    /// Whether these are the node's own files.
    pub(super) is_own: bool,
}

/// How the shared files of the running version are compared, by their names. The others are compared by lines.
type Formats = BTreeMap<String, Identity>;

impl<'s> Review<'_, 's> {
    pub(super) fn findings(&self, text: &str, sent: &FileContents) -> Vec<Finding> {
        let formats = LazyCell::new(|| self.formats());
        let mut findings = Vec::new();
        for (name, source) in self.sources.iter().filter(|(_, source)| !source.overwrite) {
            let Some(running) = self.past.running_digest(name).filter(|it| *it != source.digest) else {
                continue;
            };
            let what = match self.base(name, source) {
                Some(base) if base == running => continue,
                Some(base) => {
                    let format = formats.get(name).copied();
                    let ours = match sent.get(&source.digest) {
                        _ if name == CLUSTER_SOURCE => Some(text::plain(text).into_bytes()),
                        Some(content) => Some(content.clone()),
                        None => self.past.content(name, &source.digest),
                    };
                    if self.has_changes(name, format, base, ours).unwrap_or(false) {
                        continue;
                    }
                    self.describe_missed(name, format, base)
                }
                None if source.contradicts_name => {
                    findings.push(contradiction(name, source));
                    continue;
                }
                None if self.is_own => {
                    let running = self.past.running().map(author).unwrap_or_default();
                    format!(
                        "differs from {running}, and the node does not know from which version it was copied"
                    )
                }
                None => continue,
            };
            let named = self.sources.get(CLUSTER_SOURCE).map(|it| shell_word(&it.path));
            let remedy = format!(
                "to keep both, run `cygnet config update {}`; to replace what runs, add --overwrite",
                named.as_deref().unwrap_or("FILE")
            );
            findings.push(
                Finding::general(Cause::OutdatedCopy, format!("{} {what}", source.path), remedy).about(name),
            );
        }
        findings
    }

    /// The sources whose content is their base, although no record says so.
    pub(super) fn new_bases(&self) -> Vec<&'s SourceFile> {
        let is_new = |(name, source): &(&String, &SourceFile)| match self.records.find(self.remote, source) {
            Some(record) => {
                record.digest != source.digest && self.past.running_digest(name) == Some(&source.digest)
            }
            None => self.base(name, source) == Some(&source.digest),
        };
        self.sources.iter().filter(is_new).map(|(_, source)| source).collect()
    }

    /// The names of the sources that are neither what runs nor a mere copy of their base.
    pub(super) fn edited(&self) -> Vec<String> {
        let is_edited = |(name, source): &(&String, &SourceFile)| {
            self.past.running_digest(name).is_some_and(|running| running != source.digest)
                && self.base(name, source) != Some(&source.digest)
        };
        self.sources.iter().filter(is_edited).map(|(name, _)| name.clone()).collect()
    }

    /// What `config update` needs. The shared files are merged here, so that no hash has to leave the node.
    pub(super) fn upstream(&self, text: &str, sent: &FileContents) -> Upstream {
        let Some(running) = self.past.running() else { return Upstream::default() };
        let base =
            self.sources.get(CLUSTER_SOURCE).and_then(|source| match self.base(CLUSTER_SOURCE, source)? {
                // The history may have dropped it.
                base if base == source.digest => Some(text),
                base => Some(&*self.past.version_with(CLUSTER_SOURCE, base)?.text),
            });
        let mut upstream = Upstream {
            version: running.version,
            text: running.text.to_string(),
            base: base.map(str::to_owned),
            files: BTreeMap::new(),
            contents: Attachments::default(),
        };
        let formats = self.formats();
        for (name, digest) in
            text::digests(&running.text).into_iter().filter(|(name, _)| name != CLUSTER_SOURCE)
        {
            let format = formats.get(&name).copied();
            let ours = self.sources.get(&name).and_then(|source| sent.get(&source.digest));
            let file = match self.merge(&name, &digest, format, ours) {
                Err(file) => file,
                Ok((content, _)) if self.reveals_hash(format, ours, &content) => UpdatedFile::Withheld,
                Ok((content, conflicts)) => {
                    let digest = digest_of(&content);
                    upstream.contents.0.insert(digest.clone(), content);
                    UpdatedFile::Merged { digest, conflicts }
                }
            };
            upstream.files.insert(name, file);
        }
        upstream
    }

    /// The digest of the base.
    fn base<'a>(&'a self, name: &str, source: &'a SourceFile) -> Option<&'a str> {
        let mut record = self.records.find(self.remote, source);
        if name == CLUSTER_SOURCE {
            record = record.or_else(|| self.records.find_directory(self.remote, source));
        }
        match record {
            Some(record) => Some(self.past.base(name, record)),
            None if self.is_own => {
                self.past.version_with(name, &source.digest).map(|_| source.digest.as_str())
            }
            None => None,
        }
    }

    /// `None` if a content is no longer kept, or is no text.
    fn has_changes(
        &self,
        name: &str,
        format: Option<Identity>,
        base: &str,
        ours: Option<Vec<u8>>,
    ) -> Option<bool> {
        let base = decode(format, &self.past.content(name, base)?)?;
        let theirs = decode(format, &self.running_content(name)?)?;
        let ours = decode(format, &ours?)?;
        Some(match format {
            Some(identity) => identity.has_changes(&base, &ours, &theirs),
            None => lines::has_changes(&base, &ours, &theirs),
        })
    }

    /// The new content of a shared file, and the number of its conflicts; or why it gets none.
    fn merge(
        &self,
        name: &str,
        running: &str,
        format: Option<Identity>,
        ours: Option<&Vec<u8>>,
    ) -> Result<(Vec<u8>, usize), UpdatedFile> {
        let source = self.sources.get(name);
        let base = source.and_then(|source| self.base(name, source));
        if source.is_some_and(|source| source.digest == running) || base == Some(running) {
            return Err(UpdatedFile::Current);
        }
        if base.is_none() && source.is_some_and(|source| source.contradicts_name) {
            return Err(UpdatedFile::Unrelated);
        }
        let theirs = self.running_content(name).ok_or(UpdatedFile::Withheld)?;
        let is_unedited = source.is_some_and(|source| base == Some(&source.digest));
        let Some(ours) = ours.filter(|_| !is_unedited) else { return Ok((theirs, 0)) };
        let base = base.and_then(|base| decode(format, &self.past.content(name, base)?));
        let (ours, theirs) = decode(format, ours).zip(decode(format, &theirs)).ok_or(UpdatedFile::NoText)?;
        let Merged { text, conflicts } = match format {
            Some(identity) => identity.merge(base.as_deref(), &ours, &theirs),
            None => lines::merge(base.as_deref(), &ours, &theirs),
        };
        Ok((text.into_bytes(), conflicts))
    }

    /// An operator on another machine may replace a password file, but must not learn its content.
    fn reveals_hash(&self, format: Option<Identity>, ours: Option<&Vec<u8>>, merged: &[u8]) -> bool {
        if self.remote.is_none() || format != Some(Identity::User) {
            return false;
        }
        let ours = ours.and_then(|ours| decode(format, ours)).unwrap_or_default();
        let known: BTreeSet<&str> = ours.lines().map(str::trim).collect();
        decode(format, merged).is_none_or(|merged| merged.lines().any(|line| !known.contains(line.trim())))
    }

    fn describe_missed(&self, name: &str, format: Option<Identity>, base: &str) -> String {
        let authors: Vec<String> =
            self.past.changes_since(name, Some(base)).into_iter().rev().map(author).collect();
        let Some(mut differences) = self.differences(name, format, base) else {
            let last =
                authors.first().map(|author| format!(", the last of them {author}")).unwrap_or_default();
            return format!("has missed more changes than the history keeps{last}");
        };
        let count = differences.len();
        if count > DIFFERENCES_SHOWN {
            differences.truncate(DIFFERENCES_SHOWN);
            differences.push(format!("and {} more", count - DIFFERENCES_SHOWN));
        } else if count == 0 {
            differences.push("comments or layout".to_owned());
        }
        format!("has missed {}: {}", FirstNames(&authors), differences.join("; "))
    }

    /// What has changed in the cluster since `base`; `None` if that is no longer kept.
    fn differences(&self, name: &str, format: Option<Identity>, base: &str) -> Option<Vec<String>> {
        if name == CLUSTER_SOURCE {
            let old = parsed::peek(&self.past.version_with(name, base)?.text).unwrap_or_default();
            let new = parsed::peek(&self.past.running()?.text).unwrap_or_default();
            let changes = diff(&old, &new).into_iter().filter(|change| !change.is_of_file());
            return Some(changes.map(|change| change.to_string()).collect());
        }
        let old = self.past.content(name, base)?;
        let new = self.running_content(name)?;
        Some(match (format, decode(format, &old), decode(format, &new)) {
            (Some(identity), Some(old), Some(new)) => identity.describe(&old, &new),
            _ => vec![format!("another content, of {} bytes instead of {}", new.len(), old.len())],
        })
    }

    fn running_content(&self, name: &str) -> Option<Vec<u8>> {
        self.past.content(name, self.past.running_digest(name)?)
    }

    fn formats(&self) -> Formats {
        let running = self.past.running().and_then(|version| parsed::peek(&version.text)).unwrap_or_default();
        let mut formats = Formats::new();
        for (_, kind, path) in running.services.iter().flat_map(Service::loaded_files) {
            let Some(file) = SharedFile::of(path) else { continue };
            match kind {
                HttpFile::Passwords => _ = formats.insert(file.name.to_owned(), Identity::User),
                HttpFile::List(_) => _ = formats.entry(file.name.to_owned()).or_insert(Identity::Line),
                HttpFile::Page | HttpFile::Root => {}
            }
        }
        formats
    }
}

/// A page must keep its bytes, whereas entries may be in any usual encoding.
fn decode(format: Option<Identity>, content: &[u8]) -> Option<String> {
    match format {
        Some(_) => text_of(content).ok(),
        None => String::from_utf8(content.to_vec()).ok(),
    }
}

/// `v7 by anna@lb1 (new server)`.
fn author(Version { version, author, comment, .. }: &Version) -> String {
    if comment.is_empty() {
        return format!("v{version} by {author}");
    }
    format!("v{version} by {author} ({})", shortened(comment))
}

/// The text names one content, and a file of unknown origin has another.
fn contradiction(name: &str, source: &SourceFile) -> Finding {
    let what = format!("{} does not have the content that the digest after shared:{name} names", source.path);
    let remedy =
        "to apply the file, remove `#` and the digest; to keep the stored content, move the file away";
    Finding::general(Cause::OutdatedCopy, what, remedy).about(name)
}

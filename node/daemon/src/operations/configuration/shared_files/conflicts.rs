//! Compares a source that is to be applied with the changes that its file has had in the cluster. Pure.
//!
//! No message quotes a line, because that may have a password hash.

use std::collections::BTreeSet;

use cygnet_base::names::FirstNames;
use cygnet_config::model::{ClusterConfig, HttpFile, Service, SharedFile};
use cygnet_config::{entries_of, lossy_text_of, shared_files};
use cygnet_ha::state::{Configuration, FileContents, StoredFile};
use cygnet_traffic::access::passwords::user_and_hash;

use super::lineage::{has_replaced, newest, predecessors};
use crate::shared::parsed;
use crate::types::configuration::Sources;

/// The remedy for a source that lacks a change.
const REPEAT_EDIT: &str =
    "repeat your edit on the current file, which is in shared-files/*/DIGEST/ of a node's state_dir";

/// What the operator must know before the shared files of a change are applied.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Review {
    /// These need `--force`.
    pub conflicts: Vec<String>,
    pub warnings: Vec<String>,
}

/// Reviews each file of `new` that replaces a stored content. `open` decrypts stored files.
pub(crate) fn review(
    new: &ClusterConfig,
    sent: &FileContents,
    sources: &Sources,
    history: &Configuration,
    open: impl Fn(&[StoredFile]) -> FileContents,
) -> Review {
    let mut review = Review::default();
    let after = shared_files::digests(new);
    if after.is_empty() {
        return review;
    }
    let running = history.current().and_then(|it| parsed::peek(&it.text)).unwrap_or_default();
    let before = predecessors(&running, new, history);
    let content = |digest: &str| open(std::slice::from_ref(newest(history, digest)?)).remove(digest);
    for (name, digest) in after {
        let stored = before.get(name).and_then(|it| newest(history, it));
        let Some(stored) = stored.filter(|stored| stored.digest != digest) else { continue };
        let Some(edited) = sent.get(digest) else {
            // An old output of `config show` has such digests.
            if has_replaced(stored, digest) {
                review.conflicts.push(format!(
                    "this undoes newer changes to {name}, because #{digest} names a former content; write #{} instead",
                    stored.digest
                ));
            }
            continue;
        };
        let Some(current) = content(&stored.digest) else { continue };
        let replaced = stored.lineage.as_ref().map_or(&[][..], |past| &past.replaced);
        let edit =
            Edit { name, kind: Kind::of(new, name), stored: &stored.digest, current: &current, edited };
        let base = sources.get(name).and_then(|source| source.base.as_deref());
        let formers = || replaced.iter().filter_map(|former| content(former)).collect::<Vec<_>>();
        let conflicts_before = review.conflicts.len();
        match base {
            Some(base) if base == stored.digest => review.warnings.extend(edit.returning_line(&formers())),
            Some(base) => match content(base) {
                Some(base) => edit.review_conflict(&base, &formers(), &mut review),
                None => review.conflicts.push(edit.conflict("its source is too old to be compared")),
            },
            None => edit.review_without_base(&formers(), &mut review),
        }
        if review.conflicts.len() > conflicts_before {
            let users = edit.returning_users(&formers());
            if !users.is_empty() {
                review.warnings.push(format!("removed users return to {name}: {}", FirstNames(&users)));
            }
        }
    }
    review
}

/// Names the users that a rollback to `new` lets in with a password that no longer works, and counts the lines that return
/// to each list.
pub(crate) fn restored_entries(
    new: &ClusterConfig,
    history: &Configuration,
    open: impl Fn(&[StoredFile]) -> FileContents,
) -> Vec<String> {
    let running = history.current().and_then(|it| parsed::peek(&it.text)).unwrap_or_default();
    let before = predecessors(&running, new, history);
    let lines = |digest: &str| {
        let content = open(std::slice::from_ref(newest(history, digest)?)).remove(digest)?;
        Some(entries(&content))
    };
    let mut warnings = Vec::new();
    for (name, digest) in shared_files::digests(new) {
        let Some(stored) = before.get(name).filter(|stored| **stored != digest) else { continue };
        let Some((current, restored)) = lines(stored).zip(lines(digest)) else { continue };
        let returning: Vec<&String> = restored.difference(&current).collect();
        match Kind::of(new, name) {
            _ if returning.is_empty() => {}
            Kind::Passwords => {
                let users: Vec<String> = returning.into_iter().map(|line| user_of(line)).collect();
                warnings.push(format!(
                    "removed users or former passwords return to {name}: {}",
                    FirstNames(&users)
                ));
            }
            Kind::List => warnings.push(format!("removed lines return to {name}: {}", returning.len())),
            Kind::Page | Kind::Trust => {}
        }
    }
    warnings
}

/// The name in a line of a password file, without its hash.
fn user_of(line: &str) -> String {
    cygnet_config::shortened(&user_and_hash(line).0)
}

/// What a file is used for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Passwords,
    List,
    Page,
    /// CAs or revocation lists.
    Trust,
}

impl Kind {
    fn of(cluster: &ClusterConfig, name: &str) -> Self {
        let files = cluster.services.iter().flat_map(Service::loaded_files);
        let uses: Vec<HttpFile> = files
            .filter(|(.., path)| SharedFile::of(path).is_some_and(|file| file.name == name))
            .map(|(_, kind, _)| kind)
            .collect();
        if uses.iter().any(|kind| matches!(kind, HttpFile::List(_))) {
            Self::List
        } else if uses.contains(&HttpFile::Passwords) {
            Self::Passwords
        } else if uses.is_empty() {
            Self::Trust
        } else {
            Self::Page
        }
    }

    fn has_entries(self) -> bool {
        matches!(self, Self::Passwords | Self::List)
    }
}

/// A content that is to replace the `current` one.
struct Edit<'e> {
    name: &'e str,
    kind: Kind,
    /// The digest of `current`.
    stored: &'e str,
    current: &'e [u8],
    edited: &'e [u8],
}

impl Edit<'_> {
    /// Both the source and the stored content have changed since `base`.
    fn review_conflict(&self, base: &[u8], formers: &[Vec<u8>], review: &mut Review) {
        // The source may be a copy of a content between the two.
        let later = formers.iter().map(Vec::as_slice).take_while(|former| *former != base);
        let is_undone =
            |former: &[u8]| self.undoes_change_since(former) || !self.returning_users(&[former]).is_empty();
        if later.chain([base]).any(is_undone) {
            review.conflicts.push(self.conflict("its source lacks that change"));
        } else if self.kind.has_entries() {
            review.warnings.extend(self.returning_line(formers));
        } else if !self.edited.starts_with(self.current) {
            review.warnings.push(format!("{} replaces a content that was applied from elsewhere", self.name));
        }
    }

    /// The source may be older or newer than the stored content. It is refused only if it may let someone in.
    fn review_without_base(&self, formers: &[Vec<u8>], review: &mut Review) {
        let may_admit = match self.kind {
            Kind::Passwords => {
                self.returning_line(formers).is_some() || !self.returning_users(formers).is_empty()
            }
            Kind::List | Kind::Trust => formers.iter().any(|former| self.undoes_change_since(former)),
            Kind::Page => false,
        };
        if may_admit {
            review.conflicts.push(self.conflict("this source lacks one of those changes"));
            return;
        }
        let mut warning = format!(
            "{} comes from a new source, which may lack changes of the content that it replaces",
            self.name
        );
        if self.kind.has_entries() {
            let current = entries(self.current);
            let edited = entries(self.edited);
            let added = edited.difference(&current).count();
            let removed = current.difference(&edited).count();
            warning += &format!(" (lines added: {added}, removed: {removed})");
        }
        review.warnings.push(warning);
    }

    fn conflict(&self, why: &str) -> String {
        let remedy = REPEAT_EDIT.replace("DIGEST", self.stored);
        format!("{} was changed in the cluster, and {why}; {remedy}", self.name)
    }

    fn undoes_change_since(&self, former: &[u8]) -> bool {
        if self.kind.has_entries() {
            let [former, current, edited] = [former, self.current, self.edited].map(entries);
            return former
                .symmetric_difference(&current)
                .any(|line| edited.contains(line) == former.contains(line));
        }
        // Single lines prove nothing in pages and PEM files, because each renewal replaces those of the last one.
        let extends_current = self.edited.starts_with(self.current) && self.current.len() > former.len();
        !former.is_empty() && former != self.current && self.edited.starts_with(former) && !extends_current
    }

    /// The users that a former content has had and the current one lacks, whatever their passwords are now.
    fn returning_users(&self, formers: &[impl AsRef<[u8]>]) -> Vec<String> {
        if self.kind != Kind::Passwords {
            return Vec::new();
        }
        let earlier: BTreeSet<String> = formers.iter().flat_map(|former| users(former.as_ref())).collect();
        let current = users(self.current);
        users(self.edited)
            .into_iter()
            .filter(|user| earlier.contains(user) && !current.contains(user))
            .collect()
    }

    /// The warning for the first entry that a former content has had, and the current one lacks.
    fn returning_line(&self, formers: &[Vec<u8>]) -> Option<String> {
        if !self.kind.has_entries() {
            return None;
        }
        let current = entries(self.current);
        let earlier: BTreeSet<String> = formers.iter().flat_map(|former| entries(former)).collect();
        let text = lossy_text_of(self.edited);
        let (number, line) =
            entries_of(&text).find(|(_, line)| earlier.contains(*line) && !current.contains(*line))?;
        let user =
            if self.kind == Kind::Passwords { format!(" (user {})", user_of(line)) } else { String::new() };
        Some(format!(
            "line {number} of {}{user} was removed earlier, and returns with this change",
            self.name
        ))
    }
}

fn users(content: &[u8]) -> BTreeSet<String> {
    entries(content).iter().map(|line| user_of(line)).collect()
}

fn entries(content: &[u8]) -> BTreeSet<String> {
    entries_of(&lossy_text_of(content)).map(|(_, line)| line.to_owned()).collect()
}

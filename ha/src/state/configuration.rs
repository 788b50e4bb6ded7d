//! The cluster configuration and its history.

use std::collections::VecDeque;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Refusal;
use super::command::{ConfirmConfig, PutConfig, ReturnConfig};
use super::files::{self, StoredFile};

/// How many versions are kept, the current one included.
pub const HISTORY_VERSIONS: usize = 32;

/// How many bytes of text are kept over all versions; the current one is always kept.
pub const HISTORY_BYTES: usize = 8 * 1024 * 1024;

/// The same while a version has files, or is longer than [`SMALL_CONFIG_TEXT_MAX`]: four of the longest.
pub const LARGE_HISTORY_BYTES: usize = 32 * 1024 * 1024;

/// A longer text raises the limit of the history to [`LARGE_HISTORY_BYTES`].
pub const SMALL_CONFIG_TEXT_MAX: usize = 1024 * 1024;

/// The longest time that a configuration may await confirmation, ms: a day.
pub const CONFIRM_WITHIN_MAX_MS: u64 = 24 * 3600 * 1000;

/// The author of a version that was restored because a confirmation timed out.
pub const ROLLBACK_AUTHOR: &str = "cygnet";

/// One version of the cluster configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// Counts from 1.
    pub version: u64,
    /// The TOML text.
    pub text: Arc<str>,
    /// The operator who applied the configuration.
    pub author: String,
    /// When it was applied, by the proposer's clock; ms since 1970.
    pub unix_ms: u64,
    /// The operator's comment.
    pub comment: String,
    /// The certificates of the cluster that the text names.
    pub certificates: Vec<String>,
    /// The host names of servers that the text has.
    pub names: Vec<String>,
    /// The files that travel with the text.
    pub files: Arc<[StoredFile]>,
}

/// The current version waits for its confirmation. Without it the one that was confirmed last comes back, as a new version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unconfirmed {
    /// The version that waits: always the current one.
    pub version: u64,
    /// The timeout, counted from when the version is applied; ms.
    pub within_ms: u64,
    /// The version to restore. Kept here, because the history may have evicted it by then.
    pub back_to: Version,
}

/// The current version and those before it. Cheap to clone: the texts are shared.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configuration {
    versions: VecDeque<Version>,
    unconfirmed: Option<Unconfirmed>,
}

impl Configuration {
    /// The current version number; 0 before the first configuration.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.versions.back().map_or(0, |version| version.version)
    }

    /// The current version.
    #[must_use]
    pub fn current(&self) -> Option<&Version> {
        self.versions.back()
    }

    /// Distinguishes two configurations with the same number; 0 before the first.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let Some(Version { version, text, author, unix_ms, .. }) = self.current() else { return 0 };
        let bytes =
            [&version.to_le_bytes(), &unix_ms.to_le_bytes(), author.as_bytes(), b"\n", text.as_bytes()];
        let digest = openssl::sha::sha256(&bytes.concat());
        digest.first_chunk().map_or(1, |first| u64::from_le_bytes(*first)).max(1)
    }

    /// A version by its number, if it is still kept: in the history, or to come back.
    #[must_use]
    pub fn get(&self, version: u64) -> Option<&Version> {
        let back = self.unconfirmed.as_ref().map(|waiting| &waiting.back_to);
        self.versions.iter().chain(back).find(|kept| kept.version == version)
    }

    /// The versions that are kept, oldest first.
    pub fn history(&self) -> impl DoubleEndedIterator<Item = &Version> {
        self.versions.iter()
    }

    /// The confirmation that the current version waits for, if it does.
    #[must_use]
    pub fn unconfirmed(&self) -> Option<&Unconfirmed> {
        self.unconfirmed.as_ref()
    }

    /// Whether the current version uses this stored certificate, or the version that a rollback would restore.
    #[must_use]
    pub fn names_certificate(&self, name: &str) -> bool {
        let back = self.unconfirmed.as_ref().map(|waiting| &waiting.back_to);
        let mut versions = self.current().into_iter().chain(back);
        versions.any(|version| version.certificates.iter().any(|known| known == name))
    }

    /// Whether the current version has this host name, or the version that a rollback would restore.
    pub(super) fn needs_name(&self, name: &str) -> bool {
        let back = self.unconfirmed.as_ref().map(|waiting| &waiting.back_to);
        self.current().into_iter().chain(back).any(|version| version.names.iter().any(|known| known == name))
    }

    pub(super) fn put(&mut self, put: &PutConfig) -> Result<u64, Refusal> {
        let current = self.version();
        if let Some(expected) = put.if_version
            && expected != current
        {
            return Err(Refusal::VersionMismatch { expected, current });
        }
        let unconfirmed = self.to_confirm(put)?;
        self.push(Version {
            version: current + 1,
            text: Arc::from(put.text.as_str()),
            author: put.author.clone(),
            unix_ms: put.unix_ms,
            comment: put.comment.clone(),
            certificates: put.certificates.clone(),
            names: put.names.clone(),
            files: put.files.as_slice().into(),
        });
        self.unconfirmed = unconfirmed;
        Ok(current + 1)
    }

    /// The confirmation that `put` will await. After several trials in a row, a rollback restores the version before
    /// the first. A permanent change during a trial would confirm it implicitly, and is refused.
    fn to_confirm(&self, put: &PutConfig) -> Result<Option<Unconfirmed>, Refusal> {
        let version = self.version() + 1;
        match (put.confirm_within_ms, &self.unconfirmed, self.current()) {
            (None, None, _) => Ok(None),
            (None, Some(waiting), _) => Err(Refusal::Unconfirmed { version: waiting.version }),
            (Some(within_ms), Some(waiting), _) => {
                Ok(Some(Unconfirmed { version, within_ms, back_to: waiting.back_to.clone() }))
            }
            (Some(within_ms), None, Some(current)) => {
                Ok(Some(Unconfirmed { version, within_ms, back_to: current.clone() }))
            }
            (Some(_), None, None) => Err(Refusal::NothingToReturnTo),
        }
    }

    pub(super) fn confirm(&mut self, confirm: &ConfirmConfig) -> Result<u64, Refusal> {
        self.waiting(confirm.version)?;
        self.unconfirmed = None;
        Ok(self.version())
    }

    pub(super) fn roll_back(&mut self, back: &ReturnConfig) -> Result<u64, Refusal> {
        let old = self.waiting(back.version)?.back_to.clone();
        let version = self.version() + 1;
        let author = if back.author.is_empty() { ROLLBACK_AUTHOR } else { &back.author }.to_owned();
        self.push(Version { version, author, unix_ms: back.unix_ms, comment: back.comment.clone(), ..old });
        self.unconfirmed = None;
        Ok(version)
    }

    fn waiting(&self, version: u64) -> Result<&Unconfirmed, Refusal> {
        let current = self.version();
        let waiting = self.unconfirmed.as_ref().ok_or(Refusal::NothingToConfirm { current })?;
        debug_assert_eq!(waiting.version, current, "only the current version is on trial");
        debug_assert!(waiting.back_to.version < current, "a rollback restores an earlier version");
        if waiting.version == version {
            Ok(waiting)
        } else {
            Err(Refusal::VersionMismatch { expected: version, current })
        }
    }

    /// Restores the trial from a snapshot; false if it is invalid.
    pub(super) fn restore_unconfirmed(&mut self, unconfirmed: Unconfirmed) -> bool {
        let fits = unconfirmed.version == self.version() && unconfirmed.back_to.version < unconfirmed.version;
        if fits {
            self.unconfirmed = Some(unconfirmed);
        }
        fits
    }

    /// Adds a version and forgets the oldest beyond the limits.
    fn push(&mut self, version: Version) {
        self.extend([version]);
    }

    /// Adds several versions at once, as from a snapshot: a later one may raise the limit for the earlier ones.
    pub(super) fn extend(&mut self, versions: impl IntoIterator<Item = Version>) {
        self.versions.extend(versions);
        while self.versions.len() > 1 && self.exceeds_limits() {
            self.versions.pop_front();
        }
    }

    fn exceeds_limits(&self) -> bool {
        let limit =
            if self.versions.iter().any(Version::is_large) { LARGE_HISTORY_BYTES } else { HISTORY_BYTES };
        self.versions.len() > HISTORY_VERSIONS
            || self.versions.iter().map(|it| it.text.len() + files::size(&it.files)).sum::<usize>() > limit
    }
}

impl Version {
    fn is_large(&self) -> bool {
        self.text.len() > SMALL_CONFIG_TEXT_MAX || !self.files.is_empty()
    }
}

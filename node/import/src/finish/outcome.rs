//! The result of an import.

use crate::{Note, Severity, SiteSummary, Verdict};

/// A file to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutputFile {
    /// The path below the output directory.
    pub path: String,
    /// The bytes.
    pub content: Vec<u8>,
    /// Whether the file has a password or key, and gets mode 0600.
    pub private: bool,
}

impl OutputFile {
    pub(crate) fn new(path: &str, content: impl Into<Vec<u8>>, private: bool) -> Self {
        Self { path: path.to_owned(), content: content.into(), private }
    }
}

/// The files of an import, and its report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The files, beginning with `cluster.toml`.
    pub files: Vec<OutputFile>,
    /// The number of `[[vip]]` in the cluster file.
    pub virtual_addresses: usize,
    /// The number of services and sites in the cluster file.
    pub services: usize,
    /// The result for each site and listening service, beginning with the worst.
    pub sites: Vec<SiteSummary>,
    /// At least one note for each directive.
    pub notes: Vec<Note>,
    /// What the user must do by hand.
    pub steps: Vec<String>,
}

impl Outcome {
    /// The text of an output file.
    #[must_use]
    pub fn text(&self, path: &str) -> Option<&str> {
        str::from_utf8(&self.files.iter().find(|file| file.path == path)?.content).ok()
    }

    /// Whether the cluster file has no settings, which `config check` refuses.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.text("cluster.toml").is_none_or(str::is_empty)
    }

    /// The worst verdict on any directive.
    #[must_use]
    pub fn severity(&self) -> Severity {
        self.notes.iter().map(|note| note.severity).max().unwrap_or(Severity::Translated)
    }

    /// The notes with one verdict.
    pub fn notes_with(&self, verdict: Verdict) -> impl Iterator<Item = &Note> {
        self.notes.iter().filter(move |note| note.verdict == verdict)
    }
}

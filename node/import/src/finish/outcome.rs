//! The result of an import.

use super::summary::SiteSummary;
use crate::draft::OutputFile;
use crate::report::{Disposition, Note, Severity};

/// The files of an import, and its report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportResult {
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

impl ImportResult {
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
    pub fn notes_with(&self, verdict: Disposition) -> impl Iterator<Item = &Note> {
        self.notes.iter().filter(move |note| note.verdict == verdict)
    }
}

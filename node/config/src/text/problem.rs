//! Configuration errors, each with its position, cause and remedy.

use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use toml::de::DeValue;

use super::origin::origin;

/// Maximum number of problems reported for one file. A file with more is probably not a configuration at all, and the rest would
/// only scroll the first ones away.
pub const PROBLEMS_MAX: usize = 100;

/// One error in a configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// The file, as the caller named it.
    pub file: String,
    /// Line, from 1; 0 when the problem belongs to no line.
    pub line: usize,
    /// Column in characters, from 1; 0 when the problem belongs to no line.
    pub column: usize,
    /// The key, as in `service[web].server[s1].weight`; empty when the text cannot be read at all.
    pub key: String,
    /// The cause, with the offending value.
    pub what: String,
    /// The suggested fix.
    pub remedy: String,
    /// The file that the key names and this process cannot use. Boxed, because a problem is also returned as an error.
    #[serde(skip)]
    pub unusable_file: Option<Box<PathBuf>>,
}

impl Problem {
    /// Creates a problem without a position.
    pub fn new(
        file: &str,
        key: impl Into<String>,
        what: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        let file = file.to_owned();
        Self {
            file,
            line: 0,
            column: 0,
            key: key.into(),
            what: what.into(),
            remedy: remedy.into(),
            unusable_file: None,
        }
    }

    /// Records the file that cannot be used, if the problem has one.
    #[must_use]
    pub fn with_unusable_file(self, path: Option<&Path>) -> Self {
        Self { unusable_file: path.map(|path| Box::new(path.to_owned())), ..self }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:", self.file)?;
        if self.line > 0 {
            write!(out, "{}:{}:", self.line, self.column)?;
        }
        if !self.key.is_empty() {
            write!(out, " {}:", self.key)?;
        }
        write!(out, " {}", self.what)?;
        if self.remedy.is_empty() { Ok(()) } else { write!(out, "; {}", self.remedy) }
    }
}

/// The cause and remedy of a problem, without its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) what: String,
    pub(crate) remedy: String,
    /// The path, if the fault is that it is relative.
    pub(crate) relative_path: Option<String>,
}

impl Fault {
    pub(crate) fn new(what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { what: what.into(), remedy: remedy.into(), relative_path: None }
    }
}

/// Collects the problems of one file, and converts byte offsets to lines and columns.
pub(crate) struct Report<'t> {
    file: &'t str,
    text: &'t str,
    problems: Vec<Problem>,
    /// Set if only relative paths are of interest: each after the byte offset of its fault.
    relative_paths: Option<Vec<(usize, String)>>,
}

impl<'t> Report<'t> {
    pub(crate) fn new(text: &'t str, file: &'t str) -> Self {
        Self { file, text, problems: Vec::new(), relative_paths: None }
    }

    /// The relative paths that `read` reports, without a limit on their number.
    pub(crate) fn relative_paths(text: &'t str, read: impl FnOnce(&mut Self)) -> Vec<(usize, String)> {
        let mut report = Self { relative_paths: Some(Vec::new()), ..Self::new(text, "") };
        read(&mut report);
        report.relative_paths.unwrap_or_default()
    }

    /// Records a fault at a byte range of the text. Faults beyond [`PROBLEMS_MAX`] are dropped.
    pub(crate) fn add(&mut self, at: &Range<usize>, key: impl Into<String>, fault: Fault) {
        if let Some(paths) = &mut self.relative_paths {
            paths.extend(fault.relative_path.clone().map(|path| (at.start, path)));
        }
        if !self.is_full() {
            let (line, column) = position(self.text, at.start);
            let Fault { what, remedy, .. } = fault;
            self.problems.push(Problem { line, column, ..Problem::new(self.file, key, what, remedy) });
        }
    }

    /// The file of a directory that has the byte `other`, unless it also has the byte `own`.
    pub(crate) fn other_file(&self, other: usize, own: usize) -> Option<String> {
        if self.is_full() {
            return None;
        }
        let [other, own] =
            [other, own].map(|byte| origin(self.file, self.text, position(self.text, byte).0).0);
        (other != own).then_some(other)
    }

    /// The number of problems so far.
    pub(crate) fn count(&self) -> usize {
        self.problems.len()
    }

    /// Whether further problems would be dropped, so that callers can skip computing their remedies.
    pub(crate) fn is_full(&self) -> bool {
        self.problems.len() >= PROBLEMS_MAX
    }

    pub(crate) fn is_clean(&self) -> bool {
        self.problems.is_empty()
    }

    /// The problems in the order of the text.
    pub(crate) fn finish(mut self) -> Vec<Problem> {
        self.problems.sort_by_key(|problem| (problem.line, problem.column));
        for problem in &mut self.problems {
            (problem.file, problem.line) = origin(self.file, self.text, problem.line);
        }
        self.problems
    }
}

/// Line and column (in characters) of a byte, both from 1.
pub(crate) fn position(text: &str, byte: usize) -> (usize, usize) {
    let byte = (0..=byte.min(text.len())).rev().find(|&at| text.is_char_boundary(at)).unwrap_or(0);
    let before = &text[..byte];
    let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
    (before.matches('\n').count() + 1, before[line_start..].chars().count() + 1)
}

/// The candidate that is closest to `given`, if it is close enough to be a typo.
pub(crate) fn did_you_mean<'c>(given: &str, candidates: &[&'c str]) -> Option<&'c str> {
    /// Longer input is not a typo, and the comparison takes quadratic time.
    const COMPARED_MAX: usize = 40;
    if given.chars().count() > COMPARED_MAX {
        return None;
    }
    let given = given.to_lowercase().replace('_', "-");
    candidates
        .iter()
        .map(|candidate| (strsim::osa_distance(&given, &candidate.replace('_', "-")), *candidate))
        .filter(|(edit_distance, candidate)| *edit_distance <= (candidate.len() / 3).max(1))
        .min_by_key(|(edit_distance, _)| *edit_distance)
        .map(|(_, candidate)| candidate)
}

/// The fault "expected X, not Y".
pub(crate) fn wrong_type(expected: &str, got: &DeValue<'_>, remedy: &str) -> Fault {
    let got = match got.type_str() {
        kind @ ("integer" | "array") => format!("an {kind}"),
        kind => format!("a {kind}"),
    };
    Fault::new(format!("expected {expected}, not {got}"), remedy)
}

/// Makes untrusted text safe for a message: escapes control characters, and truncates long text.
pub fn shortened(text: &str) -> String {
    /// Maximum number of characters that a message quotes.
    const SHOWN_MAX: usize = 64;
    let mut shown: String = text.chars().take(SHOWN_MAX).flat_map(char::escape_debug).collect();
    if text.chars().nth(SHOWN_MAX).is_some() {
        shown.push('…');
    }
    shown
}

/// The name of the node's file in the problems of [`crate::check_against_node`].
pub const NODE_FILE: &str = "node";

/// The name of the cluster's file in the problems of [`crate::check_against_node`].
pub const CLUSTER_FILE: &str = "cluster";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_counts_characters_and_survives_any_offset() {
        let text = "a\nüb = 1\n";
        assert_eq!(position(text, 0), (1, 1));
        assert_eq!(position(text, 2), (2, 1));
        assert_eq!(position(text, 3), (2, 1), "inside a character counts as its start");
        assert_eq!(position(text, 4), (2, 2));
        assert_eq!(position(text, 999), (3, 1));
        assert_eq!(position("", 7), (1, 1));
    }

    #[test]
    fn a_typo_gets_a_suggestion_and_an_unrelated_word_does_not() {
        let keys = ["address", "weight", "round-robin", "idle_timeout"];
        assert_eq!(did_you_mean("adress", &keys), Some("address"));
        assert_eq!(did_you_mean("wieght", &keys), Some("weight"));
        assert_eq!(did_you_mean("round_robin", &keys), Some("round-robin"));
        assert_eq!(did_you_mean("idle-timeout", &keys), Some("idle_timeout"));
        assert_eq!(did_you_mean("colour", &keys), None);
        assert_eq!(did_you_mean(&"a".repeat(100_000), &keys), None);
    }
}

//! What a test of a change has found. `docs/reference/findings.md` has a row for each [`Cause`].

use std::collections::HashSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Problem;

/// What a finding means for the change, from the mildest to the gravest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// It is shown before the question.
    Fact,
    /// The operator may want it, so it is refused unless `--force` is given.
    Harm,
    /// Nobody wants it, so it is refused.
    Mistake,
}

/// What was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    // What the files alone prove.
    /// An address that is probably a typo.
    MistypedAddress,

    // What the sources of the files show.
    /// A copy of a file has missed someone else's change.
    OutdatedCopy,

    // What a comparison with the running version, or a test on the nodes shows.
    /// Another program has a new port.
    PortInUse,

    /// A cause of a newer release. Its finding states its kind.
    #[serde(other)]
    Other,
}

impl Cause {
    /// The kind of a finding that is new with a change.
    #[must_use]
    pub fn kind(self) -> Kind {
        use Kind::{Harm, Mistake};
        match self {
            // What the files alone prove.
            Self::MistypedAddress => Mistake,

            // What the sources of the files show.
            Self::OutdatedCopy => Mistake,

            // What a comparison with the running version, or a test on the nodes shows.
            Self::PortInUse | Self::Other => Harm,
        }
    }
}

/// One result of a test. Decisions read `kind`, `cause`, `subject` and `node`; the rest is for people.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// That of the cause, unless the running version has the same finding.
    pub kind: Kind,
    /// The row in the manual's table.
    pub cause: Cause,
    /// What the finding is about, in a form that an unrelated edit does not change.
    pub subject: String,
    /// The node on which it was found, unless it holds for all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The place, the cause in words, and the remedy.
    #[serde(flatten)]
    pub problem: Problem,
}

impl Finding {
    /// A finding about the key of `problem`.
    #[must_use]
    pub fn new(cause: Cause, problem: Problem) -> Self {
        Self { kind: cause.kind(), cause, subject: problem.key.clone(), node: None, problem }
    }

    /// A finding that belongs to no line of the cluster file.
    #[must_use]
    pub fn general(cause: Cause, what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(cause, Problem::new("", "", what, remedy))
    }

    /// Replaces the subject. A key will not do if it has a position in a list, or if it can have several findings of one cause.
    #[must_use]
    pub fn about(self, subject: impl Into<String>) -> Self {
        Self { subject: subject.into(), ..self }
    }

    /// Names the node on which it was found.
    #[must_use]
    pub fn on(self, node: impl Into<String>) -> Self {
        Self { node: Some(node.into()), ..self }
    }

    fn identity(&self) -> (Cause, &str, Option<&str>) {
        (self.cause, &self.subject, self.node.as_deref())
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Problem { file, line, column, key, what, remedy, .. } = &self.problem;
        if *line > 0 {
            write!(out, "{file}:{line}:{column}: ")?;
        }
        if !key.is_empty() {
            write!(out, "{key}: ")?;
        }
        write!(out, "{what}")?;
        if remedy.is_empty() { Ok(()) } else { write!(out, "; {remedy}") }
    }
}

/// Judges the findings of a `new` version by those that the same tests have for the `running` one.
///
/// Only what a change makes worse can stop it. So a flaw that runs already becomes a fact, and a known fact is dropped.
#[must_use]
pub fn worsened(new: Vec<Finding>, running: &[Finding]) -> Vec<Finding> {
    let known: HashSet<_> = running.iter().map(Finding::identity).collect();
    let judge = |finding: Finding| match finding.kind {
        _ if !known.contains(&finding.identity()) => Some(finding),
        Kind::Fact => None,
        Kind::Harm | Kind::Mistake => Some(Finding { kind: Kind::Fact, ..finding }),
    };
    new.into_iter().filter_map(judge).collect()
}

//! Positions in the source files, and the errors that stop an import.

use std::fmt;
use std::sync::Arc;

use serde::Serialize;

/// A line of a source file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct Position {
    /// The file, as messages name it.
    pub file: Arc<str>,
    /// The line, from 1; 0 stands for the whole file.
    pub line: usize,
}

impl fmt::Display for Position {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.line == 0 { write!(out, "{}", self.file) } else { write!(out, "{}:{}", self.file, self.line) }
    }
}

/// The reason why nothing can be imported.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Error {
    /// Where the cause is.
    pub at: Option<Position>,
    /// The cause.
    pub what: String,
    /// The suggested fix; may be empty.
    pub remedy: String,
}

impl Error {
    /// Creates an error that belongs to no file.
    pub fn new(what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { at: None, what: what.into(), remedy: remedy.into() }
    }

    /// Creates an error at a position.
    pub fn at(at: &Position, what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { at: Some(at.clone()), ..Self::new(what, remedy) }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(at) = &self.at {
            write!(out, "{at}: ")?;
        }
        write!(out, "{}", self.what)?;
        if self.remedy.is_empty() { Ok(()) } else { write!(out, "; {}", self.remedy) }
    }
}

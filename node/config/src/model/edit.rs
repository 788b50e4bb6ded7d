//! Changes to the headers of a message.

use super::Template;

/// A change to one header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeaderEdit {
    /// The header's name, as written. In that of a removal or an exemption, `*` matches any text.
    pub name: String,
    /// The change.
    pub change: Change,
    /// Whether it also applies to responses with a status from 400 on.
    pub errors: bool,
}

/// The effect of a [`HeaderEdit`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Removes all lines.
    Remove,
    /// Exempts the header from patterns, from earlier edits, and from Cygnet's own changes.
    Keep,
    /// Replaces all lines by one.
    Set(Template),
    /// Appends a line.
    Add(Template),
    /// Appends a line if there is none.
    Default(Template),
    /// Replaces the first match in each line.
    Replace {
        /// The regular expression.
        regex: String,
        /// The replacement, whose captures are those of `regex`.
        to: Template,
    },
}

impl HeaderEdit {
    /// The new value, or the replacement.
    #[must_use]
    pub fn value(&self) -> Option<&Template> {
        match &self.change {
            Change::Remove | Change::Keep => None,
            Change::Set(value)
            | Change::Add(value)
            | Change::Default(value)
            | Change::Replace { to: value, .. } => Some(value),
        }
    }

    /// Whether the edit is for all headers that match its name.
    #[must_use]
    pub fn is_pattern(&self) -> bool {
        self.value().is_none() && self.name.contains('*')
    }

    /// The highest number of a group of the rule's `path_regex` that the edit uses; 0 if it uses none.
    #[must_use]
    pub fn last_capture(&self) -> u8 {
        match self.change {
            Change::Replace { .. } => 0,
            _ => self.value().map_or(0, Template::last_capture),
        }
    }
}

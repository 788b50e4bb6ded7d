//! Records what became of each directive. A directive that gets no verdict is reported as lost.

use std::collections::HashMap;
use std::fmt;

use serde::Serialize;

use crate::Position;
use crate::secrets::redact;

/// Maximum length of a directive in a report, in characters.
const SHOWN_MAX: usize = 100;

/// A registered line or statement of a source file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Directive(usize);

/// What became of a directive, from harmless to serious.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Cygnet does the same.
    Translated,
    /// The directive had no effect, or Cygnet reaches its purpose without it.
    NotNeeded,
    /// Cygnet does something similar.
    Different,
    /// Cygnet does not do it.
    Lost,
}

impl fmt::Display for Verdict {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Translated => "translated",
            Self::NotNeeded => "not needed",
            Self::Different => "different",
            Self::Lost => "lost",
        })
    }
}

/// One verdict on a directive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Note {
    /// Where the directive is.
    #[serde(flatten)]
    pub at: Position,
    /// The directive, without passwords.
    pub directive: String,
    /// What became of it.
    pub verdict: Verdict,
    /// The difference, the reason or the consequence; empty if the directive is translated.
    pub message: String,
}

impl fmt::Display for Note {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}: {}: `{}`", self.at, self.verdict, self.directive)?;
        if self.message.is_empty() { Ok(()) } else { write!(out, ": {}", self.message) }
    }
}

#[derive(Debug)]
struct Record {
    at: Position,
    shown: String,
    translated: bool,
    remarks: Vec<(Verdict, String)>,
}

/// All directives of an import with their verdicts.
///
/// A directive that applies in several places, such as one in HAProxy's `defaults`, can get several. All that are different or
/// lost are reported. Otherwise it is translated if it was translated anywhere, and else not needed.
#[derive(Debug, Default)]
pub struct Notes {
    records: Vec<Record>,
    known: HashMap<(Position, String), Directive>,
}

impl Notes {
    /// Registers a directive. `shown` appears in the report, so it must have no password. Registering the same text at the same
    /// position again, as for a file that is included twice, returns the same directive.
    pub fn directive(&mut self, at: &Position, shown: &str) -> Directive {
        let mut shown = redact(&printable(shown));
        if let Some((end, _)) = shown.char_indices().nth(SHOWN_MAX) {
            shown.replace_range(end.., "...");
        }
        *self.known.entry((at.clone(), shown.clone())).or_insert_with(|| {
            self.records.push(Record { at: at.clone(), shown, translated: false, remarks: Vec::new() });
            Directive(self.records.len() - 1)
        })
    }

    /// Where the directive is.
    #[must_use]
    pub fn position(&self, directive: Directive) -> &Position {
        &self.records[directive.0].at
    }

    /// Records that Cygnet does the same. This is implied for the source of anything in the draft.
    pub fn translated(&mut self, directive: Directive) {
        self.records[directive.0].translated = true;
    }

    /// Records why Cygnet needs nothing for the directive.
    pub fn not_needed(&mut self, directive: Directive, why: impl AsRef<str>) {
        self.remark(directive, Verdict::NotNeeded, why.as_ref());
    }

    /// Records how Cygnet's behavior differs.
    pub fn different(&mut self, directive: Directive, how: impl AsRef<str>) {
        self.remark(directive, Verdict::Different, how.as_ref());
    }

    /// Records what it means that the directive has no translation.
    pub fn lost(&mut self, directive: Directive, consequence: impl AsRef<str>) {
        self.remark(directive, Verdict::Lost, consequence.as_ref());
    }

    /// Records a verdict that comes from a table.
    pub fn remark(&mut self, directive: Directive, verdict: Verdict, message: &str) {
        let record = &mut self.records[directive.0];
        let remark = (verdict, redact(&printable(message)));
        if verdict == Verdict::Translated {
            record.translated = true;
        } else if !record.remarks.contains(&remark) {
            record.remarks.push(remark);
        }
    }

    /// Whether the directive has a verdict, apart from the one that the draft implies.
    #[must_use]
    pub fn has_verdict(&self, directive: Directive) -> bool {
        let record = &self.records[directive.0];
        record.translated || !record.remarks.is_empty()
    }

    /// The notes in the order of reading, at least one for each directive. A whole file is listed only if there is something to say.
    #[must_use]
    pub fn finish(&self) -> Vec<Note> {
        let is_shown = |note: &Note| note.at.line > 0 || note.verdict != Verdict::Translated;
        self.records.iter().flat_map(Record::notes).filter(is_shown).collect()
    }
}

impl Record {
    fn notes(&self) -> Vec<Note> {
        let note = |verdict, message: &str| Note {
            at: self.at.clone(),
            directive: self.shown.clone(),
            verdict,
            message: message.to_owned(),
        };
        let serious = self.remarks.iter().filter(|(verdict, _)| *verdict >= Verdict::Different);
        let serious: Vec<_> = serious.map(|(verdict, message)| note(*verdict, message)).collect();
        if !serious.is_empty() {
            return serious;
        }
        vec![match self.remarks.first() {
            _ if self.translated => note(Verdict::Translated, ""),
            Some((verdict, message)) => note(*verdict, message),
            None => note(Verdict::Lost, "the importer has no translation for this directive"),
        }]
    }
}

/// Replaces control characters, so that a file's text cannot steer a terminal or end a comment.
pub(crate) fn printable(text: &str) -> String {
    text.chars().map(|character| if character.is_control() { ' ' } else { character }).collect()
}

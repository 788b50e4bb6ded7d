//! Compares and merges texts line by line. Pure.
//!
//! The differences come from `diffy`. Its own merge, like git's, takes changes of neighbouring lines for a conflict, and in a
//! table those are the usual case.

use std::ops::Range;

use diffy::{DiffOptions, Line};

/// The first line of a conflict.
pub const CONFLICT_START: &str = "<<<<<<< your copy";

/// The result of a merge.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Merged {
    pub text: String,
    /// The number of places at which the text has both sides, between markers.
    pub conflicts: usize,
}

impl Merged {
    /// Appends whole lines.
    pub(super) fn push(&mut self, lines: &str) {
        self.text += lines;
        if !self.text.is_empty() && !self.text.ends_with('\n') {
            self.text.push('\n');
        }
    }

    pub(super) fn push_conflict(&mut self, ours: &str, theirs: &str) {
        for lines in [CONFLICT_START, ours, "=======", theirs, ">>>>>>> the cluster"] {
            self.push(lines);
        }
        self.conflicts += 1;
    }
}

/// Whether a merge has left a conflict in this file.
#[must_use]
pub fn has_conflict(content: &[u8]) -> bool {
    content.split(|byte| *byte == b'\n').any(|line| line.trim_ascii_end() == CONFLICT_START.as_bytes())
}

/// Whether `ours` has each change from `base` to `theirs`: a shortest way from the base to it leads through `theirs`.
pub(crate) fn has_changes(base: &str, ours: &str, theirs: &str) -> bool {
    distance(base, ours) == distance(base, theirs) + distance(theirs, ours)
}

/// Adds the changes from `base` to `theirs` to `ours`. Without a base, each difference is a conflict.
#[must_use]
pub fn merge(base: Option<&str>, ours: &str, theirs: &str) -> Merged {
    let Some(base) = base else { return mark_differences(ours, theirs) };
    if base == ours {
        return Merged { text: theirs.to_owned(), conflicts: 0 };
    }
    if has_changes(base, ours, theirs) {
        return Merged { text: ours.to_owned(), conflicts: 0 };
    }
    let lines = lines_of(base);
    let mut all = edits(base, ours, Side::Ours);
    all.extend(edits(base, theirs, Side::Theirs));
    all.sort_by_key(|edit| (edit.replaced.start, edit.replaced.end));

    let mut merged = Merged::default();
    let mut copied = 0;
    for group in groups(all) {
        let start = group[0].replaced.start;
        let end = group.iter().map(|edit| edit.replaced.end).max().unwrap_or(start);
        let former = lines[start..end].concat();
        let ours = edited(&lines, start..end, &group, Side::Ours);
        let theirs = edited(&lines, start..end, &group, Side::Theirs);
        merged.push(&lines[copied..start].concat());
        if ours == former {
            merged.push(&theirs);
        } else if has_changes(&former, &ours, &theirs) {
            merged.push(&ours);
        } else {
            merged.push_conflict(&ours, &theirs);
        }
        copied = end;
    }
    merged.push(&lines[copied..].concat());
    merged
}

/// Where each of these lines of `old` is in `new`, counted from 0. A line that is gone is where its replacement begins.
#[must_use]
pub fn follow(old: &str, new: &str, positions: &[usize]) -> Vec<usize> {
    let edits = edits(old, new, Side::Theirs);
    let moved = |position: usize| {
        let mut result = position;
        for edit in edits.iter().take_while(|edit| edit.replaced.start <= position) {
            result -= edit.replaced.end.min(position) - edit.replaced.start;
            if edit.replaced.end <= position {
                result += edit.lines.len();
            }
        }
        result
    };
    positions.iter().copied().map(moved).collect()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Ours,
    Theirs,
}

/// One run of changed lines.
struct Edit<'t> {
    side: Side,
    /// The lines of the old text.
    replaced: Range<usize>,
    lines: Vec<&'t str>,
}

impl Edit<'_> {
    /// Edits that only touch are independent if one changes lines in place. Otherwise their order is open, or one adds a
    /// key to a table that the other removes.
    fn collides_with(&self, later: &Self) -> bool {
        let is_in_place = |edit: &Self| edit.replaced.len() == edit.lines.len();
        let touches = self.replaced.end == later.replaced.start;
        self.replaced.end > later.replaced.start || (touches && !is_in_place(self) && !is_in_place(later))
    }
}

fn edits<'t>(old: &str, new: &'t str, side: Side) -> Vec<Edit<'t>> {
    let new_lines = lines_of(new);
    // With this much context, there is one hunk that begins at the first line.
    let patch = DiffOptions::new().set_context_len(old.len()).create_patch(old, new);
    let mut edits: Vec<Edit<'_>> = Vec::new();
    let mut position = 0;
    let mut new_position = 0;
    for line in patch.hunks().iter().flat_map(diffy::Hunk::lines) {
        if matches!(line, Line::Context(_)) {
            position += 1;
            new_position += 1;
            continue;
        }
        let continued = edits.pop_if(|edit| edit.replaced.end == position);
        let mut edit = continued.unwrap_or(Edit { side, replaced: position..position, lines: Vec::new() });
        if matches!(line, Line::Insert(_)) {
            edit.lines.push(new_lines[new_position]);
            new_position += 1;
        } else {
            position += 1;
        }
        edit.replaced.end = position;
        edits.push(edit);
    }
    edits
}

/// Joins the sorted edits that collide.
fn groups(edits: Vec<Edit<'_>>) -> Vec<Vec<Edit<'_>>> {
    let mut groups: Vec<Vec<Edit<'_>>> = Vec::new();
    for edit in edits {
        match groups.last_mut() {
            Some(group) if group.iter().any(|earlier| earlier.collides_with(&edit)) => group.push(edit),
            _ => groups.push(vec![edit]),
        }
    }
    groups
}

/// A range of the base with the edits of one side.
fn edited(base: &[&str], range: Range<usize>, edits: &[Edit<'_>], side: Side) -> String {
    let mut text = String::new();
    let mut copied = range.start;
    for edit in edits.iter().filter(|edit| edit.side == side) {
        text.extend(base[copied..edit.replaced.start].iter().chain(&edit.lines).copied());
        copied = edit.replaced.end;
    }
    text + &base[copied..range.end].concat()
}

fn mark_differences(ours: &str, theirs: &str) -> Merged {
    let lines = lines_of(ours);
    let mut merged = Merged::default();
    let mut copied = 0;
    for edit in edits(ours, theirs, Side::Theirs) {
        merged.push(&lines[copied..edit.replaced.start].concat());
        copied = edit.replaced.end;
        merged.push_conflict(&lines[edit.replaced].concat(), &edit.lines.concat());
    }
    merged.push(&lines[copied..].concat());
    merged
}

/// The number of lines that are removed or added.
fn distance(old: &str, new: &str) -> usize {
    edits(old, new, Side::Ours).iter().map(|edit| edit.replaced.len() + edit.lines.len()).sum()
}

fn lines_of(text: &str) -> Vec<&str> {
    text.split_inclusive('\n').collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A line for each letter.
    fn text(letters: &str) -> String {
        letters.chars().flat_map(|letter| [letter, '\n']).collect()
    }

    /// The first letter of each line.
    fn merged(base: Option<&str>, ours: &str, theirs: &str) -> String {
        let merged = merge(base.map(text).as_deref(), &text(ours), &text(theirs));
        assert_eq!(has_conflict(merged.text.as_bytes()), merged.conflicts > 0);
        merged.text.lines().map(|line| &line[..1]).collect()
    }

    #[test]
    fn independent_changes_are_joined_and_others_keep_both_sides() {
        for (base, ours, theirs, expected) in [
            ("abc", "abc", "axc", "axc"),
            ("abc", "axc", "abc", "axc"),
            ("abcde", "xbcde", "abcd", "xbcd"),
            ("abc", "axc", "aby", "axy"),
            ("ab", "ax", "aby", "axy"),
            ("ab", "ax", "ayb", "ayx"),
            ("abcd", "axycd", "abyc", "axyc"),
            ("abc", "axc", "ayc", "a<x=y>c"),
            ("ab", "abx", "aby", "ab<x=y>"),
            ("abcd", "ad", "abcyd", "a<=bcy>d"),
            ("", "x", "y", "<x=y>"),
        ] {
            assert_eq!(merged(Some(base), ours, theirs), expected, "{base} {ours} {theirs}");
        }
        assert_eq!(merged(None, "axbc", "abcy"), "a<x=>bc<=y>");
    }

    #[test]
    fn a_change_counts_only_at_its_place() {
        for (base, ours, theirs, expected) in [
            ("ab", "abyx", "aby", true),
            ("abc", "ax", "ac", true),
            ("ab", "abx", "aby", false),
            ("abc", "abcx", "ac", false),
            ("ab", "aby", "ayb", false),
            ("abc", "abcx", "acb", false),
        ] {
            assert_eq!(
                has_changes(&text(base), &text(ours), &text(theirs)),
                expected,
                "{base} {ours} {theirs}"
            );
        }
    }

    #[test]
    fn lines_are_followed_through_insertions_and_removals() {
        assert_eq!(follow(&text("abcdef"), &text("axybf"), &[0, 1, 3, 5]), [0, 3, 4, 4]);
    }
}

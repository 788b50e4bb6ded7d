//! Arranges keepalived's lines as statements with blocks, and looks settings up in them.

use std::net::IpAddr;
use std::time::Duration;

use super::lines::Line;
use crate::input::Error;
use crate::input::files::DEPTH_MAX;
use crate::pair::Sourced;
use crate::report::notes::Words;
use crate::report::{Directive, Notes, Severity};
use crate::syntax::shell;

/// Maximum number of statements in one block, far above the number of addresses or servers that Cygnet accepts.
const BLOCK_MAX: usize = 4096;

/// A keyword with its arguments, and the statements of its block.
#[derive(Clone, Debug)]
pub(super) struct Statement {
    pub(super) directive: Directive,
    /// The keyword and its arguments; never empty, except at the root.
    pub(super) words: Words,
    /// The text, for arguments with the shell's quotes.
    text: String,
    pub(super) block: Vec<Self>,
}

/// Parses the lines into the top-level statements. Like keepalived, it accepts missing and surplus closing braces.
pub(super) fn parse(lines: &[Line], root: Directive, notes: &mut Notes) -> Result<Statement, Error> {
    let empty = |directive| Statement::with_block(directive, Vec::new());
    let mut current = empty(root);
    let mut enclosing: Vec<Statement> = Vec::new();
    for (at, line) in lines {
        for piece in split_at_braces(line) {
            match piece {
                "{" if enclosing.len() >= DEPTH_MAX => {
                    return Err(Error::at(
                        at,
                        format!("more than {DEPTH_MAX} nested blocks"),
                        "add the missing `}`",
                    ));
                }
                "{" => match current.block.pop() {
                    Some(opened) => enclosing.push(std::mem::replace(&mut current, opened)),
                    None => ignore(notes.directive(at, piece), notes),
                },
                "}" => match enclosing.pop() {
                    Some(outer) => close(&mut current, outer),
                    None => ignore(notes.directive(at, piece), notes),
                },
                _ if current.block.len() >= BLOCK_MAX => {
                    let what = format!("more than {BLOCK_MAX} lines in one block");
                    return Err(Error::at(at, what, "split them over several clusters"));
                }
                _ => {
                    let words = split_words(piece);
                    if words.is_empty() {
                        continue;
                    }
                    let directive = notes.directive(at, &without_secrets(&words, piece, current.keyword()));
                    let words = notes.words(directive, words);
                    current.block.push(Statement { words, text: piece.to_owned(), ..empty(directive) });
                }
            }
        }
    }
    if let Some((at, _)) = lines.last().filter(|_| !enclosing.is_empty()) {
        let end = notes.directive(at, "end of file");
        notes.lost(end, "a `}` is missing; if the file is cut off, so are its last settings");
    }
    while let Some(outer) = enclosing.pop() {
        close(&mut current, outer);
    }
    Ok(current)
}

fn close(current: &mut Statement, outer: Statement) {
    let closed = std::mem::replace(current, outer);
    current.block.push(closed);
}

fn ignore(brace: Directive, notes: &mut Notes) {
    notes.not_needed(brace, "keepalived ignores this brace");
}

/// Braces outside double quotes are lines of their own. Those of an undefined `${NAME}` stay in their word.
fn split_at_braces(line: &str) -> Vec<&str> {
    let (mut pieces, mut start, mut is_quoted, mut is_parameter) = (Vec::new(), 0, false, false);
    for (index, character) in line.char_indices() {
        match character {
            '"' => is_quoted = !is_quoted,
            '{' if line[..index].ends_with('$') => is_parameter = true,
            '}' if is_parameter => is_parameter = false,
            '{' | '}' if !is_quoted => {
                pieces.extend([line[start..index].trim(), &line[index..=index]]);
                start = index + 1;
            }
            _ => {}
        }
    }
    pieces.push(line[start..].trim());
    pieces.retain(|piece| !piece.is_empty());
    pieces
}

/// Only double quotes group words. Single quotes and `;` are ordinary characters.
fn split_words(text: &str) -> Vec<String> {
    let parts = text.split('"').enumerate().flat_map(|(index, part)| {
        if index % 2 == 1 { vec![part] } else { part.split_ascii_whitespace().collect() }
    });
    parts.map(str::to_owned).collect()
}

/// The statement for the report, cut off where a password could follow.
fn without_secrets(words: &[String], text: &str, parent: &str) -> String {
    let keyword = words.first().map_or("", String::as_str);
    let is_command = matches!(keyword, "script" | "misc_path" | "quorum_up" | "quorum_down" | "notify")
        || keyword.starts_with("notify_")
        || (keyword.ends_with("_script") && !matches!(keyword, "vrrp_script" | "track_script"));
    if is_command && words.len() > 1 {
        let command = command_of(text);
        let program = command.first().and_then(|word| word.split('=').next()).unwrap_or_default();
        return format!("{keyword} {program}{}", if command.len() > 1 { " ..." } else { "" });
    }
    if matches!(parent, "authentication" | "auth_hmac") && !keyword.contains('_') && keyword != "mode" {
        return if keyword == "key" { "key ..." } else { "..." }.to_owned();
    }
    let mut shown = Vec::new();
    for (index, word) in words.iter().enumerate() {
        let (visible, is_cut) = word.split_once(['=', '?']).map_or((&**word, false), |(it, _)| (it, true));
        shown.push(visible);
        let is_sensitive =
            ["pass", "secret", "key", "payload"].iter().any(|it| word.to_lowercase().contains(it));
        if is_cut || (is_sensitive && index + 1 < words.len()) {
            shown.push("...");
            break;
        }
    }
    shown.join(" ")
}

/// The first argument is the command, which keepalived splits again. Further arguments name a user and a group.
fn command_of(text: &str) -> Vec<String> {
    shell::words(text).get(1).map(|command| shell::words(command)).unwrap_or_default()
}

impl Statement {
    /// A block without a keyword.
    pub(super) fn with_block(directive: Directive, block: Vec<Self>) -> Self {
        Self { directive, words: Words::default(), text: String::new(), block }
    }

    pub(super) fn keyword(&self) -> &str {
        self.word(0)
    }

    /// A word of the statement, or the empty string.
    pub(super) fn word(&self, index: usize) -> &str {
        self.words.word(index)
    }

    /// The program and arguments of a statement such as `notify`.
    pub(super) fn command(&self) -> Vec<String> {
        self.words.ignore_all();
        command_of(&self.text)
    }

    /// The statements of the block that have one of the keywords, which are separated by spaces.
    pub(super) fn all<'s>(&'s self, keywords: &'s str) -> impl Iterator<Item = &'s Self> {
        self.block.iter().filter(move |inner| keywords.split(' ').any(|keyword| keyword == inner.keyword()))
    }

    /// The last statement with one of the keywords, which overrides the others.
    pub(super) fn last<'s>(&'s self, keywords: &'s str, notes: &mut Notes) -> Option<&'s Self> {
        self.all(keywords).reduce(|earlier, later| {
            earlier.judge(Severity::NotNeeded, "a later line overrides it", notes);
            later
        })
    }

    /// The lines of all blocks with one of the keywords.
    pub(super) fn entries<'s>(&'s self, keywords: &'s str, notes: &mut Notes) -> Vec<&'s Self> {
        self.all(keywords).for_each(|list| notes.translated(list.directive));
        self.all(keywords).flat_map(|list| &list.block).collect()
    }

    /// The argument of the last statement with one of the keywords. Marks the statement as translated if it parses.
    pub(super) fn setting<T>(
        &self,
        keywords: &str,
        notes: &mut Notes,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Option<Sourced<T>> {
        let statement = self.last(keywords, notes)?;
        // keepalived ignores further arguments.
        statement.words.ignore_all();
        let value = parse(statement.word(1));
        match value {
            Some(_) => notes.translated(statement.directive),
            None => statement.reject(notes),
        }
        Some(Sourced { value: value?, source: Some(statement.directive) })
    }

    /// Whether a switch such as `smtp_alert [on|off]` is on.
    pub(super) fn is_on(&self) -> bool {
        !matches!(self.word(1), "false" | "off" | "no" | "0")
    }

    /// Reports an argument that keepalived does not accept either.
    pub(super) fn reject(&self, notes: &mut Notes) {
        if self.words.peek().len() == 1 && self.keyword().contains('_') && !self.text.contains('$') {
            return notes.not_needed(self.directive, "keepalived ignores a keyword without its value");
        }
        let what = if self.text.contains('$') {
            "has an undefined parameter; import the file as keepalived gets it"
        } else {
            "the value is not valid, and is left out"
        };
        notes.lost(self.directive, what);
    }

    /// Gives one verdict to the statement and to everything in its block.
    pub(super) fn judge(&self, verdict: Severity, message: &str, notes: &mut Notes) {
        self.words.ignore_all();
        notes.remark(self.directive, verdict, message);
        self.block.iter().for_each(|inner| inner.judge(verdict, message, notes));
    }
}

/// Parses seconds with an optional fraction.
pub(super) fn seconds(text: &str) -> Option<Duration> {
    let seconds: f64 = text.parse().ok().filter(|seconds| (0.0..1e9).contains(seconds))?;
    Some(Duration::from_millis((seconds * 1000.0).round() as u64))
}

/// Parses any value.
pub(super) fn parsed<T: std::str::FromStr>(text: &str) -> Option<T> {
    text.parse().ok()
}

/// Parses the address of a host. Like keepalived, it ignores a prefix length.
pub(super) fn ip(text: &str) -> Option<IpAddr> {
    parsed(text.split('/').next()?)
}

/// Accepts any word.
pub(super) fn word(text: &str) -> Option<String> {
    Some(text.to_owned()).filter(|text| !text.is_empty())
}

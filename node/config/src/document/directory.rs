//! Joins the files of a directory into one cluster file, and traces its lines back to them.
//!
//! A comment with its name and length precedes each file, so the log and the API need no other format. A file name
//! that ends in `/` marks such a text. Under any other name, as after `config show`, it is an ordinary file.

use std::collections::HashSet;

use toml::de::DeTable;
use toml_parser::Source;
use toml_parser::lexer::TokenKind;

pub use crate::text::origin::{files, origin};

use super::locate::is_node_file;
use super::section::document;
use crate::text::bounded;
use crate::text::origin::MARKER;
use crate::text::problem::{Fault, PROBLEMS_MAX, Problem, Report};

/// One file of a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The path below the directory.
    pub name: String,
    /// The decoded content.
    pub text: String,
}

/// Joins the files in their order. `directory` is the name for messages, and ends in `/`.
///
/// # Errors
/// A file is no TOML by itself, or would continue a table of an earlier one.
pub fn join(directory: &str, parts: &[Part]) -> Result<String, Vec<Problem>> {
    let (mut joined, mut problems, mut earlier) = (String::new(), Vec::new(), EarlierFiles::default());
    for Part { name, text } in parts.iter().filter(|part| !part.text.trim().is_empty()) {
        problems.extend(earlier.add(&format!("{directory}{name}"), text));
        if problems.len() >= PROBLEMS_MAX {
            break;
        }
        let (name, text) = (name.replace(char::is_control, "?"), text.trim_end());
        joined += &format!("{MARKER}{name}, lines: {}\n", text.lines().count());
        joined.extend(text.lines().flat_map(|line| [line, "\n"]));
        joined.push('\n');
    }
    if problems.is_empty() { Ok(joined) } else { Err(problems) }
}

/// Reverses [`join`], also after an edit that has made the counts of lines wrong. Any other text has no parts.
#[must_use]
pub fn split(text: &str) -> Vec<Part> {
    let mut parts: Vec<Part> = Vec::new();
    let mut first_lines = String::new();
    for line in text.lines() {
        let marker = line.strip_prefix(MARKER).and_then(|rest| rest.rsplit_once(", lines: "));
        match (marker.filter(|(_, count)| count.parse::<usize>().is_ok()), parts.last_mut()) {
            (Some((name, _)), _) => {
                parts.push(Part { name: name.to_owned(), text: std::mem::take(&mut first_lines) });
            }
            (None, Some(part)) => part.text.extend([line, "\n"]),
            (None, None) => first_lines.extend([line, "\n"]),
        }
    }
    parts.retain(|part| !part.text.trim().is_empty());
    for part in &mut parts {
        part.text.truncate(part.text.trim_end().len());
        part.text.push('\n');
    }
    parts
}

/// The tables that the files so far have opened.
#[derive(Default)]
struct EarlierFiles {
    has_table: bool,
    /// The names of arrays of tables, such as `site`.
    arrays: HashSet<String>,
}

impl EarlierFiles {
    fn add(&mut self, file: &str, text: &str) -> Vec<Problem> {
        if let Some(problem) = bounded::too_large(text, file) {
            return vec![problem];
        }
        let mut report = Report::new(text, file);
        if let Some(document) = document(text, &mut report) {
            self.check(document.get_ref(), text, &mut report);
        }
        report.finish()
    }

    fn check(&mut self, document: &DeTable<'_>, text: &str, report: &mut Report<'_>) {
        if is_node_file(document) {
            let remedy = "call it node.toml, or move it out of the directory";
            return report.add(&(0..0), "", Fault::new("this is a node file, not a cluster file", remedy));
        }
        if let Some(at) = key_above_tables(text).filter(|_| self.has_table) {
            let what = "this key is above the file's first table, and would belong to the previous file";
            report.add(&(at..at), "", Fault::new(what, "write it below a header, such as [[site]]"));
        }
        for (key, value) in document {
            let name: &str = key.get_ref();
            if value.get_ref().is_array() {
                self.arrays.insert(name.to_owned());
            } else if self.arrays.contains(name) {
                let what = format!("this file has no [[{name}]], so the table would belong to another file");
                let remedy = format!("write [[{name}]] and all its tables in one file");
                report.add(&key.span(), name, Fault::new(what, remedy));
            }
            self.has_table = true;
        }
    }
}

/// The offset of a key that precedes all table headers.
fn key_above_tables(text: &str) -> Option<usize> {
    let is_blank = |kind| matches!(kind, TokenKind::Whitespace | TokenKind::Comment | TokenKind::Newline);
    let first = Source::new(text).lex().find(|token| !is_blank(token.kind()))?;
    (!matches!(first.kind(), TokenKind::LeftSquareBracket | TokenKind::Eof)).then(|| first.span().start())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{parse_cluster, parse_cluster_for, standalone_node};

    const SITE: &str = "[[site]]\nnames = ['a.test']\nservers = ['10.0.0.1:80']\n";

    fn joined(first: &str, second: &str) -> Result<String, Vec<Problem>> {
        let part = |(name, text): (&str, &str)| Part { name: name.to_owned(), text: text.to_owned() };
        join("d/", &[("a.toml", first), ("b.toml", second)].map(part))
    }

    fn first_problem(first: &str, second: &str) -> String {
        let node = standalone_node("laptop".into(), "/s".into(), "/a".into());
        joined(first, second).and_then(|text| parse_cluster_for(&node, &text, "d/")).unwrap_err()[0]
            .to_string()
    }

    #[test]
    fn each_kind_of_problem_names_its_own_file_and_line() {
        let other = SITE.replace("a.test", "b.test");
        for (second, expected) in [
            (format!("{other}colour = 1"), "d/b.toml:4:"),
            (format!("\n{other}x = \"\"\""), "d/b.toml:5:"),
            (format!("# again\n{SITE}"), "d/b.toml:2:"),
            ("\n\n[[vip]]\nname = 'www'\nid = 1\naddress = '10.0.0.9'".to_owned(), "d/b.toml:3:"),
        ] {
            let found = first_problem(&format!("{MARKER}x.toml, lines: 1\n{SITE}"), &second);
            assert!(found.starts_with(expected), "{second}: {found}");
        }
        assert!(first_problem(SITE, SITE).contains("in d/a.toml"));
        assert!(first_problem("[dns]\n", "\n[dns]\n").starts_with("d/b.toml:2:"));
    }

    #[test]
    fn no_file_can_continue_a_table_of_another() {
        for second in
            ["# plain\ntls = false", "\n[[site.rule]]\nrespond = 403", "\n[site.check]\ntype = 'tcp'"]
        {
            let found = first_problem(SITE, second);
            assert!(found.starts_with("d/b.toml:2:") && found.contains("would belong to"), "{found}");
        }
        let text =
            joined("[defaults.service]\nsticky = '1m'", &format!("[defaults.server]\nmax = 5\n{SITE}"));
        assert_eq!(parse_cluster(&text.unwrap(), "d/").unwrap().services.len(), 1);
    }

    #[test]
    fn a_saved_copy_of_the_joined_text_is_an_ordinary_file() {
        let text = joined(SITE, "[[site]]\ncolour = 1").unwrap();
        let problems = parse_cluster(&text, "copy.toml").unwrap_err();
        assert!(problems.iter().any(|it| (&*it.file, it.line) == ("copy.toml", 8)), "{problems:?}");
    }
}

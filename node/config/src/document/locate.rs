//! Inspects the text of a file: finds the line of a key, and detects which of the two files it is.

use std::cell::LazyCell;
use std::ops::Range;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::keys::{NODE, names};
use crate::text::bounded;
use crate::text::origin::origin;
use crate::text::problem::{PROBLEMS_MAX, Problem, position};
use crate::values::host_values::default_name_in;

/// The two kinds of configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// The node file.
    Node,
    /// The cluster file.
    Cluster,
}

/// Detects the kind of a file from its top-level keys. The default is the cluster file.
#[must_use]
pub fn file_kind(text: &str) -> FileKind {
    kind_of(&bounded::parse_partly(text))
}

/// Like [`file_kind`], for a parsed document.
pub(crate) fn kind_of(document: &DeTable<'_>) -> FileKind {
    // Every node file has `[cluster]`. Without it, a node's key beside sites or services is the stray one.
    if !document.contains_key("cluster")
        && (document.contains_key("site") || document.contains_key("service"))
    {
        return FileKind::Cluster;
    }
    let mut node = names(NODE);
    node.retain(|key| *key != "vip");
    let has = |key: &&str| document.get(*key).is_some();
    // `[vip.NAME]` belongs to the node file, but `[vip]` with plain keys is a mistyped `[[vip]]`.
    let vip_table = document.get("vip").and_then(|vip| vip.get_ref().as_table());
    let vip_table = vip_table.is_some_and(|vip| vip.iter().all(|(_, value)| value.get_ref().is_table()));
    if vip_table || node.iter().any(has) { FileKind::Node } else { FileKind::Cluster }
}

/// Adds line and column to a problem of the file `known_as` by finding its key in `text`, and renames the file to `file`. If the
/// key is absent, the position is that of the nearest enclosing table.
pub fn locate(problem: &mut Problem, known_as: &str, file: &str, text: &str) {
    locate_all(std::slice::from_mut(problem), known_as, file, text);
}

/// [`locate`] for many problems, with one pass of the parser. Only the first [`PROBLEMS_MAX`] get a position.
pub fn locate_all(problems: &mut [Problem], known_as: &str, file: &str, text: &str) {
    let document = LazyCell::new(|| bounded::parse_partly(text));
    for (count, problem) in problems.iter_mut().filter(|it| it.line == 0 && it.file == known_as).enumerate() {
        file.clone_into(&mut problem.file);
        if count >= PROBLEMS_MAX {
            continue;
        }
        // Checks of the model call every service `service`, also a site.
        if let Some(below) = problem.key.strip_prefix("service[") {
            let key = format!("site[{below}");
            if find(&document, &key).is_some() {
                problem.key = key;
            }
        }
        if let Some(at) = find(&document, &problem.key) {
            (problem.line, problem.column) = position(text, at.start);
            (problem.file, problem.line) = origin(file, text, problem.line);
        }
    }
}

/// Follows a path such as `service[web].server[s1].address` as far as it goes.
fn find(document: &DeTable<'_>, path: &str) -> Option<Range<usize>> {
    let (mut table, mut found) = (document, None);
    for step in steps(path) {
        let (key, label) =
            step.split_once('[').map_or((step, None), |(key, rest)| (key, rest.strip_suffix(']')));
        let Some(value) = table.get(key).and_then(|value| element(value, label)) else { break };
        found = Some(value.span());
        match value.get_ref() {
            DeValue::Table(inner) => table = inner,
            _ => break,
        }
    }
    found
}

/// The value itself, the list element with the label as its name or number, or the table below the label.
fn element<'v, 'd>(value: &'v Spanned<DeValue<'d>>, label: Option<&str>) -> Option<&'v Spanned<DeValue<'d>>> {
    let Some(label) = label else { return Some(value) };
    match value.get_ref() {
        DeValue::Array(elements) => match label.strip_prefix('#') {
            Some(number) => elements.get(number.parse::<usize>().ok()?.checked_sub(1)?),
            None => elements.iter().find(|element| {
                let Some(table) = element.get_ref().as_table() else { return false };
                let name = table.get("name").and_then(|name| name.get_ref().as_str()).map(str::to_owned);
                name.or_else(|| default_name_in(table)).as_deref() == Some(label)
            }),
        },
        DeValue::Table(table) => table.get(label),
        _ => None,
    }
}

/// Splits a path at the dots outside brackets, because names may contain dots.
pub(crate) fn steps(path: &str) -> impl Iterator<Item = &str> {
    let mut inside = false;
    path.split(move |c| {
        inside = (inside || c == '[') && c != ']';
        c == '.' && !inside
    })
}

/// Whether the document has keys of a node file, and none of the arrays of a cluster file.
pub(crate) fn is_node_file(document: &DeTable<'_>) -> bool {
    let is_list = |key: &&str| document.get(*key).is_some_and(|value| value.get_ref().is_array());
    kind_of(document) == FileKind::Node
        && !["vip", "service", "site", "acl", "hook", "acme"].iter().any(is_list)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "[[service]]\nname = \"a.b\"\n[[service]]\nname = \"web\"\n[[service.server]]\nname = \"s1\"\naddress = \"x\"\n";

    fn located(key: &str) -> (usize, usize) {
        let (key, what) = (key.to_owned(), String::new());
        let mut problem = Problem {
            file: "known".into(),
            line: 0,
            column: 0,
            key,
            remedy: what.clone(),
            what,
            unusable_file: None,
        };
        locate(&mut problem, "known", "c.toml", TEXT);
        assert_eq!(problem.file, "c.toml");
        (problem.line, problem.column)
    }

    #[test]
    fn a_key_is_located_by_its_path_or_its_enclosing_table() {
        assert_eq!(located("service[web].server[s1].address"), (7, 11));
        assert_eq!(located("service[web].server[s1].weight"), (5, 1));
        assert_eq!(located("service[a.b].listen"), (1, 1));
        assert_eq!(located("interface"), (0, 0));
        assert_eq!(located(""), (0, 0));
    }

    #[test]
    fn the_kind_of_a_file_is_detected_from_its_keys() {
        assert_eq!(file_kind("name = \"lb1\""), FileKind::Node);
        assert_eq!(file_kind("[vip.www]\npriority = 1"), FileKind::Node);
        assert_eq!(file_kind("[[vip]]\nname = \"www\""), FileKind::Cluster);
        assert_eq!(file_kind("[vip]\nname = \"www\""), FileKind::Cluster, "a slip");
        assert_eq!(file_kind(TEXT), FileKind::Cluster);
        assert_eq!(file_kind(""), FileKind::Cluster);
    }
}

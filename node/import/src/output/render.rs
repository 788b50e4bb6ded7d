//! Prints a draft as TOML: in a short form with comments for people, and in a form for the parser in which each line is one piece.
//!
//! `toml_writer` quotes the keys and strings. The lines are laid out here, because a document of `toml_edit` would need the
//! same code for its comments and line breaks, and cannot tell on which line it prints a piece.

use std::fmt::Write;

use cygnet_config::Problem;
use toml_writer::{ToTomlKey, ToTomlValue, TomlStringBuilder};

use crate::draft::{Item, SERVICES, Table, Value};
use crate::report::notes::printable;
use crate::report::{Directive, Notes};

/// Lists that would make a longer line get one line for each element.
const WIDTH: usize = 100;
/// Comments start in this column, where the line leaves room.
const COMMENT_COLUMN: usize = 44;
/// Maximum number of source lines in a comment.
const SOURCES_SHOWN: usize = 4;
/// The order of the top-level tables.
const ORDER: [&str; 9] = ["defaults", "dns", "vip", "acl", "acme", "service", "site", "page", "hook"];

/// Prints the file for people. If it would be too long, the comments are left out, and then the layout.
pub(crate) fn readable(root: &Table, notes: &Notes) -> String {
    let mut root = root.clone();
    root.items.sort_by_key(|(key, _)| ORDER.iter().position(|known| known == key));
    let print = |notes| {
        let mut printer = Readable { text: String::new(), notes };
        printer.table(&root, "");
        printer.text.trim_start().to_owned()
    };
    let mut forms = [Some(notes), None].into_iter().map(print);
    forms
        .find(|text| text.len() <= cygnet_config::TEXT_BYTES_MAX)
        .unwrap_or_else(|| Itemized::compact(&root).text)
}

struct Readable<'n> {
    text: String,
    notes: Option<&'n Notes>,
}

impl Readable<'_> {
    fn table(&mut self, table: &Table, path: &str) {
        for (key, item) in &table.items {
            if let Item::Value(value, sources) = item {
                self.value(key, value, if *sources == table.sources { &[] } else { sources });
            }
        }
        for (key, item) in &table.items {
            if let Item::Tables(tables) = item
                && is_list(key, tables)
            {
                self.list(key, tables);
            }
        }
        for (key, item) in &table.items {
            let below = joined(path, key);
            let (tables, header) = match item {
                Item::Table(inner) => (std::slice::from_ref(inner), format!("[{below}]")),
                Item::Tables(tables) if !is_list(key, tables) => (tables.as_slice(), format!("[[{below}]]")),
                Item::Tables(_) | Item::Value(..) => continue,
            };
            for inner in tables {
                let only_tables = inner.items.iter().all(|(_, item)| matches!(item, Item::Table(_)));
                if matches!(item, Item::Tables(_)) || inner.items.is_empty() || !only_tables {
                    self.text.push('\n');
                    self.line(&header, &inner.sources);
                }
                self.table(inner, &below);
            }
        }
    }

    fn list(&mut self, key: &str, tables: &[Table]) {
        self.line(&format!("{key} = ["), &[]);
        for table in tables {
            let mut sources = Vec::new();
            table.for_each_source(&mut |source| sources.push(source));
            self.line(&format!("  {},", value_text(&inline(table))), &sources);
        }
        self.line("]", &[]);
    }

    fn value(&mut self, key: &str, value: &Value, sources: &[Directive]) {
        let line = format!("{} = {}", key.to_toml_key(), value_text(value));
        match value {
            Value::List(items) if line.len() > WIDTH && self.notes.is_some() => {
                self.line(&format!("{} = [", key.to_toml_key()), sources);
                for item in items {
                    self.line(&format!("  {},", value_text(item)), &[]);
                }
                self.line("]", &[]);
            }
            _ => self.line(&line, sources),
        }
    }

    fn line(&mut self, line: &str, sources: &[Directive]) {
        let _ = match self.notes.filter(|_| !sources.is_empty()) {
            Some(notes) => writeln!(self.text, "{line:COMMENT_COLUMN$} # {}", comment(sources, notes)),
            None => writeln!(self.text, "{line}"),
        };
    }
}

/// Whether an array of tables is printed with one line for each, as the manual writes servers and policies.
fn is_list(key: &str, tables: &[Table]) -> bool {
    match key {
        "server" => true,
        "policy" => tables.iter().all(|policy| value_text(&inline(policy)).len() <= WIDTH),
        _ => false,
    }
}

/// Names source lines, as in `haproxy.cfg:12, 14`.
fn comment(sources: &[Directive], notes: &Notes) -> String {
    let mut positions = Vec::new();
    for at in sources.iter().map(|source| notes.position(*source)) {
        if positions.len() < SOURCES_SHOWN && !positions.contains(&at) {
            positions.push(at);
        }
    }
    let files = positions.chunk_by(|one, other| one.file == other.file).map(|same| {
        let name = same[0].file.rsplit('/').next().unwrap_or_default();
        let lines: Vec<_> = same.iter().map(|at| at.line.to_string()).collect();
        format!("{}:{}", printable(name), lines.join(", "))
    });
    files.collect::<Vec<_>>().join("; ")
}

fn inline(table: &Table) -> Value {
    let pairs = table.items.iter().map(|(key, item)| match item {
        Item::Value(value, _) => (key.clone(), value.clone()),
        Item::Table(inner) => (key.clone(), inline(inner)),
        Item::Tables(tables) => (key.clone(), Value::list(tables.iter().map(inline))),
    });
    Value::Map(pairs.collect())
}

/// The way from the root to a piece of the draft: each step is a key, with an index if it leads into an array.
pub(crate) type Path = Vec<(String, Option<usize>)>;

/// The draft with one piece on each line, so that the line of a problem identifies the piece.
#[derive(Default)]
pub(crate) struct Itemized {
    pub(crate) text: String,
    /// The piece on each line.
    paths: Vec<Path>,
}

impl Itemized {
    pub(crate) fn of(root: &Table) -> Self {
        let mut itemized = Self::default();
        itemized.line("", &Vec::new());
        itemized.table(root, "", &Vec::new());
        itemized
    }

    /// The shortest form, in which a whole service or site is one piece.
    pub(crate) fn compact(root: &Table) -> Self {
        let (mut itemized, nowhere) = (Self::default(), Vec::new());
        for kind in SERVICES.into_iter().filter(|kind| !root.tables(kind).is_empty()) {
            itemized.line(&format!("{kind}=["), &nowhere);
            for (index, service) in root.tables(kind).iter().enumerate() {
                itemized
                    .line(&format!("{},", tight(&inline(service))), &vec![(kind.to_owned(), Some(index))]);
            }
            itemized.line("]", &nowhere);
        }
        let others = root.items.iter().filter(|(key, _)| !SERVICES.contains(&key.as_str()));
        itemized.table(&Table { items: others.cloned().collect(), ..Table::default() }, "", &nowhere);
        itemized
    }

    /// The piece that a problem in the text is about, unless that is the whole file.
    pub(crate) fn path_of(&self, problem: &Problem) -> Option<&Path> {
        self.paths.get(problem.line.checked_sub(1)?).filter(|path| !path.is_empty())
    }

    fn table(&mut self, table: &Table, name: &str, path: &Path) {
        let step = |key: &str, index| [path.as_slice(), &[(key.to_owned(), index)]].concat();
        for (key, item) in &table.items {
            match item {
                Item::Value(Value::List(items), _) => {
                    self.line(&format!("{}=[", key.to_toml_key()), &step(key, None));
                    for (index, item) in items.iter().enumerate() {
                        self.line(&format!("{},", value_text(item)), &step(key, Some(index)));
                    }
                    self.line("]", &step(key, None));
                }
                Item::Value(value, _) => {
                    self.line(&format!("{}={}", key.to_toml_key(), value_text(value)), &step(key, None));
                }
                Item::Table(_) | Item::Tables(_) => {}
            }
        }
        for (key, item) in &table.items {
            let below = joined(name, key);
            match item {
                Item::Value(..) => {}
                Item::Table(inner) => {
                    self.line(&format!("[{below}]"), &step(key, None));
                    self.table(inner, &below, &step(key, None));
                }
                Item::Tables(tables) => {
                    for (index, inner) in tables.iter().enumerate() {
                        self.line(&format!("[[{below}]]"), &step(key, Some(index)));
                        self.table(inner, &below, &step(key, Some(index)));
                    }
                }
            }
        }
    }

    fn line(&mut self, line: &str, path: &Path) {
        let _ = writeln!(self.text, "{line}");
        self.paths.push(path.clone());
    }
}

fn joined(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_toml_key() } else { format!("{path}.{}", key.to_toml_key()) }
}

pub(crate) fn value_text(value: &Value) -> String {
    match value {
        Value::Text(text) | Value::Secret(text) => quoted(text),
        Value::Integer(number) => number.to_string(),
        Value::Boolean(flag) => flag.to_string(),
        Value::List(items) => format!("[{}]", items.iter().map(value_text).collect::<Vec<_>>().join(", ")),
        Value::Map(pairs) if pairs.is_empty() => "{}".to_owned(),
        Value::Map(pairs) => {
            let pairs =
                pairs.iter().map(|(key, value)| format!("{} = {}", key.to_toml_key(), value_text(value)));
            format!("{{ {} }}", pairs.collect::<Vec<_>>().join(", "))
        }
    }
}

/// A value without optional spaces.
fn tight(value: &Value) -> String {
    match value {
        Value::List(items) => format!("[{}]", items.iter().map(tight).collect::<Vec<_>>().join(",")),
        Value::Map(pairs) => {
            let pairs = pairs.iter().map(|(key, value)| format!("{}={}", key.to_toml_key(), tight(value)));
            format!("{{{}}}", pairs.collect::<Vec<_>>().join(","))
        }
        other => value_text(other),
    }
}

/// Quotes a string on one line. Regular expressions stay readable in single quotes.
fn quoted(text: &str) -> String {
    let string = TomlStringBuilder::new(text);
    string
        .as_basic_pretty()
        .or_else(|| string.as_literal())
        .unwrap_or_else(|| string.as_basic())
        .to_toml_value()
}

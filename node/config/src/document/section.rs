//! Reads a TOML table key by key. Each method reports its problems and continues, so that one run finds all of them.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::locate::{self, FileKind};
use super::misplaced;
use crate::limits::remedy_for_too_many;
use crate::text::problem::{Fault, Report, position, shortened, wrong_type};
use crate::text::syntax;
use crate::values::host_values::default_name_in;

/// Maximum number of reported syntax errors. The parser recovers, but later errors often follow from the first.
const SYNTAX_ERRORS_MAX: usize = 10;

/// Maximum number of syntax errors that are examined. Locating one scans the text, and a non-TOML file can have one per
/// character.
const ERRORS_EXAMINED_MAX: usize = 20;

/// A table of the document, with its position and its path for error messages.
pub(crate) struct Section<'d> {
    table: &'d DeTable<'d>,
    span: Range<usize>,
    path: String,
    file: FileKind,
}

/// Parses the text as TOML. Returns `None` after reporting syntax errors, because further checks would be guesswork.
pub(crate) fn document<'d>(text: &'d str, report: &mut Report<'_>) -> Option<Spanned<DeTable<'d>>> {
    let (document, errors) = DeTable::parse_recoverable(text);
    if errors.is_empty() {
        return Some(document);
    }
    if let Some((at, fault)) = syntax::other_format(text) {
        report.add(&at, "", fault);
        return None;
    }
    // The parser continues after an error, and often reports the same line again.
    let mut reported_lines = Vec::new();
    for error in errors.iter().take(ERRORS_EXAMINED_MAX) {
        let (at, fault) = syntax::explain(text, &error.span().unwrap_or(0..0), error.message());
        let line = position(text, at.start).0;
        if !reported_lines.contains(&line) && reported_lines.len() < SYNTAX_ERRORS_MAX {
            reported_lines.push(line);
            report.add(&at, "", fault);
        }
    }
    None
}

impl<'d> Section<'d> {
    pub(crate) fn root(document: &'d Spanned<DeTable<'d>>, file: FileKind) -> Self {
        Self { table: document.get_ref(), span: 0..0, path: String::new(), file }
    }

    /// The full name of a key of this table.
    pub(crate) fn key(&self, key: &str) -> String {
        if self.path.is_empty() { key.to_owned() } else { format!("{}.{key}", self.path) }
    }

    /// Reports a fault at the value of `key`, or at the table's header if the key is absent.
    pub(crate) fn fault(&self, report: &mut Report<'_>, key: &str, fault: Fault) {
        let at = self.table.get(key).map_or_else(|| self.span.clone(), Spanned::span);
        report.add(&at, self.key(key), fault);
    }

    /// Reports a fault of the table as a whole.
    pub(crate) fn fault_here(&self, report: &mut Report<'_>, fault: Fault) {
        report.add(&self.span, self.path.clone(), fault);
    }

    /// Refuses every key that is not among `known`.
    pub(crate) fn refuse_unknown(&self, report: &mut Report<'_>, known: &[&str]) {
        for (key, _) in self.table {
            if known.contains(&key.get_ref().as_ref()) || report.is_full() {
                continue;
            }
            let is_server_tls = known.contains(&"certificate") && !known.contains(&"key");
            // In `[service.server.tls]`, the key and the chain are part of the certificate file.
            let remedy = if is_server_tls && matches!(key.get_ref().as_ref(), "key" | "chain") {
                "put it into the file of `certificate`".to_owned()
            } else {
                misplaced::remedy(key.get_ref(), (self.file, &section_head(&self.path)), known)
            };
            report.add(&key.span(), self.key(&shortened(key.get_ref())), Fault::new("unknown key", remedy));
        }
    }

    /// Reads an optional key with `parse`. Returns `Some(None)` if it is absent, and `None` after reporting an invalid value.
    pub(crate) fn given<T>(
        &self,
        report: &mut Report<'_>,
        key: &str,
        parse: impl FnOnce(&DeValue<'d>) -> Result<T, Fault>,
    ) -> Option<Option<T>> {
        let Some(value) = self.table.get(key) else { return Some(None) };
        match parse(value.get_ref()) {
            Ok(value) => Some(Some(value)),
            Err(fault) => {
                report.add(&value.span(), self.key(key), fault);
                None
            }
        }
    }

    /// Reads a required key. The error for a missing key suggests `example` as its value.
    pub(crate) fn required<T>(
        &self,
        report: &mut Report<'_>,
        key: &str,
        example: &str,
        parse: impl FnOnce(&DeValue<'d>) -> Result<T, Fault>,
    ) -> Option<T> {
        let value = self.given(report, key, parse)?;
        if value.is_none() {
            let fault = Fault::new("missing", format!("add `{key} = {example}`"));
            report.add(&self.span, self.key(key), fault);
        }
        value
    }

    /// The elements of an array, with their positions. A single value counts as an array of one.
    pub(crate) fn list(&self, key: &str) -> Vec<&'d Spanned<DeValue<'d>>> {
        match self.table.get(key) {
            None => Vec::new(),
            Some(value) => match value.get_ref() {
                DeValue::Array(elements) => elements.iter().collect(),
                _ => vec![value],
            },
        }
    }

    /// Reads the first `max` elements of an array, and reports each fault at its element.
    pub(crate) fn each<T>(
        &self,
        report: &mut Report<'_>,
        key: &str,
        max: usize,
        mut parse: impl FnMut(&DeValue<'d>) -> Result<T, Fault>,
    ) -> Vec<T> {
        let mut all = Vec::new();
        for element in self.list(key).into_iter().take(max) {
            match parse(element.get_ref()) {
                Ok(value) => all.push(value),
                Err(fault) => report.add(&element.span(), self.key(key), fault),
            }
        }
        all
    }

    /// Whether the key is present, valid or not.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.table.contains_key(key)
    }

    /// Whether the key has the value `false`.
    pub(crate) fn is_false(&self, key: &str) -> bool {
        self.table.get(key).is_some_and(|value| value.get_ref().as_bool() == Some(false))
    }

    /// Whether the key has the value `true`.
    pub(crate) fn is_true(&self, key: &str) -> bool {
        self.table.get(key).is_some_and(|value| value.get_ref().as_bool() == Some(true))
    }

    /// The value of the key, if it is a string.
    pub(crate) fn text(&self, key: &str) -> Option<&str> {
        self.table.get(key)?.get_ref().as_str()
    }

    /// Whether this is a rule of a site or service.
    pub(crate) fn is_rule(&self) -> bool {
        section_head(&self.path).ends_with(".rule")
    }

    /// Whether this is a `[[site]]`, or a table inside one.
    pub(crate) fn is_site(&self) -> bool {
        self.path.starts_with("site[")
    }

    /// The name of this table, if it is a site without `name`.
    pub(crate) fn site_name(&self) -> Option<String> {
        default_name_in(self.table)
    }

    /// A table inside this one.
    pub(crate) fn table(&self, report: &mut Report<'_>, key: &str) -> Option<Self> {
        let value = self.table.get(key)?;
        let path = self.key(key);
        if let DeValue::Table(table) = value.get_ref() {
            return Some(Section { table, span: value.span(), path, file: self.file });
        }
        let head = section_head(&path);
        let remedy = match value.get_ref().as_bool() {
            Some(true) if head == "service.tls" || head == "page.tls" => {
                "write tls = { certificate = \"/etc/cygnet/www.pem\" }".to_owned()
            }
            Some(true) if key == "tls" => "write tls = {} for TLS with the default settings".to_owned(),
            Some(false) if key == "tls" => "remove it".to_owned(),
            _ => format!("write it as [{head}]"),
        };
        report.add(&value.span(), path, wrong_type("a table", value.get_ref(), &remedy));
        None
    }

    /// Like [`Self::table`], but returns `Some(None)` if the key is absent, and `None` if it is not a table.
    pub(crate) fn optional_table(&self, report: &mut Report<'_>, key: &str) -> Option<Option<Self>> {
        if self.has(key) { self.table(report, key).map(Some) } else { Some(None) }
    }

    /// The tables of `[[key]]`, named after their `label` key in messages. More than `max` are refused.
    pub(crate) fn tables(&self, report: &mut Report<'_>, key: &str, label: &str, max: usize) -> Vec<Self> {
        let Some(value) = self.table.get(key) else { return Vec::new() };
        let remedy = format!("write each as [[{}]]", section_head(&self.key(key)));
        let DeValue::Array(elements) = value.get_ref() else {
            report.add(
                &value.span(),
                self.key(key),
                wrong_type("a list of tables", value.get_ref(), &remedy),
            );
            return Vec::new();
        };
        if elements.len() > max {
            let what = format!("{} entries, and {max} is the limit", elements.len());
            report.add(&value.span(), self.key(key), Fault::new(what, remedy_for_too_many(key)));
        }
        let mut sections = Vec::new();
        for (index, element) in elements.iter().enumerate().take(max) {
            if let DeValue::Table(table) = element.get_ref() {
                let name = table.get(label).and_then(|name| name.get_ref().as_str());
                let of_site = || default_name_in(table).filter(|_| key == "site");
                let name = name.map(shortened).or_else(of_site).unwrap_or_else(|| format!("#{}", index + 1));
                let path = format!("{}[{name}]", self.key(key));
                sections.push(Section { table, span: element.span(), path, file: self.file });
            } else {
                let fault = wrong_type("a table", element.get_ref(), &remedy);
                report.add(&element.span(), self.key(key), fault);
            }
        }
        sections
    }

    /// The tables of `[key.NAME]` with their names.
    pub(crate) fn named_tables(&self, report: &mut Report<'_>, key: &str) -> Vec<(String, Self)> {
        let Some(all) = self.table(report, key) else { return Vec::new() };
        let mut sections = Vec::new();
        for (name, value) in all.table {
            let path = format!("{}[{}]", all.path, shortened(name.get_ref()));
            if let DeValue::Table(table) = value.get_ref() {
                sections.push((
                    name.get_ref().to_string(),
                    Section { table, span: value.span(), path, file: self.file },
                ));
            } else {
                let remedy = format!("write [{key}.NAME] with the keys below it");
                report.add(&value.span(), path, wrong_type("a table", value.get_ref(), &remedy));
            }
        }
        sections
    }
}

/// Converts a path to a table header: `service[web].server` becomes `service.server`.
fn section_head(path: &str) -> String {
    locate::steps(path).map(|part| part.split('[').next().unwrap_or(part)).collect::<Vec<_>>().join(".")
}

/// The values that must be unique within a file, each with the path of the table that uses it.
#[derive(Default)]
pub(crate) struct UniqueValues(BTreeMap<(&'static str, String), Claim>);

/// The table that has a value.
struct Claim {
    path: String,
    /// Its offset in the text.
    start: usize,
}

impl UniqueValues {
    /// Records that `section` uses this value of `key`. Fails if another table already does.
    pub(crate) fn try_claim(
        &mut self,
        section: &Section<'_>,
        key: &'static str,
        value: &str,
    ) -> Result<(), Fault> {
        match self.0.entry((key, value.to_owned())) {
            Entry::Vacant(try_claim) => {
                try_claim.insert(Claim { path: section.path.clone(), start: section.span.start });
                Ok(())
            }
            Entry::Occupied(taken) => {
                let what =
                    format!("{value} is already used by the {} above", section_kind(&taken.get().path));
                Err(Fault::new(what, format!("give each its own {key}")))
            }
        }
    }

    /// Like [`Self::try_claim`], but reports the fault. Empty values are ignored.
    pub(crate) fn claim(
        &mut self,
        section: &Section<'_>,
        report: &mut Report<'_>,
        key: &'static str,
        value: &str,
    ) {
        let fault = if value.is_empty() { None } else { self.try_claim(section, key, value).err() };
        let Some(mut fault) = fault else { return };
        let earlier = self.0.get(&(key, value.to_owned()));
        if let Some(file) = earlier.and_then(|earlier| report.other_file(earlier.start, section.span.start)) {
            fault.what += &format!(", in {file}");
        }
        section.fault(report, key, fault);
    }
}

/// `service[web].server[s1]` -> `server s1`.
fn section_kind(path: &str) -> String {
    let last = path.rsplit_once("].").map_or(path, |(_, last)| last);
    let last =
        last.rsplit_once('.').map_or(last, |(before, after)| if before.contains('[') { last } else { after });
    last.trim_end_matches(']').replacen('[', " ", 1)
}

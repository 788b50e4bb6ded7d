//! Edits the values that name files in a cluster file, or in a part of one. Comments and layout stay.

use std::ops::Range;

use toml::de::{DeTable, DeValue};
use toml::{Spanned, Value};

use crate::model::{LIST_FILE, SharedFile};
use crate::text::bounded;

/// A value of a key that accepts a shared file.
struct Candidate<'d> {
    span: Range<usize>,
    value: &'d str,
    /// The prefix with which this key names a local file.
    local_prefix: &'static str,
}

/// Whether the text names a shared file.
#[must_use]
pub fn is_used(text: &str) -> bool {
    text.contains(SharedFile::PREFIX) && bounded::parse(text).is_some_and(|document| is_used_in(&document))
}

fn is_used_in(document: &DeTable<'_>) -> bool {
    let mut candidates = Vec::new();
    search_table("", document, &mut candidates);
    candidates.iter().any(|candidate| SharedFile::parse(candidate.value).is_some())
}

/// Replaces each shared file for which `replace` returns another value.
pub fn rewrite(text: &str, mut replace: impl FnMut(SharedFile<'_>) -> Option<String>) -> String {
    if !text.contains(SharedFile::PREFIX) {
        return text.to_owned();
    }
    edit(text, |candidate| replace(SharedFile::parse(candidate.value)?))
}

/// Shares each local file for whose path `name` returns the name that it is to have.
pub fn share(text: &str, mut name: impl FnMut(&str) -> Option<String>) -> String {
    edit(text, |candidate| {
        if SharedFile::parse(candidate.value).is_some() {
            return None;
        }
        let name = name(candidate.value.strip_prefix(candidate.local_prefix)?)?;
        Some(SharedFile { name: &name, digest: None }.to_string())
    })
}

fn edit(text: &str, mut replace: impl FnMut(&Candidate<'_>) -> Option<String>) -> String {
    let document = bounded::parse(text).unwrap_or_default();
    let mut candidates = Vec::new();
    search_table("", &document, &mut candidates);
    candidates.sort_by_key(|candidate| candidate.span.start);
    let mut edited = String::new();
    let mut copied = 0;
    for candidate in candidates {
        if let Some(value) = replace(&candidate) {
            edited += &text[copied..candidate.span.start];
            edited += &Value::String(value).to_string();
            copied = candidate.span.end;
        }
    }
    edited + &text[copied..]
}

fn search_table<'d>(name: &str, table: &'d DeTable<'_>, found: &mut Vec<Candidate<'d>>) {
    for (key, value) in table {
        search(name, key.get_ref(), value, found);
    }
}

fn search<'d>(table: &str, key: &str, value: &'d Spanned<DeValue<'_>>, found: &mut Vec<Candidate<'d>>) {
    match value.get_ref() {
        DeValue::Table(below) => search_table(key, below, found),
        DeValue::Array(all) => all.iter().for_each(|one| search(table, key, one, found)),
        DeValue::String(text) => {
            if let Some(local_prefix) = local_prefix(table, key) {
                found.push(Candidate { span: value.span(), value: text, local_prefix });
            }
        }
        _ => {}
    }
}

/// `None` if this key of this table accepts no shared file.
fn local_prefix(table: &str, key: &str) -> Option<&'static str> {
    match (table, key) {
        ("tls", "client_authorities" | "client_revocations" | "authorities" | "revocations")
        | ("http" | "rule" | "policy", "basic_auth")
        | ("rule", "file")
        | ("pages", _) => Some(""),
        (
            "rule" | "policy" | "unless",
            "host" | "path" | "path_is" | "path_ends" | "clients" | "peer" | "unless_clients"
            | "allow_clients",
        )
        | ("http", "trusted_proxies") => Some(LIST_FILE),
        _ => None,
    }
}

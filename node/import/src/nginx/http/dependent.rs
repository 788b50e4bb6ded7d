//! Translates an `add_header` whose value is a `map` of the response's status or media type.

use super::policies::{Effect, Kind};
use super::rewrite;
use super::variables::{self, Constants};
use crate::draft::{Value, edits, status_ranges};
use crate::nginx::scope::Scope;
use crate::nginx::tree::Statement;
use crate::syntax::pcre;

/// The statuses of the responses that get a header without `always`.
const SUCCESSES: [u16; 10] = [200, 201, 204, 206, 301, 302, 303, 304, 307, 308];
/// Maximum number of texts that one regular expression stands for.
const ALTERNATIVES_MAX: usize = 64;

/// Returns `None` unless the header depends on the response in a way that policies can express.
pub(super) fn effects(header: &Statement, scope: &Scope<'_>, constants: &Constants) -> Option<Vec<Effect>> {
    let map = variables::definition(header.arg(1).strip_prefix('$')?, scope).filter(|it| it.name == "map")?;
    let entries: Vec<_> = map.block.statements().iter().filter(|entry| entry.name != "volatile").collect();
    let statuses: Vec<u16> = if header.has("always") { (200..600).collect() } else { SUCCESSES.to_vec() };
    let mut effects = Vec::new();
    match map.arg(0) {
        "$status" => {
            for (value, statuses) in by_status(&entries, &statuses)? {
                effects.push(for_statuses(header, constants.template(value, scope)?, &statuses));
            }
        }
        "$sent_http_content_type" => {
            let (value, types) = by_type(&entries)?;
            let mut effect = for_statuses(header, constants.template(value, scope)?, &statuses);
            effect.keys.insert(0, ("response_type", types.into()));
            effects.push(effect);
        }
        _ => return None,
    }
    Some(effects)
}

/// Adds a header to the responses that get one without `always`.
pub(super) fn for_successes(header: &Statement, template: String) -> Effect {
    for_statuses(header, template, &SUCCESSES)
}

fn for_statuses(header: &Statement, template: String, statuses: &[u16]) -> Effect {
    let name = header.arg(0);
    let mut keys = Vec::new();
    if statuses.len() < (200..600).len() {
        keys.push(("response_status", status_ranges(statuses).into()));
    }
    keys.push(("response_headers", Value::map([(name, edits::change("add", name, template))])));
    Effect { kind: Kind::Response, keys, sources: vec![header.directive] }
}

/// The operator and the pattern of an entry that is a regular expression.
fn split_regex(entry: &Statement) -> Option<(&'static str, &str)> {
    ["~*", "~"].into_iter().find_map(|operator| Some((operator, entry.name.strip_prefix(operator)?)))
}

/// Each value that is not empty, with its statuses.
fn by_status<'e>(entries: &[&'e Statement], statuses: &[u16]) -> Option<Vec<(&'e str, Vec<u16>)>> {
    let mut values: Vec<Option<&str>> = statuses
        .iter()
        .map(|status| entries.iter().find(|entry| entry.name == status.to_string()).map(|entry| entry.arg(0)))
        .collect();
    for entry in entries {
        let Some((operator, pattern)) = split_regex(entry) else { continue };
        let regex = rewrite::compile(operator, pattern)?;
        for (value, status) in values.iter_mut().zip(statuses) {
            if value.is_none() && regex.is_match(status.to_string().as_bytes()) {
                *value = Some(entry.arg(0));
            }
        }
    }
    let default = entries.iter().find(|entry| entry.name == "default").map_or("", |entry| entry.arg(0));
    let mut groups: Vec<(&str, Vec<u16>)> = Vec::new();
    for (value, status) in values.into_iter().map(|value| value.unwrap_or(default)).zip(statuses) {
        match groups.iter_mut().find(|(known, _)| *known == value) {
            Some((_, statuses)) => statuses.push(*status),
            None if value.is_empty() => {}
            None => groups.push((value, vec![*status])),
        }
    }
    Some(groups)
}

/// The one value of a map, and the types that get it. With several values the first match would have to win, and an entry
/// that is no regular expression is compared with the type's parameters too.
fn by_type<'e>(entries: &[&'e Statement]) -> Option<(&'e str, Vec<String>)> {
    let mut value = None;
    let mut types = Vec::new();
    for entry in entries.iter().filter(|entry| entry.name != "default" || !entry.arg(0).is_empty()) {
        if *value.get_or_insert(entry.arg(0)) != entry.arg(0) {
            return None;
        }
        for text in alternatives(split_regex(entry)?.1)? {
            types.extend(wildcards(&text)?);
        }
    }
    Some((value.filter(|value| !value.is_empty())?, types))
}

/// Expands a regular expression of words, alternatives and plain groups into the texts that it finds.
fn alternatives(pattern: &str) -> Option<Vec<String>> {
    let mut finished = Vec::new();
    let mut current = vec![String::new()];
    let mut group: Option<Vec<String>> = None;
    for token in pcre::tokens(&pattern.replace("(?:", "(")) {
        match (token, &mut group) {
            ("(", None) => group = Some(vec![String::new()]),
            ("|", Some(words)) => words.push(String::new()),
            ("|", None) => finished.extend(std::mem::replace(&mut current, vec![String::new()])),
            (")", Some(words)) => {
                current = current
                    .iter()
                    .flat_map(|start| words.iter().map(move |it| format!("{start}{it}")))
                    .collect();
                group = None;
            }
            (_, Some(words)) => words.last_mut()?.push_str(literal(token)?),
            (_, None) => {
                let text = if token == "^" { token } else { literal(token)? };
                current.iter_mut().for_each(|start| start.push_str(text));
            }
        }
        if finished.len() + current.len() > ALTERNATIVES_MAX {
            return None;
        }
    }
    finished.append(&mut current);
    group.is_none().then_some(finished)
}

/// The character that a token stands for in a media type.
fn literal(token: &str) -> Option<&str> {
    match token {
        r"\+" | r"\." | r"\/" | r"\-" => token.get(1..),
        _ => token.chars().all(|it| it.is_ascii_alphanumeric() || "/-._".contains(it)).then_some(token),
    }
}

/// The patterns for the media types that contain a text, or with `^` begin with it.
fn wildcards(text: &str) -> Option<Vec<String>> {
    let (start, text) = text.strip_prefix('^').map_or(("*", text), |rest| ("", rest));
    match text.matches('/').count() {
        _ if text.is_empty() || text.contains('^') => None,
        0 if start.is_empty() => Some(vec![format!("{text}*/*")]),
        0 => Some(vec![format!("*{text}*/*"), format!("*/*{text}*")]),
        // No top-level type ends with the name of another.
        1 if !text.starts_with('/') => Some(vec![format!("{text}*")]),
        1 => Some(vec![format!("*{text}*")]),
        _ => None,
    }
}

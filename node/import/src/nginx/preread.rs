//! Reads the `map`s with which `stream` selects a destination by the server name or the protocols of a TLS client.

use std::collections::BTreeMap;

use super::scope::Scope;
use super::tree::Statement;
use super::values;
use crate::draft::names::precedence;
use crate::report::{Directive, Notes};

const BY_NAME: &str = "$ssl_preread_server_name";
const BY_PROTOCOLS: &str = "$ssl_preread_alpn_protocols";
/// The protocols that ordinary clients offer together with others.
const ACCOMPANIED: [&str; 3] = ["h2", "http/1.1", "http/1.0"];

/// A destination, and the clients that get it unless an earlier choice takes them. An empty list is no condition.
pub(super) struct Choice<'a> {
    pub(super) names: Vec<String>,
    pub(super) alpn: Vec<String>,
    /// Empty if nginx closes the connection.
    pub(super) authority: &'a str,
    pub(super) source: Directive,
}

/// The destinations of a `map`.
#[derive(Default)]
pub(super) struct Choices<'a> {
    /// The last one has no condition.
    pub(super) ordered: Vec<Choice<'a>>,
    /// The destinations of the entries that no route can match.
    pub(super) unmatched: Vec<&'a str>,
}

/// The `map` from a client's first message to this variable.
pub(super) fn map_of<'a>(variable: &str, scope: &Scope<'a>) -> Option<&'a Statement> {
    scope.enabled("ssl_preread")?;
    let mut maps = scope.blocks().flat_map(|block| block.named("map"));
    maps.find(|map| map.arg(1) == variable && matches!(map.arg(0), BY_NAME | BY_PROTOCOLS))
}

/// The choices of a map, whose values may be maps of the other kind.
pub(super) fn choices<'a>(map: &'a Statement, scope: &Scope<'a>, notes: &mut Notes) -> Choices<'a> {
    let outer = of_one(map, notes);
    let mut all = Choices { ordered: Vec::new(), unmatched: outer.unmatched };
    for choice in outer.ordered {
        let Some(inner) = map_of(choice.authority, scope).filter(|inner| inner.arg(0) != map.arg(0)) else {
            all.ordered.push(choice);
            continue;
        };
        let mut inner = of_one(inner, notes);
        all.unmatched.append(&mut inner.unmatched);
        for mut narrower in inner.ordered {
            narrower.names.extend_from_slice(&choice.names);
            narrower.alpn.extend_from_slice(&choice.alpn);
            all.ordered.push(narrower);
        }
    }
    all
}

fn of_one<'a>(map: &'a Statement, notes: &mut Notes) -> Choices<'a> {
    let mut entries: Vec<_> = map.block.statements().iter().collect();
    entries.retain(|entry| !matches!(&*entry.name, "default" | "hostnames" | "volatile"));
    let mut choices =
        if map.arg(0) == BY_NAME { by_name(map, entries, notes) } else { by_protocols(map, entries, notes) };
    let authority = map.block.get("default").map_or("", |entry| entry.arg(0));
    choices.ordered.push(Choice { names: Vec::new(), alpn: Vec::new(), authority, source: map.directive });
    notes.translated(map.directive);
    choices
}

fn by_name<'a>(map: &Statement, entries: Vec<&'a Statement>, notes: &mut Notes) -> Choices<'a> {
    let takes_wildcards = map.block.get("hostnames").is_some();
    // The first route wins, and in a map an exact name wins. So the key puts the routes with wildcards last.
    let mut routes: BTreeMap<(_, &str), Vec<String>> = BTreeMap::new();
    let mut unmatched = Vec::new();
    for entry in entries {
        let authority = entry.arg(0);
        let names = values::host_names(&entry.name);
        if names.is_empty() {
            notes.lost(map.directive, "only host names select a route, so other entries do not apply");
            unmatched.push(authority);
        }
        // Without `hostnames`, a wildcard is an ordinary character.
        if takes_wildcards || !(entry.name.contains('*') || entry.name.starts_with('.')) {
            for name in names {
                routes.entry((precedence(&name), authority)).or_default().push(name);
            }
        }
    }
    let choice =
        |((_, authority), names)| Choice { names, alpn: Vec::new(), authority, source: map.directive };
    Choices { ordered: routes.into_iter().map(choice).collect(), unmatched }
}

fn by_protocols<'a>(map: &Statement, mut entries: Vec<&'a Statement>, notes: &mut Notes) -> Choices<'a> {
    // nginx tries the regular expressions last.
    entries.sort_by_key(|entry| entry.name.starts_with('~'));
    let mut choices = Choices::default();
    for entry in entries {
        let authority = entry.arg(0);
        let Some(alpn) = protocols(&entry.name) else {
            notes.lost(
                map.directive,
                "only an offered protocol selects a route, so other entries do not apply",
            );
            choices.unmatched.push(authority);
            continue;
        };
        notes.minor(map.directive, "a route matches a whole protocol name, wherever the client lists it");
        choices.ordered.push(Choice { names: Vec::new(), alpn, authority, source: map.directive });
    }
    choices
}

/// The protocols of which a client must offer one to match an entry, such as `~\bh2\b`. nginx joins them with commas.
fn protocols(key: &str) -> Option<Vec<String>> {
    let is_name = |name: &str| {
        !name.is_empty() && name.chars().all(|it| it.is_ascii_alphanumeric() || "/.-_".contains(it))
    };
    // An entry for the whole list does not match the clients that offer more.
    let alone = |name: &str| is_name(name) && !ACCOMPANIED.contains(&name);
    let Some(pattern) = key.strip_prefix("~*").or(key.strip_prefix('~')) else {
        return alone(key).then(|| vec![key.to_owned()]);
    };
    let whole = pattern.strip_prefix('^').and_then(|rest| rest.strip_suffix('$'));
    let inner = whole.unwrap_or(pattern).trim_start_matches(r"\b").trim_end_matches(r"\b");
    let list = inner.strip_prefix('(').and_then(|it| it.strip_suffix(')')).unwrap_or(inner);
    let names = list.trim_start_matches("?:").replace(r"\.", ".").replace(r"\/", "/").replace(r"\-", "-");
    // A part of a name, such as `http`, would match no client at all.
    let is_part = |name: &str| {
        matches!(name, "h" | "http" | "http/" | "http/1" | "acme" | "acme-tls" | "xmpp" | "stun")
    };
    let fits = |name: &str| !is_part(name) && if whole.is_some() { alone(name) } else { is_name(name) };
    names.split('|').map(|name| fits(name).then(|| name.to_owned())).collect()
}

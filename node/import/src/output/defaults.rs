//! Shortens a cluster file by moving the settings that its services repeat to `[defaults]`.
//!
//! A value moves only if each table that would inherit it has its own, gets one that turns the default off, or is not affected.
//! A site that is added later inherits it too, so nothing moves that decides whom a site trusts, or lifts one of its limits.

use std::collections::HashMap;

use crate::draft::edits::{self, Edit};
use crate::draft::{Item, SERVICES, Table, Value};
use crate::report::Directive;

/// With fewer services, a file is easier to read if each has all its settings.
const SERVICES_MIN: usize = 5;

/// Whether the value of a key makes a difference to a service, a site or a virtual address.
type Affects = fn(&Table) -> bool;

const KEYS: [(&str, &str, Affects); 23] = [
    ("service", "algorithm", |_| true),
    ("service", "connect_timeout", connects),
    ("service", "connect_retry", connects),
    ("service", "blacklist", has_servers),
    ("service", "queue", |_| true),
    ("service", "queue_timeout", |_| true),
    ("service", "idle_timeout", |it| has_servers(it) || !it.balances_requests()),
    ("service", "keepalive", |it| it.texts("transport") != ["udp"]),
    ("service", "log_format", |it| it.item("log").is_some() || !it.balances_requests()),
    ("service", "log", |_| true),
    ("check", "interval", has_check),
    ("check", "timeout", has_check),
    ("check", "rise", has_check),
    ("check", "fall", has_check),
    ("http", "head_timeout", accepts_requests),
    ("http", "body_timeout", Table::balances_requests),
    ("http", "response_timeout", |it| it.balances_requests() && has_servers(it)),
    ("http", "keep_alive", accepts_requests),
    ("http", "refuse_trace", accepts_requests),
    ("http", "merge_slashes", accepts_requests),
    ("http", "buffer", forwards),
    ("http", "buffer_responses", forwards),
    ("http", "compress", |it| forwards(it) || has_rule(it, "files")),
];

/// The value with which a table does without a default.
fn off(key: &str) -> Option<Value> {
    match key {
        "buffer" | "buffer_responses" | "compress" | "refuse_trace" | "merge_slashes" => Some(false.into()),
        "log" => Some("off".into()),
        _ => None,
    }
}

fn has_rule(table: &Table, key: &str) -> bool {
    table.tables("rule").iter().any(|rule| rule.item(key).is_some())
}

fn has_servers(table: &Table) -> bool {
    ["server", "servers", "emergency"].iter().any(|key| table.item(key).is_some())
        || has_rule(table, "servers")
}

fn connects(table: &Table) -> bool {
    has_servers(table) && table.texts("transport") != ["udp"]
}

fn has_check(table: &Table) -> bool {
    table.item("check").is_some()
}

fn accepts_requests(table: &Table) -> bool {
    table.balances_requests() && table.accepts_clients()
}

fn forwards(table: &Table) -> bool {
    accepts_requests(table) && (has_servers(table) || table.references().next().is_some())
}

/// Moves each key's most frequent value, and the header edits that all sites have.
pub(crate) fn extract(cluster: &mut Table) {
    // Kernel forwarding refuses or ignores most keys, so no rule here says what it inherits.
    let has_kernel = cluster.services().any(|service| service.texts("forward") == ["kernel"]);
    for (section, key, affects) in KEYS {
        if has_kernel && section == "service" && cluster.services().any(|it| it.get(key).is_none()) {
            continue;
        }
        if let Some((value, sources)) = take_value(cluster, (section, key), affects) {
            set_default(cluster, (section, key), value, sources);
        }
    }
    for key in ["request_headers", "response_headers"] {
        let common = take_edits(cluster, key);
        if !common.is_empty() {
            set_default(cluster, ("http", key), Value::Map(common), Vec::new());
        }
    }
    for site in cluster.tables_mut("site") {
        if site.table_mut("http").is_some_and(|http| http.items.is_empty()) {
            site.remove("http");
        }
    }
}

/// The tables that inherit a section of `[defaults]`.
fn heirs<'t>(cluster: &'t mut Table, section: &str) -> Vec<&'t mut Table> {
    let all = cluster.items.iter_mut().filter_map(|(key, item)| match item {
        Item::Tables(tables) if SERVICES.contains(&key.as_str()) || (section == "check" && key == "vip") => {
            Some(tables)
        }
        _ => None,
    });
    // A site that refuses TLS has no settings.
    let all = all.flatten().filter(|table| table.texts("tls") != ["refuse"]);
    all.filter(|table| section != "http" || table.balances_requests()).collect()
}

fn section_of<'t>(table: &'t mut Table, section: &str) -> Option<&'t mut Table> {
    if section == "service" { Some(table) } else { table.table_mut(section) }
}

/// Takes a key's most frequent value out of the tables, if it can become their default.
fn take_value(
    cluster: &mut Table,
    (section, key): (&str, &str),
    affects: Affects,
) -> Option<(Value, Vec<Directive>)> {
    let mut having = Vec::new();
    let mut lacking = Vec::new();
    for table in heirs(cluster, section) {
        let is_affected = affects(table);
        let inherits = section != "http" || table.accepts_clients() || is_affected;
        match section_of(table, section) {
            Some(own) if own.get(key).is_some() => having.extend(inherits.then_some(own)),
            Some(own) if is_affected => lacking.push(own),
            None if is_affected => return None,
            _ => {}
        }
    }
    let values: Vec<_> = having.iter().filter_map(|table| table.get(key)).collect();
    let mut counts = HashMap::<_, usize>::new();
    values.iter().for_each(|value| *counts.entry(*value).or_default() += 1);
    let common = values.into_iter().max_by_key(|it| counts[it])?;
    if counts[common] < SERVICES_MIN + lacking.len() || common.as_str() == Some("never") {
        return None;
    }
    let common = common.clone();
    // If the key cannot be turned off, this returns before any table has changed.
    for table in lacking {
        table.set(key, off(key)?, None);
    }
    let mut sources = Vec::new();
    for table in having.into_iter().filter(|table| table.get(key) == Some(&common)) {
        if let Some(Item::Value(_, from)) = table.remove(key) {
            sources.extend(from);
        }
    }
    Some((common, sources))
}

/// Takes out the edits that each site has too, or overrides. Those of a site are merged with the default ones by name.
fn take_edits(cluster: &mut Table, key: &str) -> Vec<Edit> {
    let mut sites = heirs(cluster, "http");
    sites.retain(|site| accepts_requests(site));
    let lists: Vec<_> = sites.iter_mut().map(|site| (forwards(site), edits_of(site, key).cloned())).collect();
    let mut counts = HashMap::<_, usize>::new();
    let all = lists.iter().filter_map(|(_, list)| list.as_ref()).flatten();
    all.clone().for_each(|edit| *counts.entry(edit).or_default() += 1);
    let mut common: Vec<Edit> = Vec::new();
    for edit @ (name, change) in all {
        // Each edit is judged once.
        if counts.remove(edit).is_none_or(|count| count < SERVICES_MIN) || edits::get(&common, name).is_some()
        {
            continue;
        }
        // A site that forwards nothing has no requests to edit, and no server's headers to hide.
        let needs_server = key == "request_headers" || (*change == edits::REMOVE && is_of_servers(name));
        let suits_all =
            lists.iter().all(|(forwards, list)| match list.as_ref().and_then(|it| edits::get(it, name)) {
                Some(own) => own == change || edits::overrides(own),
                None => needs_server && !forwards,
            });
        if suits_all && !(key == "request_headers" && passes_client_value(change)) {
            common.push(edit.clone());
        }
    }
    for site in sites {
        let Some(own) = edits_of(site, key) else { continue };
        own.retain(|edit| !common.contains(edit));
        if own.is_empty() {
            site.table_mut("http").and_then(|http| http.remove(key));
        }
    }
    common
}

/// Whether an edit gives the servers a value that the client has chosen, in a header that a site would remove or replace.
fn passes_client_value(change: &Value) -> bool {
    match change {
        Value::Text(template) => template.contains("{header.") && template != "{header.host}",
        Value::Boolean(keeps) => *keeps,
        // These keep or extend the client's lines.
        _ => true,
    }
}

/// Whether Cygnet's own responses never have a header of this name or pattern.
fn is_of_servers(name: &str) -> bool {
    name.eq_ignore_ascii_case("server") || name.ends_with('*')
}

fn edits_of<'t>(site: &'t mut Table, key: &str) -> Option<&'t mut Vec<Edit>> {
    match site.table_mut("http")?.item_mut(key)? {
        Item::Value(Value::Map(edits), _) => Some(edits),
        _ => None,
    }
}

fn set_default(cluster: &mut Table, (section, key): (&str, &str), value: Value, sources: Vec<Directive>) {
    let mut defaults = cluster.table_mut("defaults").map(std::mem::take).unwrap_or_default();
    let mut inner = defaults.table_mut(section).map(std::mem::take).unwrap_or_default();
    inner.set(key, value, sources);
    defaults.set_table(section, inner);
    cluster.set_table("defaults", defaults);
}

//! Shortens a cluster file by moving the settings that all its services repeat to `[defaults]`.

use std::collections::HashMap;

use cygnet_config::parse_cluster;

use crate::Table;
use crate::draft::{Item, SERVICES};
use crate::render::Itemized;

/// With fewer services, a file is easier to read if each has all its settings.
const SERVICES_MIN: usize = 5;
const SERVICE_KEYS: [&str; 10] = [
    "algorithm",
    "connect_timeout",
    "connect_retry",
    "blacklist",
    "queue",
    "queue_timeout",
    "idle_timeout",
    "keepalive",
    "log",
    "log_format",
];
const CHECK_KEYS: [&str; 4] = ["interval", "timeout", "rise", "fall"];
const HTTP_KEYS: [&str; 9] = [
    "head_timeout",
    "body_timeout",
    "keep_alive",
    "forwarded",
    "max_body",
    "buffer",
    "compress",
    "request_headers",
    "response_headers",
];

/// Moves each key's most frequent value, but only if the configuration stays the same.
pub(crate) fn extract(cluster: &mut Table) {
    let keys =
        SERVICE_KEYS.map(|key| ("service", key)).into_iter().chain(CHECK_KEYS.map(|key| ("check", key)));
    if cluster.is_large() {
        // Parsing for each key would be slow. Nothing inherits a key that all tables have.
        for (section, key) in keys {
            let kinds = if section == "check" { &["service", "site", "vip"][..] } else { &SERVICES };
            if tables(cluster, kinds, section).iter().all(|table| table.get(key).is_some()) {
                move_common(cluster, &SERVICES, section, key);
            }
        }
        return;
    }
    if cluster.services().count() < SERVICES_MIN {
        return;
    }
    let parse = |table: &Table| parse_cluster(&Itemized::of(table).text, "").ok();
    let meaning @ Some(_) = parse(cluster) else { return };
    for (section, key) in keys.chain(HTTP_KEYS.map(|key| ("http", key))) {
        let mut shorter = cluster.clone();
        if move_common(&mut shorter, &SERVICES, section, key).is_some() && parse(&shorter) == meaning {
            *cluster = shorter;
        }
    }
}

/// The tables of these kinds, or their tables `check` or `http`.
fn tables<'t>(cluster: &'t mut Table, kinds: &[&str], section: &str) -> Vec<&'t mut Table> {
    let all = cluster.items.iter_mut().filter_map(|(key, item)| match item {
        Item::Tables(tables) if kinds.contains(&key.as_str()) => Some(tables),
        _ => None,
    });
    all.flatten()
        .filter_map(|it| if section == "service" { Some(it) } else { it.table_mut(section) })
        .collect()
}

/// Returns `None` if no value is frequent enough.
fn move_common(cluster: &mut Table, kinds: &[&str], section: &str, key: &str) -> Option<()> {
    let mut tables = tables(cluster, kinds, section);
    let values: Vec<_> = tables.iter().filter_map(|table| table.get(key)).collect();
    let mut counts = HashMap::<_, usize>::new();
    values.iter().for_each(|value| *counts.entry(*value).or_default() += 1);
    let common =
        values.into_iter().max_by_key(|it| counts[it]).filter(|it| counts[it] >= SERVICES_MIN)?.clone();
    let mut sources = Vec::new();
    for table in tables.iter_mut().filter(|table| table.get(key) == Some(&common)) {
        if let Some(Item::Value(_, from)) = table.remove(key) {
            sources.extend(from);
        }
    }
    let mut defaults = cluster.table_mut("defaults").map(std::mem::take).unwrap_or_default();
    let mut inner = defaults.table_mut(section).map(std::mem::take).unwrap_or_default();
    inner.set(key, common, sources);
    defaults.set_table(section, inner);
    cluster.set_table("defaults", defaults);
    Some(())
}

//! Shortens a cluster file by moving the settings that all its services repeat to `[defaults]`.

use cygnet_config::parse_cluster;

use crate::Table;
use crate::draft::Item;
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

/// Moves each key's most frequent value, but only if the parser then reads the same configuration.
pub(crate) fn extract(cluster: &mut Table) {
    if cluster.tables("service").len() < SERVICES_MIN {
        return;
    }
    let parse = |table: &Table| parse_cluster(&Itemized::of(table).text, "").ok();
    let meaning = parse(cluster);
    let keys =
        SERVICE_KEYS.map(|key| ("service", key)).into_iter().chain(CHECK_KEYS.map(|key| ("check", key)));
    for (section, key) in keys {
        if let Some(shorter) = moved(cluster.clone(), section, key).filter(|it| parse(it) == meaning) {
            *cluster = shorter;
        }
    }
}

fn moved(mut cluster: Table, section: &str, key: &str) -> Option<Table> {
    let services = cluster.tables_mut("service").iter_mut();
    let mut tables: Vec<_> =
        services.filter_map(|it| if section == "check" { it.table_mut("check") } else { Some(it) }).collect();
    let values: Vec<_> = tables.iter().filter_map(|table| table.get(key)).collect();
    let count = |value| values.iter().filter(|other| **other == value).count();
    let common =
        (*values.iter().max_by_key(|value| count(**value)).filter(|value| count(**value) >= SERVICES_MIN)?)
            .clone();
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
    Some(cluster)
}

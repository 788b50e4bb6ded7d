use toml::Value;

use super::*;
use crate::change::diff::diff;
use crate::keys::{SERVICE, default_service};
use crate::reference::manual::tables;

#[test]
fn each_service_option_is_parsed_printed_and_diffed() {
    let before = parse_cluster(CLUSTER, "c").unwrap();
    let mut switches = 0;
    for key in SERVICE {
        let Some(Value::Boolean(default)) = (key.show)(&default_service(&before.services[0])) else {
            continue;
        };
        if key.name == "direct_return" {
            // This key needs another one, and is tested in tests/forward.rs.
            continue;
        }
        let line = format!("{} = {}", key.name, !default);
        let text = with(CLUSTER, "[[service.server]]", &format!("{line}\n[[service.server]]"));
        let after = parse_cluster(&text, "c").map_err(|problems| printed(&problems)).unwrap();
        assert!(to_toml(&after).contains(&line), "{line}");
        let changes: Vec<String> = diff(&before, &after).iter().map(ToString::to_string).collect();
        assert_eq!(changes, [format!("~ service web: {} none -> {}", key.name, !default)]);
        switches += 1;
    }
    assert!(switches >= 4, "{switches}");
}

/// A stored configuration is parsed as it is, so a released key cannot go. Other tests parse the example of each key.
#[test]
fn every_released_key_still_exists() {
    let tables = tables();
    let known: Vec<&str> = tables.iter().flat_map(|table| &table.entries).map(|it| &*it.path).collect();
    let lost: Vec<&str> = include_str!("keys.txt").lines().filter(|key| !known.contains(key)).collect();
    assert!(lost.is_empty(), "{lost:?}");
}

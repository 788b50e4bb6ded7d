use toml::Value;

use super::super::diff::diff;
use super::super::keys::{SERVICE, default_service};
use super::*;

#[test]
fn each_switch_of_a_service_is_read_written_and_told() {
    let before = parse_cluster(CLUSTER, "c").unwrap();
    let mut switches = 0;
    for key in SERVICE {
        let Some(Value::Boolean(default)) = (key.show)(&default_service(model::Transport::Tcp)) else {
            continue;
        };
        if key.name == "direct_return" {
            // It needs another key as well: tests/forward.rs.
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

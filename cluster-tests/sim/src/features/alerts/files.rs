//! Reads the cores' files, to find what exactly a node has lost with its disk.

use std::collections::BTreeSet;

use cygnet_daemon::features::hooks::core::Id;
use serde_json::Value;

use super::CHAT;

pub(super) const CONDITIONS: &str = "conditions";
pub(super) const HOOKS: &str = "hooks";

/// The kinds and subjects of the conditions whose all-clear no other node is known to owe.
pub(super) fn owed_all_clears(conditions: &Value) -> BTreeSet<(String, String)> {
    let records = conditions.as_array().into_iter().flatten().map(|entry| &entry[1]);
    let owed = records.filter(|record| {
        let is_open = record["count"].as_u64().is_some_and(|count| count % 2 == 1);
        (is_open && record["agreed"][0].is_null()) || record["is_in_doubt"] == true
    });
    owed.map(|record| &record["description"])
        .filter_map(|it| Some((it["kind"].as_str()?.to_owned(), it["subject"].as_str()?.to_owned())))
        .collect()
}

/// The events that wait for the chat.
pub(super) fn pending_events(hooks: &Value) -> BTreeSet<Id> {
    let waiting = hooks["hooks"][CHAT]["waiting"].as_array().into_iter().flatten();
    waiting
        .filter_map(|it| {
            Some((it["node"].as_u64()?, it["life"].as_u64()?, it["event"]["sequence"].as_u64()?))
        })
        .collect()
}

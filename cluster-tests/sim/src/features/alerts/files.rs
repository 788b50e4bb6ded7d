//! Reads the cores' files, to find what exactly a node has lost with its disk.

use std::collections::BTreeSet;

use cygnet_daemon::features::hooks::core::Id;
use serde_json::Value;

use super::CHAT;

pub(super) const CONDITIONS: &str = "conditions";
pub(super) const HOOKS: &str = "hooks";

/// A record from which a node can send an all-clear.
pub(super) struct OwedAllClear {
    /// The kind and the subject.
    pub(super) condition: (String, String),
    count: u64,
    /// Only this node knows that the last announcement may contradict the count.
    is_in_doubt: bool,
    /// Another node has reported the same count, so its record is about the same alert.
    pub(super) is_shared: bool,
}

impl OwedAllClear {
    pub(super) fn all_in(conditions: &Value) -> Vec<Self> {
        conditions.as_array().into_iter().flatten().filter_map(|entry| Self::of(&entry[1])).collect()
    }

    fn of(record: &Value) -> Option<Self> {
        let text = |field: &str| record["description"][field].as_str().map(str::to_owned);
        let condition = (text("kind")?, text("subject")?);
        let count = record["count"].as_u64()?;
        let is_in_doubt = record["is_in_doubt"] == true;
        let is_shared = !is_in_doubt && !record["agreed"][0].is_null();
        (count % 2 == 1 || is_in_doubt).then_some(Self { condition, count, is_in_doubt, is_shared })
    }

    /// Whether this record causes the all-clear that the `lost` one would have caused.
    pub(super) fn replaces(&self, lost: &Self) -> bool {
        self.condition == lost.condition
            && self.count >= lost.count
            && (self.is_in_doubt || !lost.is_in_doubt)
    }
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

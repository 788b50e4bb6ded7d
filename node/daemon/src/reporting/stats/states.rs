//! Since when each service and server has been in its state. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::types::tally::Subject;

/// The name of each subject's state, and its start.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct States(BTreeMap<Subject, (String, u64)>);

impl States {
    /// Takes the current states, and forgets all other subjects.
    pub(super) fn update(&mut self, unix_ms: u64, current: impl Iterator<Item = (Subject, &'static str)>) {
        let entry = |(subject, state): (Subject, &str)| {
            let same = self.0.get(&subject).filter(|(known, since)| known == state && *since <= unix_ms);
            let since = same.map_or(unix_ms, |(_, since)| *since);
            (subject, (state.to_owned(), since))
        };
        self.0 = current.map(entry).collect();
    }

    pub(super) fn age_ms(&self, subject: &Subject, unix_ms: u64) -> u64 {
        self.0.get(subject).map_or(0, |(_, since)| unix_ms.saturating_sub(*since))
    }
}

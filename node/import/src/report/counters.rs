//! Finds the rate limits whose one counter has become several, so that a client gets more than before.

use std::collections::BTreeMap;

use super::{Directive, Notes};

/// For each stick table or zone, by its name: the limits of each counter that stands for it.
#[derive(Debug, Default)]
pub(crate) struct Counters(BTreeMap<String, Vec<Vec<Directive>>>);

impl Counters {
    pub(crate) fn add(&mut self, table: &str, limits: Vec<Directive>) {
        self.0.entry(table.to_owned()).or_default().push(limits);
    }

    pub(crate) fn report(&self, notes: &mut Notes) {
        for (table, counters) in self.0.iter().filter(|(_, counters)| counters.len() > 1) {
            let consequence = format!(
                "`{table}` becomes {} counters, one for each site, port or policy, so a client gets the whole rate at each",
                counters.len()
            );
            counters.iter().flatten().for_each(|limit| notes.open(*limit, &consequence));
        }
    }
}

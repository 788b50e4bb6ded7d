//! Fair eviction for bounded histories: the most frequent kind of event gives way, so that a flood of one kind cannot
//! push out commands or moves.
//!
//! The replicated history uses it too, so a change of the rule needs a new kind of log entry.

use std::collections::BTreeMap;

/// The number of events of each kind in a history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Census(BTreeMap<String, usize>);

impl Census {
    /// Counts an event.
    pub fn add(&mut self, kind: &str) {
        *self.0.entry(kind.to_owned()).or_default() += 1;
    }

    /// Counts an event no more.
    pub fn remove(&mut self, kind: &str) {
        match self.0.get_mut(kind) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.0.remove(kind)),
        }
    }

    /// The position of the event to evict, given the kinds of all events, oldest first.
    pub fn eviction<'k>(&self, mut kinds: impl Iterator<Item = &'k str>) -> usize {
        let most_frequent = self.0.iter().max_by_key(|(_, count)| **count);
        most_frequent.and_then(|(most, _)| kinds.position(|kind| kind == most)).unwrap_or(0)
    }
}

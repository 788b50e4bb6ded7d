//! The record of the servers that have had the writers of a service, and of those that must not get them back.
//!
//! ```text
//!            a newer term begins             a check finds a replica
//!   Current ----------------------> Deposed -------------------------> Cleared
//! ```
//!
//! Each server has its latest term, under its address: a name can pass to another server. A term only advances, and a newer
//! one replaces it. So records merge to the same result in any order, and the nodes agree without a quorum.
//! A node dates a new term by its clock, but after all terms that it knows.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A period in which one server had the writers. Of two terms of a server, the greater one holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Term(u64, Stage);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Stage {
    Current,
    /// Another server has got the writers, so this one lacks their writes.
    Deposed,
    /// The server has been a replica since, and may be promoted again.
    Cleared,
}

/// The latest term of each server: when it began, in ms since 1970, and its stage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms(BTreeMap<String, Term>);

impl Terms {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Keeps at most `count` terms, deposed servers first.
    pub fn truncate(&mut self, count: usize) {
        let mut terms = Vec::from_iter(std::mem::take(&mut self.0));
        terms.sort_by_key(|(_, Term(since_ms, stage))| (*stage != Stage::Deposed, Reverse(*since_ms)));
        self.0.extend(terms.into_iter().take(count));
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    pub(super) fn is_deposed(&self, address: &str) -> bool {
        matches!(self.0.get(address), Some(Term(_, Stage::Deposed)))
    }

    /// The server whose term has not ended, and when it began.
    pub(super) fn current(&self) -> Option<(&str, u64)> {
        let current = self.0.iter().find(|(_, term)| term.1 == Stage::Current);
        current.map(|(address, term)| (address.as_str(), term.0))
    }

    /// When the newest term began; 0 if there is none.
    pub(super) fn latest_ms(&self) -> u64 {
        self.0.values().map(|term| term.0).max().unwrap_or(0)
    }

    /// Records that a term has begun, unless it is known or outdated.
    pub(super) fn begin(&mut self, address: &str, since_ms: u64) {
        self.raise(address, Term(since_ms, Stage::Current));
    }

    /// Adds another node's record of the servers that `is_listed` selects.
    pub(super) fn merge(&mut self, other: &Self, is_listed: impl Fn(&str) -> bool) {
        for (address, term) in other.0.iter().filter(|(address, _)| is_listed(address)) {
            self.raise(address, *term);
        }
    }

    fn raise(&mut self, address: &str, term: Term) {
        if self.0.get(address).is_some_and(|known| *known >= term) {
            return;
        }
        self.0.insert(address.to_owned(), term);
        let newest = self.0.iter().max_by_key(|(address, term)| (term.0, Reverse(*address)));
        let newest = newest.map(|(address, _)| address.clone());
        for (_, term) in self.0.iter_mut().filter(|(address, _)| Some(*address) != newest.as_ref()) {
            term.1 = term.1.max(Stage::Deposed);
        }
    }

    /// Lets a deposed server have the writers again.
    pub(super) fn clear(&mut self, address: &str) {
        if let Some(Term(_, stage @ Stage::Deposed)) = self.0.get_mut(address) {
            *stage = Stage::Cleared;
        }
    }

    /// Forgets the servers that `keeps` rejects. It gets the address, and whether the server is deposed.
    pub(super) fn retain(&mut self, keeps: impl Fn(&str, bool) -> bool) {
        self.0.retain(|address, term| keeps(address, term.1 == Stage::Deposed));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn nodes_that_have_exchanged_their_records_agree_on_one_current_term(
            steps in prop::collection::vec((0..3usize, 0..3usize, "[abc]", 0..4u64, any::<bool>()), 1..40),
        ) {
            let mut nodes = [(); 3].map(|()| Terms::default());
            nodes[0].begin("a", 1);
            for (node, from, address, ahead, clears) in steps {
                let other = nodes[from].clone();
                let terms = &mut nodes[node];
                terms.merge(&other, |_| true);
                if clears { terms.clear(&address) } else { terms.begin(&address, terms.latest_ms() + 1 + ahead) }
            }
            let merged = |order: [usize; 3]| {
                let mut all = Terms::default();
                order.iter().for_each(|node| all.merge(&nodes[*node], |_| true));
                all
            };
            let all = merged([0, 1, 2]);
            prop_assert_eq!(&all, &merged([2, 0, 1]));
            prop_assert_eq!(all.0.values().filter(|term| term.1 == Stage::Current).count(), 1);
        }
    }
}

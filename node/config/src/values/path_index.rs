//! Finds the rules that can match a path without visiting the others, so that thousands of redirects cost no more than ten.
//!
//! A rule is filed under each text with which its paths can begin, in lower case. That only selects candidates: the
//! caller still tests their conditions. So the index needs to keep just a hash of each text.

use std::collections::HashMap;

use super::literals::Stem;
use crate::model::Conditions;

/// The positions of rules, by the beginnings of their paths.
#[derive(Debug, Default)]
pub struct PathIndex {
    /// Each group is in ascending order.
    groups: HashMap<TextHash, Vec<usize>>,
    /// The different lengths of the texts, in ascending order.
    lengths: Vec<usize>,
}

/// FNV-1a, which a path extends byte by byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct TextHash(u64);

impl TextHash {
    const EMPTY: Self = Self(0xcbf2_9ce4_8422_2325);

    fn extend(self, text: &[u8]) -> Self {
        let step = |hash: u64, byte: &u8| {
            (hash ^ u64::from(byte.to_ascii_lowercase())).wrapping_mul(0x100_0000_01b3)
        };
        Self(text.iter().fold(self.0, step))
    }
}

impl PathIndex {
    /// `rules` are in ascending order.
    pub fn new<'c>(rules: impl IntoIterator<Item = (usize, &'c Conditions)>) -> Self {
        let mut index = Self::default();
        for (position, when) in rules {
            for stem in Stem::each_of(when) {
                index.insert(stem.as_bytes(), position);
            }
        }
        index
    }

    /// Files a rule under a text with which its paths can begin. Rules must come in ascending order.
    pub fn insert(&mut self, text: &[u8], position: usize) {
        let group = self.groups.entry(TextHash::EMPTY.extend(text)).or_default();
        debug_assert!(group.last().is_none_or(|last| *last <= position), "rules come in ascending order");
        if group.last() != Some(&position) {
            group.push(position);
        }
        if let Err(at) = self.lengths.binary_search(&text.len()) {
            self.lengths.insert(at, text.len());
        }
    }

    /// The rules that may match a path. Those with shorter texts come first, and one may come twice.
    pub fn candidates(&self, path: &[u8]) -> impl Iterator<Item = usize> {
        self.groups(path).flatten().copied()
    }

    /// The first of the candidates for which `test` has a result.
    pub fn first<R>(&self, path: &[u8], mut test: impl FnMut(usize) -> Option<R>) -> Option<(usize, R)> {
        let mut first: Option<(usize, R)> = None;
        for group in self.groups(path) {
            let end = first.as_ref().map_or(usize::MAX, |(position, _)| *position);
            let mut earlier = group.iter().copied().take_while(|position| *position < end);
            first = earlier.find_map(|position| Some((position, test(position)?))).or(first);
        }
        first
    }

    fn groups(&self, path: &[u8]) -> impl Iterator<Item = &Vec<usize>> {
        let mut hash = TextHash::EMPTY;
        let mut hashed = 0;
        self.lengths.iter().take_while(|length| **length <= path.len()).filter_map(move |length| {
            hash = hash.extend(&path[hashed..*length]);
            hashed = *length;
            self.groups.get(&hash)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::model::Listed;

    fn prefix(path: &str) -> Conditions {
        Conditions { path: vec![Listed::Value(path.to_owned())], ..Conditions::default() }
    }

    fn pattern(pattern: &str) -> Conditions {
        Conditions { path_regex: vec![pattern.to_owned()], ..Conditions::default() }
    }

    fn candidates(rules: &[Conditions], path: &str) -> BTreeSet<usize> {
        PathIndex::new(rules.iter().enumerate()).candidates(path.as_bytes()).collect()
    }

    #[test]
    fn only_the_rules_whose_paths_begin_otherwise_are_left_out() {
        let in_file = Conditions { path_is: vec![Listed::File("/list".into())], ..Conditions::default() };
        let rules =
            [prefix("/a"), prefix("/b"), pattern("^/B/[0-9]+$"), pattern("^/c|/d"), in_file, prefix("/")];
        assert_eq!(candidates(&rules, "/A/x"), [0, 3, 4, 5].into());
        assert_eq!(candidates(&rules, "/b/1"), [1, 2, 3, 4, 5].into());
        assert_eq!(candidates(&rules, "*"), [3, 4, 5].into());
    }

    #[test]
    fn the_earliest_rule_wins_and_thousands_of_others_are_not_tested() {
        let mut rules: Vec<_> = (0..10_000).map(|number| prefix(&format!("/old/{number}/"))).collect();
        rules.extend([prefix("/old"), Conditions::default()]);
        let index = PathIndex::new(rules.iter().enumerate());
        for (path, expected) in [("/old/9999/a", 9999), ("/old/x", 10_000), ("/new", 10_001)] {
            let mut tests = 0;
            let first = index.first(path.as_bytes(), |_| {
                tests += 1;
                Some(())
            });
            assert_eq!(first, Some((expected, ())));
            assert!(tests <= 3, "{path}: {tests}");
        }
    }
}

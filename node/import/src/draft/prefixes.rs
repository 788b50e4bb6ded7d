//! Finds the few earlier rules that may cover a new one, so that thousands of redirects take linear time.

use std::collections::HashMap;

use crate::syntax::pcre;

/// The positions of rules, by a text with which all that they match begins. Case is ignored.
#[derive(Default)]
pub(crate) struct PrefixIndex(HashMap<Vec<u8>, Vec<usize>>);

impl PrefixIndex {
    pub(crate) fn insert(&mut self, prefix: &str, position: usize) {
        self.0.entry(prefix.to_ascii_lowercase().into_bytes()).or_default().push(position);
    }

    /// The positions with an empty prefix, or with one that begins any of these texts. Some may be repeated.
    pub(crate) fn matching(&self, texts: impl IntoIterator<Item = String>) -> Vec<usize> {
        let mut positions = self.0.get(&[][..]).cloned().unwrap_or_default();
        for text in texts {
            let text = text.to_ascii_lowercase().into_bytes();
            positions.extend((1..=text.len()).filter_map(|end| self.0.get(&text[..end])).flatten());
        }
        positions
    }
}

/// The prefix of a regular expression; empty if it has none.
pub(crate) fn of_regex(regex: &str) -> String {
    pcre::anchored_prefix(regex.trim_start_matches("(?i)")).unwrap_or_default()
}

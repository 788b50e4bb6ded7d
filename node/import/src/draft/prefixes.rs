//! Finds the few earlier rules that may cover a new one, so that thousands of redirects take linear time.

use cygnet_config::PathIndex;

use crate::syntax::pcre;

/// The positions with an empty prefix, or with one that begins any of these texts. Some may be repeated.
pub(crate) fn candidates(index: &PathIndex, texts: impl IntoIterator<Item = String>) -> Vec<usize> {
    let mut positions: Vec<usize> = index.candidates(b"").collect();
    let without_prefix = positions.len();
    for text in texts {
        positions.extend(index.candidates(text.as_bytes()).skip(without_prefix));
    }
    positions
}

/// The prefix of a regular expression; empty if it has none.
pub(crate) fn of_regex(regex: &str) -> String {
    pcre::anchored_prefix(regex.trim_start_matches("(?i)")).unwrap_or_default()
}

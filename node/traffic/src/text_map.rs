//! A sorted table of paths. A look-up allocates nothing, and can ignore the case of ASCII letters.

use cygnet_config::host_patterns::compare;

/// Values by their text.
#[derive(Debug)]
pub struct TextMap<T> {
    /// Sorted by [`compare`]. Of equal texts, the first one counts.
    entries: Box<[(Box<[u8]>, T)]>,
    /// The different lengths of the texts, the longest first. They bound the work for a prefix or suffix.
    lengths: Box<[usize]>,
}

impl<T> TextMap<T> {
    pub fn new<'t>(entries: impl IntoIterator<Item = (&'t str, T)>) -> Self {
        let mut entries: Vec<(Box<[u8]>, T)> =
            entries.into_iter().map(|(text, value)| (text.as_bytes().into(), value)).collect();
        entries.sort_by(|one, other| compare(&one.0, &other.0));
        let mut lengths: Vec<usize> = entries.iter().rev().map(|(text, _)| text.len()).collect();
        lengths.dedup();
        Self { entries: entries.into(), lengths: lengths.into() }
    }

    #[must_use]
    pub fn get(&self, text: &[u8], ignore_case: bool) -> Option<&T> {
        let first = self.entries.partition_point(|(known, _)| compare(known, text).is_lt());
        let mut similar =
            self.entries[first..].iter().take_while(|(known, _)| known.eq_ignore_ascii_case(text));
        similar.find(|(known, _)| ignore_case || **known == *text).map(|(_, value)| value)
    }

    /// The length of the longest entry that consists of the first segments of `path`.
    #[must_use]
    pub fn prefix_of(&self, path: &[u8], ignore_case: bool) -> Option<usize> {
        self.lengths.iter().copied().find(|length| {
            path.split_at_checked(*length).is_some_and(|(prefix, rest)| {
                let ends_segment = matches!(rest, [] | [b'/', ..]) || prefix.ends_with(b"/");
                ends_segment && self.get(prefix, ignore_case).is_some()
            })
        })
    }

    /// Whether `text` ends with one of the entries.
    #[must_use]
    pub fn has_suffix_of(&self, text: &[u8], ignore_case: bool) -> bool {
        let mut starts = self.lengths.iter().filter_map(|length| text.len().checked_sub(*length));
        starts.any(|start| self.get(&text[start..], ignore_case).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_matches_whole_segments() {
        let paths = TextMap::new(["/api", "/API/v2", "/files/"].map(|path| (path, ())));
        let find = |path: &str| paths.prefix_of(path.as_bytes(), false);
        assert_eq!(["/api", "/api/v2", "/API/v2/x", "/files/a"].map(find), [4, 4, 7, 7].map(Some));
        assert_eq!(["/apiary", "/API", "/files", "/"].map(find), [None; 4]);
        assert_eq!(paths.prefix_of(b"/api/V2", true), Some(7));
    }
}

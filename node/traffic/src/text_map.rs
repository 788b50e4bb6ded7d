//! A sorted table of host names or paths. A look-up allocates nothing, and can ignore the case of ASCII letters.

use std::cmp::Ordering;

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

    /// A table for [`Self::host`]. The wildcard `*.example.org` is stored as `.example.org`.
    pub fn of_hosts<'t>(entries: impl IntoIterator<Item = (&'t str, T)>) -> Self {
        Self::new(entries.into_iter().map(|(name, value)| (name.strip_prefix('*').unwrap_or(name), value)))
    }

    #[must_use]
    pub fn get(&self, text: &[u8], ignore_case: bool) -> Option<&T> {
        let first = self.entries.partition_point(|(known, _)| compare(known, text).is_lt());
        let mut similar =
            self.entries[first..].iter().take_while(|(known, _)| known.eq_ignore_ascii_case(text));
        similar.find(|(known, _)| ignore_case || **known == *text).map(|(_, value)| value)
    }

    /// The value of a host name, or else that of the wildcard for its first label.
    #[must_use]
    pub fn host(&self, name: &[u8]) -> Option<&T> {
        match memchr::memchr(b'.', name) {
            Some(0) => None,
            dot => self.get(name, true).or_else(|| self.get(&name[dot?..], true)),
        }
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

/// Orders by length first, because that usually decides.
fn compare(one: &[u8], other: &[u8]) -> Ordering {
    let by_letters = || one.iter().map(u8::to_ascii_lowercase).cmp(other.iter().map(u8::to_ascii_lowercase));
    one.len().cmp(&other.len()).then_with(by_letters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exact_host_wins_and_a_wildcard_matches_one_label() {
        let hosts = TextMap::of_hosts([("*.example.org", 1), ("www.example.org", 2), ("localhost", 3)]);
        let find = |name: &str| hosts.host(name.as_bytes()).copied();
        assert_eq!(["WWW.example.org", "a.Example.org", "localhost"].map(find), [Some(2), Some(1), Some(3)]);
        assert_eq!(["example.org", ".example.org", "a.b.example.org", ""].map(find), [None; 4]);
    }

    #[test]
    fn a_prefix_matches_whole_segments() {
        let paths = TextMap::new(["/api", "/API/v2", "/files/"].map(|path| (path, ())));
        let find = |path: &str| paths.prefix_of(path.as_bytes(), false);
        assert_eq!(["/api", "/api/v2", "/API/v2/x", "/files/a"].map(find), [4, 4, 7, 7].map(Some));
        assert_eq!(["/apiary", "/API", "/files", "/"].map(find), [None; 4]);
        assert_eq!(paths.prefix_of(b"/api/V2", true), Some(7));
    }
}

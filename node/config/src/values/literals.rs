//! The fixed texts in conditions on the path.

use regex_syntax::ParserBuilder;
use regex_syntax::hir::literal::{ExtractKind, Extractor};
use regex_syntax::hir::{Hir, Look};

use crate::model::{Conditions, Listed};

/// A name that no condition is likely to have. A pattern that matches it in a directory is meant for all of that.
pub const ANY_NAME: &str = "0-a";

/// The syntax of an expression; `None` if it is invalid.
#[must_use]
pub fn parse(pattern: &str) -> Option<Hir> {
    ParserBuilder::new().unicode(false).utf8(false).build().parse(pattern).ok()
}

/// The texts with one of which each match begins, or ends. There are none if the expression has too many.
fn texts(hir: &Hir, kind: ExtractKind) -> Vec<Vec<u8>> {
    let found = Extractor::new().kind(kind).extract(hir);
    found.literals().unwrap_or_default().iter().map(|text| text.as_bytes().to_vec()).collect()
}

/// The suffixes that conditions list, and the fixed beginnings and ends of their expressions.
#[must_use]
pub fn parts(when: &Conditions) -> Vec<Vec<u8>> {
    let suffixes = when.path_ends.iter().filter_map(Listed::value);
    let mut all: Vec<Vec<u8>> = suffixes.map(|suffix| suffix.as_bytes().to_vec()).collect();
    for hir in when.path_regex.iter().chain(&when.uri_regex).filter_map(|pattern| parse(pattern)) {
        all.extend(texts(&hir, ExtractKind::Prefix));
        all.extend(texts(&hir, ExtractKind::Suffix));
    }
    all.retain(|text| !text.is_empty());
    all
}

/// A text with which all paths begin that meet some conditions, in lower case. It may be empty.
#[derive(Debug, Default)]
pub struct Stem(Vec<u8>);

impl Stem {
    /// The longest stem of these conditions.
    #[must_use]
    pub fn of(when: &Conditions) -> Self {
        let common = |stems: &Vec<Self>| Self::common(stems.iter().map(Self::as_bytes));
        Self::by_condition(when).iter().map(common).max_by_key(|stem| stem.0.len()).unwrap_or_default()
    }

    /// Each path that meets the conditions begins with one of these. There is at least one.
    pub(crate) fn each_of(when: &Conditions) -> Vec<Self> {
        let shortest = |stems: &Vec<Self>| stems.iter().map(|stem| stem.0.len()).min().unwrap_or(0);
        // All paths but `*` begin with a slash, and `path = "/"` is meant for every request.
        let telling = Self::by_condition(when).into_iter().filter(|stems| shortest(stems) > 1);
        telling.max_by_key(shortest).unwrap_or_else(|| vec![Self::default()])
    }

    /// The stems of the entries of `path_is`, `path` and `path_regex`.
    pub(crate) fn by_condition(when: &Conditions) -> [Vec<Self>; 3] {
        let of_entry = |entry: &Listed<String>| Self::common(entry.value().map(String::as_bytes).into_iter());
        let of_pattern = |pattern: &String| {
            let anchored =
                parse(pattern).filter(|hir| hir.properties().look_set_prefix().contains(Look::Start));
            let found = anchored.map(|hir| texts(&hir, ExtractKind::Prefix)).unwrap_or_default();
            Self::common(found.iter().map(Vec::as_slice))
        };
        [
            when.path_is.iter().map(of_entry).collect(),
            when.path.iter().map(of_entry).collect(),
            when.path_regex.iter().map(of_pattern).collect(),
        ]
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The longest beginning that all these texts have.
    pub fn common<'t>(mut texts: impl Iterator<Item = &'t [u8]>) -> Self {
        let mut stem = texts.next().unwrap_or_default().to_ascii_lowercase();
        for text in texts {
            let length = stem.iter().zip(text).take_while(|(own, it)| own.eq_ignore_ascii_case(it)).count();
            stem.truncate(length);
        }
        Self(stem)
    }

    /// Whether some path begins with both.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        self.0.starts_with(&other.0) || other.0.starts_with(&self.0)
    }
}

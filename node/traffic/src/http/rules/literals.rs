//! The fixed texts in conditions on the path.

use cygnet_config::model::{Conditions, Listed};
use regex_syntax::ParserBuilder;
use regex_syntax::hir::literal::{ExtractKind, Extractor};
use regex_syntax::hir::{Hir, Look};

/// A name that no condition is likely to have. A pattern that matches it in a directory is meant for all of that.
pub(super) const ANY_NAME: &str = "0-a";

pub(super) fn parse(pattern: &str) -> Option<Hir> {
    ParserBuilder::new().unicode(false).utf8(false).build().parse(pattern).ok()
}

/// The texts with one of which each match begins, or ends. There are none if the expression has too many.
fn texts(hir: &Hir, kind: ExtractKind) -> Vec<Vec<u8>> {
    let found = Extractor::new().kind(kind).extract(hir);
    found.literals().unwrap_or_default().iter().map(|text| text.as_bytes().to_vec()).collect()
}

/// The suffixes that conditions list, and the fixed beginnings and ends of their expressions.
pub(super) fn parts(when: &Conditions) -> Vec<Vec<u8>> {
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
#[derive(Debug)]
pub(super) struct Stem(Vec<u8>);

impl Stem {
    pub(super) fn of(when: &Conditions) -> Self {
        let listed = [&when.path_is, &when.path].map(|entries| {
            Self::common(entries.iter().map(|entry| entry.value().map_or(&[][..], String::as_bytes)))
        });
        let mut beginnings = Vec::new();
        for hir in when.path_regex.iter().map(|pattern| parse(pattern)) {
            let anchored = hir.filter(|hir| hir.properties().look_set_prefix().contains(Look::Start));
            let found = anchored.map(|hir| texts(&hir, ExtractKind::Prefix)).unwrap_or_default();
            beginnings.push(Self::common(found.iter().map(Vec::as_slice)).0);
        }
        let of_patterns = Self::common(beginnings.iter().map(Vec::as_slice));
        listed
            .into_iter()
            .fold(of_patterns, |one, other| if one.0.len() < other.0.len() { other } else { one })
    }

    pub(super) fn common<'t>(mut texts: impl Iterator<Item = &'t [u8]>) -> Self {
        let mut stem = texts.next().unwrap_or_default().to_ascii_lowercase();
        for text in texts {
            let length = stem.iter().zip(text).take_while(|(own, it)| own.eq_ignore_ascii_case(it)).count();
            stem.truncate(length);
        }
        Self(stem)
    }

    /// Whether some path begins with both.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        self.0.starts_with(&other.0) || other.0.starts_with(&self.0)
    }
}

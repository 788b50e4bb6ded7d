//! Compiles the regular expressions of rules, and checks them.
//!
//! Compiling an expression takes many times as long as parsing it, and a migrated configuration has several in each of
//! thousands of sites. So a check compiles only those that might exceed the limit of size.

use regex::bytes::{Regex, RegexBuilder};
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Class, Hir, HirKind};

/// Maximum size of a compiled regular expression, in bytes. Each worker has a cache of up to this size.
const REGEX_BYTES_MAX: usize = 1 << 20;
/// An expression with up to this [`size`] is far below the limit, because a piece compiles to less than 100 bytes.
const SMALL_SIZE_MAX: usize = REGEX_BYTES_MAX / 512;

/// Compiles a regular expression of a rule. Matching takes linear time.
///
/// # Errors
/// Why the expression is invalid, in one line.
pub fn compile_regex(pattern: &str, ignore_case: bool) -> Result<Regex, String> {
    let mut builder = RegexBuilder::new(pattern);
    // A decoded path may contain a line feed, which must not end a match of `.*`.
    builder.unicode(false).case_insensitive(ignore_case).dot_matches_new_line(true);
    builder.size_limit(REGEX_BYTES_MAX).dfa_size_limit(REGEX_BYTES_MAX).build().map_err(|error| {
        let text = error.to_string();
        text.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned()
    })
}

/// Checks that [`compile_regex`] accepts an expression.
///
/// # Errors
/// Those of [`compile_regex`].
pub fn check_regex(pattern: &str, ignore_case: bool) -> Result<(), String> {
    if is_small(pattern, ignore_case) { Ok(()) } else { compile_regex(pattern, ignore_case).map(drop) }
}

/// The number of the last group in a valid regular expression.
pub(crate) fn groups(pattern: &str) -> usize {
    parse(pattern, false).map_or(0, |hir| last_group(&hir))
}

/// Reads an expression as [`compile_regex`] does.
fn parse(pattern: &str, ignore_case: bool) -> Option<Hir> {
    let mut builder = ParserBuilder::new();
    builder.utf8(false).unicode(false).case_insensitive(ignore_case).dot_matches_new_line(true);
    builder.build().parse(pattern).ok()
}

fn is_small(pattern: &str, ignore_case: bool) -> bool {
    parse(pattern, ignore_case).and_then(|hir| size(&hir)).is_some_and(|size| size <= SMALL_SIZE_MAX)
}

/// The number of pieces, with each repetition written out. `None`: only compiling can tell.
fn size(hir: &Hir) -> Option<usize> {
    let inner = match hir.kind() {
        HirKind::Empty => 0,
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Class(Class::Bytes(class)) => class.ranges().len(),
        HirKind::Class(Class::Unicode(class)) => class.is_ascii().then(|| class.ranges().len())?,
        HirKind::Look(_) if hir.properties().look_set().contains_word_unicode() => return None,
        HirKind::Look(_) => 0,
        HirKind::Repetition(repetition) => {
            let copies = repetition.max.unwrap_or(repetition.min).max(1);
            size(&repetition.sub)?.checked_mul(usize::try_from(copies).ok()?)?
        }
        HirKind::Capture(capture) => size(&capture.sub)?,
        HirKind::Concat(all) | HirKind::Alternation(all) => {
            all.iter().try_fold(0_usize, |sum, one| sum.checked_add(size(one)?))?
        }
    };
    inner.checked_add(1)
}

fn last_group(hir: &Hir) -> usize {
    let own = if let HirKind::Capture(capture) = hir.kind() { capture.index as usize } else { 0 };
    hir.kind().subs().iter().map(last_group).fold(own, usize::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_expressions_are_checked_without_compiling_them() {
        for pattern in
            ["^$", "^/admin", "^http://u0/", r"(?i)\.(jpe?g|png|css)$", "^/(a|b)/([0-9a-f]{32})/(.*)"]
        {
            assert!(is_small(pattern, false) && is_small(pattern, true), "{pattern}");
        }
    }

    #[test]
    fn a_check_and_the_groups_agree_with_the_compiler() {
        let pieces = [
            "",
            "a",
            "é",
            r"\xff",
            ".",
            r"\w",
            "[^/]",
            "(a)",
            "(a){0}(b)",
            "a|b",
            "ab|cd|",
            "(?<n>a*)+?",
            r"\b",
            r"(?u:\b)",
            r"(?u:\w)",
            "(?u:.)",
            "(?u:é)",
            "(",
            r"\1",
            "(?=a)",
        ];
        for piece in pieces {
            for repetition in ["", "{0}", "*", "{3,}", "{0,200}", "{4000000000}"] {
                let pattern = format!("^(?:{piece}){repetition}");
                for ignore_case in [false, true] {
                    let compiled = compile_regex(&pattern, ignore_case);
                    assert_eq!(check_regex(&pattern, ignore_case), compiled.clone().map(drop), "{pattern}");
                    if let Ok(regex) = compiled {
                        assert_eq!(groups(&pattern), regex.captures_len() - 1, "{pattern}");
                    }
                }
            }
        }
    }

    #[test]
    fn the_largest_small_expressions_compile() {
        for piece in ["a", ".", "(a)", "(a*)*", "ab|cd", "a?", r"\b.", "[acegikmoqsuwy]"] {
            let pattern = |copies: usize| format!("(?:{piece}){{0,{copies}}}");
            let each = size(&parse(piece, false).unwrap()).unwrap();
            let largest = pattern((SMALL_SIZE_MAX - 1) / each);
            assert!(is_small(&largest, false) && compile_regex(&largest, false).is_ok(), "{largest}");
            assert!(check_regex(&pattern(100_000), false).is_err(), "{piece}");
        }
    }
}

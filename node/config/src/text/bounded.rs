//! Parses TOML only if its cost is bounded. A table takes a kilobyte, and `a.` is enough to open one.

use toml::de::DeTable;
use toml_parser::Source;
use toml_parser::lexer::TokenKind;

use super::problem::Problem;

/// Maximum size of a configuration file in bytes. The cluster file is one entry of the replicated log, and is held in memory
/// several times.
pub const TEXT_BYTES_MAX: usize = 8 << 20;

/// Maximum number of `[`, `{` and `.` outside strings and comments: 30 for each of the most sites.
const BRACKETS_MAX: usize = 600_000;

/// Why a text is too large to be parsed.
pub(crate) fn too_large(text: &str, file: &str) -> Option<Problem> {
    let opens =
        |kind| matches!(kind, TokenKind::Dot | TokenKind::LeftSquareBracket | TokenKind::LeftCurlyBracket);
    let brackets = || Source::new(text).lex().filter(|token| opens(token.kind()));
    let what = if text.len() > TEXT_BYTES_MAX {
        format!("the text has {} bytes, and {} MiB are the limit", text.len(), TEXT_BYTES_MAX >> 20)
    } else if text.len() > BRACKETS_MAX && brackets().nth(BRACKETS_MAX).is_some() {
        format!("the text has more than {BRACKETS_MAX} tables and lists, which is the limit")
    } else {
        return None;
    };
    Some(Problem::new(file, "", what, "split it over several clusters"))
}

/// The document; `None` if the text is no TOML, or too large.
pub(crate) fn parse(text: &str) -> Option<DeTable<'_>> {
    too_large(text, "").is_none().then(|| DeTable::parse(text).ok())?.map(toml::Spanned::into_inner)
}

/// As much of the document as is valid TOML; nothing if the text is too large.
pub(crate) fn parse_partly(text: &str) -> DeTable<'_> {
    DeTable::parse_recoverable(if too_large(text, "").is_none() { text } else { "" }).0.into_inner()
}

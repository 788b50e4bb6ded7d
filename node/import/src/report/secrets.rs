//! Removes the passwords and tokens in URLs from the texts of the report.

use std::sync::LazyLock;

use regex::Regex;

/// The user information and the query of a URL.
static IN_URL: LazyLock<Option<Regex>> =
    LazyLock::new(|| Regex::new(r#"[^\s/"@:]+:[^\s/"@]+(?<at>@)|(?<query>\?)[-.0-9A-Z_a-z]+=[^\s"]*"#).ok());

/// Shortens the URLs in a text of the report.
pub(crate) fn redact(text: &str) -> String {
    match text.contains(['@', '?']).then(|| IN_URL.as_ref()).flatten() {
        Some(regex) => regex.replace_all(text, "${query}...${at}").into_owned(),
        None => text.to_owned(),
    }
}

/// Cuts each word at a `?` that a query may follow.
pub(crate) fn without_queries(text: &str) -> String {
    let shorten = |word: &str| match word.split_once('?') {
        Some((before, query)) if !query.is_empty() => format!("{before}?..."),
        _ => word.to_owned(),
    };
    text.split(' ').map(shorten).collect::<Vec<_>>().join(" ")
}

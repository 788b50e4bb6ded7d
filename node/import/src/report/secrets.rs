//! Recognizes the places in which configurations carry passwords and tokens.

use std::sync::LazyLock;

use regex::Regex;

use crate::Value;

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

/// A header's value, which makes its file private if the header's name or the value's scheme suggests a secret.
pub(crate) fn header_value(name: &str, value: String) -> Value {
    let name = name.to_ascii_lowercase();
    let parts = ["auth", "cookie", "credential", "key", "pass", "secret", "signature", "token"];
    let is_secret = parts.iter().any(|part| name.contains(part))
        || ["Basic ", "Bearer "].iter().any(|scheme| value.contains(scheme));
    if is_secret { Value::Secret(value) } else { Value::Text(value) }
}

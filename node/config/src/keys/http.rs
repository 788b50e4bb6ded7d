//! The keys of `[service.http]`.

use toml::de::DeValue;

use super::show::words;
use super::{Key, keys, word};
use crate::model::{Forwarded, Http, Redirect};
use crate::problem::Fault;
use crate::section::{shortened, wrong_type};
use crate::tls::LIST_BYTES_MAX;
use crate::values::boolean;

pub(crate) const HTTP: &[Key<Http>] = keys! {
    /// Controls the `X-Forwarded-For` and `X-Forwarded-Proto` headers of each request.
    /// Values: `"keep"`, `"replace"`, `"append"` or `"if-absent"`.
    ///
    /// - `"keep"`: passes the client's headers on unchanged, and adds none.
    /// - `"replace"`: removes the client's headers and sets new ones, so that clients cannot forge them.
    /// - `"append"`: appends the client's address to its `X-Forwarded-For`. Use this only if all clients are trusted proxies.
    /// - `"if-absent"`: sets each header only if the client has not sent it.
    ///
    ///     forwarded = "replace"
    forwarded = word::<Forwarded>;

    /// Adds a `Strict-Transport-Security` header with this value to responses.
    /// Values: a header value that includes `max-age`.
    /// Applies to: services with `[service.tls]`.
    ///
    ///     hsts = "max-age=63072000"
    hsts = hsts;

    /// Passes malformed requests and non-HTTP traffic on unchanged, instead of refusing them.
    /// Values: `true` or `false`.
    ///
    /// This turns off the protection against request smuggling (docs/http.md).
    ///
    ///     lenient = true
    lenient = boolean;

    /// Redirects every request to the same host and path over HTTPS.
    /// Values: `"https"`.
    /// Applies to: services without servers and without `[service.tls]`.
    ///
    /// docs/http.md explains how this works with ACME challenges.
    ///
    ///     redirect = "https"
    redirect = word::<Redirect>;
};

/// Parses an HSTS value: a list of directives that must include `max-age` (RFC 6797 section 6.1).
fn hsts(value: &DeValue<'_>) -> Result<String, Fault> {
    let remedy = "write hsts = \"max-age=63072000\"";
    let value = value.as_str().ok_or_else(|| wrong_type("a string", value, remedy))?;
    let is_age = |directive: &str| {
        let age = directive.trim().strip_prefix("max-age=");
        age.is_some_and(|age| !age.is_empty() && age.bytes().all(|byte| byte.is_ascii_digit()))
    };
    let printable = value.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic());
    if !printable || value.len() > LIST_BYTES_MAX || !value.split(';').any(is_age) {
        let what = format!("\"{}\" is not a valid header value with `max-age`", shortened(value));
        return Err(Fault::new(what, remedy));
    }
    Ok(value.to_owned())
}

words! {
    Forwarded:
        "replace" = Self::Replace,
        "append" = Self::Append,
        "if-absent" = Self::IfAbsent,
        "keep" = Self::Keep;
    Redirect: "https" = Self::Https;
}

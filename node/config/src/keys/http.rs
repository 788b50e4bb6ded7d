//! The keys of `[service.http]`.

use std::time::Duration;

use cygnet_ha::state::DEFAULTS_LEVEL;
use toml::Value;
use toml::de::DeValue;

use super::rule::header_edits;
use super::show::words;
use super::{Key, Shape, Show, keys, put, word};
use crate::features::SITES_LEVEL;
use crate::http_values::{self as http, LOGGED_HEADERS_MAX, list};
use crate::model::{Balance, Forwarded, Http, Redirect, Retry};
use crate::problem::Fault;
use crate::secrets::Mask;
use crate::section::{shortened, wrong_type};
use crate::tls::LIST_BYTES_MAX;
use crate::values::{boolean, duration, duration_or_never, integer, request_rate};

const MILLISECOND: Duration = Duration::from_millis(1);
const HOUR: Duration = Duration::from_secs(3600);

/// The keys that a service can have without balancing by request.
pub(crate) const CONNECTION_KEYS: [&str; 6] =
    ["forwarded", "hsts", "lenient", "redirect", "head_timeout", "balance"];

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
    forwarded = word::<Forwarded>, default: Some(r#"`"keep"`; `"replace"` for a site"#),
        shape: Some(Shape::of::<Forwarded>());

    /// Adds a `Strict-Transport-Security` header with this value to responses.
    /// Values: a header value that includes `max-age`.
    /// Applies to: services with `[service.tls]`.
    ///
    ///     hsts = "max-age=63072000"
    hsts = hsts;

    /// Passes malformed requests and non-HTTP traffic on unchanged, instead of refusing them.
    /// Values: `true` or `false`.
    ///
    /// This turns off the protection against request smuggling (docs/reference/http.md).
    ///
    ///     lenient = true
    lenient = boolean;

    /// Redirects every request to the same host and path over HTTPS.
    /// Values: `"https"`.
    /// Applies to: services without servers and without `[service.tls]`.
    ///
    /// docs/reference/http.md explains how this works with ACME challenges.
    ///
    ///     redirect = "https"
    redirect = word::<Redirect>, shape: Some(Shape::of::<Redirect>());

    /// The time within which a request's head must be complete, from its first byte.
    /// Values: 1 ms to 1 h, or `"never"`.
    ///
    /// The client then gets status 408. On a port that sites share, the longest value of these sites applies.
    ///
    ///     head_timeout = "30s"
    head_timeout,
        read: Some(|http, v| put(&mut http.head_timeout, v, |v| duration_or_never(v, MILLISECOND..=HOUR))),
        show: |http| or_never(http.head_timeout), since: SITES_LEVEL;

    /// Selects whether a server is chosen for each client connection or for each request.
    /// Values: `"connection"` or `"request"`.
    ///
    /// With `"request"`, clients share the connections to the servers, and can use HTTP/2 (docs/reference/http.md). `max`, `queue` and
    /// `"least-connections"` then count requests. It cannot be combined with `lenient`, `redirect`, `dummy` or `idlers`.
    ///
    ///     balance = "request"
    balance = word::<Balance>, default: Some(r#"`"connection"`; always `"request"` for a site"#), since: SITES_LEVEL,
        shape: Some(Shape::of::<Balance>());

    /// Keeps a client at its server with a cookie of this name.
    /// Values: the name of a cookie.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// The cookie is valid on all nodes, and takes precedence over `sticky`.
    ///
    ///     cookie = "lb"
    cookie = http::token, since: SITES_LEVEL;

    /// Selects which requests are sent to another server after theirs has failed without a response.
    /// Values: `"idempotent"` or `"unsent"`.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// Requests that no server has received are always sent again. With `"idempotent"`, so are GET, HEAD, OPTIONS, TRACE, PUT and
    /// DELETE, once. Write `"unsent"` for an application in which these methods are not safe to repeat.
    ///
    ///     retry = "unsent"
    retry = word::<Retry>, since: SITES_LEVEL, shape: Some(Shape::of::<Retry>());

    /// The time from the end of a request to the head of its response.
    /// Values: 1 ms to 24 h, or `"never"`.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// The client then gets status 504.
    ///
    ///     response_timeout = "30s"
    response_timeout,
        read: Some(|http, v| put(&mut http.response_timeout, v, |v| duration_or_never(v, MILLISECOND..=24 * HOUR))),
        show: |http| or_never(http.response_timeout), since: SITES_LEVEL;

    /// How long a client may send nothing of a request's body that the server is waiting for.
    /// Values: 1 ms to 24 h, or `"never"`.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// The client then gets status 408. Streaming calls such as gRPC, requests whose response has begun, and tunnels have
    /// `idle_timeout` instead (docs/reference/http.md).
    ///
    ///     body_timeout = "5m"
    body_timeout, read: Some(|http, v| put(&mut http.body_timeout, v, body_timeout)),
        show: |http| or_never(Some(http.body_timeout?).filter(|timeout| *timeout != Duration::MAX)),
        default: Some(r#"`"1m"`, or `idle_timeout` if that is shorter"#), since: DEFAULTS_LEVEL;

    /// How long a client's connection stays open without a request.
    /// Values: 1 ms to 24 h.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// On a port that sites share, the longest value of these sites applies.
    ///
    ///     keep_alive = "15s"
    keep_alive = |v| duration(v, MILLISECOND..=24 * HOUR), since: SITES_LEVEL;

    /// The most requests that an HTTP/2 client may have in progress on one connection.
    /// Values: 1 to 1000.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// Clients hold further requests back, so raise it for those with many long gRPC streams. A change applies to new connections.
    /// On a port that sites share, the largest value of these sites applies.
    ///
    ///     max_streams = 500
    max_streams = |v| integer(v, 1..=1000_u32, "number of streams"), since: DEFAULTS_LEVEL;

    /// How long an unused connection to a server stays open for further requests.
    /// Values: 0 s to 1 h; with `"0s"`, clients share no connections.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// Keep it below the keep-alive timeout of the servers.
    ///
    ///     pool_timeout = "30s"
    pool_timeout = |v| duration(v, Duration::ZERO..=HOUR), since: SITES_LEVEL;

    /// Sets and removes headers of each request.
    /// Values: a table of at most 64 header names, each with a value, or `false` to remove the header.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// A value replaces those that the client has sent, and may have variables (docs/reference/rules.md). Headers that delimit a message,
    /// such as `Content-Length`, cannot be changed.
    ///
    ///     request_headers = { "X-Real-IP" = "{client}", "Proxy" = false }
    request_headers, read: Some(|http, v| put(&mut http.request_headers, v, http::header_edits)),
        show: |http| header_edits(&http.request_headers), mask: Some(Mask::TableValues), since: SITES_LEVEL,
        shape: Some(Shape::Map(&Shape::TEXT_OR_FALSE));

    /// Sets and removes headers of each response.
    /// Values: as for `request_headers`.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    ///     response_headers = { "Server" = false }
    response_headers, read: Some(|http, v| put(&mut http.response_headers, v, http::header_edits)),
        show: |http| header_edits(&http.response_headers), since: SITES_LEVEL,
        shape: Some(Shape::Map(&Shape::TEXT_OR_FALSE));

    /// Adds the usual security headers to responses that lack them.
    /// Values: `true` or `false`.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// These are `X-Content-Type-Options: nosniff`, `X-Frame-Options: SAMEORIGIN`, `Referrer-Policy: strict-origin-when-cross-origin`
    /// and, over TLS, `Strict-Transport-Security` for one year unless `hsts` is set.
    ///
    ///     protect = true
    protect = boolean, since: SITES_LEVEL;

    /// The bodies of the error responses that Cygnet itself sends.
    /// Values: a table of statuses from 400 to 599, each with the absolute path of a file of at most 1 MiB.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// The file's extension selects the `Content-Type`. Responses of the servers pass unchanged.
    ///
    ///     pages = { 503 = "/etc/cygnet/sorry.html" }
    pages = http::pages, default: Some("one line of text"), since: SITES_LEVEL, shape: Some(Shape::Map(&Shape::Text));

    /// Limits how many requests one client may send within a period.
    /// Values: `"COUNT/PERIOD"`, with 1 to 10000 requests and a period of 1 s to 1 h.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// Further requests get status 429, and do not count. Clients are counted as for `client_rate`, but by each node separately.
    ///
    ///     request_rate = "100/10s"
    request_rate = request_rate, since: SITES_LEVEL;

    /// Limits the size of a request's body.
    /// Values: a number of bytes, or a size such as `"512KiB"`, `"10MiB"` or `"2GB"`.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// A larger request gets status 413. With 0, no request may have a body.
    ///
    ///     max_body = "10MiB"
    max_body = http::size, since: SITES_LEVEL, shape: Some(Shape::TEXT_OR_INTEGER);

    /// Requires a user and password from this file, by HTTP Basic authentication.
    /// Values: the absolute path of a file with lines `USER:HASH`, as `htpasswd -B` writes them, or lines from `cygnet access hash` (docs/reference/rules.md).
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    ///     basic_auth = "/etc/cygnet/staging.htpasswd"
    basic_auth = http::file, since: SITES_LEVEL;

    /// The header whose value `algorithm = "header-hash"` hashes.
    /// Values: the name of a header.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    ///     hash_header = "X-User"
    hash_header = http::token, since: SITES_LEVEL;

    /// The request headers that the access log records (docs/reference/access-log.md).
    /// Values: a list of at most 16 header names.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    ///     log_request_headers = ["X-Request-Id"]
    log_request_headers = |v| list(v, LOGGED_HEADERS_MAX, http::token), since: SITES_LEVEL;

    /// The response headers that the access log records.
    /// Values: a list of at most 16 header names.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    ///     log_response_headers = ["Content-Type"]
    log_response_headers = |v| list(v, LOGGED_HEADERS_MAX, http::token), since: SITES_LEVEL;
};

fn or_never(timeout: Option<Duration>) -> Option<Value> {
    timeout.map_or(Some("never".into()), |timeout| timeout.show())
}

fn body_timeout(value: &DeValue<'_>) -> Result<Duration, Fault> {
    Ok(duration_or_never(value, MILLISECOND..=24 * HOUR)?.unwrap_or(Duration::MAX))
}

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
    Balance: "request" = Self::Request, "connection" = Self::Connection;
    Retry: "idempotent" = Self::Idempotent, "unsent" = Self::Unsent;
}

//! The keys of `[service.http]`.

use std::time::Duration;

use toml::Value;
use toml::de::DeValue;

use super::service::statuses;
use super::show::words;
use super::{Key, Mask, Shape, Show, edits, forward_auth, keys, put, word};
use crate::limits::LIST_BYTES_MAX;
use crate::model::{
    Balance, Compress, Forwarded, Http, Lookup, Piece, Redirect, Retry, SameSite, Service, SiteTest, Template,
};
use crate::text::problem::{Fault, shortened, wrong_type};
use crate::values::http_values::{LOGGED_HEADERS_MAX, list};
use crate::values::{
    boolean, duration, duration_or_never, host_values, http_values as http, integer, request_rate,
    static_files, template, text_of,
};

const MILLISECOND: Duration = Duration::from_millis(1);
const HOUR: Duration = Duration::from_secs(3600);
const TEST_BYTES_MAX: usize = 1024;

/// The keys that a service can have without balancing by request.
pub(crate) const CONNECTION_KEYS: [&str; 6] =
    ["forwarded", "hsts", "lenient", "redirect", "head_timeout", "balance"];

/// The keys that concern the servers of a service, and not its clients.
pub(crate) const UPSTREAM_KEYS: [&str; 10] = [
    "cookie",
    "cookie_prefix",
    "cookie_same_site",
    "cookie_domain",
    "cookie_secure",
    "retry",
    "retry_statuses",
    "response_timeout",
    "body_timeout",
    "pool_timeout",
];

pub(crate) const HTTP: &[Key<Http>] = keys! {
    /// Controls the `X-Forwarded-For` and `X-Forwarded-Proto` headers of each request.
    /// Values: `"keep"`, `"replace"`, `"append"` or `"if-absent"`.
    ///
    /// - `"keep"`: passes the client's headers on unchanged, and adds none.
    /// - `"replace"`: sets both, and removes the client's `Forwarded`, `X-Real-IP` and `X-Forwarded-*`, so that none can be
    ///   forged. Balancing by request also sets `X-Forwarded-Host`.
    /// - `"append"`: appends the client's address to its `X-Forwarded-For`. Clients can forge the earlier entries, so
    ///   prefer `trusted_proxies` behind a CDN.
    /// - `"if-absent"`: sets each header only if the client has not sent it.
    ///
    ///     forwarded = "append"
    forwarded = word::<Forwarded>,
        default: Some(r#"`"replace"`; a service that only rules lead to follows the site of each rule"#),
        shape: Some(Shape::of::<Forwarded>()), inheritable: true;

    /// Adds a `Strict-Transport-Security` header with this value to responses.
    /// Values: a header value that includes `max-age`.
    /// Applies to: services with `[service.tls]`.
    ///
    ///     hsts = "max-age=63072000"
    hsts = hsts, inheritable: true;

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
        show: |http| or_never(http.head_timeout), inheritable: true;

    /// Selects whether a server is chosen for each client connection or for each request.
    /// Values: `"connection"` or `"request"`.
    ///
    /// With `"request"`, clients share the connections to the servers, and can use HTTP/2 (docs/reference/http.md). `max`, `queue` and
    /// `"least-connections"` then count requests. It cannot be combined with `lenient`, `redirect`, `dummy` or `idlers`.
    ///
    ///     balance = "request"
    balance = word::<Balance>, default: Some(r#"`"connection"`; always `"request"` for a site"#),
        shape: Some(Shape::of::<Balance>());

    /// Keeps a client at its server with a cookie of this name.
    /// Values: the name of a cookie.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// The cookie is valid on all nodes, and takes precedence over `sticky`.
    ///
    ///     cookie = "lb"
    cookie = http::token, inheritable: true;

    /// Makes `cookie` name the application's own cookie, such as `JSESSIONID`, for clients that return no other cookie.
    /// Values: `true` or `false`.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// When a server sets that cookie, Cygnet puts a token for the server and `~` before its value. It removes this prefix from requests.
    /// The name of a server counts as a prefix too, so that the sessions from HAProxy's `cookie ... prefix` go on.
    ///
    ///     cookie = "JSESSIONID"
    ///     cookie_prefix = true
    cookie_prefix = boolean, inheritable: true;

    /// Selects the requests from other sites with which browsers send the sticky cookie.
    /// Values: `"lax"`, `"strict"`, `"none"`, or `"unset"` for a cookie without `SameSite`.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// Write `"none"` if an identity provider returns users with a POST, or another site embeds this one. Browsers accept that only
    /// with `Secure`, so without it the attribute is left out.
    ///
    ///     cookie = "lb"
    ///     cookie_same_site = "none"
    cookie_same_site = word::<SameSite>, shape: Some(Shape::of::<SameSite>()), inheritable: true;

    /// Makes browsers send the sticky cookie to all hosts of this domain.
    /// Values: a domain name.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// A host outside the domain gets a cookie for itself. Rename the cookie when you change this key, or open browsers send two.
    ///
    ///     cookie = "lb"
    ///     cookie_domain = "example.org"
    cookie_domain = host_values::cookie_domain, default: Some("only the request's host"), inheritable: true;

    /// Selects whether browsers send the sticky cookie only over HTTPS.
    /// Values: `true` or `false`.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// With `false`, a client keeps its server when it changes from HTTPS to HTTP.
    ///
    ///     cookie = "lb"
    ///     cookie_secure = false
    cookie_secure = boolean, default: Some("whether the request uses HTTPS"), inheritable: true;

    /// Keeps a client at the server of the same name in all sites and services with this scope.
    /// Values: a text of at most 255 bytes, such as the name of another site or service.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// They need the same `cookie`, and the same names for their servers (docs/web/http.md).
    ///
    ///     cookie = "lb"
    ///     cookie_scope = "shop"
    cookie_scope = |v| text_of(v, 255, "\"shop\""), default: Some("the name of the site or service");

    /// Selects which requests are sent to another server after theirs has failed without a response.
    /// Values: `"idempotent"` or `"unsent"`.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// Requests that no server has received are always sent again. With `"idempotent"`, so are GET, HEAD, OPTIONS, TRACE, PUT,
    /// DELETE, QUERY and the methods of WebDAV except LOCK, once. Write `"unsent"` for an application in which these methods are not safe to repeat.
    ///
    ///     retry = "unsent"
    retry = word::<Retry>, shape: Some(Shape::of::<Retry>()), inheritable: true;

    /// Sends an idempotent request to another server after a response with one of these statuses.
    /// Values: a list of at most 64 statuses from 400 to 599; `[]` for none.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// The client gets the last server's response. The others still count against their servers. A POST is never repeated, and a
    /// sticky client stays with its server (docs/reference/http.md).
    ///
    ///     retry_statuses = [502, 503]
    retry_statuses = statuses, shape: Some(Shape::OneOrList(&Shape::Integer)), inheritable: true;

    /// The time from the end of a request to the head of its response.
    /// Values: 1 ms to 24 h, or `"never"`.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// The client then gets status 504.
    ///
    ///     response_timeout = "30s"
    response_timeout,
        read: Some(read_response_timeout), show: show_response_timeout,
        default: Some(r#"`"5m"`; `"5s"` for the requests of `auth` to this service"#), inheritable: true;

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
        default: Some(r#"`"1m"`, or `idle_timeout` if that is shorter"#), inheritable: true;

    /// How long a client's connection stays open without a request.
    /// Values: 1 ms to 24 h.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// On a port that sites share, the longest value of these sites applies.
    ///
    ///     keep_alive = "15s"
    keep_alive = |v| duration(v, MILLISECOND..=24 * HOUR), inheritable: true;

    /// The most requests that an HTTP/2 or HTTP/3 client may have in progress on one connection.
    /// Values: 1 to 1000.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// Clients hold further requests back, so raise it for those with many long gRPC streams. A change applies to new connections.
    /// On a port that sites share, the largest value of these sites applies.
    ///
    ///     max_streams = 500
    max_streams = |v| integer(v, 1..=1000_u32, "number of streams"), inheritable: true;

    /// Also serves HTTP/3, on the UDP ports of `listen`, and announces that with `Alt-Svc`.
    /// Values: `true` or `false`.
    /// Applies to: sites, and services with `balance = "request"`, if they have TLS 1.3.
    ///
    /// It excludes `transparent`, `accept_proxy`, `route`, ranges of ports, and a UDP service on the same port. If you set
    /// it in `[defaults.http]`, services with one of these settings get no HTTP/3. With `client_authorities`, HTTP/3 is not
    /// announced, because browsers present no certificate over it. See docs/web/http3.md.
    ///
    ///     http3 = true
    http3 = boolean, inheritable: true;

    /// How long an unused connection to a server stays open for further requests.
    /// Values: 0 s to 1 h; with `"0s"`, clients share no connections.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// Keep it below the keep-alive timeout of the servers.
    ///
    ///     pool_timeout = "30s"
    pool_timeout = |v| duration(v, Duration::ZERO..=HOUR), inheritable: true;

    /// Changes the headers of each request.
    /// Values: a table of at most 64 header names, each with a value, `false` (remove), `true` (keep), `{ add = "..." }`, `{ default = "..." }`, `{ regex = '...', to = "..." }`, or a list of such tables.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// A value replaces those that the client has sent, and may have variables (docs/reference/rules.md). Headers that delimit a message,
    /// such as `Content-Length`, cannot be changed. With `false` and `true`, a `*` in the name matches any text.
    /// `Upgrade = false` turns a request for a WebSocket into an ordinary one.
    ///
    ///     request_headers = { "X-Real-IP" = "{client}", "Proxy" = false }
    request_headers, read: Some(|http, v| edits::of_request(v).map(|own| edits::merge(&mut http.request_headers, own))),
        show: |http| edits::show(&http.request_headers), mask: Some(Mask::TableValues),
        shape: Some(edits::SHAPE), inheritable: true;

    /// Changes the headers of each response.
    /// Values: as for `request_headers`.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// With `errors = false`, as in `{ set = "max-age=3600", errors = false }`, an edit skips the statuses from 400 on.
    ///
    ///     response_headers = { "Server" = false }
    response_headers, read: Some(|http, v| edits::of_response(v).map(|own| edits::merge(&mut http.response_headers, own))),
        show: |http| edits::show(&http.response_headers), shape: Some(edits::SHAPE),
        inheritable: true;

    /// Adds the usual security headers to responses that lack them.
    /// Values: `true` or `false`.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// These are `X-Content-Type-Options: nosniff`, `X-Frame-Options: SAMEORIGIN`, `Referrer-Policy: strict-origin-when-cross-origin`
    /// and, over TLS, `Strict-Transport-Security` for one year unless `hsts` is set.
    ///
    ///     protect = true
    protect = boolean, inheritable: true;

    /// Responds to the method TRACE with status 405, before any rule.
    /// Values: `true` or `false`.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    ///     refuse_trace = true
    refuse_trace = boolean, inheritable: true;

    /// Merges the repeated slashes that make a path ambiguous, even if rules restrict paths.
    /// Values: `true` or `false`.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// Rules and servers then get `//admin` as `/admin`. Otherwise the status is 400 if a rule restricts `/admin`.
    /// A rule that builds a new path from the request's, as `rewrite` does, merges all of them.
    ///
    ///     merge_slashes = true
    merge_slashes = boolean, inheritable: true;

    /// The bodies of the error responses that Cygnet itself sends.
    /// Values: a table of statuses from 400 to 599, each with `"shared:PATH"` or the absolute path of a file of at most 1 MiB.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// The file's extension selects the `Content-Type`. Responses of the servers pass unchanged.
    ///
    ///     pages = { 503 = "/etc/cygnet/sorry.html" }
    pages = http::pages, default: Some("one line of text"), shape: Some(Shape::Map(&Shape::Text)),
        inheritable: true;

    /// The directories from which a server can have a file sent, with `X-Accel-Redirect` or `X-Sendfile` (docs/web/files.md).
    /// Values: a table of up to 16 paths, as the header has them, each with the absolute path of a directory that each node has; or a list of such directories.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// Clients cannot request these files themselves. A response that names any other file gets status 502.
    ///
    ///     downloads = { "/protected" = "/srv/app/private" }
    downloads = static_files::downloads, shape: Some(Shape::AnyOf(&[Shape::TEXTS, Shape::Map(&Shape::Text)]));

    /// Limits how many requests one client may send within a period.
    /// Values: `"COUNT/PERIOD"`, with 1 to 10000 requests and a period of 1 s to 1 h.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// Further requests get `rate_status`, and do not count. Clients are counted as for `client_rate`, on all nodes together.
    ///
    ///     request_rate = "100/10s"
    request_rate = request_rate, inheritable: true;

    /// The status of a request that exceeds a `request_rate`, also that of a rule or a policy.
    /// Values: 400 to 599.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    ///     rate_status = 503
    rate_status = |v| integer(v, 400..=599_u16, "status"), inheritable: true;

    /// Limits the size of a request's body.
    /// Values: a number of bytes, or a size such as `"512KiB"`, `"10MiB"` or `"2GB"`.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// A larger request gets status 413. With 0, no request may have a body.
    /// Without this key, a body that Cygnet buffers may have 1 GiB, and any other has no limit. See docs/web/applications.md.
    ///
    ///     max_body = "10MiB"
    max_body = http::size, shape: Some(Shape::TEXT_OR_INTEGER), inheritable: true;

    /// Requires a user and password from this file, by HTTP Basic authentication.
    /// Values: `"shared:PATH"` or the absolute path of a file with lines `USER:HASH`, as `cygnet access password` and `htpasswd -B` write them (docs/reference/rules.md).
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    ///     basic_auth = "/etc/cygnet/staging.htpasswd"
    basic_auth = http::file;

    /// Lets another service decide whether each request may pass (docs/web/login.md).
    /// Values: a table with `service` and `path`, and optionally `headers` and `login`.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// That service gets a GET for `path`. After a 2xx, the request continues with the response's `headers`. After a 401, browsers
    /// are redirected to `login`. If the service fails, the client gets status 503.
    ///
    ///     auth = { service = "api", path = "/auth", headers = ["X-User"], login = "/login?next={url}" }
    auth = forward_auth::of_service, shape: Some(forward_auth::SHAPE);

    /// The proxies in front, such as a CDN, whose `X-Forwarded-For` and `X-Forwarded-Proto` describe the client.
    /// Values: addresses, networks, names of access lists, `"shared:PATH"` or `"file:/PATH"`; `[]` for none.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// The client is the last address in the header that is not trusted itself (docs/services/client-addresses.md).
    ///
    ///     trusted_proxies = ["10.0.5.0/24", "file:/etc/cygnet/public/cdn.list"]
    trusted_proxies = http::trusted_proxies, inheritable: true;

    /// The header in which `trusted_proxies` name the client.
    /// Values: the name of a header that has one address.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    ///     trusted_proxies = "10.0.5.0/24"
    ///     client_header = "CF-Connecting-IP"
    client_header = http::token, default: Some("`X-Forwarded-For`"), inheritable: true;

    /// The header in which `trusted_proxies` state whether the client uses HTTPS.
    /// Values: the name of a header whose value is `https`, `wss`, `on` or `1` for such a client.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// With `client_header = "CloudFront-Viewer-Address"`, the default falls back to `CloudFront-Forwarded-Proto`.
    ///
    ///     trusted_proxies = "10.0.5.0/24"
    ///     scheme_header = "CloudFront-Forwarded-Proto"
    scheme_header = http::token, default: Some("`X-Forwarded-Proto`"), inheritable: true;

    /// Reads a request's whole body before a server is selected, and sends it with `Content-Length`.
    /// Values: `true` or `false`.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// Use it for servers with few workers, and for those that cannot read chunks (docs/web/applications.md). Upgrades and gRPC are exempt.
    ///
    ///     buffer = true
    buffer = boolean, inheritable: true;

    /// Stores the part of a response that a slow client has not taken yet, so that the server is free sooner.
    /// Values: `true` or `false`.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// No data is held back. Event streams, gRPC and upgrades are exempt (docs/web/applications.md).
    ///
    ///     buffer_responses = true
    buffer_responses = boolean, inheritable: true;

    /// Compresses responses with gzip (docs/web/applications.md).
    /// Values: `true` for text, JavaScript, JSON, XML, SVG and WebAssembly; a list of media types, in which `*` matches any text; or `false`.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    ///     compress = true
    compress = http::compress, shape: Some(Shape::TEXTS_OR_BOOLEAN), inheritable: true;

    /// The page that a node requests to test the site (docs/reference/verdict.md).
    /// Values: a path; a host name followed by a path, as in `"shop.example.org/health"`; or `false` for no test.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    /// Choose a page that needs no login, and that has no effect when it is requested every few seconds.
    ///
    ///     test = "/health"
    test,
        read: Some(|http, v| put(&mut http.test, v, |v| site_test(v).map(Some))),
        show: |http| http.test.as_ref().map(show_site_test),
        default: Some(r#"`"/"`; `false` for a service without `listen`"#),
        shape: Some(Shape::TEXT_OR_FALSE), mask: Some(Mask::Query), inheritable: true;

    /// The value that `algorithm = "header-hash"` hashes.
    /// Values: the name of a header, or text with variables, such as `"{cookie.session}"`.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    ///     hash_header = "X-User"
    hash_header, read: Some(|http, v| put(&mut http.hash_header, v, template::hashed)),
        show: |http| show_hashed(http.hash_header.as_ref()?);

    /// The request headers that the access log records (docs/reference/access-log.md).
    /// Values: a list of at most 16 header names.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    ///     log_request_headers = ["X-Request-Id"]
    log_request_headers = |v| list(v, LOGGED_HEADERS_MAX, http::token), inheritable: true;

    /// The response headers that the access log records.
    /// Values: a list of at most 16 header names.
    /// Applies to: sites, and services with `balance = "request"`.
    ///
    ///     log_response_headers = ["Content-Type"]
    log_response_headers = |v| list(v, LOGGED_HEADERS_MAX, http::token), inheritable: true;
};

fn show_hashed(hashed: &Template) -> Option<Value> {
    match hashed.0.as_slice() {
        [Piece::Named(Lookup::Header, name)] => name.show(),
        _ => hashed.show(),
    }
}

impl Show for Compress {
    fn show(&self) -> Option<Value> {
        match self {
            Self::Off => false.show(),
            Self::Text => true.show(),
            Self::Types(types) => types.show(),
        }
    }
}

fn or_never(timeout: Option<Duration>) -> Option<Value> {
    timeout.map_or(Some("never".into()), |timeout| timeout.show())
}

fn read_response_timeout(http: &mut Http, value: &DeValue<'_>) -> Result<(), Fault> {
    http.response_timeout = duration_or_never(value, MILLISECOND..=24 * HOUR)?;
    http.subrequest_timeout = http.response_timeout;
    Ok(())
}

/// No single value stands for the two defaults.
fn show_response_timeout(http: &Http) -> Option<Value> {
    let default = Http::default();
    if http.response_timeout == default.response_timeout
        && http.subrequest_timeout == default.subrequest_timeout
    {
        return None;
    }
    or_never(http.response_timeout)
}

fn body_timeout(value: &DeValue<'_>) -> Result<Duration, Fault> {
    Ok(duration_or_never(value, MILLISECOND..=24 * HOUR)?.unwrap_or(Duration::MAX))
}

/// Parses an HSTS value: a list of directives that must include `max-age` (RFC 6797 section 6.1).
fn site_test(value: &DeValue<'_>) -> Result<SiteTest, Fault> {
    let remedy =
        "write a path such as \"/health\", a host and a path such as \"shop.example.org/health\", or false";
    if value.as_bool() == Some(false) {
        return Ok(SiteTest::Off);
    }
    let given = value.as_str().ok_or_else(|| wrong_type("a string or false", value, remedy))?;
    let invalid = || Fault::new(format!("\"{}\" is not a page that can be tested", shortened(given)), remedy);
    let (host, path) = given.split_at(given.find('/').ok_or_else(invalid)?);
    let is_host = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    let is_path = path.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#');
    if !is_host || !is_path || given.len() > TEST_BYTES_MAX {
        return Err(invalid());
    }
    let host = (!host.is_empty()).then(|| host.to_ascii_lowercase());
    Ok(SiteTest::Get { host, path: path.to_owned() })
}

fn show_site_test(test: &SiteTest) -> Value {
    match test {
        SiteTest::Off => false.into(),
        SiteTest::Get { host, path } => format!("{}{path}", host.as_deref().unwrap_or_default()).into(),
    }
}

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
    SameSite: "lax" = Self::Lax, "strict" = Self::Strict, "none" = Self::None, "unset" = Self::Unset;
    Retry: "idempotent" = Self::Idempotent, "unsent" = Self::Unsent;
}

/// The default values for this service.
pub(crate) fn default_http(service: &Service) -> Http {
    if service.site.is_some() {
        Http::of_site()
    } else if service.tls.is_some() || !service.listen.is_empty() {
        Http::with_clients()
    } else {
        Http::default()
    }
}

//! The settings of `[service.http]`.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use super::{ClientRate, Clients, HeaderEdit, ListOf, Listed, Template};

/// The HTTP processing of a service. The fields from `cookie` on need [`Balance::Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Http {
    /// Whether, and how, `X-Forwarded-For` and `X-Forwarded-Proto` are set.
    pub forwarded: Forwarded,
    /// The value of `Strict-Transport-Security` in responses over TLS.
    pub hsts: Option<String>,
    /// Whether malformed input passes unchanged, as in Pen, instead of being refused.
    pub lenient: bool,
    /// Redirects every request, without contacting a server.
    pub redirect: Option<Redirect>,
    /// The time for a request's head, from its first byte; `None` for no limit.
    pub head_timeout: Option<Duration>,
    /// Whether a server is selected for each connection or for each request.
    pub balance: Balance,
    /// The name of the cookie that keeps a client at its server.
    pub cookie: Option<String>,
    /// Whether that cookie is the application's own, whose value gets a prefix.
    pub cookie_prefix: bool,
    /// The cookie's `SameSite` attribute.
    pub cookie_same_site: SameSite,
    /// The cookie's `Domain` attribute.
    pub cookie_domain: Option<String>,
    /// Whether the cookie has `Secure`; `None`: if the client uses HTTPS.
    pub cookie_secure: Option<bool>,
    /// Replaces the service's name in the cookie's value, so that several services share a binding.
    pub cookie_scope: Option<String>,
    /// The requests that are sent again after a server has failed.
    pub retry: Retry,
    /// The statuses after which an idempotent request goes to another server.
    pub retry_statuses: Vec<u16>,
    /// The time from the end of a request to the head of its response; `None` for no limit.
    pub response_timeout: Option<Duration>,
    /// The longest silence towards a request of `auth`. It differs from `response_timeout` only in its default.
    pub subrequest_timeout: Option<Duration>,
    /// The longest pause within a request's body; `None` for the default, which depends on `idle_timeout`.
    pub body_timeout: Option<Duration>,
    /// How long a client connection stays open without a request.
    pub keep_alive: Duration,
    /// The most concurrent streams of an HTTP/2 or HTTP/3 client's connection.
    pub max_streams: u32,
    /// Whether HTTP/3 is wanted. [`Service::has_http3`](super::Service::has_http3) says whether it is served.
    pub http3: bool,
    /// How long an unused server connection stays in the pool; zero turns the pool off.
    pub pool_timeout: Duration,
    /// The changes to the headers of each request.
    pub request_headers: Vec<HeaderEdit>,
    /// The changes to the headers of each response.
    pub response_headers: Vec<HeaderEdit>,
    /// Whether responses get the usual security headers where the server has not set them.
    pub protect: bool,
    /// Whether TRACE gets status 405.
    pub refuse_trace: bool,
    /// Whether repeated slashes are merged also where rules restrict paths.
    pub merge_slashes: bool,
    /// The files for the bodies of Cygnet's own responses, by status.
    pub pages: BTreeMap<u16, PathBuf>,
    /// The directories from which a server can have a file sent, by the path that stands for each in its header.
    pub downloads: BTreeMap<String, PathBuf>,
    /// The request rate limit for each client.
    pub request_rate: Option<ClientRate>,
    /// The status of a request beyond any `request_rate`.
    pub rate_status: u16,
    /// The size limit of a request's body.
    pub max_body: Option<ByteSize>,
    /// The password file that requests are authenticated against.
    pub basic_auth: Option<PathBuf>,
    /// The service that decides whether a request may pass.
    pub auth: Option<Auth>,
    /// The peers whose headers name the client.
    pub trusted_proxies: Vec<Listed<Clients>>,
    /// The header in which they name it, instead of `X-Forwarded-For`.
    pub client_header: Option<String>,
    /// The header in which they name the client's scheme, instead of `X-Forwarded-Proto`.
    pub scheme_header: Option<String>,
    /// Whether a request's whole body is read before a server is selected.
    pub buffer: bool,
    /// Whether the part of a response that its client has not taken yet goes to the disk.
    pub buffer_responses: bool,
    /// The responses that are compressed.
    pub compress: Compress,
    /// The value that [`HashOf::Header`](super::HashOf::Header) hashes.
    pub hash_header: Option<Template>,
    /// The request headers that the access log records.
    pub log_request_headers: Vec<String>,
    /// The response headers that the access log records.
    pub log_response_headers: Vec<String>,
    /// The node's own request to the service; `None` for the default.
    pub test: Option<SiteTest>,
}

/// The request by which a node tests a site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SiteTest {
    /// `test = false`.
    Off,
    /// A `GET` request.
    Get {
        /// `None` for the site's first name.
        host: Option<String>,
        /// Begins with a slash.
        path: String,
    },
}

impl Default for Http {
    fn default() -> Self {
        Self {
            forwarded: Forwarded::Keep,
            hsts: None,
            lenient: false,
            redirect: None,
            head_timeout: Some(Duration::from_secs(10)),
            balance: Balance::Connection,
            cookie: None,
            cookie_prefix: false,
            cookie_same_site: SameSite::Lax,
            cookie_domain: None,
            cookie_secure: None,
            cookie_scope: None,
            retry: Retry::Idempotent,
            retry_statuses: Vec::new(),
            response_timeout: Some(Duration::from_secs(300)),
            subrequest_timeout: Some(Duration::from_secs(5)),
            body_timeout: None,
            keep_alive: Duration::from_secs(120),
            max_streams: 100,
            http3: false,
            pool_timeout: Duration::from_secs(4),
            request_headers: Vec::new(),
            response_headers: Vec::new(),
            protect: false,
            refuse_trace: false,
            merge_slashes: false,
            pages: BTreeMap::new(),
            downloads: BTreeMap::new(),
            request_rate: None,
            rate_status: 429,
            max_body: None,
            basic_auth: None,
            auth: None,
            trusted_proxies: Vec::new(),
            client_header: None,
            scheme_header: None,
            buffer: false,
            buffer_responses: false,
            compress: Compress::Off,
            hash_header: None,
            test: None,
            log_request_headers: Vec::new(),
            log_response_headers: Vec::new(),
        }
    }
}

impl Http {
    /// The defaults of a service with clients of its own. [`Self::default`] has those of a service that only rules lead to,
    /// which leaves the forwarding headers to the site of each rule.
    #[must_use]
    pub fn with_clients() -> Self {
        Self { forwarded: Forwarded::Replace, ..Self::default() }
    }

    /// The defaults of a site.
    #[must_use]
    pub fn of_site() -> Self {
        Self { balance: Balance::Request, ..Self::with_clients() }
    }
}

/// Forward authentication: another service decides on each request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Auth {
    /// The name of that service.
    pub service: String,
    /// The path and query of the request to it.
    pub path: String,
    /// The headers of its response that are added to the request; `*` matches any text.
    pub headers: Vec<String>,
    /// The URL to which browsers are redirected after status 401.
    pub login: Option<Template>,
}

/// The responses that are compressed with gzip.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Compress {
    /// None.
    #[default]
    Off,
    /// Those with the usual types of text.
    Text,
    /// Those with these media types, in which `*` matches any text.
    Types(Vec<String>),
}

/// The unit for which a server is selected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Balance {
    /// Each client connection has one server connection.
    #[default]
    Connection,
    /// Each request gets a server, and server connections are pooled.
    Request,
}

/// The requests that are sent again after a server has failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Retry {
    /// Unsent requests, and those with an idempotent method (RFC 9110 section 9.2.2).
    #[default]
    Idempotent,
    /// Only requests that no server has received.
    Unsent,
}

/// The requests from other sites with which a browser sends the sticky cookie.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SameSite {
    /// Links, but no POST and no embedded content.
    Lax,
    /// No such request.
    Strict,
    /// All requests.
    None,
    /// The browser decides, because the cookie lacks the attribute.
    Unset,
}

/// A size in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ByteSize(pub u64);

/// Formats the size with the largest unit that expresses it exactly.
impl fmt::Display for ByteSize {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units =
            [("GiB", 1 << 30), ("GB", 1_000_000_000), ("MiB", 1 << 20), ("MB", 1_000_000), ("KiB", 1 << 10)];
        let fitting = units.into_iter().find(|(_, bytes)| self.0 > 0 && self.0.is_multiple_of(*bytes));
        let (unit, bytes) = fitting.unwrap_or(("B", 1));
        write!(out, "{}{unit}", self.0 / bytes)
    }
}

/// The content of a file that `[service.http]` or a rule names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum HttpFile {
    /// The body of a response.
    Page,
    /// Users and their password hashes.
    Passwords,
    /// The entries of a condition.
    List(ListOf),
    /// A directory whose files are sent.
    Root,
}

/// Where the requests of a service are redirected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Redirect {
    /// Redirect to the same host and path over HTTPS.
    Https,
}

/// The treatment of a request's `X-Forwarded-For` and `X-Forwarded-Proto` headers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Forwarded {
    /// The headers pass unchanged.
    #[default]
    Keep,
    /// The client's forwarding headers are replaced or removed, so they cannot be forged.
    Replace,
    /// The client's address is appended to its list, for clients that are trusted proxies.
    Append,
    /// Each header is set if it is missing, as in Pen.
    IfAbsent,
}

//! The settings of `[service.http]`.

/// The header processing of an HTTP service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Http {
    /// Whether, and how, `X-Forwarded-For` and `X-Forwarded-Proto` are set.
    pub forwarded: Forwarded,
    /// The value of `Strict-Transport-Security` in responses over TLS.
    pub hsts: Option<String>,
    /// Whether malformed input passes unchanged, as in Pen, instead of being refused.
    pub lenient: bool,
    /// Redirects every request, without contacting a server.
    pub redirect: Option<Redirect>,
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
    /// The client's headers are replaced, so they cannot be forged.
    Replace,
    /// The client's address is appended to its list, for clients that are trusted proxies.
    Append,
    /// Each header is set if it is missing, as in Pen.
    IfAbsent,
}

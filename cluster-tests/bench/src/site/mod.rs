//! The web site that every proxy serves where requests are balanced.
//!
//! The host name selects the site. Then come four rules, none of which matches the requests of the load:
//!
//! | request | result |
//! |---|---|
//! | `/old` | redirected to `/page` |
//! | below `/admin`, unless from [`OFFICE`] | 403 |
//! | below `/api` | sent to the API server |
//! | ends with `.bak` | 404 |
//!
//! A cookie selects the server, `X-Forwarded-For` and `X-Forwarded-Proto` are replaced, responses over TLS get HSTS,
//! and server connections are pooled. `peers` has this in each proxy's syntax, and [`proof`] checks it.

mod curl;
pub(super) mod features;
pub(super) mod proof;

use anyhow::{Context, Result};

use super::origin::PAGE;
use super::peers::Setup;
use super::request::Request;
use curl::Curl;

/// The clients that may request `/admin`; the load is not among them.
pub(super) const OFFICE: &str = "192.0.2.0/24";
/// The name of the cookie that selects the server.
pub(super) const COOKIE: &str = "lb";
/// The value of `Strict-Transport-Security`.
pub(super) const HSTS: &str = "max-age=31536000";

/// The request of a browser that has visited the site before, and so has the proxy's cookie.
pub(super) fn returning_visitor(setup: &Setup, path: &'static str) -> Result<Request> {
    let first = Curl::new(setup).get(&Request::browser(PAGE.path, None))?;
    // nginx sets no cookie: it hashes one that the application has set.
    let cookie = first
        .header("set-cookie")
        .and_then(|header| header.split(';').next())
        .map_or_else(|| format!("{COOKIE}=4be1c07a"), str::to_owned);
    Ok(Request::browser(path, Some(&cookie)))
}

/// The value of `Strict-Transport-Security` in a response on a new connection.
pub(super) fn hsts(setup: &Setup) -> Result<String> {
    let response = Curl::new(setup).get(&Request::browser(PAGE.path, None))?;
    response.header("strict-transport-security").map(str::to_owned).context("the response has no HSTS")
}

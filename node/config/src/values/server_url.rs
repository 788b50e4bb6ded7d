//! Servers that are written as URLs, such as `https://10.0.0.5:8443`.

use toml::de::DeValue;

use crate::model::Endpoint;
use crate::text::problem::Fault;
use crate::values::{ports, quoted};

/// The scheme in lower case, and the rest.
pub(crate) fn split<'v>(value: &'v DeValue<'_>) -> Option<(String, &'v str)> {
    let (scheme, rest) = value.as_str()?.split_once("://")?;
    // `unix:///run/app.sock` is a socket.
    let is_scheme = scheme != "unix" && scheme.chars().all(|c| c.is_ascii_alphanumeric());
    is_scheme.then(|| (scheme.to_ascii_lowercase(), rest))
}

/// Parses the address of a server, with or without a scheme.
pub(crate) fn address(value: &DeValue<'_>) -> Result<Endpoint, Fault> {
    let Some((scheme, rest)) = split(value) else { return ports::server_or_same_port(value) };
    let default_port = match scheme.as_str() {
        "http" => 80,
        "https" => 443,
        _ => {
            let remedy = "write address and port alone; a table `server` takes tls = {} for TLS, and http2 = true for gRPC";
            return Err(Fault::new(format!("the scheme {} is not supported", quoted(&scheme)), remedy));
        }
    };
    if rest.starts_with("unix:") {
        return Err(Fault::new("a Unix socket has no scheme", "write \"unix:/PATH\""));
    }
    // No message quotes a URL with credentials or a query, which may be secrets.
    if rest.contains('@') {
        return Err(Fault::new("the URL has a user", "remove it; `request_headers` can set Authorization"));
    }
    let authority = rest.strip_suffix('/').unwrap_or(rest);
    if authority.contains(['/', '?', '#']) {
        let remedy =
            "remove it; rule = [{ path = \"/\", rewrite = \"/app/\" }] puts a prefix before each path";
        return Err(Fault::new("the URL has a path or a query", remedy));
    }
    let has_port = authority.contains(':') && !authority.ends_with(']');
    let is_srv_name = authority.starts_with('_');
    let address =
        if has_port || is_srv_name { authority.to_owned() } else { format!("{authority}:{default_port}") };
    ports::server_or_same_port(&DeValue::String(address.into()))
}

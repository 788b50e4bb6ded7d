//! Finds the client behind trusted proxies.

use std::net::{IpAddr, SocketAddr};

use cygnet_config::model::Http;

use super::conditions::ClientSet;
use super::{Denial, Origin, Request, Resources};
use crate::http::section::elements;

/// Its value always ends with a port, and has no brackets. So `2001:db8::1:443` is not the address that it seems to be.
const CLOUDFRONT_CLIENT: &str = "cloudfront-viewer-address";
/// CloudFront sends this in place of `X-Forwarded-Proto`.
const CLOUDFRONT_SCHEME: &str = "cloudfront-forwarded-proto";

#[derive(Debug)]
pub(super) struct TrustedProxies {
    proxies: ClientSet,
    /// `None` for `X-Forwarded-For`.
    header: Option<String>,
    is_cloudfront: bool,
    /// The first of these that a request has counts.
    scheme_headers: Vec<String>,
}

impl TrustedProxies {
    pub(super) fn new(http: &Http, resources: &mut impl Resources) -> Option<Self> {
        if http.trusted_proxies.is_empty() {
            return None;
        }
        let header = http.client_header.clone();
        let is_cloudfront = header.as_ref().is_some_and(|name| name.eq_ignore_ascii_case(CLOUDFRONT_CLIENT));
        let mut scheme_headers =
            vec![http.scheme_header.as_deref().unwrap_or("x-forwarded-proto").to_owned()];
        if is_cloudfront && http.scheme_header.is_none() {
            scheme_headers.push(CLOUDFRONT_SCHEME.to_owned());
        }
        Some(Self {
            proxies: ClientSet::new(&http.trusted_proxies, resources),
            header,
            is_cloudfront,
            scheme_headers,
        })
    }

    pub(super) fn set(&self) -> &ClientSet {
        &self.proxies
    }

    /// A request without the header is the proxy's own, such as its health check.
    pub(super) fn origin(&self, request: &Request<'_>) -> Result<Origin, Denial> {
        let peer = request.origin;
        if !self.proxies.contains(peer.client)? {
            return Ok(peer);
        }
        let client = match &self.header {
            Some(name) => self.only_address(request.header(name.as_bytes()))?,
            None => self.last_untrusted(request)?,
        };
        let scheme = self
            .scheme_headers
            .iter()
            .find_map(|name| request.header(name.as_bytes()).flat_map(elements).next_back());
        Ok(Origin {
            client: client.unwrap_or(peer.client),
            is_https: scheme.map_or(peer.is_https, is_secure),
            peer: peer.client,
            is_proxied: true,
        })
    }

    /// The client itself may have written everything to the left of its own address.
    fn last_untrusted(&self, request: &Request<'_>) -> Result<Option<SocketAddr>, Denial> {
        let mut client = None;
        for entry in request.header(b"x-forwarded-for").flat_map(elements).rev() {
            if !self.proxies.contains(*client.insert(self.address(entry)?))? {
                break;
            }
        }
        Ok(client)
    }

    fn only_address<'a>(
        &self,
        mut values: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Option<SocketAddr>, Denial> {
        match (values.next(), values.next()) {
            (value, None) => value.map(|value| self.address(value)).transpose(),
            _ => Err(Denial::InvalidClient),
        }
    }

    /// An invalid address is refused, because that of the proxy in its place would pass a rule for inside clients.
    fn address(&self, value: &[u8]) -> Result<SocketAddr, Denial> {
        let text = str::from_utf8(value).unwrap_or_default();
        let parsed = if self.is_cloudfront {
            with_port(text).or_else(|| without_port(text))
        } else {
            without_port(text).or_else(|| with_port(text))
        };
        let parsed = parsed.ok_or(Denial::InvalidClient)?;
        match parsed.ip().to_canonical() {
            // It stands for a client of a Unix socket, which no limit applies to.
            ip if ip.is_unspecified() => Err(Denial::InvalidClient),
            ip => Ok(SocketAddr::new(ip, parsed.port())),
        }
    }
}

fn without_port(text: &str) -> Option<SocketAddr> {
    text.trim_matches(['[', ']']).parse::<IpAddr>().ok().map(|ip| SocketAddr::new(ip, 0))
}

/// An IPv6 address may lack its brackets.
fn with_port(text: &str) -> Option<SocketAddr> {
    text.parse().ok().or_else(|| {
        let (ip, port) = text.rsplit_once(':')?;
        Some(SocketAddr::new(ip.parse().ok()?, port.parse().ok()?))
    })
}

fn is_secure(scheme: &[u8]) -> bool {
    ["https", "wss", "on", "1"].iter().any(|word| scheme.eq_ignore_ascii_case(word.as_bytes()))
}

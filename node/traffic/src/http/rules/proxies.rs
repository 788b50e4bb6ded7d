//! Finds the client behind trusted proxies.

use std::net::{IpAddr, SocketAddr};

use cygnet_config::model::Http;

use super::conditions::ClientSet;
use super::{Denial, Origin, Request, Resources};
use crate::http::section::elements;

#[derive(Debug)]
pub(super) struct TrustedProxies {
    proxies: ClientSet,
    /// `None` for `X-Forwarded-For`.
    header: Option<String>,
}

impl TrustedProxies {
    pub(super) fn new(http: &Http, resources: &mut impl Resources) -> Option<Self> {
        let header = http.client_header.clone();
        (!http.trusted_proxies.is_empty())
            .then(|| Self { proxies: ClientSet::new(&http.trusted_proxies, resources), header })
    }

    /// A request without the header is the proxy's own, such as its health check.
    pub(super) fn origin(&self, request: &Request<'_>) -> Result<Origin, Denial> {
        let peer = request.origin;
        if !self.proxies.contains(peer.client)? {
            return Ok(peer);
        }
        let client = match &self.header {
            Some(name) => only_address(request.header(name.as_bytes()))?,
            None => self.last_untrusted(request)?,
        };
        let scheme = request.header(b"x-forwarded-proto").flat_map(elements).next_back();
        let is_secure =
            |scheme: &[u8]| scheme.eq_ignore_ascii_case(b"https") || scheme.eq_ignore_ascii_case(b"wss");
        Ok(Origin {
            client: client.unwrap_or(peer.client),
            is_https: scheme.map_or(peer.is_https, is_secure),
            is_proxied: true,
        })
    }

    /// The client itself may have written everything to the left of its own address.
    fn last_untrusted(&self, request: &Request<'_>) -> Result<Option<SocketAddr>, Denial> {
        let mut client = None;
        for entry in request.header(b"x-forwarded-for").flat_map(elements).rev() {
            if !self.proxies.contains(*client.insert(address(entry)?))? {
                break;
            }
        }
        Ok(client)
    }
}

fn only_address<'a>(mut values: impl Iterator<Item = &'a [u8]>) -> Result<Option<SocketAddr>, Denial> {
    match (values.next(), values.next()) {
        (value, None) => value.map(address).transpose(),
        _ => Err(Denial::InvalidClient),
    }
}

/// An invalid address is refused, because that of the proxy in its place would pass a rule for inside clients.
fn address(value: &[u8]) -> Result<SocketAddr, Denial> {
    let text = str::from_utf8(value).unwrap_or_default();
    let bare = text.trim_matches(['[', ']']).parse::<IpAddr>().map(|ip| SocketAddr::new(ip, 0));
    let parsed = bare.or_else(|_| text.parse()).map_err(|_| Denial::InvalidClient)?;
    match parsed.ip().to_canonical() {
        // It stands for a client of a Unix socket, which no limit applies to.
        ip if ip.is_unspecified() => Err(Denial::InvalidClient),
        ip => Ok(SocketAddr::new(ip, parsed.port())),
    }
}

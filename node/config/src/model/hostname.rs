//! Host names of servers, and the settings for resolving them.

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use super::{ClusterConfig, Service};

/// A host name that a server has instead of an address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostName {
    /// The name in lower-case ASCII, without a trailing dot.
    pub name: String,
    /// The port; `None` for an SRV name, whose records provide it.
    pub port: Option<u16>,
}

impl HostName {
    /// The name that the server's certificate must match. For an SRV name, this is its domain (RFC 6125).
    #[must_use]
    pub fn certificate_name(&self) -> &str {
        let is_label = |label: &str| label.starts_with('_');
        let mut rest = self.name.as_str();
        while let Some((label, below)) = rest.split_once('.')
            && self.port.is_none()
            && is_label(label)
        {
            rest = below;
        }
        rest
    }
}

impl fmt::Display for HostName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            Some(port) => write!(out, "{}:{port}", self.name),
            None => self.name.fmt(out),
        }
    }
}

/// How host names are looked up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dns {
    /// The name servers, in order; none: those of the system.
    pub nameservers: Vec<SocketAddr>,
    /// The address family of servers.
    pub family: AddressFamily,
    /// The longest time between two look-ups of a name.
    pub max_ttl: Duration,
}

impl Dns {
    /// The shortest time between two look-ups of a name, whatever its time to live.
    pub const TTL_MIN: Duration = Duration::from_secs(5);
    /// The longest time between two lookups. Resolvers cache responses, so frequent queries cost them little.
    pub const TTL_MAX: Duration = Duration::from_secs(300);
}

impl Default for Dns {
    fn default() -> Self {
        Self { nameservers: Vec::new(), family: AddressFamily::default(), max_ttl: Self::TTL_MIN }
    }
}

/// Which addresses of a host name are used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AddressFamily {
    /// IPv4, unless the name has no such address or only its IPv6 addresses have a route.
    #[default]
    PreferIpv4,
    /// IPv6, unless the name has no such address or only its IPv4 addresses have a route.
    PreferIpv6,
    /// IPv4 only.
    Ipv4,
    /// IPv6 only.
    Ipv6,
}

/// Whether a host name yields one server or several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Resolve {
    /// One server, at one of the addresses.
    #[default]
    First,
    /// One server for each address.
    All,
}

/// The host names of a configuration.
#[must_use]
pub fn host_names(config: &ClusterConfig) -> BTreeSet<&HostName> {
    let servers = config.services.iter().flat_map(Service::all_servers);
    servers.filter_map(|server| server.address.named()).collect()
}

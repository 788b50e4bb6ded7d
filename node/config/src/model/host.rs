//! A host name in the place of an address.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

/// A host name that a server has instead of an address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostName {
    /// As DNS has it: ASCII, small letters, no dot at the end.
    pub name: String,
    /// The port; `None`: the name is that of SRV records, which say it.
    pub port: Option<u16>,
}

impl HostName {
    /// The name that the certificate of such a server has: of SRV records, the domain that they are for (RFC 6125).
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
    /// The longest. Resolvers cache a response as long as they may, so this costs them little.
    pub const TTL_MAX: Duration = Duration::from_secs(300);
}

impl Default for Dns {
    fn default() -> Self {
        Self { nameservers: Vec::new(), family: AddressFamily::default(), max_ttl: Self::TTL_MAX }
    }
}

/// Which addresses of a host name are used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AddressFamily {
    /// IPv4, unless the name has no such address or only its IPv6 addresses have a route.
    #[default]
    PreferIpv4,
    /// The reverse.
    PreferIpv6,
    /// IPv4 only.
    Ipv4,
    /// IPv6 only.
    Ipv6,
}

/// How many servers the addresses of a host name are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Resolve {
    /// One, at one of them.
    #[default]
    First,
    /// One at each.
    All,
}

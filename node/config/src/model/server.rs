//! A server of a service, and where it is.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

use super::{HostName, Resolve, TlsConnect};

/// A place to listen on or to connect to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Endpoint {
    /// An address and a port.
    Inet(SocketAddr),
    /// A Unix stream socket.
    Unix(PathBuf),
    /// A host name whose address is not known (yet). Only servers have one.
    Named(HostName),
}

impl Endpoint {
    /// The address and the port, if they are known.
    #[must_use]
    pub fn inet(&self) -> Option<SocketAddr> {
        match self {
            Self::Inet(address) => Some(*address),
            Self::Unix(_) | Self::Named(_) => None,
        }
    }

    /// Whether it is a Unix socket.
    #[must_use]
    pub fn is_unix(&self) -> bool {
        matches!(self, Self::Unix(_))
    }

    /// The host name, if there is one in the place of an address.
    #[must_use]
    pub fn named(&self) -> Option<&HostName> {
        match self {
            Self::Named(host) => Some(host),
            Self::Inet(_) | Self::Unix(_) => None,
        }
    }
}

impl From<SocketAddr> for Endpoint {
    fn from(address: SocketAddr) -> Self {
        Self::Inet(address)
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Inet(address) => address.fmt(out),
            Self::Unix(path) => path.display().fmt(out),
            Self::Named(host) => host.fmt(out),
        }
    }
}

/// A server behind a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// Its name.
    pub name: String,
    /// Its address.
    pub address: Endpoint,
    /// The host name that the address belongs to, once it was found ([`resolved`](crate::resolved)).
    pub host: Option<HostName>,
    /// The host name in its SRV record.
    pub target: Option<String>,
    /// Whether `host` stands for several machines, so that another address is another machine.
    pub shares_host: bool,
    /// How many servers the addresses of its host name are.
    pub resolve: Resolve,
    /// Share of connections, 1..=256 (0 only with Pen's rules: none). Default 1.
    pub weight: u16,
    /// The lower the earlier, with [`super::Algorithm::Priority`].
    pub priority: i32,
    /// 0 for a regular server. A backup has a higher tier, and gets clients only while no server of a lower one is available.
    pub tier: u32,
    /// Connections at once over all workers; 0 = no limit.
    pub max: u32,
    /// The limit for clients whose remembered server this is, if it is larger than `max`.
    pub hard: u32,
    /// The access list that clients of this server must pass.
    pub acl: Option<String>,
    /// The port that the health check asks, instead of the one for connections.
    pub check_port: Option<u16>,
    /// The server is told who its client is, by a header of the PROXY protocol.
    pub proxy_protocol: bool,
    /// That header is of version 1, a line of text.
    pub proxy_v1: bool,
    /// The server speaks TLS.
    pub tls: Option<TlsConnect>,
}

impl Server {
    /// A server with the defaults of the file.
    pub fn new(name: impl Into<String>, address: impl Into<Endpoint>) -> Self {
        Self {
            name: name.into(),
            address: address.into(),
            host: None,
            target: None,
            shares_host: false,
            resolve: Resolve::First,
            weight: 1,
            priority: 0,
            tier: 0,
            max: 0,
            hard: 0,
            acl: None,
            check_port: None,
            proxy_protocol: false,
            proxy_v1: false,
            tls: None,
        }
    }
}

//! Access control for services: access lists by address and by country, bans, and passwords.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;

pub mod acl;
pub mod bans;
pub mod geo;
pub mod leaks;
pub mod passwords;

/// An access list.
pub trait Permits: fmt::Debug + Send + Sync {
    /// Whether a client with this address is known to be permitted.
    fn permits(&self, client: IpAddr) -> bool;

    /// Like [`Self::permits`]; `None` if that depends on a country database that could not be read.
    fn verdict(&self, client: IpAddr) -> Option<bool> {
        Some(self.permits(client))
    }

    /// Whether the list names countries, and their database could not be read.
    fn lacks_countries(&self) -> bool {
        false
    }

    /// The networks of the entries that permit.
    fn named_networks(&self) -> Vec<IpNet> {
        Vec::new()
    }
}

/// Whether a list permits a client. Clients of a Unix socket always pass: the mode of the socket controls access.
pub(crate) fn may_pass(list: Option<&Arc<dyn Permits>>, peer: SocketAddr) -> bool {
    list.is_none_or(|list| is_unix(peer) || list.permits(peer.ip()))
}

/// Whether this is the placeholder address of a Unix socket client.
pub(crate) fn is_unix(peer: SocketAddr) -> bool {
    peer.ip() == IpAddr::V4(Ipv4Addr::UNSPECIFIED) && peer.port() == 0
}

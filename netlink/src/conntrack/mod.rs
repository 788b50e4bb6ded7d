//! Connections that the kernel translates: what the holder of an address tells the other nodes, so that they
//! can go on with them.

mod events;
mod message;
mod table;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

pub use events::Events;
pub use message::understood;
pub use table::Table;

/// What a connection is made of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Transport {
    /// Segments of a TCP connection.
    Tcp,
    /// Datagrams with the same addresses and ports.
    Udp,
}

/// A TCP connection, or a flow of datagrams, that the kernel leads to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Connection {
    /// TCP or UDP.
    pub transport: Transport,
    /// The client.
    pub client: SocketAddr,
    /// The virtual address and port that the client asked.
    pub service: SocketAddr,
    /// The server.
    pub server: SocketAddr,
    /// The client that the server sees: the virtual address with a port, or the client itself.
    pub source: SocketAddr,
}

/// A connection, with what the kernel counts of it. Hosts count nothing unless they are told to (`net.netfilter.nf_conntrack_acct` and
/// `nf_conntrack_timestamp`), and then only for connections that begin afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counted {
    /// The connection.
    pub connection: Connection,
    /// Bytes of packets from the client, and to it.
    pub bytes: Option<[u64; 2]>,
    /// When it began, since 1970.
    pub begun: Option<Duration>,
}

/// What happens to a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// Both ends have spoken. May come more than once.
    Begun(Connection),
    /// Both ends have closed it, or one has reset it. The kernel remembers it for a while, and only says this if the rules ask for it.
    Closed {
        /// The connection.
        connection: Connection,
        /// One end has reset it; the kernel does not say which.
        reset: bool,
    },
    /// The kernel has forgotten it: it has ended, or was silent for too long.
    Ended(Counted),
    /// The same of one that the server has refused, or never answered.
    Unanswered(Counted),
    /// The kernel had more events than room for them: only [`Table::list`] tells what there is now.
    Lost,
}

/// How full the host's table of connections is. It has all connections of the host, not only ours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The connections in it.
    pub entries: u64,
    /// How many it takes. Then new connections are dropped.
    pub limit: u64,
}

/// How many connections were changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Done {
    /// As asked.
    pub done: usize,
    /// The kernel refused: another connection has the same addresses and ports, or the table is full; when
    /// deleting, it is gone already.
    pub refused: usize,
}

/// How full the host's table of connections is.
///
/// # Errors
/// There is none: connection tracking is not loaded.
pub fn usage() -> io::Result<Usage> {
    let read = |name: &str| {
        let text = std::fs::read_to_string(format!("/proc/sys/net/netfilter/nf_conntrack_{name}"))?;
        text.trim().parse().map_err(|_| io::Error::from(io::ErrorKind::InvalidData))
    };
    Ok(Usage { entries: read("count")?, limit: read("max")? })
}

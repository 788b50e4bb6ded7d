//! The kernel's connection tracking table (ctnetlink), for entries whose destination is translated. The holder of an
//! address reads them here, and the other nodes insert copies, so that they can continue the connections.

mod entry;
mod events;
mod limits;
mod message;
mod table;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::time::Duration;

pub(crate) use entry::FIN_LABELS;
pub use entry::{Entry, Tcp};
pub use events::{Events, parse_for_fuzzing};
pub use limits::{Timeouts, Usage};
pub use table::Table;

/// The transport protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Transport {
    /// A TCP connection.
    Tcp,
    /// A UDP flow: datagrams with the same addresses and ports.
    Udp,
}

/// A TCP connection or UDP flow that the kernel forwards to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Connection {
    /// TCP or UDP.
    pub transport: Transport,
    /// The client.
    pub client: SocketAddr,
    /// The virtual address and port that the client connected to.
    pub service: SocketAddr,
    /// The server.
    pub server: SocketAddr,
    /// The source that the server sees: a virtual address with a port, or the client itself.
    pub source: SocketAddr,
}

/// A connection with its counters. The kernel keeps them only if `net.netfilter.nf_conntrack_acct` and
/// `nf_conntrack_timestamp` were on when the connection began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counted {
    /// The connection.
    pub connection: Connection,
    /// Bytes of packets from the client, and to it.
    pub bytes: Option<[u64; 2]>,
    /// The start time, since the Unix epoch.
    pub begun: Option<Duration>,
}

/// A change of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The first datagram of a UDP flow was forwarded.
    New(Connection),
    /// The TCP handshake is complete, or a UDP flow has got its first reply. May come more than once.
    Begun(Connection),
    /// A UDP flow is still active after its first exchange, so the kernel treats it as a stream (`IPS_ASSURED`).
    Stream(Connection),
    /// Both ends have closed a TCP connection, or one has reset it. The entry stays for up to two minutes. Pass these
    /// events through [`Table::revoke_false_ends`].
    Closed {
        /// The connection.
        connection: Connection,
        /// One end has reset the connection; the kernel does not report which.
        reset: bool,
    },
    /// The entry has expired, or was deleted.
    Ended(Counted),
    /// Like `Ended`, for an entry that the server has refused, or never replied to.
    Unreplied(Counted),
    /// The socket's buffer has overflowed: the table must be listed again.
    Lost,
}

impl Event {
    /// The connection that the event is about.
    #[must_use]
    pub fn connection(&self) -> Option<&Connection> {
        match self {
            Self::New(it) | Self::Begun(it) | Self::Stream(it) | Self::Closed { connection: it, .. } => {
                Some(it)
            }
            Self::Ended(counted) | Self::Unreplied(counted) => Some(&counted.connection),
            Self::Lost => None,
        }
    }
}

//! The state of an entry (linux/netfilter/nf_conntrack_tcp.h).

use std::time::Duration;

use super::{Connection, Event, Transport};

pub(super) const TCP_CONNTRACK_ESTABLISHED: u8 = 3;
pub(super) const TCP_CONNTRACK_CLOSE_WAIT: u8 = 5;
const TCP_CONNTRACK_LAST_ACK: u8 = 6;
pub(super) const TCP_CONNTRACK_TIME_WAIT: u8 = 7;
pub(super) const TCP_CONNTRACK_CLOSE: u8 = 8;

pub(super) const IP_CT_TCP_FLAG_WINDOW_SCALE: u8 = 0x01;
pub(super) const IP_CT_TCP_FLAG_SACK_PERM: u8 = 0x02;
pub(super) const IP_CT_TCP_FLAG_BE_LIBERAL: u8 = 0x08;
pub(super) const IP_CT_TCP_FLAG_DATA_UNACKNOWLEDGED: u8 = 0x10;
pub(super) const IP_CT_TCP_FLAG_MAXACK_SET: u8 = 0x20;

/// The conntrack labels that the forwarding rules set when the client's FIN passes, and the server's. The state cannot
/// tell: the kernel takes a retransmitted FIN for that of the other end. A mark would disturb policy routing.
pub(crate) const FIN_LABELS: [u128; 2] = [1 << 120, 1 << 121];

/// An entry of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The connection.
    pub connection: Connection,
    /// The server has sent a packet (`IPS_SEEN_REPLY`).
    pub replied: bool,
    /// The kernel keeps the entry when the table is full (`IPS_ASSURED`).
    pub assured: bool,
    /// The time until the entry expires.
    pub timeout: Duration,
    /// Missing for UDP, and in events that are not about the TCP state.
    pub tcp: Option<Tcp>,
}

/// The kernel's view of a TCP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tcp {
    pub(super) state: u8,
    /// Of the client's direction, and of the server's.
    pub(super) flags: [u8; 2],
    /// The labels show a FIN from one end, and none from the other.
    pub(super) has_one_fin: bool,
}

impl Entry {
    /// Whether data can still flow: a TCP connection is established or half closed, or a UDP flow has got a reply.
    #[must_use]
    pub fn is_open(&self) -> bool {
        let is_open = |tcp: Tcp| {
            (TCP_CONNTRACK_ESTABLISHED..=TCP_CONNTRACK_LAST_ACK).contains(&tcp.state) || tcp.has_false_end()
        };
        self.replied && (self.connection.transport == Transport::Udp || self.tcp.is_some_and(is_open))
    }

    /// Whether this is a UDP flow without a reply, as those of syslog are.
    #[must_use]
    pub fn is_one_way(&self) -> bool {
        !self.replied && self.connection.transport == Transport::Udp
    }

    /// Whether a TCP connection was closed by both ends, or reset.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.tcp.is_some_and(|tcp| {
            matches!(tcp.state, TCP_CONNTRACK_TIME_WAIT | TCP_CONNTRACK_CLOSE) && !tcp.has_false_end()
        })
    }

    /// The event that an update with this state stands for.
    pub(super) fn event(&self) -> Option<Event> {
        let connection = self.connection;
        match (connection.transport, self.tcp) {
            (Transport::Udp, _) if self.assured => Some(Event::Stream(connection)),
            (Transport::Udp, _) if self.replied => Some(Event::Begun(connection)),
            (Transport::Udp, _) => Some(Event::New(connection)),
            (_, Some(tcp)) if self.is_closed() => {
                Some(Event::Closed { connection, reset: tcp.state == TCP_CONNTRACK_CLOSE })
            }
            (_, tcp) => {
                (self.assured && tcp.is_none_or(Tcp::is_established)).then_some(Event::Begun(connection))
            }
        }
    }
}

impl Tcp {
    /// Whether both directions are open.
    #[must_use]
    pub fn is_established(self) -> bool {
        self.state == TCP_CONNTRACK_ESTABLISHED
    }

    /// Whether one end has shut its direction down, and the other may still send.
    #[must_use]
    pub fn is_half_closed(self) -> bool {
        self.state == TCP_CONNTRACK_CLOSE_WAIT || self.has_false_end()
    }

    /// Whether the kernel takes the connection for closed because one end has repeated its FIN.
    pub(super) fn has_false_end(self) -> bool {
        self.state == TCP_CONNTRACK_TIME_WAIT && self.has_one_fin
    }

    /// Whether this kernel has missed a part of the connection: the entry is a copy, or was [renewed](super::Table::renew).
    #[must_use]
    pub fn is_adopted(self) -> bool {
        self.flags[0] & IP_CT_TCP_FLAG_BE_LIBERAL != 0
    }

    /// Whether the kernel believes that data is unacknowledged, which shortens the entry's timeout.
    #[must_use]
    pub fn has_unacknowledged_data(self) -> bool {
        (self.flags[0] | self.flags[1]) & IP_CT_TCP_FLAG_DATA_UNACKNOWLEDGED != 0
    }

    /// Whether both ends have sent a segment since the entry was inserted or [renewed](super::Table::renew).
    #[must_use]
    pub fn has_seen_both_ends(self) -> bool {
        self.flags[0] & self.flags[1] & IP_CT_TCP_FLAG_MAXACK_SET != 0
    }
}

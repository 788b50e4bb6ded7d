//! The connections that stay on a node after a move or a drain, and their deadline.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The action for connections that remain on the old holder at their deadline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AtDeadline {
    /// Close them with a reset.
    #[default]
    Close,
    /// Keep them, and report that once.
    Keep,
}

/// How long connections may go on through the old holder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DrainPolicy {
    /// After the move; `None`: for ever.
    pub deadline: Option<Duration>,
    /// The action at the deadline.
    pub at_deadline: AtDeadline,
    /// The address stays on the loopback interface only for TCP connections, and not for late UDP responses. While it is
    /// there, local programs take it as their source address, and lose their connections when it goes.
    pub for_connections_only: bool,
    /// A proxied UDP service listens on the address.
    pub has_udp_service: bool,
}

/// Connections that go on here although the address has moved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftView {
    /// The node that has the address, and forwards their packets.
    pub through: String,
    /// Since the move, ms.
    pub since_ms: u64,
    /// The number of connections at the move.
    pub of: usize,
    /// The number of remaining connections, updated every second.
    pub left: usize,
    /// The number of remaining UDP flows. They are not part of `of`, `left` and `closed`.
    #[serde(default)]
    pub flows: usize,
    /// Until the deadline, ms; 0: it is over; `None`: there is none.
    pub deadline_ms: Option<u64>,
    /// The action at the deadline.
    pub at_deadline: AtDeadline,
    /// The number of connections closed at the deadline.
    pub closed: usize,
}

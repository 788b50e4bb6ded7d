//! The JSON types of the routes about events.

use cygnet_base::events::Event;
use serde::{Deserialize, Serialize};

/// Maximum number of events in a response.
pub const EVENTS_PAGE_MAX: usize = 500;

/// `GET /v1/events?after=N&limit=N&distinct=BOOL`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EventsQuery {
    /// Only events with a greater sequence number; 0: all that are kept.
    #[serde(default)]
    pub after: u64,
    /// Maximum number of events, up to [`EVENTS_PAGE_MAX`] (the default).
    pub limit: Option<usize>,
    /// The newest events instead of the oldest, and of those that repeat only the last.
    #[serde(default)]
    pub distinct: bool,
}

/// The events of this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Events {
    pub node: String,
    /// The events, oldest first.
    pub events: Vec<Event>,
    /// The newest sequence number. If it is smaller than `after`, the node has restarted and counts from 1
    /// again.
    pub last: u64,
}

/// An event of any node, from the history that all nodes share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterEvent {
    /// The event's number in the shared history, counted from 1 in commit order.
    pub number: u64,
    /// The name of the node that reported it, or its id if it is no longer a member.
    pub node: String,
    /// The event, with the sequence number and the clock of that node.
    #[serde(flatten)]
    pub event: Event,
}

/// `GET /v1/cluster/events?after=N&limit=N`: the events of all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterEvents {
    /// The events, in the order of their numbers.
    pub events: Vec<ClusterEvent>,
    /// The newest number. If it is smaller than `after`, the cluster was created anew or recovered.
    pub last: u64,
    /// Number of events of this node that are not committed yet.
    pub waiting: u64,
}

impl EventsQuery {
    /// The number of events in a response.
    #[must_use]
    pub fn page_size(&self) -> usize {
        self.limit.unwrap_or(EVENTS_PAGE_MAX).clamp(1, EVENTS_PAGE_MAX)
    }
}

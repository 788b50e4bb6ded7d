//! The messages of requests between nodes. Released versions send the same JSON, so the names on the wire are fixed.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::configuration::trial::findings::Trial;
use crate::connections::counts::{Counts, CountsQuery};
use crate::connections::types::{Connections, ConnectionsEnded, ConnectionsQuery, EndConnections};
use crate::drill::types::{Leg, ProbeResult, Vantage};
use crate::switchover::types::{SwitchOver, SwitchedOver};

/// The requests that this version knows; see [`Errand::level`].
pub(crate) const LEVEL: u64 = 1;

/// A request.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Errand {
    /// Probe these listeners until [`Errand::Enough`].
    Look { drill: u64, leg: Leg, vantage: Vantage, targets: Vec<SocketAddr> },
    /// End the probes of this drill.
    Enough { drill: u64 },
    /// Move addresses to another node.
    SwitchOver(SwitchOver),
    /// List the connections through that node.
    Connections(ConnectionsQuery),
    /// Count them.
    Counts(CountsQuery),
    /// End them.
    EndConnections(EndConnections),
    /// Try the new and changed checks of this configuration.
    TryChecks(String),
}

impl Errand {
    /// The lowest [`LEVEL`] that knows it.
    pub(super) fn level(&self) -> u64 {
        match self {
            Self::Look { .. } | Self::Enough { .. } | Self::SwitchOver(_) | Self::Connections(_) => 0,
            Self::Counts(_) | Self::EndConnections(_) | Self::TryChecks(_) => 1,
        }
    }
}

/// The result of a request.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Done {
    Seen(ProbeResult),
    Ended,
    SwitchedOver(SwitchedOver),
    Connections(Connections),
    Counts(Counts),
    ConnectionsEnded(ConnectionsEnded),
    Trial(Trial),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Word {
    Ask { id: u64, errand: Errand },
    Answer { id: u64, answer: Result<Done, String> },
}

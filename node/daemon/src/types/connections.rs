//! The JSON types of `/v1/connections`.

use std::collections::BTreeMap;

use clap::ValueEnum;
use cygnet_traffic::proxy::ConnectionFilter;
use serde::{Deserialize, Serialize};

/// Maximum number of connections that one request examines. The workers list them between two iterations of their
/// loops.
pub const EXAMINED_MAX: usize = 200_000;

/// Maximum number of rows in a response.
pub const ROWS_MAX: usize = 50_000;

/// How connections are grouped into rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum By {
    /// One connection.
    #[default]
    Connection,
    /// All connections of a client's address.
    Client,
    /// All connections to a server of a service.
    Server,
    /// All connections of a service.
    Service,
}

/// The order of the rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Sort {
    /// Highest byte rate first.
    #[default]
    Rate,
    /// Most bytes first.
    Bytes,
    /// Most connections first.
    Connections,
    /// Oldest first.
    Age,
    /// Longest idle time first.
    Idle,
}

/// `GET /v1/connections`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConnectionsQuery {
    #[serde(default)]
    pub by: By,
    #[serde(default)]
    pub sort: Sort,
    /// Only connections of this client: an address or a network.
    pub client: Option<String>,
    pub service: Option<String>,
    pub server: Option<String>,
    /// Maximum number of rows, up to [`ROWS_MAX`].
    pub limit: Option<usize>,
    /// The time over which rates are measured, up to 10 s; with 0 (the default) there are no rates.
    #[serde(default)]
    pub over_ms: u64,
    /// Include the connections through the other nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cluster: bool,
}

/// The response to [`ConnectionsQuery`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connections {
    pub node: String,
    /// The nodes that have responded, if the query was for the whole cluster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// Number of connections that match the query.
    pub total: u64,
    /// True if there are further connections, which were not examined.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub more: bool,
    /// How many rows there would be without a limit.
    pub rows_total: u64,
    pub rows: Vec<Row>,
    /// Nodes and old processes whose connections are missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<SilentNode>,
}

/// A node, or a part of one, whose connections a command could not reach.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SilentNode {
    pub node: String,
    #[serde(default)]
    pub gap: Gap,
    pub why: String,
}

impl SilentNode {
    /// `through lb2`, `in old process 811 of lb1`.
    #[must_use]
    pub fn location(&self) -> String {
        let node = &self.node;
        match self.gap {
            Gap::Node | Gap::Disconnected => format!("through {node}"),
            Gap::OldProcess(pid) => format!("in old process {pid} of {node}"),
        }
    }

    #[must_use]
    pub fn describe(&self) -> String {
        format!("connections {} are not known: {}", self.location(), self.why)
    }
}

/// The part of a node that a command could not reach.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Gap {
    /// A whole node, although it is connected.
    #[default]
    Node,
    /// A whole node, which is down or cut off.
    Disconnected,
    /// The old process with this id.
    OldProcess(u32),
}

/// The connections of a node that a command refers to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    pub which: ConnectionFilter,
    /// The old process that has given out `which.id`. Each process numbers its own connections.
    pub process: Option<u32>,
}

/// A connection, or several together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The node that carries the connections, if the query was for the whole cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The ID of a single connection, as in the log. For an old process, `@` and the process ID follow. UDP flows have
    /// no ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The client, with its port if this is one connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
    pub connections: u64,
    /// The age of the oldest connection.
    pub age_ms: u64,
    /// Time since the last data in any of the connections.
    pub idle_ms: u64,
    /// Bytes so far, from the client and to it.
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// Bytes per second, from the client and to it.
    pub in_per_s: u64,
    pub out_per_s: u64,
    /// Whether the kernel forwards all connections of the row. Ages and bytes are then 0 unless the kernel counts them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub kernel: bool,
}

/// `POST /v1/connections`: ends the connections that match all given fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EndConnections {
    /// [`Row::id`]; after the name of a node and a slash if it goes through another one.
    pub id: Option<String>,
    /// An address, or a network.
    pub client: Option<String>,
    pub service: Option<String>,
    pub server: Option<String>,
    pub author: String,
    #[serde(default)]
    pub comment: String,
    /// Only count the connections.
    #[serde(default)]
    pub dry_run: bool,
    /// Include the connections through the other nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cluster: bool,
}

/// The response to [`EndConnections`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionsEnded {
    pub node: String,
    /// How many were ended, or would be.
    pub ended: u64,
    /// The number for each node that was reached.
    #[serde(default)]
    pub nodes: BTreeMap<String, u64>,
    /// The nodes and old processes that were not reached.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<SilentNode>,
}

//! The JSON types of `/v1/connections`.

use std::collections::BTreeMap;

use clap::ValueEnum;
use cygnet_traffic::proxy::Which;
use serde::{Deserialize, Serialize};

/// The most connections that are looked through, because the workers answer between their turns.
pub const LOOKED_AT_MAX: usize = 200_000;

/// The most rows of a response, and their number if the query sets none.
pub const ROWS_MAX: usize = 50_000;

/// What a row stands for.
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

/// What comes first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Sort {
    /// The most bytes a second.
    #[default]
    Rate,
    /// The most bytes so far.
    Bytes,
    /// The most connections.
    Connections,
    /// The oldest.
    Age,
    /// Those that were silent for the longest time.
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
    /// Only those of this client: an address, or a network.
    pub client: Option<String>,
    pub service: Option<String>,
    pub server: Option<String>,
    /// Maximum number of rows, up to [`ROWS_MAX`].
    pub limit: Option<usize>,
    /// For how long rates are measured, up to 10 s; 0 (the default): there are none.
    #[serde(default)]
    pub over_ms: u64,
    /// Also those through the other nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cluster: bool,
}

/// The answer to [`ConnectionsQuery`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Connections {
    pub node: String,
    /// The nodes whose connections these are, if several were to be asked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// How many connections are meant.
    pub total: u64,
    /// There are more than that, which were not looked at.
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
    pub fn place(&self) -> String {
        let node = &self.node;
        match self.gap {
            Gap::Node | Gap::Disconnected => format!("through {node}"),
            Gap::OldProcess(pid) => format!("in old process {pid} of {node}"),
            Gap::OldProcesses => format!("in old processes of {node}"),
        }
    }

    #[must_use]
    pub fn describe(&self) -> String {
        format!("connections {} are not known: {}", self.place(), self.why)
    }
}

/// The part of a node that a command could not reach.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Gap {
    /// All of a node that is connected.
    #[default]
    Node,
    /// All of a node that is down or cut off.
    Disconnected,
    /// The old process with this id.
    OldProcess(u32),
    /// Its old processes, if it has any.
    OldProcesses,
}

/// The connections of a node that a command refers to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    pub which: Which,
    /// The old process that has given out `which.id`. Each process numbers its own connections.
    pub process: Option<u32>,
}

/// A connection, or several together.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    /// The node through which it goes, if several were asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Of one connection: the `id` that its lines in a log have, too, followed by `@` and the id of the process if
    /// that is an old one. Datagrams have none.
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
    /// Of the oldest one.
    pub age_ms: u64,
    /// Since bytes have moved in one of them.
    pub idle_ms: u64,
    /// Bytes so far, from the client and to it.
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// The same, a second.
    pub in_per_s: u64,
    pub out_per_s: u64,
    /// The kernel forwards it (all of them): ages and bytes are 0 unless the kernel counts them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub kernel: bool,
}

/// `POST /v1/connections`: ends those that have all of this.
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
    /// Only count them.
    #[serde(default)]
    pub dry_run: bool,
    /// Also those through the other nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cluster: bool,
}

/// The answer to [`EndConnections`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionsEnded {
    pub node: String,
    /// How many were ended, or would be.
    pub ended: u64,
    /// The same for each node that was reached.
    #[serde(default)]
    pub nodes: BTreeMap<String, u64>,
    /// Nodes and old processes that were not.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent: Vec<SilentNode>,
}

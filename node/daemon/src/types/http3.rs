//! What a node reports about HTTP/3.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Http3Report {
    /// Some service of the node has HTTP/3.
    #[serde(rename = "enabled")]
    pub is_enabled: bool,
    /// The node has connections of HTTP/3, or old processes that may have some.
    #[serde(rename = "in_use", skip_serializing_if = "std::ops::Not::not")]
    pub has_connections: bool,
    /// The first UDP port that the node cannot open, with the error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub closed_port: Option<String>,
    /// The nodes that do not respond to it on the port for relayed packets.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<String>,
}

impl Http3Report {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

//! The JSON types of `GET /v1/load`.

use serde::{Deserialize, Serialize};

/// `GET /v1/load`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoadQuery {
    /// Only this service; without it, all together.
    pub service: Option<String>,
}

/// The response to [`LoadQuery`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Load {
    pub node: String,
    /// The services that have data.
    pub services: Vec<String>,
    /// Oldest first.
    pub points: Vec<Point>,
}

/// The traffic of one interval.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Point {
    /// The end of the interval, in ms since 1970.
    pub unix_ms: u64,
    /// The length of the interval.
    pub over_ms: u32,
    /// Connections that have ended; those that the kernel forwards count when they begin.
    pub connections: u32,
    /// The connections that ended because a server or this node failed.
    pub failed: u32,
    /// Bytes per second, from clients and to them.
    pub in_per_s: f32,
    pub out_per_s: f32,
    /// Median and 99th percentile of the time to the server's first byte; `None`: no server has responded.
    pub first_byte_ms: Option<f32>,
    pub first_byte_99_ms: Option<f32>,
    /// The 99th percentile of the connect time to servers.
    pub connect_99_ms: Option<f32>,
}

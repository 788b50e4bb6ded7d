//! The part of `GET /v1/stats` that `cygnet top` shows.

use serde::Deserialize;

#[derive(Debug, Default, Deserialize)]
pub(super) struct Stats {
    pub(super) figures: Figures,
    pub(super) graph: Graph,
    pub(super) services: Vec<ServiceStats>,
}

#[derive(Debug, Default, Deserialize)]
pub(super) struct ServiceStats {
    pub(super) name: String,
    pub(super) figures: Figures,
    pub(super) graph: Graph,
    pub(super) servers: Vec<ServerStats>,
}

#[derive(Debug, Deserialize)]
pub(super) struct ServerStats {
    pub(super) name: String,
    pub(super) state_ms: u64,
    pub(super) reason: Option<String>,
    pub(super) figures: Figures,
    pub(super) graph: Graph,
}

/// Rates are per second.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub(super) struct Figures {
    pub(super) rate: f32,
    pub(super) error_rate: f32,
    pub(super) in_rate: f32,
    pub(super) out_rate: f32,
    pub(super) latency_ms: Option<f32>,
}

/// Counts per step, oldest first.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Graph {
    pub(super) total: Vec<Option<u32>>,
}

//! The figures of a data path that does nothing.

use cygnet_traffic::proxy::{ServerStats, ServiceStats};

/// A service with one server, and no client so far.
pub(crate) fn service_stats(name: &str) -> ServiceStats {
    let server = ServerStats {
        name: "s1".into(),
        address: "10.1.0.11:8080".into(),
        regular: true,
        weight: 1,
        max: 0,
        source: None,
        source_missing: None,
        is_unresolved: false,
        connections: 0,
        connected: 0,
        failed: 0,
        to_server: 0,
        to_client: 0,
        on_demand: false,
        responses: [0; 5],
        drained: false,
        starting: None,
        failure: None,
        blacklisted_ms: None,
    };
    ServiceStats {
        name: name.into(),
        listen: Vec::new(),
        accepted: 0,
        refused: 0,
        failovers: 0,
        idle: 0,
        aborted: 0,
        unlogged: 0,
        responses: [0; 5],
        waiting: 0,
        servers: vec![server],
    }
}

//! Has other nodes repeat tests that fail here. An address moves only to a node that passes them.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Peers;
use super::message::{PeerRequest, PeerResponse};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TestKind {
    /// The connect check of a service's servers.
    Connect,
    /// The `[vip.check]` of a virtual address.
    Program,
    /// The test of a site.
    Site,
}

/// The results of one node.
pub(crate) struct Comparison {
    pub(crate) node: String,
    /// The names whose tests it has passed.
    pub(crate) passed: Vec<String>,
}

/// Has all other nodes run the tests of these names now. Nodes that do not respond are left out.
pub(crate) async fn compare(
    peers: &Arc<Peers>,
    kind: TestKind,
    names: Vec<String>,
    timeout: Duration,
) -> Vec<Comparison> {
    let request = PeerRequest::RunTests { kind, names };
    let body = |done| if let PeerResponse::TestsPassed(passed) = done { Some(passed) } else { None };
    let responses = peers.broadcast(None, request, timeout, body).await.into_iter().flatten();
    let comparisons = responses.map(|response| Comparison { node: response.node, passed: response.body });
    comparisons.collect()
}

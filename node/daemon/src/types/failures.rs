//! The request and the response of `cygnet why CLIENT`.

use std::net::IpAddr;

use cygnet_traffic::failures::Failure;
use cygnet_traffic::plan::Restraint;
use serde::{Deserialize, Serialize};

use crate::types::bans::BanView;
use crate::types::connections::SilentNode;

/// The parameters of `GET /v1/failures`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct FailuresQuery {
    /// An address or a network.
    pub client: Option<String>,
    pub service: Option<String>,
}

/// The nodes' facts about the clients of a query. Without a client, it has only their failures.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClientReport {
    /// The network whose failures are listed.
    pub network: Option<String>,
    pub bans: Vec<BanView>,
    pub restraints: Vec<Restraint>,
    pub sticky: Vec<StickyClient>,
    /// The newest first.
    pub failures: Vec<NodeFailure>,
    /// Whether a list was cut.
    pub more: bool,
    /// The nodes that have responded.
    pub nodes: Vec<NodeCoverage>,
    pub silent: Vec<SilentNode>,
    /// What no node can know, as sentences.
    pub notes: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StickyClient {
    pub client: IpAddr,
    pub service: String,
    pub server: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeFailure {
    pub node: String,
    #[serde(flatten)]
    pub failure: Failure,
}

/// The time for which a node has kept failures: since its process has started.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeCoverage {
    pub node: String,
    pub for_ms: u64,
}

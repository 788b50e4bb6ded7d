//! The JSON types of `GET /v1/stats` and `GET /v1/stats/history`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use cygnet_traffic::health::Health;
use serde::{Deserialize, Serialize};

/// The parameters of both routes. The history uses only `service`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StatsQuery {
    /// Only this service.
    pub service: Option<String>,
    /// In a large configuration, only a [`Selection`] of this many services and certificates. The parameters below
    /// apply only to a selection.
    pub limit: Option<usize>,
    /// This service with all its servers, then those that lead to it.
    pub focus: Option<String>,
    /// Words that must all occur in the names or addresses of a service and one of its servers, or of a certificate.
    pub search: Option<String>,
    /// Only those in trouble.
    pub trouble: bool,
    pub sort: Order,
}

impl StatsQuery {
    pub(crate) fn focus(&self) -> Option<&str> {
        self.service.as_deref().or(self.focus.as_deref())
    }
}

/// The order of the services of a [`Selection`], after those in trouble.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Order {
    #[default]
    Total,
    Rate,
    Connections,
    Errors,
    Latency,
    Name,
}

/// Describes the whole of which a response lists only a part.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    /// The age of the response's data.
    pub age_ms: u64,
    pub services: Matches,
    pub certificates: Matches,
    /// The numbers of all services and servers by the states that the page shows.
    pub service_states: BTreeMap<String, usize>,
    pub server_states: BTreeMap<String, usize>,
}

/// How many there are, how many of all are in trouble, and how many match the query.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Matches {
    pub all: usize,
    pub trouble: usize,
    pub found: usize,
}

/// `GET /v1/stats`: the traffic through all nodes, with the states as this node sees them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Stats {
    pub node: String,
    pub unix_ms: u64,
    /// Whether the request came without a password, and may not list clients.
    pub public: bool,
    /// The time that one value of a [`Graph`] covers.
    pub step_ms: u64,
    /// The nodes with traffic, by name.
    pub nodes: Vec<NodeStats>,
    pub figures: Figures,
    pub graph: Graph,
    pub addresses: Vec<AddressStats>,
    pub certificates: Vec<CertificateStats>,
    /// In the order of the configuration, or of the selection.
    pub services: Vec<ServiceStats>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selection: Option<Selection>,
}

/// The traffic of the cluster, or of a node, a service or a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Figures {
    /// Open connections; requests in flight where those are balanced.
    pub connections: u64,
    /// The growth of `total`, `errors`, `bytes_in` and `bytes_out` per second, over the last 10 to 20 s.
    pub rate: f32,
    pub error_rate: f32,
    pub in_rate: f32,
    pub out_rate: f32,
    /// The mean time to the server's first byte over the same time.
    pub latency_ms: Option<f32>,
    /// Its 99th percentile; `None` for a server.
    pub latency_p99_ms: Option<f32>,
    /// HTTP responses, or else connections.
    pub total: u64,
    /// Responses with status 5xx, or else failed connections. For a server also failed connects.
    pub errors: u64,
    /// Bytes from clients, and to them.
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// HTTP responses from 1xx to 5xx; `None` for other protocols.
    pub responses: Option<[u64; 5]>,
}

/// The growth of `total` and `errors` in each of the last steps, oldest first. `None`: this node did not run, or has
/// not kept it. A list is empty if it would have only zeros.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Graph {
    pub total: Vec<Option<u32>>,
    pub errors: Vec<Option<u32>>,
}

/// One node's part of the figures.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeStats {
    pub name: String,
    pub here: bool,
    /// The age of `figures`.
    pub age_ms: Option<u64>,
    /// Whether the last attempt to read them has failed, and why. The node then counts only in totals.
    pub stale: bool,
    pub problem: Option<String>,
    /// `None`: the node has never reported any.
    pub figures: Option<Figures>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressStats {
    pub name: String,
    pub addresses: Vec<IpAddr>,
    /// The names of the nodes that hold it, and the addresses of other routers that do.
    pub holders: Vec<String>,
    /// With `spread`: the nodes that serve it, each with its share in percent.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub shares: BTreeMap<String, usize>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateStats {
    /// The file, `cluster:NAME`, or the names of an ACME certificate.
    pub name: String,
    pub source: CertificateSource,
    pub services: Vec<String>,
    /// `None`: it has not been issued yet.
    pub expires_unix_ms: Option<i64>,
    /// Whether the status warns of its expiry.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expires_soon: bool,
    /// The time of the next ACME order.
    pub renewal_unix_ms: Option<i64>,
    /// Why the last order has failed, or why clients refuse a certificate from another source.
    pub error: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CertificateSource {
    File,
    Cluster,
    Acme,
    Local,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ServiceStats {
    pub name: String,
    pub kind: ServiceKind,
    /// The host names of a site.
    pub names: Vec<String>,
    pub listen: Vec<String>,
    /// The services that its rules or routes lead to.
    #[serde(default)]
    pub leads_to: Vec<String>,
    /// Its rules or routes, in order. Only in a response about one service, and not in a `public` one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<RuleSummary>,
    /// Its policies, in the same responses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub policies: Vec<RuleSummary>,
    /// Whether one of its rules serves a directory.
    #[serde(default)]
    pub serves_files: bool,
    /// Those directories. Not in a `public` response.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub directories: Vec<String>,
    /// Whether its servers have a health check.
    #[serde(default)]
    pub has_check: bool,
    pub state: ServiceState,
    /// The time in that state.
    pub state_ms: u64,
    pub servers_usable: usize,
    /// Clients in this node's queue.
    pub waiting: u64,
    pub figures: Figures,
    pub graph: Graph,
    pub servers: Vec<ServerStats>,
    /// The number of servers that a [`Selection`] leaves out.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub servers_omitted: usize,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &usize) -> bool {
    *number == 0
}

/// A rule, a policy or a route in words, without the values that may be secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleSummary {
    /// The conditions, all of which must hold.
    pub when: Vec<String>,
    /// Everything that it does but forwarding.
    pub actions: Vec<String>,
    /// The service whose servers get the request; `None` if the node responds itself.
    pub service: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServiceKind {
    Site,
    Http,
    #[default]
    Tcp,
    Udp,
    Kernel,
    Dsr,
}

/// The worst verdict among the conditions of a service in `/v1/status`, and of the services behind its rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServiceState {
    #[default]
    Up,
    Degraded,
    Down,
}

impl ServiceState {
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Degraded => "degraded",
            Self::Down => "down",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ServerStats {
    pub name: String,
    pub address: String,
    pub host: Option<String>,
    pub weight: u16,
    pub max: u32,
    /// Whether it is a backup that is not needed now.
    pub backup: bool,
    pub state: Health,
    /// The time in that state.
    pub state_ms: u64,
    /// Whether it gets new clients.
    pub usable: bool,
    /// Why it is not simply up.
    pub reason: Option<String>,
    /// Its last check from this node.
    pub check: Option<CheckResult>,
    /// The other nodes that see it down.
    pub down_from: Vec<String>,
    /// Whether `figures` and `graph` are unknown, because the configuration has too many servers before this one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unmeasured: bool,
    pub figures: Figures,
    pub graph: Graph,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CheckResult {
    pub age_ms: u64,
    pub took_ms: f32,
    pub passed: bool,
    /// `passed`, or why it has failed.
    pub result: String,
}

/// `GET /v1/stats/history`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StatsHistory {
    pub node: String,
    /// Oldest first.
    pub points: Vec<Point>,
    /// The changes in the time of the points, oldest first.
    #[serde(default)]
    pub marks: Vec<Mark>,
    /// Whether points may be missing, because only the busiest services have a history.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub incomplete: bool,
}

/// A change that may explain a step in a graph.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Mark {
    pub unix_ms: u64,
    pub kind: MarkKind,
    pub what: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MarkKind {
    /// A node has taken a virtual address.
    Takeover,
    /// A configuration was applied.
    Config,
}

/// The traffic through all nodes in one interval; see [`Figures`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Point {
    /// The end of the interval, and its length.
    pub unix_ms: u64,
    pub over_ms: u32,
    pub rate: f32,
    pub error_rate: f32,
    pub in_rate: f32,
    pub out_rate: f32,
    /// HTTP responses per second from 1xx to 5xx; `None` if the interval was stored by 0.1.0.
    #[serde(default)]
    pub response_rates: Option<[f32; 5]>,
    /// The most open connections at the end of any of its steps.
    pub connections: u32,
    /// Whether the traffic of a node is missing from a part of the interval.
    pub partial: bool,
    pub latency_ms: Option<f32>,
    pub latency_p99_ms: Option<f32>,
}

//! The types of the API, as JSON. Every answer has the field `schema`; within a schema, fields are added but
//! never renamed or removed. Times of other nodes are given as ages in milliseconds, so that clocks need not
//! agree.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use cygnet_config::Problem;
use cygnet_ha::events::Event;
use cygnet_ha::state::Standing;
use cygnet_ha::vip::driver::{Kept, Moved};
use cygnet_ha::vip::{LeftView, VipView};
use cygnet_traffic::health::Health;
use serde::{Deserialize, Serialize};

use crate::health::types::CheckView;
use crate::machines::types::{MachineDrain, MachineFacts};
use crate::status::age;

pub use cygnet_ha::consensus::RecoveryOutlook;

/// The version of the types in this module.
pub const SCHEMA: u32 = 1;

/// Maximum number of clients in an answer.
pub const CLIENTS_PAGE_MAX: usize = 1000;
/// Maximum number of events in an answer.
pub const EVENTS_PAGE_MAX: usize = 500;
/// Maximum length of a change's author, bytes.
pub const AUTHOR_BYTES_MAX: usize = 128;
/// Maximum length of a change's comment, bytes.
pub const COMMENT_BYTES_MAX: usize = 512;

/// An answer together with its schema.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply<T> {
    /// Always [`SCHEMA`].
    pub schema: u32,
    /// The answer, whose fields are on the same level as `schema`.
    #[serde(flatten)]
    pub body: T,
}

impl<T> Reply<T> {
    pub fn new(body: T) -> Self {
        Self { schema: SCHEMA, body }
    }
}

/// The type of a failure. Programs should use this, and people the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorCode {
    /// Any other failure.
    Error,
    /// The request is malformed.
    Usage,
    /// The configuration has problems, which are listed.
    Invalid,
    /// The object does not exist.
    NotFound,
    /// Too few voters can be reached to commit anything.
    NoQuorum,
    /// A precondition does not hold (another version, a peer that is not ready, a missing confirmation).
    Refused,
    /// The caller lacks the permission.
    Forbidden,
    /// There was no answer in time. The request may still take effect.
    TimedOut,
    /// The node's API cannot be reached.
    Unreachable,
}

/// An error with its remedy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiError {
    pub error: String,
    /// The remedy; may be empty.
    pub remedy: String,
    /// The type of the failure.
    pub code: ErrorCode,
    /// The problems of the configuration, for [`ErrorCode::Invalid`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<Problem>,
}

impl ApiError {
    pub fn new(code: ErrorCode, error: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { error: error.into(), remedy: remedy.into(), code, problems: Vec::new() }
    }

    /// Creates the error for a configuration with problems.
    #[must_use]
    pub fn invalid(problems: Vec<Problem>) -> Self {
        let error = match problems.len() {
            1 => "the configuration has a problem".to_owned(),
            count => format!("the configuration has {count} problems"),
        };
        Self { error, remedy: String::new(), code: ErrorCode::Invalid, problems }
    }
}

impl fmt::Display for ApiError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.error)?;
        if self.remedy.is_empty() { Ok(()) } else { write!(out, "; {}", self.remedy) }
    }
}

impl std::error::Error for ApiError {}

/// `GET /v1/vips`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vips {
    /// The virtual addresses from the view of this node.
    pub vips: Vec<VipView>,
}

/// The operator's setting for a server or a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Admin {
    /// A server gets new clients. A node takes part in the elections.
    Ready,
    /// A server gets no new clients, but running connections continue. A node gives up its addresses.
    Drain,
}

/// `GET /v1/servers`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Servers {
    /// The servers of all services, in the order of the configuration.
    pub servers: Vec<ServerView>,
}

/// A server from the view of this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerView {
    /// The name of its service.
    pub service: String,
    pub name: String,
    pub address: String,
    /// The host name that the address belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The host name in its SRV record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// Its share of connections, relative to the other servers.
    pub weight: u16,
    /// Maximum number of concurrent connections; 0: no limit.
    pub max: u32,
    /// The operator's setting.
    pub admin: Admin,
    /// Clients that wait for a place at a server of its service.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub waiting: u64,
    /// While it returns slowly (`slow_start`): the part of its share of new connections that it gets, in percent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub starting: Option<u8>,
    /// Remaining time for which the server is blacklisted because it failed. `None`: it is not.
    pub blacklisted_ms: Option<u64>,
    /// The source address of connections to it.
    pub source: Option<IpAddr>,
    /// Why there is no source address, if there is none.
    pub source_problem: Option<String>,
    /// Current connections.
    pub connections: u64,
    /// Connections since start.
    pub total: u64,
    /// Failed connection attempts since start.
    pub failed: u64,
    /// Bytes sent from clients to the server since start.
    #[serde(default)]
    pub to_server: u64,
    /// Bytes sent from the server to clients since start.
    #[serde(default)]
    pub to_client: u64,
    /// The results of its health checks; `None`: it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<CheckView>,
    /// Its state, from all that this node knows. `None`: the node is of a version that does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
    /// The server is a backup that is not needed now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub backup: bool,
    /// Set if the server has no health checks, and accepts no connection from here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silence: Option<Silence>,
    /// Set if its machine is drained in all services.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<MachineDrain>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde wants it so")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// A server that accepts no connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Silence {
    /// Time since the first attempt that failed.
    pub for_ms: u64,
    /// The result of the attempts.
    pub why: String,
}

impl Silence {
    /// Describes the state: `down: it refuses connections, for 12s`.
    #[must_use]
    pub fn describe(&self) -> String {
        format!("down: {}, for {}", self.why, age(self.for_ms))
    }
}

impl ServerView {
    /// Its state; for a node of an older version, what its other fields come to.
    #[must_use]
    pub fn health(&self) -> Health {
        let is_down = self.silence.is_some()
            || self.source_problem.is_some()
            || self.check.as_ref().is_some_and(CheckView::is_down);
        self.health.unwrap_or(match self.admin {
            Admin::Drain => Health::Drained,
            Admin::Ready if is_down => Health::Down,
            Admin::Ready => Health::Up,
        })
    }

    /// Whether its SRV record has this host name, however it is spelt.
    #[must_use]
    pub fn is_target(&self, name: &str) -> bool {
        self.target.as_ref().is_some_and(|target| target.eq_ignore_ascii_case(name.trim_end_matches('.')))
    }

    /// Whether the server can get new clients.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        self.health().is_usable() && self.blacklisted_ms.is_none()
    }
}

/// `POST /v1/servers`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetServer {
    pub service: String,
    pub server: String,
    /// The new setting.
    pub admin: Admin,
    /// The author of the change.
    pub author: String,
}

/// `GET /v1/clients`: selects a page of the remembered clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientsQuery {
    /// Only clients of this service.
    pub service: Option<String>,
    /// The `next` of the previous page.
    pub after: Option<String>,
    /// Maximum number of clients, up to [`CLIENTS_PAGE_MAX`] (the default).
    pub limit: Option<usize>,
}

/// One page of remembered clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clients {
    pub clients: Vec<ClientView>,
    /// The value of `after` for the next page; `None` on the last one.
    pub next: Option<String>,
    /// Total number of remembered clients.
    pub total: u64,
}

/// A remembered client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientView {
    pub client: IpAddr,
    pub service: String,
    /// The server to which it is sent.
    pub server: String,
    /// Time since it was last seen.
    pub age_ms: u64,
}

/// `GET /v1/events?after=N&limit=N`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EventsQuery {
    /// Only events with a greater sequence number; 0: all that are kept.
    #[serde(default)]
    pub after: u64,
    /// Maximum number of events, up to [`EVENTS_PAGE_MAX`] (the default).
    pub limit: Option<usize>,
}

/// The events of this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Events {
    pub node: String,
    /// The events, oldest first.
    pub events: Vec<Event>,
    /// The newest sequence number. If it is smaller than `after`, the node has restarted and counts from 1
    /// again.
    pub last: u64,
}

/// An event of any node, from the history that all nodes share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterEvent {
    /// Its number in the shared history, which counts from 1 in the order in which the events were committed.
    pub number: u64,
    /// The name of the node that reported it, or its id if it is no longer a member.
    pub node: String,
    /// The event, with the sequence number and the clock of that node.
    #[serde(flatten)]
    pub event: Event,
}

/// `GET /v1/cluster/events?after=N&limit=N`: the events of all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterEvents {
    /// The events, in the order of their numbers.
    pub events: Vec<ClusterEvent>,
    /// The newest number. If it is smaller than `after`, the cluster was created anew or recovered.
    pub last: u64,
    /// Number of events of this node that are not committed yet.
    pub waiting: u64,
}

/// Maximum lifetime of a token, seconds: a week. A secret that exists for longer gets found.
pub const TOKEN_SECONDS_MAX: u64 = 7 * 24 * 3600;

/// `GET /v1/cluster/members`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// All members, including this node.
    pub members: Vec<MemberView>,
    /// The index of the last committed log entry, as far as this node knows.
    pub commit: u64,
    /// Number of recoveries.
    pub epoch: u64,
    /// Whether the links between the nodes are encrypted.
    pub secure: bool,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberView {
    pub id: u64,
    pub name: String,
    /// The address for connections between the nodes.
    pub address: SocketAddr,
    /// Its further addresses, on other links.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub more: Vec<SocketAddr>,
    /// The address through which this node is connected to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub via: Option<SocketAddr>,
    /// The member has no traffic.
    pub witness: bool,
    /// Its standing in the cluster; `None` if the members are only listed in the node files.
    pub standing: Option<Standing>,
    /// Whether it votes.
    pub voter: bool,
    /// Whether it leads.
    pub leader: bool,
    /// This node itself.
    pub here: bool,
    /// Whether this node is connected to it.
    pub connected: bool,
    /// Number of log entries that it is behind; only the leader knows.
    pub behind: Option<u64>,
}

/// An action on a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberAction {
    /// The member leaves for good.
    Remove,
    /// The member becomes a voter.
    Promote,
    /// The member becomes the leader.
    Transfer,
    /// The node that gets the request becomes the only voter. `name` is the name of the cluster.
    Recover,
    /// All nodes get a new key for session tickets. `name` is the name of the cluster.
    Rotate,
}

/// `POST /v1/cluster/members`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberChange {
    pub action: MemberAction,
    /// The name of the member. For a recovery, the name of the cluster as a confirmation.
    pub name: String,
    /// Remove the member even if the remaining ones have no quorum.
    #[serde(default)]
    pub force: bool,
    /// The author of the change.
    pub author: String,
}

/// The answer to [`MemberChange`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberChanged {
    /// A description of the change, in one line.
    pub done: String,
}

/// `POST /v1/cluster/tokens`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewToken {
    /// The token is for a witness.
    #[serde(default)]
    pub witness: bool,
    /// The token is for a node that stays a learner until it is promoted.
    #[serde(default)]
    pub learner: bool,
    /// Lifetime, seconds.
    pub ttl_s: u64,
    /// The author of the request.
    pub author: String,
}

/// `POST /v1/node`: whether this node takes part in the elections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetNode {
    /// Drain: the node gives up its addresses and takes no part in elections until it is made ready again,
    /// even after a restart.
    pub admin: Admin,
    /// The author of the change.
    pub author: String,
    /// The reason, in the author's words.
    #[serde(default)]
    pub comment: String,
    /// Even if no node takes an address over, or its connections would break.
    #[serde(default)]
    pub force: bool,
    /// Change nothing, but report what would happen.
    #[serde(default)]
    pub dry_run: bool,
}

/// The answer to [`SetNode`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSet {
    pub node: String,
    /// The new setting.
    pub admin: Admin,
    /// Whether the setting was different before.
    pub changed: bool,
    /// Virtual addresses that the node holds and gives up because of the drain.
    pub gives_up: Vec<String>,
    /// Virtual addresses for which no other node is ready.
    pub without_standby: Vec<String>,
    /// Virtual addresses on this node that another daemon manages. A drain does not change them.
    pub watched: Vec<String>,
    /// Those of `gives_up` that another node takes over first, with the effect on their connections.
    #[serde(default)]
    pub moved: Vec<Moved>,
    /// Those that no node takes over first, with the reason. Their connections break.
    #[serde(default)]
    pub refused: Vec<Kept>,
    /// The services that become unavailable, with the reason: one line for each node that could take over.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
}

/// `GET /v1/why?vip=NAME`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Why {
    /// The node that answers.
    pub node: String,
    /// One story per virtual address.
    pub stories: Vec<crate::why::Story>,
    /// Each service with roles has its history of primaries here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<crate::why::periods::ServiceHistory>,
    /// The machines that are drained in all services.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub machines: Vec<MachineFacts>,
}

/// Maximum number of connections in an answer about drains. At some 200 bytes each, they stay below the 16
/// MiB that a client reads.
pub const DRAIN_LISTED_MAX: usize = 50_000;

/// `GET /v1/drain`: connections that continue through this node although their address has moved.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DrainQuery {
    /// Maximum number of listed connections, up to [`DRAIN_LISTED_MAX`] (the default).
    pub limit: Option<usize>,
}

/// The answer to [`DrainQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drains {
    pub node: String,
    /// Virtual addresses that are on the node, or have just moved and left connections that are not listed
    /// yet. It is too early to stop the node.
    #[serde(default)]
    pub active: Vec<String>,
    /// One entry for each virtual address with such connections.
    pub drains: Vec<Drain>,
}

/// The connections of one virtual address that continue here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    /// The name in the configuration.
    pub vip: String,
    /// Their number, the node that forwards them, and the times when this began and ends.
    #[serde(flatten)]
    pub left: LeftView,
    /// The connections, up to the requested number.
    pub connections: Vec<LeftConnection>,
}

/// A connection that continues after a move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftConnection {
    pub client: SocketAddr,
    /// The address that the client connected to.
    pub to: SocketAddr,
    /// The service. `None`: the connection belongs to another program, or has ended a moment ago.
    pub service: Option<String>,
    pub server: Option<String>,
    /// Time since the last data in either direction, ms, from the kernel; `None`: it does not report it.
    pub idle_ms: Option<u64>,
}

/// `POST /v1/switchover`: moves addresses from this node to another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SwitchOver {
    /// The target node; `None`: the best standby.
    #[serde(default)]
    pub to: Option<String>,
    /// Names of virtual addresses; empty: all that this node holds.
    #[serde(default)]
    pub vips: Vec<String>,
    /// Even if that node cannot serve something that this one can, or has fewer usable servers.
    #[serde(default)]
    pub force: bool,
    /// Change nothing, but report what would happen.
    #[serde(default)]
    pub dry_run: bool,
    /// The author of the request.
    pub author: String,
}

/// The answer to [`NewToken`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenMade {
    /// The token, which is shown only once.
    pub token: String,
    /// The address to join at: that of the node that created the token.
    pub address: SocketAddr,
}

/// The answer to [`SwitchOver`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchedOver {
    /// The node that held the addresses.
    pub node: String,
    /// Number of its client connections at that moment.
    pub connections: u64,
    /// The addresses that have moved, or would move.
    pub moved: Vec<Moved>,
    /// The addresses that stay, with the reasons.
    pub refused: Vec<Kept>,
    /// The services that become unavailable, with the reasons.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
}

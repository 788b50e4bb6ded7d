//! The JSON types of the routes about members and tokens.

use std::net::{IpAddr, SocketAddr};

use cygnet_ha::state::Standing;
use serde::{Deserialize, Serialize};

pub use cygnet_ha::consensus::RecoveryOutlook;

/// Maximum lifetime of a token in seconds: one week. The longer a secret is valid, the likelier it leaks.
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
    /// Further addresses of the member, on other links.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub more: Vec<SocketAddr>,
    /// The address through which this node is connected to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub via: Option<SocketAddr>,
    /// Whether the member is a witness, which carries no traffic.
    pub witness: bool,
    /// Joining, learner or voter; `None` if the members are only listed in the node files.
    pub standing: Option<Standing>,
    /// Whether the member votes.
    pub voter: bool,
    /// Whether the member is the Raft leader.
    pub leader: bool,
    /// True for the node that responds.
    pub here: bool,
    /// Whether this node is connected to the member.
    pub connected: bool,
    /// The number of log entries by which the member lags; only the leader knows it.
    pub behind: Option<u64>,
    /// The number of the release that the cluster has stored for the member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub feature_level: Option<u32>,
}

/// A removed node whose machine advertises a virtual address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedHolder {
    pub vip: String,
    /// The name that the node had as a member.
    pub node: String,
    /// The source address of the advertisements.
    pub source: IpAddr,
}

/// An action on a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberAction {
    /// Remove the member permanently.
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
    /// Remove the member even if the remaining ones have no quorum, or cannot serve its clients.
    #[serde(default)]
    pub force: bool,
    /// The author of the change.
    pub author: String,
}

/// The response to [`MemberChange`].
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

/// The response to [`NewToken`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenCreated {
    /// The token, which is shown only once.
    pub token: String,
    /// The address to join at: that of the node that created the token.
    pub address: SocketAddr,
}

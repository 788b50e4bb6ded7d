//! The JSON types of `cygnet node drain` and `cygnet connections remaining`.

use std::net::SocketAddr;

use cygnet_base::vip::LeftView;
use cygnet_ha::spread::{SpreadRole, SpreadView};
use cygnet_ha::vip::driver::{Moved, NotMoved};
use cygnet_ha::vip::{Role, VipView};
use serde::{Deserialize, Serialize};

use crate::base::api::types::Admin;

/// Maximum number of connections in a response about drains. At some 200 bytes each, they stay below the 16 MiB that a
/// client reads.
pub const DRAIN_LISTED_MAX: usize = 50_000;

/// `POST /v1/node`: whether this node takes part in the elections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetNode {
    /// Drain: the node gives up its addresses and takes no part in elections until it is made ready again,
    /// even after a restart.
    pub admin: Admin,
    /// With a drain: the node also releases its ports, and only watches another daemon move the addresses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub watch: bool,
    /// The author of the change.
    pub author: String,
    /// The author's reason.
    #[serde(default)]
    pub comment: String,
    /// Drain even if no node takes an address over, or if connections would break. Stop watching even if keepalived
    /// or ucarp runs on the machine.
    #[serde(default)]
    pub force: bool,
    /// Change nothing, but report what would happen.
    #[serde(default)]
    pub dry_run: bool,
}

impl SetNode {
    /// The verb of the command line.
    #[must_use]
    pub fn verb(&self) -> &'static str {
        if self.watch { "coexist" } else { self.admin.word() }
    }
}

/// The response to [`SetNode`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSet {
    pub node: String,
    /// The new setting.
    pub admin: Admin,
    /// The drain is `cygnet node coexist`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub watch: bool,
    /// Whether the setting was different before.
    pub changed: bool,
    /// Virtual addresses that the node holds and gives up because of the drain.
    pub gives_up: Vec<String>,
    /// Spread addresses whose share the node leaves to the others. Its connections go on until they end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shares: Vec<String>,
    /// The proxied UDP flows of those shares. They start again on the other nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share_flows: Option<usize>,
    /// Virtual addresses for which no other node is ready.
    pub without_standby: Vec<String>,
    /// Virtual addresses on this node that another daemon manages. A drain does not change them.
    pub watched: Vec<String>,
    /// The addresses of `gives_up` that another node takes over first, with the effect on their connections.
    #[serde(default)]
    pub moved: Vec<Moved>,
    /// The addresses that no node takes over first, with the reason. Their connections break.
    #[serde(default)]
    pub refused: Vec<NotMoved>,
    /// The services that become unavailable, with the reason: one line for each node that could take over.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
    /// One line for each new holder that is not fit, and one if the setting could not be stored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// `GET /v1/drain`: connections that continue through this node although their address has moved.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DrainQuery {
    /// Maximum number of listed connections, up to [`DRAIN_LISTED_MAX`] (the default).
    pub limit: Option<usize>,
}

/// The response to [`DrainQuery`].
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
    /// The number of connections, the node that forwards them, and the start and deadline of the drain.
    #[serde(flatten)]
    pub left: LeftView,
    /// The connections and UDP flows, up to the requested number.
    pub connections: Vec<LeftConnection>,
}

/// A connection or a UDP flow that continues after a move.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftConnection {
    pub client: SocketAddr,
    /// The address that the client connected to.
    pub to: SocketAddr,
    /// `udp` for a flow; `tcp` for a connection, also one of HTTP/3.
    #[serde(default)]
    pub protocol: LeftProtocol,
    /// The service. `None`: the connection belongs to another program, or has ended a moment ago.
    pub service: Option<String>,
    pub server: Option<String>,
    /// Time since the last data in either direction, ms; `None` if it is unknown.
    pub idle_ms: Option<u64>,
}

/// See [`LeftConnection::protocol`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LeftProtocol {
    #[default]
    Tcp,
    Udp,
}

impl Drains {
    /// Read `vips` before `drains`: if an address moves away in between, its connections are in the list already.
    #[must_use]
    pub fn new(node: String, vips: &[VipView], drains: Vec<Drain>) -> Self {
        // The connections of a spread address are counted once no node sends new ones here.
        let is_uncounted = |vip: &VipView| {
            let here = vip.spread.as_ref().and_then(SpreadView::here);
            here.is_some_and(|here| here.role != SpreadRole::Down && here.connections.is_none())
        };
        let active =
            vips.iter().filter(|vip| vip.role == Role::Active || vip.moved.under_way || is_uncounted(vip));
        Self { node, active: active.map(|vip| vip.name.clone()).collect(), drains }
    }
}

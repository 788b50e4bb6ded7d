//! The JSON types of `POST /v1/switchover`.

use cygnet_ha::vip::driver::{Moved, NotMoved};
use serde::{Deserialize, Serialize};

/// `POST /v1/switchover`: moves addresses from one node to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SwitchOver {
    /// The node that holds the addresses; `None`: the one that gets the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The target node; `None`: the best standby.
    #[serde(default)]
    pub to: Option<String>,
    /// Names of virtual addresses; empty: all that the node holds.
    #[serde(default)]
    pub vips: Vec<String>,
    /// Move even if the target cannot serve a service that the holder can, or has fewer usable servers.
    #[serde(default)]
    pub force: bool,
    /// Change nothing, but report what would happen.
    #[serde(default)]
    pub dry_run: bool,
    /// The author of the request.
    pub author: String,
}

/// The response to [`SwitchOver`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchedOver {
    /// The node that held the addresses.
    pub node: String,
    /// The number of client connections on the node at the time.
    pub connections: u64,
    /// The addresses that have moved, or would move.
    pub moved: Vec<Moved>,
    /// The addresses that stay, with the reasons.
    pub refused: Vec<NotMoved>,
    /// The services that become unavailable, with the reasons.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
    /// One line for each new holder that is not fit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The request to the holder.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Relayed {
    pub(crate) request: SwitchOver,
    /// When the request expires, ms since 1970 by the holder's clock.
    pub(crate) expires_unix_ms: u64,
}

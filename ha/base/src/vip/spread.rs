//! The settings of an address that several nodes serve at once (`spread`), or that a routing daemon announces (`routed`).

use std::collections::BTreeSet;
use std::net::SocketAddr;

use cygnet_netlink::netfilter::conntrack::Transport;
use cygnet_netlink::wire::PortRange;
use serde::{Deserialize, Serialize};

use super::PeerNode;

/// The weight of a node that sets none.
pub const DEFAULT_WEIGHT: u16 = 100;

/// Maximum number of virtual routers with `spread` or `routed`. Each has a part in every status message.
pub const SPREAD_VIPS_MAX: usize = 64;

/// The part of a packet that selects its bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpreadHash {
    /// The client's address.
    #[serde(rename = "source-hash")]
    Source,
    /// The client's address and port.
    #[serde(rename = "source-port-hash")]
    SourcePort,
}

impl SpreadHash {
    /// The keyword in the configuration.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Source => "source-hash",
            Self::SourcePort => "source-port-hash",
        }
    }
}

/// This node's settings for an address with `spread` or `routed`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpreadSettings {
    /// `None` for a routed address that only its holder serves.
    pub hash: Option<SpreadHash>,
    /// This node.
    pub node: PeerNode,
    /// This node's weight.
    pub weight: u16,
}

/// The ports of the services on a virtual router's addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ports {
    /// The proxy's ports, which are spread.
    pub proxied: BTreeSet<(Transport, SocketAddr)>,
    /// The TCP ports that must reach the holder: those of kernel forwarding and of the status page.
    pub of_holder: BTreeSet<PortRange>,
}

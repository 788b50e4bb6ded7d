//! Addresses that several nodes serve at once (`spread`), and addresses that a routing daemon announces (`routed`).
//!
//! A hash of the client selects one of [`BUCKETS`] buckets, and each bucket has an owner. The node that gets a packet
//! from the network sends it to the owner. A TCP packet for which the owner has no socket *walks*: it visits the other
//! living nodes until one has the socket. So a connection stays on its node when its bucket moves, and the nodes share
//! no table of connections.
//!
//! | module | job |
//! |---|---|
//! | `machine` | decides which nodes are on the walk, which own buckets, and whether this node offers the route |
//! | `roster` | keeps the reports of the other nodes, and notices their silence |
//! | `isolation` | notices that this node, rather than all others, may have been cut off |
//! | `drain` | follows the connections of a node that has no buckets left |
//! | `buckets` | turns the decision into one next node for each bucket |
//! | `report` | is what the nodes send each other, as a part of their election status |
//!
//! All of this is pure. `vip::core` runs one machine for each address, and `vip::driver` hands its layout to
//! `cygnet_netlink::netfilter::spread`.
//!
//! Silence is not death: a node stays on the walk while its kernel returns probes, and its connections are reset only
//! after 12 s without a sign of life. So the nodes may disagree for a moment, and need no quorum
//! (docs/reference/spread.md).

pub mod buckets;
mod drain;
mod isolation;
mod machine;
pub mod report;
mod roster;
#[cfg(test)]
mod tests;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use cygnet_base::vip::VipSettings;
use cygnet_netlink::netfilter::conntrack::Transport;
use cygnet_netlink::wire::Mac;

pub use cygnet_netlink::netfilter::spread::BUCKETS;
pub(crate) use machine::{Action, Local, Machine, REPORT_INTERVAL, SUCCESSOR_HEAR_TIMEOUT};
pub use view::{NodeShare, PacketCounts, SpreadRole, SpreadView};

/// The UDP port of the tunnel between nodes in different subnets.
pub const TUNNEL_PORT: u16 = 7301;

/// This node's part in the replicated log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogState {
    /// The version of the configuration that this node runs.
    pub version: u64,
    /// With a quorum, a higher version of a node without a link may be from a history that a recovery has discarded.
    pub has_quorum: bool,
}

/// The addresses at which a node takes packets from the other nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Location {
    /// The source of its advertisements, which is also its end of the tunnel.
    pub source: Option<IpAddr>,
    /// For each link and family: one virtual address there, and the node's own address.
    pub hops: Vec<(IpAddr, IpAddr)>,
    /// Some unicast peer is in another subnet, so packets go through the tunnel.
    pub is_tunnelled: bool,
    /// Its MAC on the link of the advertisements, or in the tunnel.
    pub mac: Option<Mac>,
}

/// A report and a probe for a node that is silent on the cluster's link. They take the path of the clients' packets, so
/// a node whose connections can be reached is also heard (`cygnet_netlink::netfilter::spread::heartbeat`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The interface that reaches the other nodes.
    pub link: String,
    /// This node's MAC there, and its ID.
    pub from: (Mac, u64),
    /// The same of the receiver.
    pub to: (Mac, u64),
    /// This node's report.
    pub report: report::Report,
}

/// The nodes that own buckets, with their weights.
pub type Owners = BTreeMap<u64, u16>;

/// The state that one virtual router needs in this node's kernel: its addresses and the rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    /// The settings of the virtual router.
    pub settings: Arc<VipSettings>,
    /// This node's ID.
    pub node: u64,
    /// The ports whose packets are spread.
    pub ports: BTreeSet<(Transport, SocketAddr)>,
    /// The client's port is part of the hash.
    pub with_port: bool,
    /// The other nodes that a packet without a socket visits.
    pub walk: BTreeSet<u64>,
    /// Without owners this node keeps all packets.
    pub owners: Owners,
    /// SYNs walk too, because another node may have begun their handshake.
    pub syn_walk: bool,
    /// A node with connections may be missing from the walk, or silent, so this node resets none.
    pub drops_unknown: bool,
    /// This node is the holder.
    pub holds: bool,
    /// The other node that is the holder.
    pub holder: Option<u64>,
    /// The addresses are on the link that the routing daemon announces.
    pub offers_route: bool,
    /// Where this node takes packets from the others.
    pub location: Location,
    /// All other nodes that have reported, on the walk or not.
    pub peers: BTreeMap<u64, Location>,
}

/// Mixes all bits (the finalizer of SplitMix64).
fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

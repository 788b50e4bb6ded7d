//! One address, served by all nodes: the kernel's side.
//!
//! A hash of the client selects a bucket. The node that gets a packet from the network sends it to the bucket's owner,
//! which takes a SYN and each packet for which it has a socket. Any other TCP packet *walks*: it visits the living nodes
//! in the order of its bucket, until one has the socket. The last node sends it back to the owner, whose kernel accepts a
//! SYN cookie or responds with a reset. So no node knows the connections of another.
//!
//! `cygnet-ha` decides who owns what. [`Spreader`] keeps the tables in the kernel, `plan.rs` lists their rules,
//! [`Tunnel`] reaches nodes in other subnets, and [`ensure_routed_link`] creates the link that a routing daemon watches.
//!
//! The rules rely on one thing that the proxy does: listeners have `IP_TRANSPARENT`, and a connection loses the flag when
//! it is accepted ([`crate::sockets::stream::set_transparent`]).

mod fence;
pub mod heartbeat;
mod plan;
mod routed;
mod spreader;
mod step;
#[cfg(test)]
mod tests;
mod transaction;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;

pub use routed::{ROUTED_LINK, ensure_routed_link};
pub use spreader::{Spreader, check};
pub(crate) use spreader::{clear, owner};

use crate::netfilter::conntrack::Transport;
pub use crate::netfilter::forward::{BUCKETS, bucket};
use crate::netfilter::tunnel::{SPREAD, Tunnel};
use crate::wire::Mac;

/// The name of the tunnel's link.
pub const TUNNEL: &str = SPREAD.name;

/// The next hop for each of the [`BUCKETS`] buckets, in the family of the spread address. `None`: this node, or no
/// further node.
pub type BucketMap = Arc<[Option<IpAddr>]>;

/// A spread address, from the view of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spread {
    /// The virtual address.
    pub address: IpAddr,
    /// The ports of the proxied services. Other packets stay with the holder.
    pub ports: BTreeSet<(Transport, u16)>,
    /// The TCP ports that only the holder serves, if this node is not the holder. It resets none of their connections.
    pub holder_ports: Vec<RangeInclusive<u16>>,
    /// No node is known to be the holder, so `holder_ports` take no new connection.
    pub is_vacant: bool,
    /// Whether the hash includes the client's port.
    pub with_port: bool,
    /// The interface on which the clients' packets arrive.
    pub interface: String,
    /// The interface that reaches the next hops: `interface`, or [`TUNNEL`].
    pub link: String,
    /// The MAC of `link`, if the rules are to return the probes that arrive there ([`heartbeat`]).
    pub echo: Option<Mac>,
    /// The first ready node of each bucket.
    pub owner: BucketMap,
    /// The first other living node, where a walk from this node begins.
    pub first: BucketMap,
    /// The living node after this one.
    pub later: BucketMap,
    /// SYNs walk too, because another node may have begun their handshake before the owner changed.
    pub syn_walk: bool,
    /// The walk may be incomplete, so a segment that no node has a socket for is dropped instead of reset.
    pub drops_unknown: bool,
    /// The next hops of all other living nodes. Each gets a copy of ICMP errors.
    pub others: Vec<IpAddr>,
    /// The next hop to the holder, if a router sends this node packets although it is not the holder.
    pub holder: Option<IpAddr>,
    /// This node's own IPv4 address on `interface`, if neighbours must not learn by ARP that the virtual address is here.
    pub suppress_arp: Option<IpAddr>,
}

/// The result of [`Spreader::apply`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Applied {
    /// The kernel had these rules already.
    Unchanged,
    /// The rules were changed.
    Changed,
    /// Another program had changed or deleted the tables, and they were written again.
    Restored,
}

/// The packets of a spread address. The counters restart when the tables are written anew.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Packets for the proxied services that came from the network, not from another node.
    pub received: u64,
    /// Those of them that were sent to their owner.
    pub forwarded: u64,
    /// TCP packets for which this node had no socket.
    pub walked: u64,
    /// Packets for which no node had a socket: stray ones, SYN cookies, and SYNs that walked.
    pub unknown: u64,
}

//! The kernel's rules for a move, as the core orders them from the driver.

#![allow(missing_docs, reason = "the names of most fields say it all")]

use std::net::IpAddr;

use cygnet_netlink::sockets::flows::Flow;
use cygnet_netlink::wire::Mac;

use crate::vip::peers::move_message::Hop;

/// The treatment of new connections at the old holder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NewConnections {
    /// The old holder serves them.
    #[default]
    Served,
    /// They are forwarded to the new holder.
    Forwarded,
    /// As `Forwarded`, and the old holder sends no response to them.
    ForwardedWithoutSynAck,
    /// Connections that were forwarded stay with the new holder; others are served here again.
    KnownForwarded,
}

/// The kernel state that a move needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MoveRules {
    /// The address on the loopback, where no neighbour learns of it.
    pub loopback: bool,
    /// The treatment of new connections.
    pub new_connections: NewConnections,
    /// Packets of the listed flows are forwarded to the old holder.
    pub forward: bool,
    /// UDP datagrams are forwarded to the new holder, except those of the flows that stay here.
    pub forward_new_udp: bool,
    /// Programs on this node reach the new holder, although the address is on the loopback.
    pub redirect_local_clients: bool,
}

impl MoveRules {
    /// Every rule, for a state that is unknown.
    pub const ALL: Self = Self {
        loopback: true,
        new_connections: NewConnections::ForwardedWithoutSynAck,
        forward: true,
        forward_new_udp: true,
        redirect_local_clients: true,
    };
}

/// The other node of a move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Neighbour {
    /// The node's ID.
    pub id: u64,
    /// The packets take the tunnel instead of the links.
    pub is_tunnelled: bool,
    /// The node's address on the link of the adverts.
    pub address: IpAddr,
    /// The node's IPv6 address there, if it advertises over both families.
    pub second: Option<IpAddr>,
    pub mac: Mac,
    /// The node on the other links.
    pub hops: Vec<Hop>,
    /// The node reports that it cannot hold all addresses.
    pub lacks_addresses: bool,
}

/// A change from one state of the rules to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RulesUpdate {
    pub before: MoveRules,
    /// The kernel may lack some of the rules in `before`.
    pub is_unsure: bool,
    pub wanted: MoveRules,
    /// Our own address on the link.
    pub own: Option<IpAddr>,
    /// The node to which the listed connections are forwarded.
    pub old_holder: Option<Neighbour>,
    /// The node to which new connections are forwarded.
    pub new_holder: Option<Neighbour>,
    /// The connections and flows that stay on this node, if the rules depend on them.
    pub staying: Vec<Flow>,
}

/// Whether the connections of this node are excluded from those that it forwards to the old holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnFlows {
    Unchecked,
    /// The change fails if they cannot be listed.
    Excluded,
    /// After an unplanned move, misrouting one of our connections is better than losing all of the peer's.
    ExcludedIfListed,
}

/// A change of the rules for the addresses of a virtual router.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RuleChange {
    /// Adds the new rules, then removes the others.
    Update(RulesUpdate),
    /// Changes the forwarded connections.
    Flows { add: Vec<Flow>, remove: Vec<Flow>, own: OwnFlows },
    /// Changes nothing. Queries the connections whose clients have reconnected here, and the UDP flows of which a datagram
    /// has just been forwarded.
    Activity,
    /// Forwards no UDP flow any more.
    ReleaseUdp,
    /// Resets are held back, or sent again.
    Resets { withhold: bool },
}

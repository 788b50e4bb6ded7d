//! What a worker knows about the other nodes, and its decision on each packet.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::ids::Owner;

/// The other nodes, and the holders of the virtual addresses. Old processes get it as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Routes {
    pub peers: Vec<Peer>,
    /// The virtual addresses that this node does not serve, each with the ID of the node that holds it. Packets from such
    /// an address leave through that node, because a switch may drop them here.
    pub holders: Vec<(IpAddr, u64)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub id: u64,
    /// The addresses of its relay, the one to use first.
    pub addresses: Vec<SocketAddr>,
    /// Its connections are lost, and their clients are to be reset.
    pub is_gone: bool,
}

impl Routes {
    /// The relay through which the packets from a local address leave, if they cannot leave here.
    pub(crate) fn holder_of(&self, address: IpAddr) -> Option<SocketAddr> {
        let (_, id) = self.holders.iter().find(|(held, _)| *held == address)?;
        self.peers.iter().find(|peer| peer.id == *id)?.addresses.first().copied()
    }

    pub(crate) fn peer_at(&self, address: SocketAddr) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.addresses.contains(&address))
    }
}

/// Where a client's packet goes next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hop {
    /// To the own endpoint, which resets the clients that it does not know.
    Here,
    Worker(Owner),
    Node(SocketAddr),
    Drop,
}

/// Decides on a packet with one of this cluster's IDs. `is_relayed`: it has come from another node. `routes`: `None`
/// while this process does not know the cluster yet.
pub(crate) fn next_hop(owner: Owner, own: Owner, is_relayed: bool, routes: Option<&Routes>) -> Hop {
    if owner == own {
        return Hop::Here;
    }
    if owner.node == own.node {
        return Hop::Worker(owner);
    }
    // A packet is relayed only once, so nodes that disagree make no loop.
    let Some(routes) = routes.filter(|_| !is_relayed) else { return Hop::Drop };
    let peer = routes.peers.iter().find(|peer| peer.id as u16 == owner.node && !peer.is_gone);
    peer.and_then(|peer| peer.addresses.first().copied()).map_or(Hop::Here, Hop::Node)
}

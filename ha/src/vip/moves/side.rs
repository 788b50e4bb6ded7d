//! This node's side of one move: its state machine, and how packets reach the other node.

use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_netlink::wire::Mac;

use crate::vip::peers::Peers;
use crate::vip::peers::message::PeerStatus;
use crate::vip::peers::move_message::{Hop, WireMove};
use crate::vip::shared::{Neighbour, Node, SavedSide, Vip};
use crate::vip::takeover::Shortfall;

pub(super) struct Side<M> {
    /// A random number of the old holder.
    id: u64,
    peer: u64,
    /// When the move began in this process.
    since: Time,
    /// The time that the move has lasted in earlier processes.
    inherited_age: Duration,
    /// The peer's address and MAC on the link of the adverts, once it has sent them.
    neighbour: Option<(IpAddr, Mac)>,
    /// The peer on the other links.
    hops: Vec<Hop>,
    is_tunnelled: bool,
    /// The failed move that this one repeats. The peer lists that one until it has heard of this one.
    repeats: Option<u64>,
    pub(super) machine: M,
}

impl<M> Side<M> {
    pub(super) fn new(now: Time, id: u64, peer: u64, is_tunnelled: bool, machine: M) -> Self {
        Self {
            id,
            peer,
            since: now,
            inherited_age: Duration::ZERO,
            neighbour: None,
            hops: Vec::new(),
            is_tunnelled,
            repeats: None,
            machine,
        }
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    /// The other node.
    pub(super) fn peer(&self) -> u64 {
        self.peer
    }

    pub(super) fn is(&self, id: u64, peer: u64) -> bool {
        self.id == id && self.peer == peer
    }

    pub(super) fn repeating(self, failed: Option<u64>) -> Self {
        Self { repeats: failed, ..self }
    }

    /// The ID under which the peer lists this move, if it does.
    pub(super) fn listed_as(&self, status: &PeerStatus) -> Option<u64> {
        std::iter::once(self.id).chain(self.repeats).find(|id| status.moves.contains(id))
    }

    pub(super) fn since(&self) -> Time {
        self.since
    }

    pub(super) fn age(&self, now: Time) -> Duration {
        self.inherited_age + now.since(self.since)
    }

    pub(super) fn is_tunnelled(&self) -> bool {
        self.is_tunnelled
    }

    pub(super) fn knows_neighbour(&self) -> bool {
        self.neighbour.is_some()
    }

    /// Takes the peer's addresses from its first message.
    pub(super) fn learn_neighbour(&mut self, message: &WireMove) {
        if self.neighbour.is_none() {
            self.neighbour = message.own();
            self.hops = message.decode_hops();
        }
    }

    pub(super) fn neighbour(&self, vip: &str, peers: &Peers) -> Option<Neighbour> {
        let (address, mac) = self.neighbour?;
        Some(Neighbour {
            id: self.peer,
            is_tunnelled: self.is_tunnelled,
            address,
            second: peers.second_source(self.peer, vip),
            mac,
            hops: self.hops.clone(),
            lacks_addresses: peers.shortfall(self.peer) == Some(Shortfall::Addresses as u32),
        })
    }

    /// Whether the peer has been silent for the time of a failover. The status of a peer that has just come back may arrive
    /// after the move has begun.
    pub(super) fn is_silent(&self, now: Time, vip: &Vip, node: &Node) -> bool {
        node.silence_of(now, self.peer, self.since) > vip.silence_max()
    }

    /// Whether the peer has died, or no upgrade explains its silence.
    pub(super) fn has_lost_peer(&self, now: Time, vip: &Vip, node: &Node) -> bool {
        let is_gone = self.is_silent(now, vip, node) && !node.is_interrupted_by_upgrade(now, self.peer);
        is_gone || node.peers.has_died(self.peer)
    }

    pub(super) fn save<S>(&self, now: Time, state: S) -> SavedSide<S> {
        SavedSide {
            id: self.id,
            peer: self.peer,
            age: self.age(now),
            neighbour: self.neighbour.map(|(address, mac)| (address, mac.0)),
            hops: self.hops.iter().map(|hop| (hop.serves, hop.address, hop.mac.0)).collect(),
            is_tunnelled: self.is_tunnelled,
            state,
        }
    }

    pub(super) fn restore<S>(now: Time, saved: SavedSide<S>, machine: impl FnOnce(S) -> M) -> Self {
        let hops =
            saved.hops.into_iter().map(|(serves, address, mac)| Hop { serves, address, mac: Mac(mac) });
        Self {
            id: saved.id,
            peer: saved.peer,
            since: now,
            inherited_age: saved.age,
            neighbour: saved.neighbour.map(|(address, mac)| (address, Mac(mac))),
            hops: hops.collect(),
            is_tunnelled: saved.is_tunnelled,
            repeats: None,
            machine: machine(saved.state),
        }
    }
}

//! Continues moves in the new process of an upgrade.
//!
//! The old process saves them as it ends, and leaves their rules in the kernel. The new one lists them in its first status,
//! and rewrites the rules once it has the peer's. Both nodes tolerate the silence in between.

use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_netlink::wire::Mac;
use serde::{Deserialize, Serialize};

use super::Part;
use crate::vip::Role;
use crate::vip::core::{Node, Router, VipCore};
use crate::vip::moves::{MoveRules, NewConnections, NewHolder, OldHolder, SavedNewHolder, SavedOldHolder};
use crate::vip::peers::move_message::Hop;

/// How long a peer that has announced its upgrade may be silent: twice the usual time limit of its new process.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The time that the links to the peers get to return after this node's upgrade.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The moves of one virtual router. Later versions read this form, so fields are only added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedMove {
    /// The router's addresses. They identify it, because it may be renamed during the upgrade.
    pub addresses: Vec<IpAddr>,
    has_loopback: bool,
    source: Option<SavedPart<SavedOldHolder>>,
    target: Option<SavedPart<SavedNewHolder>>,
    /// The router's priority, if it has handed over an address that a hook assigns. It preempts again only with another one.
    #[serde(default)]
    yielded_priority: Option<u8>,
}

impl SavedMove {
    /// Whether the kernel has rules for this move.
    pub(in crate::vip) fn has_rules(&self) -> bool {
        self.source.is_some() || self.target.is_some()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SavedPart<S> {
    id: u64,
    peer: u64,
    age: Duration,
    neighbour: Option<(IpAddr, [u8; 6])>,
    hops: Vec<(IpAddr, IpAddr, [u8; 6])>,
    is_tunnelled: bool,
    state: S,
}

impl<M> Part<M> {
    fn save<S>(&self, now: Time, state: S) -> SavedPart<S> {
        SavedPart {
            id: self.id,
            peer: self.peer,
            age: self.age(now),
            neighbour: self.neighbour.map(|(address, mac)| (address, mac.0)),
            hops: self.hops.iter().map(|hop| (hop.serves, hop.address, hop.mac.0)).collect(),
            is_tunnelled: self.is_tunnelled,
            state,
        }
    }
}

impl<S> SavedPart<S> {
    fn restore<M>(self, now: Time, machine: impl FnOnce(S) -> M) -> Part<M> {
        Part {
            id: self.id,
            peer: self.peer,
            since: now,
            inherited_age: self.age,
            neighbour: self.neighbour.map(|(address, mac)| (address, Mac(mac))),
            hops: self
                .hops
                .into_iter()
                .map(|(serves, address, mac)| Hop { serves, address, mac: Mac(mac) })
                .collect(),
            is_tunnelled: self.is_tunnelled,
            machine: machine(self.state),
        }
    }
}

/// The state of this node's own upgrade, which interrupts its links.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::vip::core) enum Upgrade {
    #[default]
    None,
    UnderWay,
    Ended(Time),
}

impl Node {
    /// Whether an upgrade of either node may keep messages from reaching a peer.
    pub(super) fn is_interrupted_by_upgrade(&self, now: Time, peer: u64) -> bool {
        let is_own = match self.upgrade {
            Upgrade::None => false,
            Upgrade::UnderWay => true,
            Upgrade::Ended(at) => now < at + RECONNECT_TIMEOUT && !self.peers.is_fresh(now, peer),
        };
        let is_announced = self.peers.status(peer).is_some_and(|status| status.is_upgrading);
        is_own || (is_announced && self.peers.age(now, peer).is_some_and(|age| age < SILENCE_MAX))
    }
}

impl Router {
    fn save_move(&self, now: Time) -> Option<SavedMove> {
        let source = self.transfers.giver.as_ref().and_then(|it| Some(it.save(now, it.machine.save(now)?)));
        let target = self.transfers.taker.as_ref().and_then(|it| Some(it.save(now, it.machine.save()?)));
        let yielded_priority =
            (self.assignment.is_some() && self.holder.stands_back()).then_some(self.base_priority);
        if source.is_none() && target.is_none() && yielded_priority.is_none() {
            return None;
        }
        let addresses = self.settings().all_addresses().collect();
        Some(SavedMove {
            addresses,
            has_loopback: self.transfers.has_loopback(),
            source,
            target,
            yielded_priority,
        })
    }

    fn inherit_move(&mut self, now: Time, saved: SavedMove) {
        if saved.yielded_priority == Some(self.base_priority) && self.holder.role() == Role::Standby {
            self.holder.stand_back();
        }
        if !saved.has_rules() {
            return;
        }
        let transfers = &mut self.transfers;
        let policy = transfers.drain_policy;
        transfers.giver =
            saved.source.map(|it| it.restore(now, |state| OldHolder::restore(now, state, policy)));
        transfers.taker = saved.target.map(|it| it.restore(now, |state| NewHolder::restore(now, &state)));
        // The old process may have ended between two changes, so any rule may exist.
        transfers.applied = MoveRules {
            loopback: saved.has_loopback,
            new_connections: NewConnections::ForwardedSilently,
            forward: true,
        };
        transfers.unsure = true;
        self.transfers.inherited = Some(self.wanted());
    }

    /// Whether the inherited rules stay as they are for now. New ones need the peers' addresses from their status.
    pub(super) fn keeps_inherited_rules(&self, node: &Node) -> bool {
        let giver = self.transfers.giver.iter().map(|part| part.peer);
        let mut peers = giver.chain(self.transfers.taker.iter().map(|part| part.peer));
        self.transfers.inherited == Some(self.wanted())
            && self.transfers.ids().next().is_some()
            && peers.any(|peer| node.peers.status(peer).is_none())
    }
}

impl VipCore {
    /// The moves for the next process, which gets them as [`crate::vip::core::Input::InheritMoves`].
    pub fn save_moves(&self, now: Time) -> Vec<SavedMove> {
        self.staying().filter_map(|router| router.save_move(now)).collect()
    }

    pub(in crate::vip::core) fn inherit_moves(&mut self, now: Time, moves: Vec<SavedMove>) {
        self.node.upgrade = Upgrade::Ended(now);
        for saved in moves {
            let router = self.routers.iter_mut().find(|router| {
                !router.leaving
                    && saved.addresses.iter().any(|address| router.settings().has_address(*address))
            });
            if let Some(router) = router {
                router.inherit_move(now, saved);
            }
        }
    }
}

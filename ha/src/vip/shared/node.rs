//! The state of this node and its peers that all virtual routers read, and the orders that they have given.

use std::collections::BTreeSet;
use std::time::Duration;

use cygnet_base::events::Severity;
use cygnet_base::time::Time;
use cygnet_netlink::wire::Mac;
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

use super::input::Readiness;
use super::order::Order;
use super::planned_moves::PlannedMoves;
use super::upgrade::Upgrade;
use crate::spread::TUNNEL_PORT;
use crate::vip::peers::Peers;
use crate::vip::peers::message::PeerMessage;
use crate::vip::ranking::fitness::Fitness;

/// Each timeout of a move grows by this time on a node with this many virtual addresses. The kernel adds and removes
/// them one by one, and all may move at once. Each takes below a millisecond on an idle machine.
#[must_use]
pub fn extra_move_time(addresses: usize) -> Duration {
    const PER_ADDRESS: Duration = Duration::from_millis(10);
    PER_ADDRESS * u32::try_from(addresses.saturating_sub(1)).unwrap_or(u32::MAX)
}

/// A time in which this process did not run, and so could not hear its peers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stall {
    pub(crate) end: Time,
    pub(crate) length: Duration,
}

/// The state that all virtual routers of this node share.
pub(crate) struct Node {
    pub(crate) peers: Peers,
    /// When the list of peers was first set, even to an empty one.
    pub(crate) knows_peers_since: Option<Time>,
    pub(crate) planned_moves: PlannedMoves,
    pub(crate) readiness: Readiness,
    pub(crate) fitness: Fitness,
    pub(crate) upgrade: Upgrade,
    pub(crate) is_stopping: bool,
    pub(crate) last_stall: Stall,
    /// The peers that the tunnel of moves reaches.
    pub(crate) tunnel_peers: BTreeSet<u64>,
    /// The MACs of this host's links.
    pub(crate) own_macs: Vec<Mac>,
    /// Why this node cannot keep connections through a move; empty if it can.
    pub(crate) why_not_kept: String,
    /// Each timeout of a move grows by this time: see [`extra_move_time`].
    pub(crate) extra_time: Duration,
    orders: Vec<Order>,
    /// The published views of the routers are out of date.
    is_changed: bool,
    generator: SplitMix64,
    /// See [`PeerMessage::process`].
    process: u64,
    messages_sent: u64,
}

impl Node {
    pub(crate) fn new(held_by_predecessor: Option<BTreeSet<String>>, seed: u64) -> Self {
        let mut generator = SplitMix64::seed_from_u64(seed);
        Self {
            process: generator.next_u64(),
            messages_sent: 0,
            peers: Peers::default(),
            knows_peers_since: None,
            planned_moves: PlannedMoves::default(),
            readiness: Readiness { reason: "starting".to_owned(), ..Readiness::default() },
            fitness: Fitness::default(),
            upgrade: Upgrade::new(held_by_predecessor),
            is_stopping: false,
            last_stall: Stall::default(),
            tunnel_peers: BTreeSet::new(),
            own_macs: Vec::new(),
            why_not_kept: String::new(),
            extra_time: Duration::ZERO,
            orders: Vec::new(),
            is_changed: true,
            generator,
        }
    }

    /// Why this node may hold no address at all.
    pub(crate) fn why_unready(&self) -> Option<&str> {
        if self.is_stopping {
            return Some("it is being stopped");
        }
        (!self.readiness.ready).then_some(&self.readiness.reason)
    }

    /// False during a planned move or a stop: the new holder may have announced the addresses already.
    pub(crate) fn may_announce(&self) -> bool {
        self.planned_moves.is_empty() && !self.is_stopping
    }

    /// Whether an upgrade of either node may keep messages from reaching a peer.
    pub(crate) fn is_interrupted_by_upgrade(&self, now: Time, peer: u64) -> bool {
        self.upgrade.interrupts(now, &self.peers, peer)
    }

    /// How long this process has waited for something since then. After a stall, the peers' messages may still be in a queue.
    pub(crate) fn waited(&self, now: Time, since: Time) -> Duration {
        now.since(since.max(self.last_stall.end))
    }

    /// How long this process has waited for a peer's status, at most since then.
    pub(crate) fn silence_of(&self, now: Time, peer: u64, since: Time) -> Duration {
        self.peers.age(now, peer).unwrap_or(Duration::MAX).min(self.waited(now, since))
    }

    pub(crate) fn can_keep_connections(&self) -> bool {
        self.why_not_kept.is_empty()
    }

    /// Whether the network drops the clients' packets between this node and a peer, in either direction.
    pub(crate) fn is_filtered(&self, vip: &str, peer: u64) -> bool {
        let reported = self.peers.status(peer).and_then(|status| status.router(vip));
        self.readiness.filtered.contains(vip) || reported.is_some_and(|router| router.is_filtered)
    }

    /// Why the clients' packets cannot pass between this node and a peer; `None`: they can.
    pub(crate) fn why_no_path(&self, vip: &str, peer: u64) -> Option<String> {
        (self.is_filtered(vip, peer) && !self.tunnel_peers.contains(&peer)).then(|| {
            format!(
                "the network filters source addresses, and the tunnel to {} does not work (UDP port {TUNNEL_PORT} between the nodes)",
                self.peers.name(peer)
            )
        })
    }

    /// Why connections cannot go on if an address moves to that node; `None`: they can.
    pub(crate) fn why_not_kept_with(&self, to: u64) -> Option<String> {
        if self.can_keep_connections() { self.peers.keeps(to).err() } else { Some(self.why_not_kept.clone()) }
    }

    pub(crate) fn order(&mut self, order: Order) {
        self.orders.push(order);
    }

    pub(crate) fn take_orders(&mut self) -> Vec<Order> {
        std::mem::take(&mut self.orders)
    }

    /// Sends a message to one peer, or to all.
    pub(crate) fn send_message(&mut self, to: Option<u64>, message: PeerMessage) {
        self.messages_sent += 1;
        let message = PeerMessage { process: self.process, sequence: self.messages_sent, ..message };
        self.order(Order::SendMessage { to, message: Box::new(message) });
    }

    /// Records an event for the operator. `kind`: a stable name, or empty.
    pub(crate) fn emit_event(
        &mut self,
        severity: Severity,
        subject: String,
        kind: &'static str,
        what: impl Into<String>,
        why: impl Into<String>,
    ) {
        self.mark_changed();
        self.order(Order::Event { severity, subject, kind, what: what.into(), why: why.into() });
    }

    /// Has the views published, and the status compared with the last one sent.
    pub(crate) fn mark_changed(&mut self) {
        self.is_changed = true;
    }

    pub(crate) fn is_changed(&self) -> bool {
        self.is_changed
    }

    pub(crate) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.is_changed)
    }

    /// A random number. A seed always gives the same sequence.
    pub(crate) fn random(&mut self) -> u64 {
        self.generator.next_u64()
    }
}

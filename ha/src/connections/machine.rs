//! The state machine's inputs and outputs, and which node claims which connection.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_netlink::netfilter::conntrack::Connection;

use super::endpoints::{Endpoints, Key, Route};
use super::incoming::Incoming;
use super::kernel::Kernel;
use super::outgoing::{Outgoing, View};
use super::table::{Change, Table};
use super::{CONNECTIONS_MAX, Figures, NodeFigures, Output};

/// Minimum interval between two sweeps for unused address indices.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// The connections that this node and its peers forward to servers.
#[derive(Debug)]
pub struct Connections {
    pub(super) endpoints: Endpoints,
    /// The connections that this node claims.
    pub(super) own: Table,
    /// The virtual addresses that this node holds.
    pub(super) held: BTreeSet<IpAddr>,
    /// The virtual addresses that this node has lost, and when.
    pub(super) lost: BTreeMap<IpAddr, Time>,
    pub(super) nodes: BTreeMap<u64, Node>,
    /// The first dump of the kernel's table has arrived.
    pub(super) listed: bool,
    pub(super) kernel: Kernel,
    pub(super) refused: u64,
    /// [`CONNECTIONS_MAX`], except in tests.
    pub(super) limit: usize,
    swept: Option<Time>,
    /// Numbers the sessions with all peers, so that a late frame of an old session is recognised.
    pub(super) sessions: u32,
}

/// A peer.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) connected: bool,
    pub(super) outgoing: Outgoing,
    pub(super) incoming: Incoming,
    /// Since when this node may be claiming connections of addresses that the peer holds.
    pub(super) review: Option<Time>,
}

impl Connections {
    /// Starts empty. `seed` must be random, and different at each start.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            endpoints: Endpoints::default(),
            own: Table::new(seed),
            held: BTreeSet::new(),
            lost: BTreeMap::new(),
            nodes: BTreeMap::new(),
            listed: false,
            kernel: Kernel::default(),
            refused: 0,
            limit: CONNECTIONS_MAX,
            swept: None,
            sessions: 0,
        }
    }

    /// Sets the reachable peers, without witnesses. Nothing is sent before the first dump of the kernel's table: after
    /// a restart, peers would take the partial list for the complete one.
    pub fn connected(&mut self, now: Time, nodes: &BTreeSet<u64>) {
        if !self.listed {
            return;
        }
        for id in nodes {
            if self.nodes.get(id).is_some_and(|node| node.connected) {
                continue;
            }
            self.sessions = self.sessions.wrapping_add(1);
            let outgoing = Outgoing::new(self.sessions, now);
            match self.nodes.entry(*id) {
                Entry::Occupied(known) => {
                    let node = known.into_mut();
                    (node.connected, node.outgoing) = (true, outgoing);
                }
                Entry::Vacant(free) => {
                    free.insert(Node { connected: true, outgoing, incoming: Incoming::new(), review: None });
                }
            }
        }
        let gone: Vec<u64> = self
            .nodes
            .iter()
            .filter(|(id, node)| node.connected && !nodes.contains(id))
            .map(|(id, _)| *id)
            .collect();
        for id in gone {
            if let Some(node) = self.nodes.get_mut(&id) {
                node.connected = false;
                node.incoming.disconnect();
            }
            self.inherit(now, id);
            self.review(now);
        }
        // Forgets disconnected peers that have no connections left.
        self.nodes.retain(|_, node| node.connected || node.incoming.table.len() > 0);
    }

    /// Sets the virtual addresses that this node holds, and returns the connections that it takes over with them. Do
    /// not delay a takeover for this call: with 100,000 connections it takes some 50 ms.
    pub fn hold(&mut self, now: Time, addresses: &BTreeSet<IpAddr>) -> Vec<Connection> {
        let mut taken_over = Vec::new();
        if *addresses == self.held {
            return taken_over;
        }
        let gained: BTreeSet<IpAddr> = addresses.difference(&self.held).copied().collect();
        let lost: BTreeSet<IpAddr> = self.held.difference(addresses).copied().collect();
        // The kernel has these already, except for copies that it has just dropped.
        let dropped = self.kernel.awaiting_reinsertion();
        for key in self.remote_keys(&gained) {
            if let Some(route) = self.wanted(&key) {
                self.claim(now, key, route);
                if dropped.contains(&key) {
                    self.kernel.assume(key, None);
                }
                taken_over.extend(self.endpoints.unpack(&key, &route));
            }
        }
        self.held.clone_from(addresses);
        for key in self.remote_keys(&lost) {
            self.kernel.assume(key, None);
        }
        self.lost.retain(|address, _| !addresses.contains(address));
        self.lost.extend(lost.iter().map(|address| (*address, now)));
        let ids: Vec<u64> =
            self.nodes.iter().filter(|(_, node)| !node.connected).map(|(id, _)| *id).collect();
        ids.into_iter().for_each(|id| self.inherit(now, id));
        self.nodes.values_mut().for_each(|node| node.outgoing.held_changed());
        self.review(now);
        taken_over
    }

    /// The connections of these addresses that only peers claim.
    fn remote_keys(&self, addresses: &BTreeSet<IpAddr>) -> Vec<Key> {
        if addresses.is_empty() {
            return Vec::new();
        }
        let of = |key: &Key| self.address(key).is_some_and(|address| addresses.contains(&address));
        let told = self.nodes.values().flat_map(|node| node.incoming.table.iter());
        let mut keys: Vec<Key> = told.map(|item| item.key).filter(of).collect();
        keys.sort_unstable();
        keys.dedup();
        keys.retain(|key| self.own.get(&self.endpoints, key).is_none());
        keys
    }

    /// Claims the connections of a disconnected peer whose addresses this node holds.
    fn inherit(&mut self, now: Time, id: u64) {
        let Some(node) = self.nodes.get(&id) else { return };
        let items: Vec<_> =
            node.incoming.table.iter().filter(|item| self.holds(&item.key)).copied().collect();
        for item in items {
            if self.own.get(&self.endpoints, &item.key).is_none() {
                self.claim(now, item.key, item.route);
                self.kernel.assume(item.key, None);
            }
            if let Some(node) = self.nodes.get_mut(&id) {
                node.incoming.table.unset(&self.endpoints, &item.key);
            }
        }
    }

    /// Schedules a check of the peers' lists for connections that they have taken over.
    pub(super) fn review(&mut self, now: Time) {
        self.nodes.values_mut().for_each(|node| _ = node.review.get_or_insert(now));
    }

    /// Returns the pending frames and kernel changes. Call it after each input, and at [`Connections::due`].
    pub fn poll(&mut self, now: Time) -> Output {
        // Before the refused copies are tried again.
        let missing = self.kernel.missing();
        self.reinsert_due(now);
        let whole = |node: &Node| !node.connected || !node.outgoing.answers || node.outgoing.is_whole();
        let everywhere = self.nodes.values().all(whole);
        let mut frames = Vec::new();
        let view = View {
            own: &self.own,
            endpoints: &self.endpoints,
            held: &self.held,
            everywhere,
            lacking: missing > 0,
        };
        for (id, node) in self.nodes.iter_mut().filter(|(_, node)| node.connected) {
            let Node { outgoing, incoming, .. } = node;
            if outgoing.is_sequence_exhausted() {
                self.sessions = self.sessions.wrapping_add(1);
                outgoing.renew(self.sessions, now);
            }
            while outgoing.due(incoming.acknowledge) <= now {
                incoming.acknowledge = false;
                frames.push((*id, outgoing.frame(now, &view, incoming.ack(missing))));
            }
        }
        Output { frames, steps: self.steps() }
    }

    /// When to call [`Connections::poll`] if no input comes earlier.
    #[must_use]
    pub fn due(&self) -> Time {
        let nodes = self.nodes.values().filter(|node| node.connected);
        let frames = nodes.map(|node| node.outgoing.due(node.incoming.acknowledge));
        frames.chain(self.kernel.due()).min().unwrap_or(Time(u64::MAX))
    }

    /// Whether every reachable peer has acknowledged all connections that this node claims.
    #[must_use]
    pub fn all_know(&self) -> bool {
        let mut told = self.nodes.values().filter(|node| node.connected && node.outgoing.answers);
        told.all(|node| node.outgoing.is_settled())
    }

    /// Whether this node's kernel has the connections of these addresses, so that it can take them without a loss. `peers`
    /// is the number of other nodes that can hold an address: one that is not connected may be a holder.
    #[must_use]
    pub fn is_in_sync(&self, addresses: &BTreeSet<IpAddr>, peers: usize) -> bool {
        let in_sync = || self.nodes.values().filter(|node| node.connected && node.incoming.level);
        let is_known = |address| {
            self.held.contains(address) || in_sync().any(|node| node.incoming.held.contains(address))
        };
        self.kernel.missing() == 0 && (in_sync().count() >= peers || addresses.iter().all(is_known))
    }

    /// Whether other nodes report that they hold all of these addresses.
    #[must_use]
    pub fn peers_hold(&self, addresses: &BTreeSet<IpAddr>) -> bool {
        addresses.iter().all(|address| self.nodes.values().any(|node| node.incoming.held.contains(address)))
    }

    /// The figures for `status`.
    #[must_use]
    pub fn figures(&self, now: Time) -> Figures {
        let nodes = self.nodes.iter().map(|(id, node)| {
            let Node { connected, outgoing, incoming, .. } = node;
            NodeFigures {
                node: *id,
                connected: *connected,
                answers: *connected && outgoing.answers,
                knows: u64::from(outgoing.known),
                knows_all: *connected && outgoing.is_nearly_in_sync() && !incoming.lacking,
                kernel_refuses: *connected && incoming.lacking,
                behind_ms: u64::try_from(outgoing.behind(now).as_millis()).unwrap_or(u64::MAX),
                lost: outgoing.lost,
                refused: u64::from(outgoing.refused),
                told: incoming.table.len() as u64,
                told_all: incoming.level,
            }
        });
        Figures {
            own: self.own.len() as u64,
            told: self.remote_len() as u64,
            refused: self.refused,
            missing: self.kernel.missing() as u64,
            nodes: nodes.collect(),
        }
    }

    pub(super) fn remote_len(&self) -> usize {
        self.nodes.values().map(|node| node.incoming.table.len()).sum()
    }

    /// The virtual address of a connection.
    pub(super) fn address(&self, key: &Key) -> Option<IpAddr> {
        self.endpoints.get(key.service).map(|service| service.address)
    }

    pub(super) fn holds(&self, key: &Key) -> bool {
        self.address(key).is_some_and(|address| self.held.contains(&address))
    }

    /// The route that the kernel should have for a connection.
    pub(super) fn wanted(&self, key: &Key) -> Option<Route> {
        let own = self.own.get(&self.endpoints, key);
        if own.is_some() || self.holds(key) {
            return own;
        }
        let address = self.address(key)?;
        let told = self.nodes.values().filter_map(|node| {
            let route = node.incoming.table.get(&self.endpoints, key)?;
            Some(((node.incoming.held.contains(&address), node.connected), route))
        });
        told.max_by_key(|(rank, _)| *rank).map(|(_, route)| route)
    }

    /// Adds a connection to this node's list, or counts it as refused if the table is full.
    pub(super) fn claim(&mut self, now: Time, key: Key, route: Route) {
        let room = self.own.len() < self.limit;
        match self.own.set(&self.endpoints, key, route, room) {
            Change::None => {}
            Change::Done(bucket) => self.notify_peers(now, key, bucket),
            Change::Refused => self.refused += 1,
        }
    }

    /// Removes a connection from this node's list.
    pub(super) fn disown(&mut self, now: Time, key: Key) -> Option<Route> {
        let (route, bucket) = self.own.unset(&self.endpoints, &key)?;
        self.notify_peers(now, key, bucket);
        Some(route)
    }

    fn notify_peers(&mut self, now: Time, key: Key, bucket: usize) {
        let nodes = self.nodes.values_mut().filter(|node| node.connected);
        nodes.for_each(|node| node.outgoing.change(key, bucket, now));
    }

    /// Converts a connection to indices; `None` if it is invalid, or there are too many addresses.
    pub(super) fn pack(&mut self, now: Time, connection: &Connection) -> Option<(Key, Route)> {
        if self.endpoints.is_full() {
            self.sweep(now);
        }
        self.endpoints.pack(connection)
    }

    /// Frees the indices that no connection uses.
    pub(super) fn sweep(&mut self, now: Time) {
        if self.swept.is_some_and(|swept| now.since(swept) < SWEEP_INTERVAL) {
            return;
        }
        self.swept = Some(now);
        let mut used = vec![false; self.endpoints.len()];
        let told = self.nodes.values().flat_map(|node| node.incoming.table.iter());
        for item in self.own.iter().chain(told) {
            for number in [item.key.service, item.route.server, item.route.source] {
                if let Some(used) = used.get_mut(usize::from(number)) {
                    *used = true;
                }
            }
        }
        self.endpoints.keep(&used);
    }
}

//! Applies the frames of peers.

use std::collections::BTreeSet;
use std::time::Duration;

use cygnet_base::time::Time;

use super::endpoints::{CLIENT, Endpoint, Key, Route};
use super::machine::Connections;
use super::table::{Change, Item};
use super::wire::{Frame, Part, read};

/// Time that a new holder has to send the connections that it has taken over to all other nodes.
const TAKEOVER_SYNC_TIMEOUT: Duration = Duration::from_secs(10);

impl Connections {
    /// Handles a peer's frame. A malformed one is dropped, as if it had been lost.
    pub fn received(&mut self, now: Time, from: u64, bytes: &[u8]) {
        let Some(node) = self.nodes.get_mut(&from).filter(|node| node.connected) else { return };
        let Some(Frame { head, addresses, parts }) = read(bytes) else { return };
        if node.incoming.table.seed() != head.seed {
            node.incoming.table.reseed(&self.endpoints, head.seed);
            node.incoming.has_restarted = true;
            // The node has restarted, and has lost what it was sent before.
            self.sessions = self.sessions.wrapping_add(1);
            node.outgoing.renew(self.sessions, now);
        }
        node.outgoing.answers = true;
        if let Some(ack) = head.ack.as_ref().filter(|ack| ack.seed == self.own.seed()) {
            node.outgoing.acknowledge(ack, now);
        }
        if !node.incoming.accept(&head) {
            return;
        }
        let numbers = self.numbers(now, &addresses);
        for part in parts {
            self.take(now, from, part, &numbers);
        }
        if let Some(node) = self.nodes.get_mut(&from) {
            node.incoming.finish_frame(&head);
        }
        self.settle(now, from);
    }

    /// Maps the addresses of a frame to local indices.
    fn numbers(&mut self, now: Time, addresses: &[Endpoint]) -> Vec<Option<u16>> {
        if self.endpoints.is_full() {
            self.sweep(now);
        }
        addresses.iter().map(|endpoint| self.endpoints.number(*endpoint)).collect()
    }

    fn take(&mut self, now: Time, from: u64, part: Part, numbers: &[Option<u16>]) {
        let number = |number: u16| match number {
            CLIENT => Some(CLIENT),
            number => numbers.get(usize::from(number)).copied().flatten(),
        };
        let key = |key: Key| Some(Key { service: number(key.service)?, ..key });
        let route = |route: Route| {
            Some(Route { server: number(route.server)?, source: number(route.source)?, ..route })
        };
        match part {
            Part::Held(held) => {
                if let Some(node) = self.nodes.get_mut(&from) {
                    node.incoming.held = held;
                    node.review.get_or_insert(now);
                    if std::mem::take(&mut node.incoming.has_restarted) {
                        self.claim_after_peer_restart(now, from);
                    }
                }
            }
            Part::Digests(first, digests) => {
                if let Some(node) = self.nodes.get_mut(&from) {
                    node.incoming.compare(first, &digests);
                }
            }
            Part::Bucket(bucket, items) => {
                let items = items.into_iter().filter_map(|item| Some((key(item.key)?, route(item.route)?)));
                self.apply_bucket(now, from, bucket, items.collect());
            }
            Part::Set(changed, new) => {
                if let (Some(key), Some(route)) = (key(changed), route(new)) {
                    self.apply_change(now, from, key, Some(route));
                } else {
                    self.refuse(from);
                }
            }
            Part::Unset(changed) => {
                if let Some(key) = key(changed) {
                    self.apply_change(now, from, key, None);
                }
            }
        }
    }

    /// Claims the connections that a peer had before its restart, if their address has no holder. After a quick reboot
    /// its empty list would otherwise delete the only copies, before this node has taken over.
    fn claim_after_peer_restart(&mut self, now: Time, id: u64) {
        let Some(node) = self.nodes.get(&id) else { return };
        let has_holder = |address| {
            self.held.contains(&address)
                || self.nodes.values().any(|node| node.incoming.held.contains(&address))
        };
        let is_orphan = |item: &&Item| {
            !self.address(&item.key).is_some_and(has_holder)
                && self.own.get(&self.endpoints, &item.key).is_none()
        };
        let orphans: Vec<Item> = node.incoming.table.iter().filter(is_orphan).copied().collect();
        orphans.into_iter().for_each(|item| self.claim(now, item.key, item.route));
        self.review(now);
    }

    /// Replaces one bucket of a peer's list.
    fn apply_bucket(&mut self, now: Time, from: u64, bucket: usize, items: Vec<(Key, Route)>) {
        let Some(node) = self.nodes.get_mut(&from) else { return };
        node.incoming.mark_repaired(bucket);
        let keys: BTreeSet<Key> = items.iter().map(|(key, _)| *key).collect();
        let known = node.incoming.table.items(bucket).iter().map(|item: &Item| item.key);
        let gone: Vec<Key> = known.filter(|key| !keys.contains(key)).collect();
        gone.into_iter().for_each(|key| self.apply_change(now, from, key, None));
        items.into_iter().for_each(|(key, route)| self.apply_change(now, from, key, Some(route)));
    }

    /// Adds a connection to a peer's list, or removes it if `route` is `None`.
    fn apply_change(&mut self, now: Time, from: u64, key: Key, route: Option<Route>) {
        let before = self.wanted(&key);
        let room = self.remote_len() < self.limit;
        let Some(node) = self.nodes.get_mut(&from) else { return };
        let table = &mut node.incoming.table;
        if let Some(route) = route {
            match table.set(&self.endpoints, key, route, room) {
                Change::None => return,
                Change::Done(_) => {}
                Change::Refused => return self.refuse(from),
            }
            if before.is_none() && self.holds(&key) {
                self.claim(now, key, route);
            }
        } else if table.unset(&self.endpoints, &key).is_none() {
            return;
        }
        self.kernel.assume(key, before);
    }

    fn refuse(&mut self, from: u64) {
        self.refused += 1;
        if let Some(node) = self.nodes.get_mut(&from) {
            node.incoming.refused = node.incoming.refused.saturating_add(1);
        }
    }

    /// Hands connections over to a holder once it has all that this node claims. First, this node claims those of a
    /// disconnected third node that the holder lacks.
    fn settle(&mut self, now: Time, holder: u64) {
        let Some(node) = self.nodes.get(&holder) else { return };
        let Some(since) = node.review else { return };
        let all = node.incoming.everywhere || now.since(since) >= TAKEOVER_SYNC_TIMEOUT;
        if !(node.incoming.whole && all && node.outgoing.is_settled()) {
            return;
        }
        let taken = |key: &Key| {
            !self.holds(key) && self.address(key).is_some_and(|address| node.incoming.held.contains(&address))
        };
        let gone = self.nodes.iter().filter(|(_, node)| !node.connected);
        let left: Vec<(u64, Item)> = gone
            .flat_map(|(id, node)| node.incoming.table.iter().map(|item| (*id, *item)))
            .filter(|(_, item)| taken(&item.key))
            .collect();
        if left.is_empty() {
            let own: Vec<Key> = self.own.iter().map(|item| item.key).filter(taken).collect();
            for key in own {
                let before = self.disown(now, key);
                self.kernel.assume(key, before);
            }
            if let Some(node) = self.nodes.get_mut(&holder) {
                node.review = None;
            }
            return;
        }
        for (id, item) in left {
            if self.wanted(&item.key).is_some() && !self.is_claimed_by_others(id, &item.key) {
                self.claim(now, item.key, item.route);
            }
            if let Some(node) = self.nodes.get_mut(&id) {
                node.incoming.table.unset(&self.endpoints, &item.key);
            }
        }
    }

    /// Whether this node, or a peer other than `id`, claims a connection.
    fn is_claimed_by_others(&self, id: u64, key: &Key) -> bool {
        let others = self.nodes.iter().filter(|(other, _)| **other != id);
        let told = others.map(|(_, node)| &node.incoming.table);
        std::iter::once(&self.own).chain(told).any(|table| table.get(&self.endpoints, key).is_some())
    }
}

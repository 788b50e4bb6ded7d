//! Tracks the kernel's connection table, and computes the changes that it needs.

use std::collections::HashSet;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_netlink::netfilter::conntrack::Connection;

use super::endpoints::{Key, Route};
use super::machine::{Connections, Node};
use super::{CONNECTIONS_MAX, Step};

/// Delay before reinserting a connection that the kernel has dropped but another node still has.
const REINSERT_DELAY: Duration = Duration::from_secs(1);
/// Each refused copy delays the next attempt by this much, so that a full table does not keep the driver busy.
const DELAY_PER_REFUSAL: Duration = Duration::from_micros(100);

/// New connections may still come through this node for this long after it has lost an address.
const LATE_CONNECTIONS_WINDOW: Duration = Duration::from_secs(30);

/// The known state of the kernel's table.
#[derive(Debug, Default)]
pub(super) struct Kernel {
    /// Connections that may need a change, with the kernel's current route; `true` if the kernel reported that route.
    touched: Vec<(Key, Option<Route>, bool)>,
    /// When to reinsert connections, and which.
    again: (Option<Time>, Vec<Key>),
    /// During a dump: the connections that have ended since it began, which it may still contain.
    ended: Option<HashSet<Key>>,
    /// The connections of the last dump that no node claimed.
    unclaimed: HashSet<Key>,
    /// The copies that were refused since the last retry began, and before that.
    refused: [HashSet<Key>; 2],
    /// The number of copies in both sets. One refusal may be a race with the end of an older connection.
    missing: usize,
}

impl Kernel {
    /// The number of copies that the kernel has refused twice in a row.
    pub(super) fn missing(&self) -> usize {
        self.missing
    }

    pub(super) fn due(&self) -> Option<Time> {
        if self.touched.is_empty() { self.again.0 } else { Some(Time::ZERO) }
    }

    /// The connections that the kernel lacks until their reinsertion is due.
    pub(super) fn awaiting_reinsertion(&self) -> HashSet<Key> {
        self.again.1.iter().copied().collect()
    }

    /// Marks a connection for review. The kernel is assumed to have `has`, the route that was wanted so far.
    pub(super) fn assume(&mut self, key: Key, has: Option<Route>) {
        self.touched.push((key, has, false));
    }

    /// Marks a connection for review, with the route that the kernel has reported.
    fn report(&mut self, key: Key, has: Option<Route>) {
        self.touched.push((key, has, true));
    }

    fn on_ended(&mut self, key: &Key) {
        if let Some(ended) = &mut self.ended
            && ended.len() < CONNECTIONS_MAX
        {
            ended.insert(*key);
        }
    }
}

impl Connections {
    /// Handles the kernel's event for a new connection. Returns true if no node had it before.
    pub fn begun(&mut self, now: Time, connection: &Connection) -> bool {
        let Some((key, route)) = self.pack(now, connection) else {
            self.refused += 1;
            return true;
        };
        let known = self.own.get(&self.endpoints, &key).or_else(|| self.wanted(&key));
        if let Some(ended) = &mut self.kernel.ended {
            ended.remove(&key);
        }
        self.claim(now, key, route);
        if !self.kernel.touched.is_empty() {
            self.kernel.report(key, Some(route));
        }
        if !self.holds(&key) {
            self.review(now);
        }
        known != Some(route)
    }

    /// Handles the kernel's event for a destroyed connection.
    pub fn ended(&mut self, now: Time, connection: &Connection) {
        let Some((key, route)) = self.pack(now, connection) else { return };
        self.kernel.on_ended(&key);
        // A newer connection may have the same addresses by now.
        if self.own.get(&self.endpoints, &key) == Some(route) {
            self.disown(now, key);
        }
        if self.wanted(&key).is_some() {
            self.reinsert_later(now + REINSERT_DELAY, key);
        }
    }

    /// Schedules the reinsertion of a connection that another node still has. The kernel's copy may have timed out.
    fn reinsert_later(&mut self, due: Time, key: Key) {
        let (at, keys) = &mut self.kernel.again;
        if keys.len() < CONNECTIONS_MAX {
            keys.push(key);
            at.get_or_insert(due);
        }
    }

    pub(super) fn reinsert_due(&mut self, now: Time) {
        if self.kernel.again.0.is_none_or(|at| now < at) {
            return;
        }
        let (_, keys) = std::mem::take(&mut self.kernel.again);
        let [refused, _] = std::mem::take(&mut self.kernel.refused);
        for key in keys {
            // The kernel has its own connections, unless they are copies that this node has taken over.
            if refused.contains(&key) || self.own.get(&self.endpoints, &key).is_none() {
                self.kernel.report(key, None);
            }
        }
        (self.kernel.refused[1], self.kernel.missing) = (refused, 0);
    }

    /// The kernel has refused to insert these connections. They are tried again.
    pub fn refused(&mut self, now: Time, connections: &[Connection]) {
        let due = now + REINSERT_DELAY + DELAY_PER_REFUSAL * connections.len().min(CONNECTIONS_MAX) as u32;
        for connection in connections {
            let Some((key, _)) = self.pack(now, connection) else { continue };
            let [latest, earlier] = &mut self.kernel.refused;
            if latest.len() >= CONNECTIONS_MAX || !latest.insert(key) {
                continue;
            }
            if earlier.contains(&key) {
                self.kernel.missing += 1;
            } else {
                self.refused += 1;
            }
            self.reinsert_later(due, key);
        }
    }

    /// Call before a dump of the kernel's table, when all steps have been applied.
    pub fn list_begins(&mut self) {
        self.own.unmark();
        self.nodes.values_mut().for_each(|node| node.incoming.table.unmark());
        self.kernel.ended = Some(HashSet::new());
    }

    /// Handles a dump of the kernel's table. Events that came during the dump may have been handled already.
    pub fn listed(&mut self, now: Time, connections: &[Connection]) {
        self.listed = true;
        let ended = self.kernel.ended.take().unwrap_or_default();
        let unclaimed = std::mem::take(&mut self.kernel.unclaimed);
        for connection in connections {
            let Some((key, route)) = self.pack(now, connection) else {
                self.refused += 1;
                continue;
            };
            if !ended.contains(&key) {
                self.has(now, key, route, unclaimed.contains(&key));
            }
        }
        let gone: Vec<Key> = self.own.iter().filter(|item| !item.seen).map(|item| item.key).collect();
        for key in gone {
            self.disown(now, key);
            self.kernel.report(key, None);
        }
        let told = self.nodes.values().flat_map(|node| node.incoming.table.iter());
        let lacking: HashSet<Key> = told.filter(|item| !item.seen).map(|item| item.key).collect();
        for key in lacking {
            if self.own.get(&self.endpoints, &key).is_none() {
                self.kernel.report(key, None);
            }
        }
    }

    /// Handles one connection of a dump. `was_unclaimed`: the previous dump had it too, and no node claimed it.
    fn has(&mut self, now: Time, key: Key, route: Route, was_unclaimed: bool) {
        for node in self.nodes.values_mut() {
            node.incoming.table.mark(&self.endpoints, &key);
        }
        let own = self.own.get(&self.endpoints, &key).is_some();
        if own || self.holds(&key) {
            self.claim(now, key, route);
            return;
        }
        if self.wanted(&key).is_some() {
            self.kernel.report(key, Some(route));
            return;
        }
        let Some(address) = self.address(&key) else { return };
        if self.lost.get(&address).is_some_and(|lost| now.since(*lost) < LATE_CONNECTIONS_WINDOW) {
            // The event for its start was missed.
            self.claim(now, key, route);
            self.review(now);
            return;
        }
        // A dump can be newer than `held` and the events: this node may have taken the address, and clients, meanwhile.
        let is_known = |node: &Node| node.incoming.whole && node.incoming.held.contains(&address);
        if was_unclaimed && self.nodes.values().any(is_known) {
            self.kernel.report(key, Some(route));
        } else if self.kernel.unclaimed.len() < CONNECTIONS_MAX {
            self.kernel.unclaimed.insert(key);
        }
    }

    /// The changes for the kernel, in as few steps as possible, because each step is a request.
    pub(super) fn steps(&mut self) -> Vec<Step> {
        let mut touched = std::mem::take(&mut self.kernel.touched);
        touched.sort_by_key(|(key, ..)| *key);
        let (mut gone, mut new) = (Vec::new(), Vec::new());
        for same in touched.chunk_by(|(one, ..), (other, ..)| one == other) {
            let said = same.iter().rev().find(|(_, _, said)| *said);
            let Some((key, has, _)) = said.or(same.first()) else { continue };
            let wanted = self.wanted(key);
            if wanted == *has {
                continue;
            }
            if has.is_some() {
                self.kernel.on_ended(key);
            }
            gone.extend(has.and_then(|has| self.endpoints.unpack(key, &has)));
            new.extend(wanted.and_then(|wanted| self.endpoints.unpack(key, &wanted)));
        }
        let steps = [Step::Delete(gone), Step::Insert(new)];
        let empty = |step: &Step| matches!(step, Step::Insert(list) | Step::Delete(list) if list.is_empty());
        steps.into_iter().filter(|step| !empty(step)).collect()
    }
}

//! The other nodes of one address: their last reports, and which of them are on the walk.
//!
//! ```text
//!   absent --reports as a member--> waiting --its walk covers ours--> on the walk <--heard--> suspect
//!      ^                                                                   |                     |
//!      +------------------- leaves, or dies -------------------------------+--- no sign of life -+
//! ```
//!
//! A suspect loses its buckets at once, which harms no connection. It stays on the walk while its kernel returns our
//! probes, or another node hears it. Even after that its connections are not reset at once: silence is not death.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cygnet_base::coverage;
use cygnet_base::time::Time;
use cygnet_netlink::wire::Mac;

use super::Location;
use super::report::Report;

/// A node that has been silent this long loses its buckets: five reports were missed.
pub(super) const SUSPECT_AFTER: Duration = Duration::from_millis(500);

/// A node that has been silent or unreachable this long leaves the walk. Until then it swallows the packets that visit it.
pub(super) const GONE_AFTER: Duration = Duration::from_secs(2);

/// A node that has left the walk without a notice counts as dead after this time, and its clients get their resets.
const DEAD_AFTER: Duration = Duration::from_secs(10);

/// A node that is silent on the cluster's link for this long gets heartbeats, so that its own arrive before it is a suspect.
const HEARTBEAT_AFTER: Duration = Duration::from_millis(250);

/// The interval of heartbeats for a node that counts as dead.
const DEAD_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// A returned probe, or another node's word, is a sign of life for this long.
const VOUCHED_FOR: Duration = SUSPECT_AFTER.saturating_mul(2);

/// The two limits for a node that is being upgraded. The new process has 15 s to take over.
const PAUSED_SUSPECT_AFTER: Duration = Duration::from_secs(5);
const PAUSED_GONE_AFTER: Duration = Duration::from_secs(20);

/// How long a node waits for the others to agree before it goes ahead. Nodes that hear different sets of nodes never do.
pub(super) const AGREE_TIMEOUT: Duration = Duration::from_millis(1500);

/// Another node.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub(super) report: Report,
    pub(super) location: Location,
    /// When its last report arrived by either path, over the cluster's link, and in a heartbeat.
    heard: Time,
    heard_on_link: Time,
    heard_in_heartbeat: Option<Time>,
    /// When its kernel last returned a probe, or another node heard it.
    vouched: Option<Time>,
    /// When its kernel last returned a probe. Some networks pass none.
    echoed: Option<Time>,
    next_heartbeat: Time,
    last_on_walk: Option<Time>,
    /// Since when our packets do not reach it, although its reports arrive.
    unreachable: Option<Time>,
    /// Since when it waits for its place on the walk.
    waiting: Option<Time>,
    pub(super) is_on_walk: bool,
    pub(super) is_suspect: bool,
}

impl Peer {
    /// Whether the node is on the walk, and can be relied on.
    pub(super) fn is_alive(&self) -> bool {
        self.is_on_walk && !self.is_suspect
    }

    /// Whether the node has connections, or may get some before its next report.
    fn may_have_connections(&self) -> bool {
        let report = &self.report;
        report.holds || report.is_paused || report.weight > 0 || report.connections != Some(0)
    }

    /// Whether it may have connections that a walk does not find.
    fn may_be_missed(&self, now: Time) -> bool {
        let was_on_walk = self.last_on_walk.is_some_and(|then| now.since(then) < DEAD_AFTER);
        !self.is_alive()
            && (was_on_walk || self.waiting.is_some())
            && (self.report.is_member || self.report.is_broken)
            && self.may_have_connections()
    }

    fn record(&mut self, now: Time, report: &Report) {
        (self.heard, self.location) = (now, report.location());
        self.report.clone_from(report);
    }

    /// Whether its reports arrive, but our packets have not reached it for a while.
    pub(super) fn is_unreachable(&self, now: Time) -> bool {
        self.report.is_member && self.has_been_unreachable(now, SUSPECT_AFTER)
    }

    fn has_been_unreachable(&self, now: Time, time: Duration) -> bool {
        now.since(self.heard) < SUSPECT_AFTER
            && self.unreachable.is_some_and(|since| now.since(since) >= time)
    }

    /// Whether its reports have stopped for good.
    pub(super) fn is_silent(&self, now: Time) -> bool {
        now.since(self.heard) >= self.limits(now).1
    }

    /// The silence after which the node is a suspect, and that after which it leaves the walk.
    fn limits(&self, now: Time) -> (Duration, Duration) {
        // The rules stay throughout an upgrade. A node that no longer returns probes swallows the packets that visit it.
        let has_lost_rules =
            self.echoed.is_some_and(|echoed| now.since(echoed.max(self.heard)) >= VOUCHED_FOR);
        if self.report.is_paused && !has_lost_rules {
            (PAUSED_SUSPECT_AFTER, PAUSED_GONE_AFTER)
        } else {
            (SUSPECT_AFTER, GONE_AFTER)
        }
    }
}

/// The other nodes, by ID.
#[derive(Clone, Debug, Default)]
pub(super) struct Roster {
    peers: BTreeMap<u64, Peer>,
    /// The nodes whose status has arrived, with or without a report.
    heard: BTreeSet<u64>,
}

impl Roster {
    /// Records a node's status; `report` is `None` if the node does not spread the address.
    pub(super) fn receive(&mut self, now: Time, from: u64, report: Option<&Report>) {
        self.heard.insert(from);
        match (report, self.peers.get_mut(&from)) {
            (None, _) => self.forget(from),
            (Some(report), Some(peer)) => {
                peer.heard_on_link = now;
                // A link that returns first delivers the reports that have waited.
                let is_overtaken = report.sequence < peer.report.sequence
                    && peer.heard_in_heartbeat.is_some_and(|then| now.since(then) < SUSPECT_AFTER);
                match report.is_placeholder() {
                    true => peer.heard = now,
                    false if is_overtaken => return,
                    false => peer.record(now, report),
                }
            }
            (Some(report), None) => {
                let peer = Peer {
                    // The previous process of an upgraded node may have left connections.
                    report: Report {
                        is_member: report.is_member || report.is_placeholder(),
                        ..report.clone()
                    },
                    location: report.location(),
                    heard: now,
                    heard_on_link: now,
                    heard_in_heartbeat: None,
                    vouched: None,
                    echoed: None,
                    next_heartbeat: now,
                    last_on_walk: None,
                    unreachable: None,
                    waiting: None,
                    is_on_walk: false,
                    is_suspect: false,
                };
                self.peers.insert(from, peer);
            }
        }
        report.iter().flat_map(|report| &report.hears).for_each(|node| self.vouch(now, *node));
    }

    /// Records the report of a heartbeat.
    pub(super) fn receive_heartbeat(&mut self, now: Time, from: u64, report: &Report) {
        let is_news = |peer: &&mut Peer| report.sequence > peer.report.sequence;
        let Some(peer) = self.peers.get_mut(&from).filter(is_news) else { return };
        peer.record(now, report);
        peer.heard_in_heartbeat = Some(now);
        report.hears.iter().for_each(|node| self.vouch(now, *node));
    }

    /// Records that a node's rules have returned a probe.
    pub(super) fn receive_echo(&mut self, now: Time, node: u64) {
        self.vouch(now, node);
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.echoed = Some(now);
        }
    }

    /// Records a sign that a node's kernel passes packets on.
    fn vouch(&mut self, now: Time, node: u64) {
        self.peers.get_mut(&node).into_iter().for_each(|peer| peer.vouched = Some(now));
    }

    /// The nodes that need a heartbeat with this report, with their MACs.
    pub(super) fn take_due_heartbeats(&mut self, now: Time) -> Vec<(Mac, u64)> {
        let due = self.peers.iter_mut().filter_map(|(id, peer)| {
            let is_due = now.since(peer.heard_on_link) >= HEARTBEAT_AFTER && peer.next_heartbeat <= now;
            let mac = peer.location.mac.filter(|_| is_due)?;
            if !peer.is_on_walk && now.since(peer.heard) >= DEAD_AFTER {
                peer.next_heartbeat = now + DEAD_HEARTBEAT_INTERVAL;
            }
            Some((mac, *id))
        });
        due.collect()
    }

    /// Forgets a node that has died, or does not spread the address.
    pub(super) fn forget(&mut self, node: u64) {
        self.peers.remove(&node);
    }

    /// Restarts the timeouts of the living nodes, because this node could not have heard them.
    pub(super) fn excuse_silence(&mut self, now: Time) {
        for peer in self.peers.values_mut().filter(|peer| peer.is_alive()) {
            (peer.heard, peer.unreachable) = (now, None);
        }
    }

    /// Runs the timeouts, and admits nodes to the walk. `members`: the other nodes of the cluster. `is_unreachable`:
    /// whether our packets fail to reach a node.
    pub(super) fn update(
        &mut self,
        now: Time,
        members: &[u64],
        is_unreachable: impl Fn(u64, &Report) -> bool,
    ) {
        self.peers.retain(|id, _| members.contains(id));
        self.heard.retain(|id| members.contains(id));
        for (id, peer) in &mut self.peers {
            let is_silent = now.since(peer.heard) >= SUSPECT_AFTER;
            // The last report of a paused holder is no sign of a second one.
            let is_cut_off = !is_silent && is_unreachable(*id, &peer.report);
            coverage::mark_if("spread: a paused holder has a successor", || {
                is_silent && peer.report.holds && is_unreachable(*id, &peer.report)
            });
            peer.unreachable = is_cut_off.then(|| peer.unreachable.unwrap_or(now));
            let is_vouched = is_silent && peer.vouched.is_some_and(|then| now.since(then) < VOUCHED_FOR);
            let silence = now.since(peer.unreachable.map_or(peer.heard, |since| since.min(peer.heard)));
            let (suspect_after, gone_after) = peer.limits(now);
            peer.is_suspect = silence >= suspect_after;
            peer.last_on_walk = peer.is_on_walk.then_some(now).or(peer.last_on_walk);
            peer.is_on_walk &= peer.report.is_member && (silence < gone_after || is_vouched);
            let waits = peer.report.is_member && !peer.is_on_walk && !peer.is_suspect;
            peer.waiting = waits.then(|| peer.waiting.unwrap_or(now));
        }
        coverage::mark_if("spread: nodes join at once with different walks", || {
            let mut waiting = self.peers.values().filter(|peer| peer.waiting.is_some());
            waiting.any(|peer| {
                self.all().any(|(id, other)| {
                    other.is_on_walk && !other.may_have_connections() && !peer.report.walk.contains(&id)
                })
            })
        });
        // A packet that visits a node with a shorter walk would skip the nodes that it lacks. Those without connections do
        // not count: nodes that join at once have different walks, and would all wait for each other.
        let needed = self.all().filter(|(_, peer)| peer.is_on_walk && peer.may_have_connections());
        let mut needed: BTreeSet<u64> = needed.map(|(id, _)| id).collect();
        for (id, peer) in &mut self.peers {
            let Some(since) = peer.waiting.filter(|_| peer.unreachable.is_none()) else { continue };
            if needed.iter().all(|node| peer.report.walk.contains(node)) || now.since(since) >= AGREE_TIMEOUT
            {
                debug_assert!(
                    peer.report.is_member && !peer.is_suspect,
                    "only a living member joins the walk"
                );
                (peer.is_on_walk, peer.waiting) = (true, None);
                needed.extend(peer.may_have_connections().then_some(*id));
            }
        }
    }

    /// Puts all waiting nodes on the walk. For the first table of a process, which no packet has used yet.
    pub(super) fn admit_all(&mut self) {
        for peer in self.peers.values_mut() {
            peer.is_on_walk |= peer.waiting.take().is_some();
        }
    }

    /// Whether all nodes that may have connections have been heard: all `members`, or all that a living one walks to.
    pub(super) fn is_complete(&self, own: u64, members: &[u64]) -> bool {
        let is_heard = |node: &u64| *node == own || self.heard.contains(node);
        let reports = self.peers.values().map(|peer| &peer.report);
        let mut reports = reports.filter(|report| report.is_member && !report.is_paused);
        members.iter().all(is_heard) || reports.any(|report| report.walk.iter().all(is_heard))
    }

    /// The nodes that report, but that our packets have not reached for [`SUSPECT_AFTER`].
    pub(super) fn unreachable(&self, now: Time) -> impl Iterator<Item = u64> {
        self.all().filter(move |(_, peer)| peer.has_been_unreachable(now, SUSPECT_AFTER)).map(|(id, _)| id)
    }

    /// Whether the reports of a holder arrive, or a third node hears both, which keeps each on the other's walk.
    pub(super) fn hears_holder(&self, now: Time, own: u64) -> bool {
        let is_relayed =
            |holder: u64| self.alive().any(|(_, it)| it.hears.contains(&holder) && it.hears.contains(&own));
        self.all().any(|(id, peer)| {
            peer.report.holds
                && (now.since(peer.heard) < peer.limits(now).0 || peer.is_on_walk && is_relayed(id))
        })
    }

    /// The node that gets the packets for the holder's ports. A silent one keeps them while it is on the walk, or while
    /// `is_advertising`: the responses to a connection that another node has forwarded would go to the holder, and be lost.
    pub(super) fn holder(&self, is_advertising: bool) -> Option<u64> {
        let holders = self.all().filter(|(_, peer)| peer.report.holds && (peer.is_on_walk || is_advertising));
        holders.min_by_key(|(_, peer)| !peer.is_alive()).map(|(id, _)| id)
    }

    /// A member that reports, but does not exchange packets with this node, and goes before it: because it reaches more
    /// nodes, else because it is the holder, else by its lower ID.
    pub(super) fn superior(&self, now: Time, own: u64, holds: bool) -> Option<u64> {
        let rank = (self.unreachable(now).count(), !holds, own);
        let is_superior = |(id, peer): &(u64, &Peer)| {
            let report = &peer.report;
            // By then both lists are complete.
            peer.has_been_unreachable(now, 2 * SUSPECT_AFTER)
                && report.is_member
                && report.unreachable.contains(&own)
                && (report.unreachable.len(), !report.holds, *id) < rank
        };
        self.all().find(is_superior).map(|(id, _)| id)
    }

    /// Whether a packet for which no node on the walk has a socket may still have a connection.
    pub(super) fn may_miss_connections(&self, now: Time, own: u64) -> bool {
        let is_stranger = |node: &u64| *node != own && !self.heard.contains(node);
        // A node that returns is not put on all walks at the same moment.
        let is_skipped = |(node, peer): (u64, &Peer)| {
            let lacks_it = |(id, it): (u64, &Report)| id != node && !it.is_paused && !it.walk.contains(&node);
            peer.is_on_walk && peer.may_have_connections() && self.alive().any(lacks_it)
        };
        coverage::mark_if("spread: a node with connections is on only some walks", || {
            self.all().any(is_skipped)
        });
        self.peers.values().any(|peer| peer.may_be_missed(now))
            || self.all().any(is_skipped)
            || self.alive().any(|(_, report)| report.hears.iter().any(is_stranger))
    }

    /// The reports of the nodes that want buckets, and that only heartbeats reach.
    fn unlinked_rivals(&self, now: Time) -> impl Iterator<Item = &Report> {
        let unlinked = self.peers.values().filter(move |peer| now.since(peer.heard_on_link) >= SUSPECT_AFTER);
        unlinked.filter(|peer| peer.is_alive() && peer.report.weight > 0).map(|peer| &peer.report)
    }

    /// Whether such a node has lost fewer services than `lost`.
    pub(super) fn hears_better(&self, now: Time, lost: u32) -> bool {
        self.unlinked_rivals(now).any(|report| report.lost_services < lost)
    }

    /// Whether such a node runs a newer configuration, and can serve all of it.
    pub(super) fn hears_newer(&self, now: Time, version: u64) -> bool {
        self.unlinked_rivals(now).any(|report| report.config_version > version && report.lost_services == 0)
    }

    /// Whether a node waits for its place on the walk.
    pub(super) fn has_waiting(&self) -> bool {
        self.peers.values().any(|peer| peer.waiting.is_some())
    }

    /// Whether a node on the walk may be dead.
    pub(super) fn has_suspect(&self) -> bool {
        self.peers.values().any(|peer| peer.is_on_walk && peer.is_suspect)
    }

    pub(super) fn walk(&self) -> BTreeSet<u64> {
        self.all().filter(|(_, peer)| peer.is_on_walk).map(|(id, _)| id).collect()
    }

    pub(super) fn get(&self, node: u64) -> Option<&Peer> {
        self.peers.get(&node)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (u64, &Peer)> {
        self.peers.iter().map(|(id, peer)| (*id, peer))
    }

    /// The reports of the nodes that are alive.
    pub(super) fn alive(&self) -> impl Iterator<Item = (u64, &Report)> {
        self.all().filter(|(_, peer)| peer.is_alive()).map(|(id, peer)| (id, &peer.report))
    }
}

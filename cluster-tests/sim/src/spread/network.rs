//! The clients' packets, and the kernels that pass them on as the rules of `cygnet_netlink::netfilter::spread` do.

use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_ha::spread::{BUCKETS, Layout, buckets};

use super::{Flaw, LAST_OPERATION, Outage, World};
use crate::ledger::{Violation, ensure};

/// A router sends packets to a node for this long after it has withdrawn its route.
const ROUTE_LAG: Duration = Duration::from_millis(300);

/// A dead node may swallow packets for this long: its time on the walk, and a slow change of the rules.
const OUTAGE_MAX: Duration = Duration::from_secs(4);

/// A client repeats its SYN no sooner (RFC 6298).
const INITIAL_RTO: Duration = Duration::from_secs(1);

/// A client may repeat its SYN for this long.
const HANDSHAKE_MAX: Duration = Duration::from_secs(3);

/// A violation shows this many changes of the rules.
const CHANGES_SHOWN: usize = 24;

/// The state of the address in one kernel.
#[derive(Default)]
pub(super) struct Kernel {
    pub(super) layout: Option<Layout>,
    /// The election has added the address.
    pub(super) holds: bool,
    withdrawn: Option<Time>,
}

impl Kernel {
    pub(super) fn apply(&mut self, now: Time, layout: Option<Layout>) {
        let offered = self.offers_route();
        self.layout = layout;
        if offered && !self.offers_route() {
            self.withdrawn = Some(now);
        }
    }

    /// Whether the buckets have owners; `None` without rules.
    fn has_table(&self) -> Option<bool> {
        self.layout.as_ref().map(|layout| !layout.owners.is_empty())
    }

    fn offers_route(&self) -> bool {
        self.layout.as_ref().is_some_and(|layout| layout.offers_route)
    }
}

/// A client's connection.
pub(super) struct Connection {
    pub(super) port: u16,
    bucket: usize,
    pub(super) node: u64,
    began: Time,
    pub(super) ends: Time,
}

/// The fate of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// This node's TCP gets it, and resets it unless it is a SYN or has a socket.
    Reaches(u64),
    /// A node without the address gets it, or one that does not run.
    Lost,
    /// No node had a socket, and the last one does not dare to reset it.
    Dropped,
}

impl World {
    pub(super) fn remember(&mut self, node: u64, layout: Option<&Layout>) {
        if self.applied.len() == CHANGES_SHOWN {
            self.applied.pop_front();
        }
        self.applied.push_back((self.now, node, layout.cloned()));
    }

    /// The last changes of the rules, a line for each.
    pub(super) fn last_rules(&self) -> String {
        let rules = |Layout { owners, walk, syn_walk, drops_unknown, holds, offers_route, .. }: &Layout| {
            let owners = owners.keys();
            format!(
                "owners {owners:?}, walk {walk:?}, SYNs walk: {syn_walk}, drops: {drops_unknown}, \
                 holds: {holds}, route: {offers_route}"
            )
        };
        let line = |(time, node, layout): &(Time, u64, Option<Layout>)| {
            format!(
                "\n    {} ms, node {node}: {}",
                time.ms(),
                layout.as_ref().map_or("no rules".to_owned(), rules)
            )
        };
        self.applied.iter().map(line).collect()
    }

    /// The nodes at which packets from the network may arrive.
    fn entries(&self) -> Vec<u64> {
        if !self.routed {
            return self.announcer.into_iter().collect();
        }
        let is_routed_to = |kernel: &Kernel| {
            kernel.offers_route() || kernel.withdrawn.is_some_and(|then| self.now.since(then) < ROUTE_LAG)
        };
        self.nodes.iter().filter(|(_, node)| is_routed_to(&node.kernel)).map(|(id, _)| *id).collect()
    }

    /// Follows a packet from `entry`. `socket`: the node that has its connection.
    fn follow(&self, entry: u64, bucket: usize, is_syn: bool, socket: Option<u64>) -> Fate {
        let layout = |node: u64| self.nodes[&node].kernel.layout.as_ref();
        let reaches = |node: u64| match layout(node).is_some() || self.nodes[&node].kernel.holds {
            true if !self.is_halted(node) => Fate::Reaches(node),
            _ => Fate::Lost,
        };
        let drops = |node: u64| {
            let drops_unknown = layout(node).is_some_and(|it| it.drops_unknown);
            drops_unknown && !is_syn && socket != Some(node) && self.flaw != Some(Flaw::ResetsUnknown)
        };
        if self.is_halted(entry) {
            return Fate::Lost;
        }
        let owner =
            |node: u64| layout(node).and_then(|it| buckets::owner(bucket, &it.owners)).unwrap_or(node);
        let mut at = owner(entry);
        for step in 0.. {
            let Some(here) = layout(at).filter(|_| socket != Some(at) && !self.is_halted(at)) else { break };
            if step == 0 && is_syn && (!here.syn_walk || self.flaw == Some(Flaw::NoSynWalk)) {
                break;
            }
            let next = buckets::next(bucket, &here.walk, (step > 0).then_some(at));
            match next.filter(|_| step == 0 || self.flaw != Some(Flaw::ShortWalk)) {
                Some(next) => at = next,
                None if drops(owner(at)) => return Fate::Dropped,
                None => return reaches(owner(at)),
            }
        }
        reaches(at)
    }

    fn is_after_loss(&self, time: Duration) -> bool {
        self.last_loss.is_some_and(|then| self.now.since(then) < time)
    }

    /// Whether an outage may delay the packets of a connection on `node`: its own node does not run, or a paused machine
    /// is still on the walks, or not yet again, or no node may take its address.
    fn is_delayed_by_outage(&self, node: Option<u64>) -> bool {
        let is_recent = self.last_outage.is_some_and(|then| self.now.since(then) < OUTAGE_MAX);
        match self.outage {
            Some((Outage::Machine(paused), _)) => {
                let has_successor = self.nodes.iter().any(|(id, node)| *id != paused && !node.is_drained);
                is_recent || node == Some(paused) || !has_successor
            }
            Some(_) => false,
            None => is_recent,
        }
    }

    /// A limit that the manual states: all nodes have started at once, and `node` has no table yet.
    fn is_before_first_holder(&self, node: u64) -> bool {
        self.nodes[&node].kernel.has_table() == Some(false)
            && self.nodes.values().all(|node| !node.kernel.holds && !node.has_met_holder)
    }

    /// Opens a connection.
    pub(super) fn connect(&mut self) -> Result<(), Violation> {
        let (now, entries) = (self.now, self.entries());
        self.connections.retain(|connection| connection.ends > now);
        let is_held = self.nodes.values().any(|node| node.kernel.holds);
        for node in self.nodes.values_mut() {
            node.has_met_holder |= is_held && node.kernel.has_table() == Some(true);
        }
        let bucket = self.random.below(BUCKETS as u64) as usize;
        let entry = self.random.pick(&entries).copied();
        let Some(Fate::Reaches(node)) = entry.map(|entry| self.follow(entry, bucket, true, None)) else {
            let has_ready =
                self.nodes.iter().any(|(id, node)| !node.is_drained && self.frozen() != Some(*id));
            let is_excused = self.is_after_loss(OUTAGE_MAX) || self.is_delayed_by_outage(None) || !has_ready;
            return ensure(is_excused || entries.is_empty() && self.frozen().is_some(), || {
                format!("a SYN is lost at {entry:?}")
            });
        };
        ensure(!self.must_have_yielded(node), || {
            format!("node {node} gets a client, and must have yielded")
        })?;
        if self.is_before_first_holder(node) {
            return Ok(());
        }
        let (port, ends) =
            (self.sequence as u16, self.delay(0, 8000).min(LAST_OPERATION + Duration::from_secs(8)));
        self.connections.push(Connection { port, bucket, node, began: now, ends });
        self.check_connections()
    }

    /// Sends a packet of each connection from each entry.
    pub(super) fn check_connections(&self) -> Result<(), Violation> {
        let is_protected = |it: &&Connection| it.ends > self.now && !self.nodes[&it.node].is_stopping;
        let is_recent = |then: &Time| self.now.since(*then) < OUTAGE_MAX + HANDSHAKE_MAX;
        let all_report = self.outage.is_none()
            && !self.last_loss.iter().chain(&self.last_upgrade).chain(&self.last_outage).any(is_recent);
        for entry in self.entries() {
            for Connection { bucket, node, began, .. } in self.connections.iter().filter(is_protected) {
                let fate = self.follow(entry, *bucket, false, Some(*node));
                let is_delayed = matches!(fate, Fate::Lost | Fate::Dropped)
                    && (self.is_after_loss(OUTAGE_MAX) || self.is_delayed_by_outage(Some(*node)));
                ensure(fate == Fate::Reaches(*node) || is_delayed, || {
                    format!("a connection of node {node} from {} ms, sent from {entry}: {fate:?}", began.ms())
                })?;
                // A node that stops with all buckets loses them at once, and its own rules follow a moment later.
                let earliest = if self.nodes[&entry].is_stopping { INITIAL_RTO } else { Duration::ZERO };
                if (earliest..HANDSHAKE_MAX).contains(&self.now.since(*began)) && all_report {
                    let fate = self.follow(entry, *bucket, true, Some(*node));
                    ensure(fate == Fate::Reaches(*node), || {
                        format!(
                            "a handshake of node {node} from {} ms, repeated at {entry}: {fate:?}",
                            began.ms()
                        )
                    })?;
                }
            }
        }
        Ok(())
    }
}

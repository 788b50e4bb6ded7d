//! The decisions of one node about one spread or routed address.
//!
//! Each node decides by its own view, and needs no quorum. A node that fails loses its buckets at once. Any other
//! change of the owners takes two steps, so that no packet misses its connection:
//!
//! 1. Each node updates its walk, lets SYNs walk too, and reports a digest of the table that it wants.
//! 2. A node that has received the same digest from all living nodes changes its owners.
//!
//! A node wants buckets only after the others have put it on their walks, and removes its rules only after they have
//! taken it off.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::coverage;
use cygnet_base::events::Severity;
use cygnet_base::time::{Time, milliseconds};
use cygnet_base::vip::spread::{SpreadHash, SpreadSettings};
use cygnet_base::vip::{DrainPolicy, LeftView, Mode, PeerNode, VipSettings};
use cygnet_netlink::netfilter::conntrack::Transport;
use cygnet_netlink::netfilter::spread::TUNNEL;
use cygnet_netlink::sockets::flows::Flow;

use super::drain::Drain;
use super::isolation::Isolation;
use super::report::{REASON_CHARS_MAX, Report};
use super::roster::{AGREE_TIMEOUT, GONE_AFTER, Roster, SUSPECT_AFTER};
use super::{Heartbeat, Layout, Location, LogState, NodeShare, Owners, SpreadRole, SpreadView, mix};

/// The interval of a node's reports.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// SYNs walk for this long after a change of the owners. Clients repeat a SYN after 1 s and after 3 s.
pub(super) const SYN_WALK: Duration = Duration::from_secs(4);

/// How long a new process waits for the reports of all nodes before it builds its first table.
const HEAR_TIMEOUT: Duration = Duration::from_secs(3);

/// The same for the new process of an upgrade. It can afford to wait for a node that is being upgraded too, because the
/// rules of the previous process go on working.
pub(crate) const SUCCESSOR_HEAR_TIMEOUT: Duration = Duration::from_secs(8);

/// A node that has not joined the others by then takes part in the election all the same.
const START_TIMEOUT: Duration = Duration::from_secs(6);

/// How long a leaving node waits for the others to take it off their walks, and for routers to drop its route.
const LEAVE_TIME: Duration = Duration::from_secs(1);

/// The interval between two listings of the remaining connections.
const LIST_INTERVAL: Duration = Duration::from_millis(500);

/// A port that has left the configuration is spread for at least this long, so that all nodes have counted its
/// connections.
const FORMER_PORTS_MIN: Duration = Duration::from_secs(3);

/// Tables that differ for this long are reported: well above [`AGREE_TIMEOUT`].
const DIFFERS_AFTER: Duration = Duration::from_secs(4);

/// The state of this node that the machine depends on.
#[derive(Clone, Debug, Default)]
pub(crate) struct Local {
    /// This node is the holder.
    pub(crate) holds: bool,
    /// When this node last received an advertisement, unless it is the holder.
    pub(crate) advertised: Option<Time>,
    /// Why this node should get no new connections.
    pub(crate) unready: Option<String>,
    /// The number of services that this node cannot serve.
    pub(crate) lost_services: u32,
    /// This node advertises a lower priority because of them.
    pub(crate) is_limited: bool,
    pub(crate) log: LogState,
    /// An operator has taken this node out, so `drain_deadline` applies.
    pub(crate) is_drained: bool,
    /// Why packets cannot reach this node.
    pub(crate) link_fault: Option<String>,
    pub(crate) location: Location,
    /// The other nodes with traffic; `None` until they are known.
    pub(crate) members: Option<Vec<PeerNode>>,
    /// The nodes that do not respond through the tunnel.
    pub(crate) unreachable: BTreeSet<u64>,
    /// This process is being upgraded, and has no link to the other nodes.
    pub(crate) is_paused: bool,
}

/// A request to the core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Closes these connections, and lists the remaining ones of the addresses for [`Machine::listed`].
    List { addresses: Vec<IpAddr>, close: Vec<Flow> },
    /// Records an event.
    Event { severity: Severity, what: String, why: String },
}

/// How long this node takes part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Goal {
    Stay,
    /// `spread` was switched off: until only the holder has connections.
    Retire,
    /// This node only watches the address now: until it has no connections.
    Withdraw,
    /// Since then the node waits for the others to take it off their walks.
    Leave(Time),
    /// The rules and addresses are to be removed.
    Left,
}

/// This node's standing with the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// Waits for their reports, and has nothing in the kernel.
    Listening,
    /// Wants its rules, but is on no walk.
    Outside,
    /// Has its rules since then, and waits to be on all walks.
    Joining(Time),
    Joined,
}

/// One address on this node.
#[derive(Clone, Debug)]
pub(crate) struct Machine {
    settings: Arc<VipSettings>,
    spread: SpreadSettings,
    goal: Goal,
    standing: Standing,
    began: Time,
    updated: Time,
    /// The previous process of this node is on the others' walks, and its rules are still in the kernel.
    succeeds: bool,
    local: Local,
    roster: Roster,
    isolation: Isolation,
    /// When this node last was the holder, or had a recent report of it.
    holder_heard: Time,
    /// Since when a holder advertises whose reports do not arrive.
    unreported_since: Option<Time>,
    lacks_holder: bool,
    with_port: bool,
    owners: Owners,
    /// Since when other owners are wanted.
    changing: Option<Time>,
    syn_walk_until: Time,
    /// The layout that the kernel has confirmed, and why the last change has failed.
    applied: Option<Layout>,
    kernel_fault: Option<String>,
    /// The walk of rules that the kernel may have removed by now. Its nodes must stay until that is known.
    former_walk: BTreeSet<u64>,
    broken_since: Option<Time>,
    offers_route: bool,
    route_offered: Option<Time>,
    drain: Option<Drain>,
    /// When the pending listing was requested, and when the next one is due.
    listing: Option<Time>,
    next_listing: Time,
    /// The TCP ports that have left the configuration, and may still have connections.
    former_ports: BTreeSet<SocketAddr>,
    former_ports_since: Time,
    uses_former_ports: bool,
    /// When all living nodes last had our table.
    agreed: Time,
    last_change: (Time, String),
}

impl Machine {
    /// `holds`: this node has served the address alone until now. `succeeds`: this process takes over from another one.
    pub(crate) fn new(
        now: Time,
        settings: &VipSettings,
        spread: &SpreadSettings,
        holds: bool,
        succeeds: bool,
    ) -> Self {
        Self {
            settings: Arc::new(settings.clone()),
            spread: spread.clone(),
            goal: Goal::Stay,
            standing: Standing::Listening,
            began: now,
            updated: now,
            succeeds,
            local: Local::default(),
            roster: Roster::default(),
            isolation: Isolation::new(now),
            holder_heard: now,
            unreported_since: None,
            lacks_holder: false,
            with_port: spread.hash == Some(SpreadHash::SourcePort),
            owners: (holds && !succeeds).then_some((spread.node.id, spread.weight)).into_iter().collect(),
            changing: None,
            syn_walk_until: now,
            applied: None,
            kernel_fault: None,
            former_walk: BTreeSet::new(),
            broken_since: None,
            offers_route: succeeds,
            route_offered: None,
            drain: None,
            listing: None,
            next_listing: now,
            former_ports: BTreeSet::new(),
            former_ports_since: now,
            uses_former_ports: false,
            agreed: now,
            last_change: (now, String::new()),
        }
    }

    /// Takes over new settings of the virtual router, with or without `spread`.
    pub(crate) fn configure(&mut self, now: Time, settings: &VipSettings) {
        let (before, ports) = (&self.settings.ports.proxied, &settings.ports);
        let removed = before.difference(&ports.proxied).filter(|(transport, _)| *transport == Transport::Tcp);
        for (_, port) in removed {
            self.former_ports.insert(*port);
            (self.former_ports_since, self.uses_former_ports) = (now, true);
        }
        self.former_ports.retain(|port| {
            !ports.of_holder.iter().any(|range| range.contains(*port))
                && !ports.proxied.contains(&(Transport::Tcp, *port))
        });
        if self.settings.name != settings.name {
            // Its result comes under the former name.
            self.listing = None;
        }
        self.settings = Arc::new(settings.clone());
        match &settings.spread {
            Some(spread) => self.spread = spread.clone(),
            None => self.spread.hash = None,
        }
        self.goal = match (settings.mode, &settings.spread, self.goal) {
            (Mode::Hold, Some(_), Goal::Stay) => Goal::Stay,
            (Mode::Hold, Some(_), goal) => {
                // The kernel may be removing the rules at this moment.
                if let Some(former) = self.applied.take_if(|_| goal == Goal::Left) {
                    coverage::mark("spread: it is switched on while the rules are removed");
                    self.former_walk = former.walk;
                }
                self.began = now;
                Goal::Stay
            }
            (.., leaving @ (Goal::Leave(_) | Goal::Left)) => leaving,
            (Mode::Hold, None, _) => Goal::Retire,
            (Mode::Watch, ..) => Goal::Withdraw,
        };
    }

    /// Leaves without waiting for connections: the address is no longer configured, or the node stops.
    pub(crate) fn leave(&mut self, now: Time) {
        if !self.is_leaving() {
            self.goal = Goal::Leave(now);
        }
    }

    /// Records a node's status; `report` is `None` if it does not spread the address.
    pub(crate) fn receive(&mut self, now: Time, from: u64, report: Option<&Report>) {
        self.roster.receive(now, from, report);
    }

    /// Records a report that has come in a heartbeat.
    pub(crate) fn receive_heartbeat(&mut self, now: Time, from: u64, report: &Report) {
        self.roster.receive_heartbeat(now, from, report);
    }

    /// Records that a node's rules have returned a probe.
    pub(crate) fn on_echo(&mut self, now: Time, node: u64) {
        self.roster.receive_echo(now, node);
    }

    /// The heartbeats that go with a report.
    pub(crate) fn heartbeats(&mut self, now: Time, report: &Report) -> Vec<Heartbeat> {
        // In an upgrade the other process speaks for this node.
        let Some(own) = self.local.location.mac.filter(|_| !report.is_paused) else { return Vec::new() };
        let link = if self.local.location.is_tunnelled { TUNNEL } else { &self.settings.interface };
        let from = (own, self.id());
        let heartbeat = |to| Heartbeat { link: link.to_owned(), from, to, report: report.clone() };
        self.roster.take_due_heartbeats(now).into_iter().map(heartbeat).collect()
    }

    /// Records that the network has delivered packets for the address.
    pub(crate) fn on_packets(&mut self, now: Time) {
        self.isolation.on_packets(now);
    }

    /// Handles the death notice of a node.
    pub(crate) fn on_death(&mut self, node: u64) {
        self.roster.forget(node);
    }

    /// Handles the kernel's result for a layout; `None` if the change had none for this address.
    pub(crate) fn on_applied(
        &mut self,
        layout: Option<&Layout>,
        result: &Result<(), String>,
    ) -> Option<Action> {
        if result.is_ok() {
            self.applied = layout.cloned();
            self.former_walk.clear();
        }
        let fault = result.clone().err().filter(|_| layout.is_some());
        let before = std::mem::replace(&mut self.kernel_fault, fault.clone());
        self.succeeds &= fault.is_none();
        let (severity, what, why) = match (before, fault) {
            (None, Some(why)) => {
                (Severity::Alert, "the rules that spread the address cannot be installed; retrying", why)
            }
            (Some(_), None) => {
                (Severity::Info, "the rules that spread the address are installed again", String::new())
            }
            _ => return None,
        };
        Some(Action::Event { severity, what: what.to_owned(), why })
    }

    /// Handles the result of [`Action::List`]: the connections, and the number beyond the list's limit.
    pub(crate) fn listed(
        &mut self,
        now: Time,
        list: Option<(Vec<Flow>, usize)>,
        closed: usize,
    ) -> Option<Action> {
        let requested = self.listing.take()?;
        self.next_listing = now + LIST_INTERVAL;
        let (mut flows, beyond) = list?;
        let is_former = |flow: &Flow| self.former_ports.contains(&flow.service);
        if requested >= self.former_ports_since {
            self.uses_former_ports =
                !self.former_ports.is_empty() && (beyond > 0 || flows.iter().any(is_former));
        }
        flows.retain(|flow| {
            is_former(flow) || self.settings.ports.proxied.contains(&(Transport::Tcp, flow.service))
        });
        self.drain.as_mut().filter(|drain| drain.since() <= requested)?.record(flows, beyond, closed)
    }

    /// Decides anew. Call it after each input, and at least every [`REPORT_INTERVAL`].
    pub(crate) fn update(&mut self, now: Time, local: Local) -> Vec<Action> {
        self.local = local;
        self.update_roster(now);
        self.yield_in_a_split(now);
        // The core compares the nodes over the cluster's link, which often fails together with the servers' network.
        if self.local.is_limited && self.roster.hears_better(now, self.local.lost_services) {
            self.local.unready.get_or_insert_with(|| "it can serve less than another node".to_owned());
        }
        // Without a quorum, this node learns of a newer configuration only from heartbeats.
        if !self.local.log.has_quorum && self.roster.hears_newer(now, self.local.log.version) {
            self.local.unready.get_or_insert_with(|| "its configuration is outdated".to_owned());
        }
        self.update_standing(now);
        let mut actions = Vec::new();
        if self.standing != Standing::Listening {
            actions.extend(self.update_owners(now));
        }
        // The kernel may end the walk at any moment from now on, so the next change must wait for new rules.
        let walks_syns = self.walks_syns();
        if let Some(applied) = &mut self.applied {
            applied.syn_walk &= walks_syns;
        }
        self.update_drain(now, &mut actions);
        self.update_route(now);
        self.update_goal(now);
        let is_alone = !self.members().is_empty() && self.roster.walk().is_empty();
        self.isolation.update(now, is_alone, self.local.holds || self.offers_route);
        if self.local.link_fault.is_some() {
            self.isolation.on_link_fault();
        }
        if let Some(hash) = self.spread.hash {
            self.with_port = hash == SpreadHash::SourcePort;
        } else if self.only_holder_has_connections(now) {
            // A node that starts now cannot know the former hash.
            self.with_port &= !self.settings.routed;
        }
        let are_ports_used =
            self.uses_former_ports || self.roster.alive().any(|(_, it)| it.uses_former_ports);
        if !are_ports_used && now.since(self.former_ports_since) >= FORMER_PORTS_MIN {
            self.former_ports.clear();
        }
        if self.differing().next().is_none() {
            self.agreed = now;
        }
        debug_assert!(self.drain.is_none() || !self.has_buckets(), "a node with buckets does not drain");
        debug_assert!(self.goal != Goal::Left || !self.offers_route, "a node that has left offers no route");
        actions
    }

    fn id(&self) -> u64 {
        self.spread.node.id
    }

    fn members(&self) -> &[PeerNode] {
        self.local.members.as_deref().unwrap_or_default()
    }

    fn member_ids(&self) -> Vec<u64> {
        self.members().iter().map(|node| node.id).collect()
    }

    fn update_roster(&mut self, now: Time) {
        let stalled =
            now.since(std::mem::replace(&mut self.updated, now)) >= SUSPECT_AFTER / 2 + REPORT_INTERVAL;
        if stalled || self.local.is_paused {
            self.roster.excuse_silence(now);
        }
        if self.local.members.is_some() {
            let (members, local) = (self.member_ids(), &self.local);
            // A second holder does not get our advertisements, so it would not get our packets either.
            let is_unreachable = |id, report: &Report| {
                local.location.is_tunnelled && local.unreachable.contains(&id) || local.holds && report.holds
            };
            self.roster.update(now, &members, is_unreachable);
        }
    }

    /// Of nodes that cannot pass packets to each other only one side may serve, as each would reset the other's connections.
    fn yield_in_a_split(&mut self, now: Time) {
        if self.local.holds
            || self.standing == Standing::Listening
            || self.roster.hears_holder(now, self.id())
        {
            self.holder_heard = now;
        }
        let is_unreported = self.local.advertised.is_some_and(|advertised| advertised > self.holder_heard);
        self.unreported_since = is_unreported.then(|| self.unreported_since.unwrap_or(now));
        // A new holder's first advertisement comes before its report.
        self.lacks_holder = self.spread.hash.is_some()
            && self.fault().is_none()
            && self.unreported_since.is_some_and(|since| now.since(since) >= SUSPECT_AFTER);
        if self.lacks_holder {
            self.local.link_fault = Some("it has no cluster link to the holder".to_owned());
        }
        let superior = self.roster.superior(now, self.id(), self.local.holds);
        if let Some(node) = self.members().iter().find(|node| Some(node.id) == superior) {
            let why = format!("the tunnel does not pass packets between it and {}", node.name);
            self.local.link_fault.get_or_insert(why);
        }
    }

    fn fault(&self) -> Option<&String> {
        self.kernel_fault.as_ref().or(self.local.link_fault.as_ref())
    }

    fn is_leaving(&self) -> bool {
        matches!(self.goal, Goal::Leave(_) | Goal::Left)
    }

    fn is_member(&self) -> bool {
        matches!(self.standing, Standing::Joining(_) | Standing::Joined)
    }

    fn update_standing(&mut self, now: Time) {
        self.broken_since = self.fault().map(|_| self.broken_since.unwrap_or(now));
        // A link that is down for a moment must not cost this node its connections.
        let is_out =
            self.is_leaving() || self.broken_since.is_some_and(|since| now.since(since) >= GONE_AFTER);
        let is_on_all_walks = !self.roster.has_waiting()
            && self.roster.alive().all(|(_, report)| report.walk.contains(&self.id()));
        // Without owners this node would accept a SYN whose walk ends here, although the holder may not walk here yet.
        let awaits_owners = self.local.advertised.is_some()
            && (self.applied.as_ref().is_some_and(|applied| applied.owners.is_empty())
                || self.wanted_owners().is_empty())
            && now.since(self.began) < HEAR_TIMEOUT;
        self.standing = match self.standing {
            Standing::Listening => {
                let has_heard =
                    self.local.members.is_some() && self.roster.is_complete(self.id(), &self.member_ids());
                let timeout = if self.succeeds { SUCCESSOR_HEAR_TIMEOUT } else { HEAR_TIMEOUT };
                // After a crash, a peer's old rules may still send new connections here. Its next rules would reset them.
                let has_old_buckets = !self.succeeds
                    && !self.local.holds
                    && self.roster.all().any(|(_, peer)| peer.report.owners.contains(&self.id()));
                if (!has_heard || has_old_buckets) && now.since(self.began) < timeout {
                    return;
                }
                self.roster.admit_all();
                if self.succeeds { Standing::Joined } else { Standing::Outside }
            }
            _ if is_out => Standing::Outside,
            Standing::Outside if awaits_owners => {
                coverage::mark_if("spread: a node with former owners waits for new ones", || {
                    self.applied.as_ref().is_some_and(|applied| !applied.owners.is_empty())
                });
                Standing::Outside
            }
            Standing::Outside if self.applied.is_some() && self.fault().is_none() => Standing::Joining(now),
            Standing::Joining(since) if is_on_all_walks || now.since(since) >= AGREE_TIMEOUT => {
                Standing::Joined
            }
            standing => standing,
        };
        self.succeeds &= self.applied.is_none();
    }

    /// This node's weight, if it wants buckets.
    fn wanted_weight(&self) -> Option<u16> {
        let is_ready = match self.spread.hash {
            Some(_) => self.local.unready.is_none(),
            None => self.local.holds,
        };
        (is_ready && self.standing == Standing::Joined && self.fault().is_none())
            .then_some(self.spread.weight)
    }

    fn wanted_owners(&self) -> Owners {
        let others = self.roster.alive().filter(|(_, report)| report.weight > 0);
        let others = others.map(|(id, report)| (id, u16::try_from(report.weight).unwrap_or(u16::MAX)));
        others.chain(self.wanted_weight().map(|weight| (self.id(), weight))).collect()
    }

    /// The digest of the table that this node wants, if its kernel is prepared for the change; else 0.
    fn prepared(&self) -> u64 {
        let (mut walk, owners) = (self.roster.walk(), self.wanted_owners());
        let is_prepared = |applied: &Layout| {
            (&applied.walk, applied.with_port) == (&walk, self.with_port)
                && (applied.owners == owners || applied.syn_walk || self.roster.has_suspect())
        };
        if self.roster.has_waiting() || !self.applied.as_ref().is_some_and(is_prepared) {
            return 0;
        }
        walk.insert(self.id());
        let words = walk.into_iter().flat_map(|node| [node, owners.get(&node).copied().unwrap_or(0).into()]);
        words.fold(u64::from(self.with_port), |digest, word| mix(digest ^ word).rotate_left(1)) | 1
    }

    fn update_owners(&mut self, now: Time) -> Option<Action> {
        let (before, wanted, own) = (self.owners.clone(), self.wanted_owners(), self.id());
        let is_outside = self.is_leaving() || self.standing == Standing::Outside && self.is_on_a_walk();
        if is_outside && wanted.is_empty() {
            coverage::mark_if("spread: a leaving node keeps its last owners", || {
                self.is_leaving() && !before.is_empty()
            });
            // Without owners, this node would accept the SYNs that still walk here.
            return None;
        }
        let roster = &self.roster;
        let is_usable =
            |node: u64| roster.get(node).is_some_and(|peer| peer.is_alive() && !peer.report.is_broken);
        self.owners.retain(|node, _| *node == own || is_usable(*node));
        self.changing = (self.owners != wanted).then(|| self.changing.unwrap_or(now));
        if let Some(since) = self.changing {
            self.syn_walk_until = now + SYN_WALK;
            let digest = self.prepared();
            let all_agree = digest != 0 && self.roster.alive().all(|(_, report)| report.prepared == digest);
            let may_change = match self.standing {
                Standing::Joined => all_agree || now.since(since) >= AGREE_TIMEOUT,
                // The others do not wait for a node that is on no walk. One that is about to join keeps its buckets,
                // and one that leaves must not send SYNs to new owners before these walk them.
                Standing::Outside if self.is_leaving() => {
                    coverage::mark_if("spread: the owners change while a node leaves", || {
                        !self.owners.contains_key(&own)
                    });
                    self.owners.contains_key(&own)
                }
                Standing::Outside => self.applied.is_some(),
                Standing::Listening | Standing::Joining(_) => false,
            };
            // A holder without owners has served all clients itself.
            let has_no_table = self.owners.is_empty() && (!self.local.holds || self.succeeds);
            if may_change || has_no_table {
                (self.owners, self.changing) = (wanted, None);
            }
        }
        debug_assert!(
            self.owners.keys().all(|node| *node == own || self.roster.walk().contains(node)),
            "every owner is on the walk"
        );
        (self.owners != before && !self.is_leaving()).then(|| self.describe_change(now, &before))
    }

    fn describe_change(&mut self, now: Time, before: &Owners) -> Action {
        let nodes = self.shares(now);
        let serving = nodes.iter().filter(|node| self.owners.contains_key(&node.id));
        let mut serving: Vec<&str> = serving.map(|node| node.node.as_str()).collect();
        serving.sort_unstable();
        let cause = |node: &NodeShare| match (before.get(&node.id), self.owners.get(&node.id)) {
            (None, Some(_)) => Some(format!("{} is ready", node.node)),
            (Some(_), None) if node.reason.is_empty() => Some(format!("{} is not the holder", node.node)),
            (Some(_), None) => Some(format!("{}: {}", node.node, node.reason)),
            (old, new) => {
                new.filter(|_| old != new).map(|weight| format!("{} has weight {weight}", node.node))
            }
        };
        let causes: Vec<String> = nodes.iter().filter_map(cause).collect();
        let why = if causes.is_empty() {
            "a node was removed from the cluster".to_owned()
        } else {
            causes.join("; ")
        };
        let what = match serving.is_empty() {
            true => "no node is ready to serve the address".to_owned(),
            false => format!("the address is served by {}", serving.join(", ")),
        };
        self.last_change = (now, format!("{what}: {why}"));
        Action::Event { severity: Severity::Info, what, why }
    }

    /// Whether this node or another one may still send new connections here.
    fn has_buckets(&self) -> bool {
        let is_own =
            |owners: &Owners| owners.contains_key(&self.id()) || owners.is_empty() && self.local.holds;
        is_own(&self.owners)
            || self.applied.as_ref().is_some_and(|applied| is_own(&applied.owners))
            || self.roster.alive().any(|(_, report)| report.owners.contains(&self.id()))
    }

    fn update_drain(&mut self, now: Time, actions: &mut Vec<Action>) {
        if self.has_buckets() || self.standing == Standing::Listening {
            self.drain = None;
        } else if self.drain.is_none() {
            (self.drain, self.next_listing) = (Some(Drain::begin(now)), now);
        }
        // While SYNs walk, a handshake that began here may still become a connection.
        let is_open = |drain: &Drain| drain.count() != Some(0) || now.since(drain.since()) < SYN_WALK;
        let wants_list = self.uses_former_ports || self.drain.as_ref().is_some_and(is_open);
        if wants_list && self.listing.is_none() && self.next_listing <= now {
            let policy = self.drain_policy();
            let (close, event) =
                self.drain.as_mut().map(|drain| drain.enforce(now, policy)).unwrap_or_default();
            self.listing = Some(now);
            actions.extend(event);
            actions.push(Action::List { addresses: self.settings.all_addresses().collect(), close });
        }
    }

    /// A node that has lost its buckets to a fault may get them back at any time, so its connections have no deadline.
    fn drain_policy(&self) -> DrainPolicy {
        let (policy, is_final) =
            (self.settings.drain_policy, self.local.is_drained || self.spread.hash.is_none());
        DrainPolicy { deadline: policy.deadline.filter(|_| is_final), ..policy }
    }

    fn remaining(&self) -> Option<u64> {
        self.drain.as_ref()?.count().map(|count| count as u64)
    }

    /// A draining node keeps its route, because a router that checks reverse paths would drop its responses.
    /// A ready one offers it before it has buckets, because the address is missing for a moment when it changes its link.
    fn update_route(&mut self, now: Time) {
        let serves = self.wanted_weight().is_some();
        let drains = self.offers_route && self.remaining() != Some(0) && (self.is_member() || self.succeeds);
        self.offers_route =
            self.settings.routed && !self.is_leaving() && (self.local.holds || serves || drains);
        if self.offers_route {
            self.route_offered = Some(now);
        }
    }

    fn only_holder_has_connections(&self, now: Time) -> bool {
        self.syn_walk_until <= now
            && (self.local.holds || self.remaining() == Some(0))
            && self.roster.alive().all(|(_, report)| report.holds || report.connections == Some(0))
    }

    /// A node that is leaving is on no walk, but its kernel may still have this one on its own.
    fn is_on_a_walk(&self) -> bool {
        self.roster.all().any(|(_, peer)| !peer.is_suspect && peer.report.walk.contains(&self.id()))
    }

    fn update_goal(&mut self, now: Time) {
        let is_routed_to = self.route_offered.is_some_and(|last| now.since(last) < LEAVE_TIME);
        self.goal = match self.goal {
            // The holder leaves last, so that the others always have an owner. It leaves at once, or a node that still
            // joins would get its buckets.
            Goal::Retire if self.local.holds && self.roster.walk().is_empty() && !is_routed_to => {
                coverage::mark_if("spread: it is switched off while a node is on no walk", || {
                    self.roster.all().next().is_some()
                });
                Goal::Left
            }
            Goal::Retire if !self.local.holds && self.only_holder_has_connections(now) => Goal::Leave(now),
            Goal::Withdraw if self.remaining() == Some(0) => Goal::Leave(now),
            Goal::Leave(since) if now.since(since) >= LEAVE_TIME || !self.is_on_a_walk() && !is_routed_to => {
                Goal::Left
            }
            goal => goal,
        };
    }

    /// Whether SYNs are to walk. A dead node on the walk would swallow them.
    fn walks_syns(&self) -> bool {
        self.updated < self.syn_walk_until && !self.roster.has_suspect()
    }

    /// The state that the kernel should have.
    pub(crate) fn layout(&self) -> Option<Layout> {
        if self.standing == Standing::Listening || self.goal == Goal::Left {
            return None;
        }
        let former = self.former_ports.iter().map(|port| (Transport::Tcp, *port));
        Some(Layout {
            settings: Arc::clone(&self.settings),
            node: self.id(),
            ports: self.settings.ports.proxied.iter().copied().chain(former).collect(),
            with_port: self.with_port,
            walk: self.roster.walk(),
            owners: self.owners.clone(),
            syn_walk: self.walks_syns(),
            drops_unknown: self.isolation.doubts_walk()
                || self.roster.may_miss_connections(self.updated, self.id()),
            holds: self.local.holds,
            holder: self.roster.holder(self.unreported_since.is_some()).filter(|_| !self.local.holds),
            offers_route: self.offers_route,
            location: self.local.location.clone(),
            peers: self.roster.all().map(|(id, peer)| (id, peer.location.clone())).collect(),
        })
    }

    /// This node's report to the others.
    pub(crate) fn report(&self) -> Report {
        let report = Report { vip: self.settings.name.clone(), ..Report::default() };
        if self.succeeds {
            return Report { is_paused: true, holds: self.local.holds, ..report }.at(&self.local.location);
        }
        let applied = self.applied.iter();
        let report = Report {
            is_member: self.is_member(),
            weight: self.wanted_weight().unwrap_or(0).into(),
            reason: self.reason().chars().take(REASON_CHARS_MAX).collect(),
            is_broken: self.fault().is_some(),
            walk: applied.clone().flat_map(|it| &it.walk).chain(&self.former_walk).copied().collect(),
            owners: applied.flat_map(|applied| applied.owners.keys()).copied().collect(),
            prepared: self.prepared(),
            holds: self.local.holds,
            is_paused: self.local.is_paused && self.is_member(),
            unreachable: self
                .roster
                .unreachable(self.updated)
                .filter(|_| self.local.location.is_tunnelled)
                .collect(),
            hears: self.roster.alive().map(|(id, _)| id).collect(),
            lost_services: self.local.lost_services,
            config_version: self.local.log.version,
            connections: self.remaining(),
            uses_former_ports: self.uses_former_ports,
            offers_route: self.applied.as_ref().is_some_and(|applied| applied.offers_route),
            ..report
        };
        report.at(&self.local.location)
    }

    /// Why this node wants no buckets.
    fn reason(&self) -> &str {
        match self.fault().or(self.local.unready.as_ref()) {
            Some(why) => why,
            None if self.standing != Standing::Joined && !self.is_leaving() => {
                "it is joining the other nodes"
            }
            None => "",
        }
    }

    /// The living nodes whose kernel has another walk or other owners than ours.
    fn differing(&self) -> impl Iterator<Item = u64> {
        let applied = self.applied.as_ref().filter(|_| self.standing == Standing::Joined);
        let differs = move |(id, report): &(u64, &Report)| {
            applied.is_some_and(|applied| {
                let theirs: BTreeSet<u64> = report.walk.iter().copied().chain([*id]).collect();
                let ours: BTreeSet<u64> = applied.walk.iter().copied().chain([self.id()]).collect();
                !report.is_paused && (theirs != ours || !applied.owners.keys().eq(&report.owners))
            })
        };
        self.roster.alive().filter(differs).map(|(id, _)| id)
    }

    /// The part of each node, without its number of buckets.
    fn shares(&self, now: Time) -> Vec<NodeShare> {
        let share = |node: &PeerNode, report: &Report| {
            let keeps_all = self.owners.is_empty() && report.holds;
            let role = match report.connections {
                _ if self.owners.contains_key(&node.id) || keeps_all => SpreadRole::Serving,
                _ if !report.is_member => SpreadRole::Down,
                Some(1..) => SpreadRole::Draining,
                None if report.weight == 0 => SpreadRole::Draining,
                _ => SpreadRole::Standby,
            };
            NodeShare {
                node: node.name.clone(),
                id: node.id,
                role,
                reason: report.reason.clone(),
                broken: report.is_broken,
                weight: self.owners.get(&node.id).copied().unwrap_or(0),
                buckets: 0,
                share: 0,
                connections: report.connections,
                route: report.offers_route,
            }
        };
        let absent = |why: &str, is_broken| Report { reason: why.to_owned(), is_broken, ..Report::default() };
        let of_peer = |node: &PeerNode| match self.roster.get(node.id) {
            None => share(node, &absent("it has stopped, or does not run this configuration", false)),
            Some(peer) if peer.is_unreachable(now) => {
                let link =
                    if self.local.location.is_tunnelled { "the tunnel" } else { &self.settings.interface };
                share(
                    node,
                    &absent(
                        &format!("packets of {} do not reach it over {link}", self.spread.node.name),
                        true,
                    ),
                )
            }
            Some(peer) if peer.is_suspect || peer.is_silent(now) => {
                share(node, &absent("it is silent", false))
            }
            Some(peer) => share(node, &peer.report),
        };
        let own = Report { reason: self.reason().to_owned(), ..self.report() };
        std::iter::once(share(&self.spread.node, &own)).chain(self.members().iter().map(of_peer)).collect()
    }

    /// The operator's view. The driver adds the buckets and the counts of packets.
    pub(crate) fn view(&self, now: Time) -> SpreadView {
        let differing: Vec<u64> =
            self.differing().filter(|_| now.since(self.agreed) >= DIFFERS_AFTER).collect();
        let differing = self.members().iter().filter(|node| differing.contains(&node.id));
        SpreadView {
            hash: self.spread.hash,
            routed: self.settings.routed,
            tunnel: self.local.location.is_tunnelled,
            nodes: self.shares(now),
            lacks_holder: self.lacks_holder,
            differing: differing.map(|node| node.name.clone()).collect(),
            last_change: self.last_change.1.clone(),
            last_change_ms: milliseconds(now.since(self.last_change.0)),
            ..SpreadView::default()
        }
    }

    /// The connections that go on here without buckets, if there are any.
    pub(crate) fn left(&self, now: Time) -> Option<(LeftView, &[Flow])> {
        let drain = self.drain.as_ref()?;
        Some((drain.view(now, self.drain_policy())?, drain.flows()))
    }

    pub(crate) fn settings(&self) -> &VipSettings {
        &self.settings
    }

    /// Whether this node must not become the holder yet, because it would reset the connections of the others.
    pub(crate) fn is_starting(&self, now: Time) -> bool {
        self.standing != Standing::Joined
            && self.goal == Goal::Stay
            && !self.succeeds
            && self.kernel_fault.is_none()
            && now.since(self.began) < START_TIMEOUT
    }

    /// Whether a move to `successor` must wait, because `spread` has just been switched on, and the walks would miss
    /// the connections that this node has from before.
    pub(crate) fn is_too_early_for(&self, now: Time, successor: u64) -> bool {
        let (own, walk) = (self.id(), self.roster.walk());
        let is_known = |node: &u64| *node == own || walk.contains(node);
        let leads_here = |report: &Report| report.walk.contains(&own) && report.walk.iter().all(is_known);
        let is_prepared = walk.contains(&successor) && self.roster.alive().all(|(_, it)| leads_here(it));
        let is_new = self.goal == Goal::Stay && !self.succeeds && now.since(self.began) < START_TIMEOUT;
        is_new && !is_prepared && self.fault().is_none()
    }

    /// The name of a living node that would lose its connections if `successor` were the holder.
    pub(crate) fn unknown_to(&self, successor: u64) -> Option<&str> {
        // Its walk would not tell, because a silent node stays there while this node vouches for it.
        let hears = &self.roster.get(successor).filter(|peer| peer.is_alive())?.report.hears;
        let (id, _) = self.roster.alive().find(|(id, _)| *id != successor && !hears.contains(id))?;
        Some(&self.members().iter().find(|node| node.id == id)?.name)
    }

    /// Whether the rules of the previous process are still needed, because this one has no table yet.
    pub(crate) fn needs_predecessor(&self) -> bool {
        self.succeeds && self.standing == Standing::Listening
    }

    /// Restarts the wait for the others' reports, which a new process gets only once the old one has ended.
    pub(crate) fn listen_from(&mut self, now: Time) {
        self.began = now;
    }

    /// Whether a stop should wait, because other nodes serve and this one may still have connections.
    pub(crate) fn has_connections_to_finish(&self) -> bool {
        self.is_member()
            && self.remaining() != Some(0)
            && self.roster.alive().any(|(_, report)| report.weight > 0)
    }

    /// Whether this node owns buckets, or its previous process may.
    pub(crate) fn serves(&self) -> bool {
        self.owners.contains_key(&self.id()) || self.succeeds
    }

    /// Whether this node's kernel has the rules and the address.
    pub(crate) fn has_rules(&self) -> bool {
        self.applied.is_some() || self.succeeds
    }

    /// Whether the node has left, and nothing of the address remains in the kernel.
    pub(crate) fn is_over(&self) -> bool {
        self.goal == Goal::Left && self.applied.is_none()
    }
}

//! Runs one [`Machine`] for each spread or routed address, and orders their layouts from the kernel, all in one change.
//!
//! The machines are kept by name, beside the routers: one outlives a restart of its election, and the removal of
//! `spread` from the configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::{Mode, VipSettings};

use super::types::{Listed, Order};
use super::{Node, RemainingConnections, Router, VipCore};
use crate::spread::report::Report;
use crate::spread::{Action, Layout, Local, Machine, SpreadView};
use crate::vip::Role;
use crate::vip::holder::Link;
use crate::vip::ranking::Cause;

/// The interval at which an unchanged layout is ordered again, which restores what another program has removed, and
/// retries a failed change.
const UPKEEP_INTERVAL: Duration = Duration::from_millis(250);

/// The spread and routed addresses of this node.
#[derive(Default)]
pub(super) struct Spreads {
    machines: BTreeMap<String, Machine>,
    /// The layouts of the last order, and whether its result is pending.
    ordered: Vec<Layout>,
    is_pending: bool,
    has_failed: bool,
    next_upkeep: Time,
    /// The routers that stay out of the election until their machine has joined the other nodes.
    starting: BTreeSet<String>,
    /// The number of the last reports that were sent.
    sequence: u64,
    pub(super) is_paused: bool,
    pub(super) unreachable: BTreeSet<u64>,
}

impl Spreads {
    pub(super) fn is_empty(&self) -> bool {
        self.machines.is_empty()
    }

    pub(super) fn is_starting(&self, vip: &str) -> bool {
        self.starting.contains(vip)
    }

    pub(super) fn reports(&self) -> Vec<Report> {
        self.machines.values().map(Machine::report).collect()
    }

    pub(super) fn receive(&mut self, now: Time, from: u64, reports: &[Report]) {
        for (vip, machine) in &mut self.machines {
            // For a moment after a rename, the nodes have different names for an address.
            let serves = |report: &&Report| report.serves(|address| machine.settings().has_address(address));
            let named = reports.iter().find(|report| report.vip == *vip);
            let report = named.filter(serves).or_else(|| reports.iter().find(serves)).or(named);
            machine.receive(now, from, report);
        }
    }

    pub(super) fn receive_heartbeat(&mut self, now: Time, from: u64, report: &Report) {
        // A node without a cluster link does not learn of a rename.
        let serves = |it: &Machine| report.serves(|address| it.settings().has_address(address));
        if let Some(machine) =
            self.machines.values_mut().find(|it| it.settings().name == report.vip || serves(it))
        {
            machine.receive_heartbeat(now, from, report);
        }
    }

    pub(super) fn on_echo(&mut self, now: Time, node: u64) {
        self.machines.values_mut().for_each(|machine| machine.on_echo(now, node));
    }

    /// Numbers the reports that are about to be sent, and orders the heartbeats with them.
    pub(super) fn send(&mut self, now: Time, reports: &mut [Report], node: &mut Node) {
        self.sequence += 1;
        for (machine, report) in self.machines.values_mut().zip(reports) {
            report.sequence = self.sequence;
            for heartbeat in machine.heartbeats(now, report) {
                node.order(Order::SendHeartbeat(Box::new(heartbeat)));
            }
        }
    }

    /// Gives each machine the name that its addresses have in the new settings, unless another machine still has it.
    fn rename(&mut self, wanted: &[VipSettings]) {
        let new_name = |settings: &VipSettings| {
            wanted
                .iter()
                .find(|it| it.addresses == settings.addresses || settings.restart_cause(it).is_none())
                .map_or(&settings.name, |it| &it.name)
                .clone()
        };
        let names: BTreeMap<String, String> =
            self.machines.iter().map(|(vip, machine)| (vip.clone(), new_name(machine.settings()))).collect();
        if names.values().collect::<BTreeSet<_>>().len() < names.len() {
            return;
        }
        let renamed = |vip: &String| names.get(vip).unwrap_or(vip).clone();
        self.machines =
            std::mem::take(&mut self.machines).into_iter().map(|(vip, it)| (renamed(&vip), it)).collect();
        self.starting = self.starting.iter().map(renamed).collect();
        for layout in self.ordered.iter_mut().filter(|it| renamed(&it.settings.name) != it.settings.name) {
            Arc::make_mut(&mut layout.settings).name = renamed(&layout.settings.name);
        }
    }

    pub(super) fn on_death(&mut self, node: u64) {
        self.machines.values_mut().for_each(|machine| machine.on_death(node));
    }

    pub(super) fn on_packets(&mut self, now: Time, vip: &str) {
        self.machines.get_mut(vip).into_iter().for_each(|machine| machine.on_packets(now));
    }

    pub(super) fn on_settled(&mut self, now: Time) {
        self.machines.values_mut().for_each(|machine| machine.listen_from(now));
    }

    pub(super) fn has_connections_to_finish(&self) -> bool {
        self.machines.values().any(Machine::has_connections_to_finish)
    }

    pub(super) fn leave(&mut self, now: Time) {
        self.machines.values_mut().for_each(|machine| machine.leave(now));
    }

    pub(super) fn on_applied(&mut self, now: Time, result: &Result<(), String>, node: &mut Node) {
        (self.is_pending, self.has_failed, self.next_upkeep) =
            (false, result.is_err(), now + UPKEEP_INTERVAL);
        for (vip, machine) in &mut self.machines {
            let layout = self.ordered.iter().find(|layout| layout.settings.name == *vip);
            node.run_spread_actions(vip, machine.on_applied(layout, result));
        }
    }

    pub(super) fn on_listed(&mut self, now: Time, vip: &str, listed: Listed, node: &mut Node) {
        let Some(machine) = self.machines.get_mut(vip) else { return };
        let closed = listed.closed.and_then(Result::ok).unwrap_or(0);
        node.run_spread_actions(vip, machine.listed(now, listed.list.ok(), closed));
    }

    pub(super) fn remaining_connections(&self, now: Time) -> impl Iterator<Item = RemainingConnections> {
        self.machines.iter().filter_map(move |(vip, machine)| {
            let (view, flows) = machine.left(now)?;
            Some(RemainingConnections { vip: vip.clone(), view, flows: flows.to_vec() })
        })
    }

    pub(super) fn machine(&self, vip: &str) -> Option<&Machine> {
        self.machines.get(vip)
    }

    fn order_layouts(&mut self, now: Time, node: &mut Node) {
        // The previous process removes all its rules when ours appear.
        if self.is_pending || self.machines.values().any(Machine::needs_predecessor) {
            return;
        }
        let layouts: Vec<Layout> = self.machines.values().filter_map(Machine::layout).collect();
        let needs_upkeep = (!layouts.is_empty() || self.has_failed) && self.next_upkeep <= now;
        if layouts != self.ordered || needs_upkeep {
            node.changed |= layouts != self.ordered;
            (self.ordered, self.is_pending) = (layouts.clone(), true);
            node.order(Order::Spread(layouts));
        }
    }
}

impl Node {
    fn run_spread_actions(&mut self, vip: &str, actions: impl IntoIterator<Item = Action>) {
        for action in actions {
            match action {
                Action::List { addresses, close } => {
                    self.order(Order::ListSpread { vip: vip.to_owned(), addresses, close });
                }
                Action::Event { severity, what, why } => {
                    self.emit_event(severity, &format!("vip {vip}"), what, why);
                }
            }
        }
    }
}

impl Router {
    /// Whether the address is spread or routed, or was until recently.
    pub(crate) fn is_spread(&self) -> bool {
        self.spread.is_some()
    }

    /// Why the other nodes' packets cannot reach this router.
    fn link_fault(&self) -> Option<String> {
        let (settings, interface) = (self.settings(), &self.interface);
        let carries =
            |name: &str| settings.all_addresses().any(|address| settings.interface_of(address) == name);
        let others = interface.other_links.iter().map(|(name, link)| (name.as_str(), *link));
        let mut links = std::iter::once((settings.interface.as_str(), interface.election.link)).chain(others);
        if let Some((name, _)) =
            links.find(|(name, link)| carries(name) && !matches!(link, Link::Up | Link::Unknown))
        {
            return Some(format!("{name} is down"));
        }
        self.reception.why().map(str::to_owned).or_else(|| interface.missing_hop.clone())
    }

    fn spread_state(&self, now: Time, node: &Node, serves: bool) -> Local {
        let is_down = self.holder.role() == Role::Down;
        let watches = (self.settings().mode == Mode::Watch).then(|| "it only watches".to_owned());
        // A node that is down still has its route while it drains, so it too must yield to a holder in a split.
        let follows = self.holder.role() == Role::Standby || is_down && watches.is_none();
        Local {
            holds: self.holder.role() == Role::Active && watches.is_none(),
            advertised: self.claims.heard.filter(|_| follows).map(|(at, _)| at),
            is_drained: watches.is_some() || node.ending.is_some() || !node.readiness.ready,
            unready: watches
                .or_else(|| node.why_unready().map(str::to_owned))
                // A share returns at once: that breaks nothing, while a flapping server would leave one node with all clients.
                .or_else(|| self.rank.damper.yields(now, serves).then(|| self.rank.why.clone()))
                // The rules of the move send all new connections to the new holder.
                .or_else(|| {
                    self.transfers.has_loopback().then(|| "it has connections from a move".to_owned())
                })
                .or_else(|| is_down.then(|| self.holder.reason().to_owned())),
            lost_services: u32::try_from(self.rank.ranking.own.faults.lost).unwrap_or(u32::MAX),
            is_limited: self.rank.damper.cause() == Some(Cause::Isolation),
            log: node.readiness.log,
            link_fault: self.link_fault(),
            location: self.interface.location.clone(),
            ..Local::default()
        }
    }
}

impl VipCore {
    /// Starts, updates and ends the machines for new settings. Call it after the routers have them.
    pub(super) fn configure_spreads(&mut self, now: Time, wanted: &[VipSettings]) {
        self.spreads.rename(wanted);
        for (vip, machine) in &mut self.spreads.machines {
            match wanted.iter().find(|settings| settings.name == *vip) {
                Some(settings) => machine.configure(now, settings),
                None => machine.leave(now),
            }
        }
        for settings in wanted.iter().filter(|settings| settings.mode == Mode::Hold) {
            let (Some(spread), None) = (&settings.spread, self.spreads.machine(&settings.name)) else {
                continue;
            };
            let role = self.named(&settings.name).map_or(Role::Down, |router| router.holder.role());
            let succeeds = self.node.succeeds.is_some();
            if role == Role::Down && !succeeds {
                self.spreads.starting.insert(settings.name.clone());
            }
            let machine = Machine::new(now, settings, spread, role == Role::Active, succeeds);
            self.spreads.machines.insert(settings.name.clone(), machine);
        }
        self.mark_spread_routers();
    }

    fn mark_spread_routers(&mut self) {
        for router in &mut self.routers {
            router.spread = self.spreads.machine(router.name()).map(Machine::has_rules);
        }
    }

    /// Lets the machines decide, and orders their layouts.
    pub(super) fn poll_spreads(&mut self, now: Time) {
        if self.spreads.is_empty() || self.node.succeeds.is_some() {
            return;
        }
        let members = (self.node.knows_peers_since.is_some() || !self.status.is_enabled)
            .then(|| self.node.peers.nodes());
        for (vip, machine) in &mut self.spreads.machines {
            let router = self.routers.iter().find(|router| router.is(vip));
            let local = Local {
                // The first table waits for the kernel's list of interfaces.
                members: members
                    .clone()
                    .filter(|_| router.is_none_or(|it| it.interface.election.link != Link::Unknown)),
                unreachable: self.spreads.unreachable.clone(),
                is_paused: self.spreads.is_paused,
                ..router
                    .map(|router| router.spread_state(now, &self.node, machine.serves()))
                    .unwrap_or_default()
            };
            self.node.run_spread_actions(vip, machine.update(now, local));
        }
        self.spreads.order_layouts(now, &mut self.node);
        let Spreads { machines, starting, is_pending, .. } = &mut self.spreads;
        machines.retain(|_, machine| *is_pending || !machine.is_over());
        let before = starting.len();
        starting.retain(|vip| machines.get(vip).is_some_and(|machine| machine.is_starting(now)));
        if starting.len() != before {
            self.ready(now, self.node.readiness.clone());
        }
        self.mark_spread_routers();
        if self.status.last.spread != self.spreads.reports() {
            (self.status.due, self.node.changed) = (now, true);
        }
    }

    /// The view of a router's spreading.
    pub fn spread_view(&self, now: Time, vip: &str) -> Option<SpreadView> {
        self.spreads.machine(vip).map(|machine| machine.view(now))
    }

    /// The addresses that the machines have in the kernel, or may add.
    pub(crate) fn spread_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let ordered = self.spreads.ordered.iter().map(|layout| &*layout.settings);
        self.spreads
            .machines
            .values()
            .map(Machine::settings)
            .chain(ordered)
            .flat_map(VipSettings::all_addresses)
    }
}

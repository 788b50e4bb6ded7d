//! Runs one [`Machine`] for each spread or routed address, and orders their layouts from the kernel, all in one change.
//!
//! The machines are kept by name, beside the routers: one outlives a restart of its election, and the removal of
//! `spread` from the configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::{Mode, PeerNode, VipSettings};

use crate::spread::report::Report;
use crate::spread::{Action, Layout, Local, Machine};
use crate::vip::holder::Link;
use crate::vip::moves::RemainingConnections;
use crate::vip::ranking::Cause;
use crate::vip::role::Role;
use crate::vip::router::{Routers, VirtualRouter};
use crate::vip::shared::{Listed, Node, Order, SpreadState};

/// The interval at which an unchanged layout is ordered again, which restores what another program has removed, and
/// retries a failed change.
const UPKEEP_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum LastOrder {
    #[default]
    Applied,
    Pending,
    Failed,
}

/// The spread and routed addresses of this node.
#[derive(Default)]
pub(super) struct Spreads {
    machines: BTreeMap<String, Machine>,
    /// The layouts of the last order.
    ordered: Vec<Layout>,
    last_order: LastOrder,
    next_upkeep: Time,
    /// The routers that stay out of the election until their machine has joined the other nodes.
    starting: BTreeSet<String>,
    /// The number of the last reports that were sent.
    sequence: u64,
    /// The nodes that do not respond through the tunnel.
    unreachable: BTreeSet<u64>,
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

    pub(super) fn on_predecessor_ended(&mut self, now: Time) {
        self.machines.values_mut().for_each(|machine| machine.listen_from(now));
    }

    pub(super) fn has_connections_to_finish(&self) -> bool {
        self.machines.values().any(Machine::has_connections_to_finish)
    }

    pub(super) fn leave(&mut self, now: Time) {
        self.machines.values_mut().for_each(|machine| machine.leave(now));
    }

    pub(super) fn on_applied(&mut self, now: Time, result: &Result<(), String>, node: &mut Node) {
        self.last_order = if result.is_ok() { LastOrder::Applied } else { LastOrder::Failed };
        self.next_upkeep = now + UPKEEP_INTERVAL;
        for (vip, machine) in &mut self.machines {
            let layout = self.ordered.iter().find(|layout| layout.settings.name == *vip);
            run_actions(vip, machine.on_applied(layout, result), node);
        }
    }

    pub(super) fn on_listed(&mut self, now: Time, vip: &str, listed: Listed, node: &mut Node) {
        let Some(machine) = self.machines.get_mut(vip) else { return };
        let closed = listed.closed.and_then(Result::ok).unwrap_or(0);
        run_actions(vip, machine.listed(now, listed.list.ok(), closed), node);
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
        if self.last_order == LastOrder::Pending || self.machines.values().any(Machine::needs_predecessor) {
            return;
        }
        let layouts: Vec<Layout> = self.machines.values().filter_map(Machine::layout).collect();
        let needs_upkeep =
            (!layouts.is_empty() || self.last_order == LastOrder::Failed) && self.next_upkeep <= now;
        if layouts != self.ordered || needs_upkeep {
            if layouts != self.ordered {
                node.mark_changed();
            }
            self.ordered.clone_from(&layouts);
            self.last_order = LastOrder::Pending;
            node.order(Order::Spread(layouts));
        }
    }

    pub(super) fn set_unreachable(&mut self, nodes: BTreeSet<u64>) {
        self.unreachable = nodes;
    }

    /// Starts, updates and ends the machines for new settings. Call it after the routers have them.
    pub(super) fn configure(
        &mut self,
        now: Time,
        wanted: &[VipSettings],
        routers: &mut Routers,
        node: &Node,
    ) {
        self.rename(wanted);
        for (vip, machine) in &mut self.machines {
            match wanted.iter().find(|settings| settings.name == *vip) {
                Some(settings) => machine.configure(now, settings),
                None => machine.leave(now),
            }
        }
        for settings in wanted.iter().filter(|settings| settings.mode == Mode::Hold) {
            let (Some(spread), None) = (&settings.spread, self.machine(&settings.name)) else { continue };
            let role = routers.named(&settings.name).map_or(Role::Down, |router| router.vip().role());
            let has_predecessor = node.upgrade.has_predecessor();
            if role == Role::Down && !has_predecessor {
                self.starting.insert(settings.name.clone());
            }
            let machine = Machine::new(now, settings, spread, role == Role::Active, has_predecessor);
            self.machines.insert(settings.name.clone(), machine);
        }
        self.mark_routers(routers);
    }

    /// Notifies each router whether its address is spread.
    pub(super) fn mark_routers(&self, routers: &mut Routers) {
        for router in routers.iter_mut() {
            router.set_spread(match self.machine(router.name()) {
                None => SpreadState::NotSpread,
                Some(machine) if machine.has_rules() => SpreadState::Local,
                Some(_) => SpreadState::WithoutRules,
            });
        }
    }

    /// Lets the machines decide, and orders their layouts. `members`: the other nodes, once they are known. Returns whether
    /// a router may join its election now.
    pub(super) fn poll(
        &mut self,
        now: Time,
        members: Option<&[PeerNode]>,
        routers: &Routers,
        node: &mut Node,
    ) -> bool {
        for (vip, machine) in &mut self.machines {
            let router = routers.named(vip);
            // The first table waits for the kernel's list of interfaces.
            let knows_link = router.is_none_or(|router| router.vip().interface.adverts.link != Link::Unknown);
            let local = Local {
                members: members.filter(|_| knows_link).map(<[PeerNode]>::to_vec),
                unreachable: self.unreachable.clone(),
                is_paused: node.upgrade.is_under_way(),
                ..router.map(|router| local_state(now, router, machine.serves(), node)).unwrap_or_default()
            };
            run_actions(vip, machine.update(now, local), node);
        }
        self.order_layouts(now, node);
        if self.last_order != LastOrder::Pending {
            self.machines.retain(|_, machine| !machine.is_over());
        }
        let before = self.starting.len();
        self.starting.retain(|vip| self.machines.get(vip).is_some_and(|machine| machine.is_starting(now)));
        self.starting.len() != before
    }

    /// The addresses that the machines have in the kernel, or may add.
    pub(super) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let ordered = self.ordered.iter().map(|layout| &*layout.settings);
        self.machines.values().map(Machine::settings).chain(ordered).flat_map(VipSettings::all_addresses)
    }
}

fn run_actions(vip: &str, actions: impl IntoIterator<Item = Action>, node: &mut Node) {
    for action in actions {
        match action {
            Action::List { addresses, close } => {
                node.order(Order::ListSpread { vip: vip.to_owned(), addresses, close });
            }
            Action::Event { severity, what, why } => {
                node.emit_event(severity, format!("vip {vip}"), "", what, why);
            }
        }
    }
}

/// The state of this node for the machine of a router. `serves`: the node has a share of the clients now.
fn local_state(now: Time, router: &VirtualRouter, serves: bool, node: &Node) -> Local {
    let vip = router.vip();
    // A node that is down still has its route while it drains, so it too must yield to a holder in a split.
    let follows = vip.role() == Role::Standby || vip.role() == Role::Down && !vip.only_watches();
    // Like an address, a share is taken from working nodes only after the checks. The holder has to serve in any case.
    let pending = node.fitness.of(router.name()).pending.as_ref().filter(|_| !serves && !vip.holds());
    Local {
        holds: vip.holds(),
        advertised: router.last_advert().filter(|_| follows),
        is_drained: vip.only_watches() || node.why_unready().is_some(),
        unready: why_no_share(now, router, serves, node)
            .map(str::to_owned)
            .or(pending.map(ToString::to_string)),
        lost_services: u32::try_from(router.rank().ranking.own.faults.lost).unwrap_or(u32::MAX),
        is_limited: router.rank().damper.cause() == Some(Cause::Isolation),
        log: node.fitness.backlogs.log,
        link_fault: link_fault(router),
        location: vip.interface.location.clone(),
        ..Local::default()
    }
}

fn why_no_share<'r>(now: Time, router: &'r VirtualRouter, serves: bool, node: &'r Node) -> Option<&'r str> {
    if router.vip().only_watches() {
        Some("it only watches")
    } else if let Some(why) = node.why_unready() {
        Some(why)
    } else if router.rank().damper.yields(now, serves) {
        // A share returns at once: that breaks nothing, while a flapping server would leave one node with all clients.
        Some(&router.rank().why)
    } else if router.connections().has_loopback() {
        // The rules of the move send all new connections to the new holder.
        Some("it has connections from a move")
    } else {
        (router.vip().role() == Role::Down).then(|| router.holder().reason())
    }
}

/// Why the other nodes' packets cannot reach a router.
fn link_fault(router: &VirtualRouter) -> Option<String> {
    let settings = router.settings();
    let has_address =
        |name: &&str| settings.all_addresses().any(|address| settings.interface_of(address) == *name);
    match router.links_down().find(has_address) {
        Some(name) => Some(format!("{name} is down")),
        None => {
            router.why_unreached().map(str::to_owned).or_else(|| router.vip().interface.missing_hop.clone())
        }
    }
}

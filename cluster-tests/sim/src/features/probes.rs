//! The probes of the clients' path, behind firewalls that change, with senders that are deaf, lossy or idle.
//!
//! The invariants are about the result that the elections get. What they do with it is checked in `servers.rs`.
//!
//! 1. A node that admits the clients is never closed, whatever it does to other nodes and to scanners.
//! 2. A node is worse only if another one has admitted the clients since it began to drop them.
//! 3. In a calm cluster, a node is worse exactly if it drops the clients and another admits them. So the last node that
//!    serves is not taken out, and no result flaps.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_daemon::features::probes::SavedFailure;
use cygnet_daemon::features::probes::core::Core;
use cygnet_daemon::features::probes::target::{ProbeFate, Target, Test};
use cygnet_daemon::types::probes::{Port, ServedClients, Stage};
use cygnet_daemon::types::report::{NodeReport, Phase};
use cygnet_ha::vip::Role;
use cygnet_netlink::netfilter::probes::Sign;

use crate::feature::{Feature, Processes};
use crate::host::Host;
use crate::ledger::{Checked, ensure};
use crate::plan::Plan;
use crate::random::Random;
use crate::world::World;

const PORT: Port =
    Port { address: SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 100)), 80), udp: false };
const CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 51, 100, 10));
const SCANNER: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 5));

/// Two slow intervals, the repetition on another node, and the reports.
const SETTLED: Duration = Duration::from_secs(25);
/// A pass of another node counts for as long as its report does.
const REPORT_SLACK: Duration = Duration::from_secs(5);

/// The sources that a node admits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Firewall {
    #[default]
    Open,
    ClientsOnly,
    NodesOnly,
    Closed,
}

impl Firewall {
    /// `None` is another node.
    fn admits(self, source: Option<IpAddr>) -> bool {
        match self {
            Self::Open => true,
            Self::ClientsOnly => source == Some(CLIENT),
            Self::NodesOnly => source.is_none(),
            Self::Closed => false,
        }
    }
}

pub struct Probes {
    random: Random,
    mutation: Option<&'static str>,
    /// A node that takes no part in the probes.
    idle: Option<u64>,
    firewalls: BTreeMap<u64, Firewall>,
    /// The nodes whose probes reach no other, and the share of the other probes that is lost.
    deaf: BTreeSet<u64>,
    loss_per_mille: u64,
    has_clients: bool,
    changed: Time,
    next_change: Time,
    /// When each node last admitted the client.
    open_at: BTreeMap<u64, Time>,
    /// What each node responds to a request for probes.
    served: BTreeMap<u64, Vec<ServedClients>>,
}

pub struct Prober {
    core: Core,
    next_turn: Time,
    /// The firewall at the last turn.
    firewall: Firewall,
    /// Since when the node has dropped the client, until a probe or the client has passed again.
    drops_since: Option<Time>,
}

impl Feature for Probes {
    const NAME: &'static str = "probes";
    const MUTATIONS: &'static [(&'static str, u64)] = &[("ProbeAsPeer", 0), ("LostIsDropped", 4)];

    type Process = Prober;
    type UpgradeData = (Vec<SavedFailure>, Option<Time>);

    fn new(plan: &Plan, mut random: Random, mutation: Option<&'static str>) -> Option<Self> {
        let is_scripted = plan.classes.is_empty();
        let runs = is_scripted || random.per_mille(if plan.is_quiet { 500 } else { 100 });
        (runs || mutation.is_some()).then(|| Self {
            idle: (!is_scripted && random.per_mille(150)).then(|| random.between(1, plan.nodes)),
            random,
            mutation,
            firewalls: BTreeMap::new(),
            deaf: BTreeSet::new(),
            loss_per_mille: 0,
            has_clients: true,
            changed: Time::ZERO,
            next_change: plan.faults_begin,
            open_at: BTreeMap::new(),
            served: BTreeMap::new(),
        })
    }

    fn calm_time(&self) -> Duration {
        SETTLED
    }

    fn start(&mut self, host: &mut Host<'_>, handed: Option<Self::UpgradeData>) -> Option<Prober> {
        let (saved, drops_since) = handed.unwrap_or_default();
        let takes_part = !host.is_witness() && self.idle != Some(host.id.node);
        let firewall = self.firewall(host.id.node);
        takes_part.then(|| Prober { core: Core::new(saved), next_turn: Time::ZERO, firewall, drops_since })
    }

    fn step(&mut self, process: &mut Prober, host: &mut Host<'_>) -> Checked {
        let Some(vip) = host.vips.first() else { return Ok(()) };
        if host.view.phase == Phase::Starting || host.now < process.next_turn {
            return Ok(());
        }
        process.next_turn = host.now + Duration::from_secs(1);
        let (node, serves) = (host.id.node, vip.role == Role::Active);
        if !self.admits_client(node) {
            process.drops_since.get_or_insert(host.world.now);
        }
        process.core.configure(vec![Target { vip: vip.name.clone(), serves, ..Target::new(PORT) }]);
        if std::mem::replace(&mut process.firewall, self.firewall(node)) != process.firewall {
            process.core.on_host_changed();
        }
        if serves {
            self.send_traffic(process, host);
        }
        process.core.update(host.now, host.view);
        self.run_round(process, host);
        self.served.insert(node, process.core.served([PORT]));
        self.check_safety(process, host)
    }

    fn report(&self, process: &Prober, host: &Host<'_>, report: &mut NodeReport) {
        report.probes = (host.view.phase != Phase::Starting).then(|| process.core.report(host.now));
    }

    fn upgrade_data(&mut self, process: &mut Prober, _: &mut Host<'_>) -> Self::UpgradeData {
        (process.core.save(), process.drops_since)
    }

    fn tick(&mut self, processes: &mut Processes<Prober>, world: &World) -> Checked {
        if world.healed {
            self.heal(world.now);
        } else if world.now >= self.next_change && !world.plan.classes.is_empty() {
            self.change(world);
        }
        for node in 1..=world.plan.nodes {
            if self.admits_client(node) {
                self.open_at.insert(node, world.now);
            }
        }
        let is_lossy = !self.deaf.is_empty() || self.loss_per_mille > 0;
        let is_calm = !is_lossy && world.calm_for().min(world.now.since(self.changed)) >= SETTLED;
        if is_calm && world.plan.has_fixed_members() { self.check_calm(processes, world) } else { Ok(()) }
    }

    fn finish(&mut self, processes: &mut Processes<Prober>, world: &World) -> Checked {
        // A standby without a sender cannot learn that it is repaired.
        let is_member = |node: u64| world.balancers().any(|machine| machine.id == node);
        let mut members = processes.iter().filter(|(id, _)| is_member(id.node));
        if members.clone().count() < 2 {
            return Ok(());
        }
        members.try_for_each(|(id, process)| {
            ensure(process.core.closed().is_empty(), || format!("node {} is still closed", id.node))
        })
    }
}

impl Prober {
    /// Whether the elections would count this node as worse than another.
    #[must_use]
    pub fn is_worse(&self) -> bool {
        self.core.closed().iter().any(|closed| closed.is_worse)
    }
}

impl Probes {
    /// Sets the firewalls of the nodes, from the first on.
    pub fn set_firewalls(&mut self, now: Time, firewalls: &[Firewall]) {
        (self.firewalls, self.changed) = ((1..).zip(firewalls.iter().copied()).collect(), now);
    }

    fn firewall(&self, node: u64) -> Firewall {
        self.firewalls.get(&node).copied().unwrap_or_default()
    }

    fn admits_client(&self, node: u64) -> bool {
        self.firewall(node).admits(Some(CLIENT))
    }

    fn change(&mut self, world: &World) {
        const ALL: [Firewall; 4] =
            [Firewall::Open, Firewall::ClientsOnly, Firewall::NodesOnly, Firewall::Closed];
        let (node, firewall) = (self.random.between(1, world.plan.nodes), self.random.pick(&ALL).copied());
        let nodes = if self.random.per_mille(300) { 1..=world.plan.nodes } else { node..=node };
        self.firewalls.extend(nodes.map(|node| (node, firewall.unwrap_or_default())));
        self.deaf = self
            .random
            .per_mille(150)
            .then(|| self.random.between(1, world.plan.nodes))
            .into_iter()
            .collect();
        self.loss_per_mille = if self.random.per_mille(150) { self.random.between(100, 700) } else { 0 };
        self.has_clients = self.random.per_mille(600);
        (self.changed, self.next_change) = (world.now, world.now + self.random.ms(1000, 45_000));
        let Self { firewalls, deaf, loss_per_mille, has_clients, .. } = self;
        world.note(
            0,
            format_args!("{firewalls:?}, deaf {deaf:?}, loss {loss_per_mille}, clients {has_clients}"),
        );
    }

    fn heal(&mut self, now: Time) {
        if !self.firewalls.is_empty() {
            (self.firewalls, self.deaf, self.loss_per_mille) = Default::default();
            self.changed = now;
        }
    }

    /// One second of a scanner that never completes a connection, and of the client.
    fn send_traffic(&self, process: &mut Prober, host: &Host<'_>) {
        const SIGNS: [Sign; 5] = [Sign::Request, Sign::Admitted, Sign::Response, Sign::Ack, Sign::Data];
        let firewall = self.firewall(host.id.node);
        for (source, signs) in [(SCANNER, &SIGNS[..3]), (CLIENT, &SIGNS[..])] {
            if source == CLIENT && !self.has_clients {
                continue;
            }
            let is_admitted = firewall.admits(Some(source));
            for sign in if is_admitted { signs } else { &signs[..1] } {
                process.core.observe(host.now, host.unix_ms, PORT, *sign, source);
            }
            process.drops_since.take_if(|_| is_admitted);
        }
    }

    fn run_round(&mut self, process: &mut Prober, host: &Host<'_>) {
        let node = host.id.node;
        let Some(round) = process.core.plan(host.now, host.view) else { return };
        if !host.world.are_linked(node, round.sender) {
            return;
        }
        let mut outcomes = Vec::new();
        for probe in &round.probes {
            let source = match probe.test {
                Test::Client(client) if self.mutation != Some("ProbeAsPeer") => Some(client),
                _ => None,
            };
            let is_lost = self.deaf.contains(&round.sender) || self.random.per_mille(self.loss_per_mille);
            let outcome = match self.firewall(node).admits(source) {
                _ if is_lost && self.mutation != Some("LostIsDropped") => ProbeFate::Lost,
                true if !is_lost => ProbeFate::Passed,
                _ => ProbeFate::Stopped(Stage::Input),
            };
            process.drops_since.take_if(|_| source.is_some() && outcome == ProbeFate::Passed);
            outcomes.push(outcome);
        }
        let served = self.served.get(&round.sender).cloned().unwrap_or_default();
        process.core.finish(host.now, &round, &outcomes, served);
        process.core.update(host.now, host.view);
    }

    fn check_safety(&self, process: &Prober, host: &Host<'_>) -> Checked {
        let (node, closed) = (host.id.node, process.core.closed());
        let Some(closed) = closed.first() else { return Ok(()) };
        ensure(process.drops_since.is_some(), || format!("node {node} is closed, and admits the client"))?;
        let since = process.drops_since.unwrap_or_default();
        let has_better = self.open_at.iter().any(|(other, at)| *other != node && *at + REPORT_SLACK >= since);
        ensure(!closed.is_worse || has_better, || format!("node {node} is worse, and no other is open"))
    }

    fn check_calm(&self, processes: &Processes<Prober>, world: &World) -> Checked {
        for (id, process) in processes {
            let is_worse = process.is_worse();
            let has_better =
                processes.keys().any(|other| other.node != id.node && self.admits_client(other.node));
            let knows_client = !process.core.served([PORT]).is_empty();
            let should_be = !self.admits_client(id.node) && has_better;
            if processes.len() < 2 || !knows_client {
                continue;
            }
            world.count(if should_be { "probes: ticks with a worse node" } else { "probes: ticks without" });
            ensure(is_worse == should_be, || {
                format!(
                    "node {} counts as worse: {is_worse}, with the firewalls {:?}",
                    id.node, self.firewalls
                )
            })?;
        }
        Ok(())
    }
}

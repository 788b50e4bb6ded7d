//! Host names of servers: the production core with the real log, against name servers that fail, lag and change.
//!
//! 1. A node uses only addresses that a usable response had.
//! 2. A node keeps its last good result: it returns to older addresses only if a name server or another node says so.
//! 3. A name that fails stays in the node's status until a lookup succeeds.
//! 4. A change reaches each node that has a working name server, or a quorum with a node that has one, in bounded time.
//! 5. After the faults all nodes have the same addresses, and their server is not at a dead one.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::resolved::ResolvedAddresses;
use cygnet_base::time::Time;
use cygnet_config::model::ClusterConfig;
use cygnet_config::parse_cluster;
use cygnet_daemon::features::dns::core::{Action, Agreed, Inputs, POLL_INTERVAL, Tracker};
use cygnet_daemon::features::dns::pending::{FILE, RECENT};
use cygnet_daemon::features::dns::{Found, LookupFailure, OwnAddresses};
use cygnet_daemon::types::report::{NodeReport, Phase};
use cygnet_ha::state::Kind;
use cygnet_traffic::health::Health;

use crate::budget::OLDER_ADDRESSES;
use crate::feature::{Feature, ProcessId, Processes};
use crate::host::{Host, Ticket};
use crate::ledger::{Checked, ensure};
use crate::plan::Plan;
use crate::random::Random;
use crate::world::World;
use crate::{disk, fault_log};

const NAME: &str = "db.example.org";
const SETTINGS: &str = "[[service]]\nname = 'named'\nlisten = ['192.0.2.100:5432']\nserver = [{ name = 'db', address = 'db.example.org:5432' }]";

/// The time in which the designated node fails twice, and another one looks the name up and commits the result.
const TAKES_OVER_WITHIN: Duration = Duration::from_secs(17);
/// The time of a poll, a lookup and a commit.
const SLACK: Duration = Duration::from_secs(3);

const FORGET_FILE: &str = "DnsForgetsFile";
/// Planted faults. Random runs seldom meet these, so scripted tests set them.
pub const READ_FILE_ONCE: &str = "DnsReadsFileOnce";
pub const DOUBT_FILE: &str = "DnsDoubtsFile";
pub const TRUST_FILE: &str = "DnsTrustsFile";
pub const HIDE_UNRESOLVED: &str = "DnsHidesUnresolved";

/// How the name servers of one node respond.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Silent,
    NoName,
    Loopback,
    /// They have the records of this generation.
    Lags(u8),
}

pub struct Dns {
    /// The name has the addresses 10.1.GENERATION.1 and .2. Each change counts up.
    pub generation: u8,
    /// By node.
    pub faults: BTreeMap<u64, Fault>,
    /// A scripted test adds this to the time of each lookup.
    pub delay: Duration,
    /// The age of the file that a process finds. No run is long enough for it to become outdated, so a scripted test sets it.
    pub file_age: Duration,
    /// No server runs at the first address of each generation.
    is_first_dead: bool,
    ttl: Duration,
    configured: ClusterConfig,
    /// When the records or the faults change next; `None` in a scripted test.
    next_event: Option<Time>,
    changed: Time,
    /// When each generation was replaced.
    replaced: BTreeMap<u8, Time>,
    /// The generations that a name server has returned after that.
    lagged: BTreeSet<u8>,
    /// The faults and the state of the cluster, and since when they are so.
    situation: (Situation, Time),
    nodes: BTreeMap<u64, Node>,
    random: Random,
    pub mutation: Option<&'static str>,
}

/// For each member: its process if it runs, its leader, its name servers' fault, and whether its log and its links work.
type Situation = Vec<(Option<ProcessId>, Option<u64>, Option<Fault>, bool, Vec<bool>)>;

/// The history of one node.
#[derive(Default)]
struct Node {
    /// The generation that it uses.
    used: Option<u8>,
    /// The addresses in its log. A commit may change only which of them comes first.
    logged: Option<ResolvedAddresses>,
    /// The generations that it has proposed.
    proposed: BTreeSet<u8>,
    /// Whether a name server has given it older addresses since the last check.
    has_lagged: bool,
    has_disk_failed: bool,
}

/// The driver of one process.
#[derive(Default)]
pub struct Process {
    tracker: Tracker,
    addresses: ResolvedAddresses,
    /// The phase, and whether there was a quorum, at the last poll.
    polled: (Phase, bool),
    next_poll: Time,
    lookups: Vec<(Time, String, Result<Found, LookupFailure>)>,
    proposal: Option<Ticket>,
}

impl Feature for Dns {
    const NAME: &'static str = "dns";
    const MUTATIONS: &'static [(&'static str, u64)] = &[(FORGET_FILE, 4)];

    type Process = Process;
    type UpgradeData = ();

    fn new(plan: &Plan, mut random: Random, mutation: Option<&'static str>) -> Option<Self> {
        let is_scripted = plan.classes.is_empty();
        if !plan.has_fixed_members() || (random.per_mille(500) && !is_scripted && mutation.is_none()) {
            return None;
        }
        Some(Self {
            generation: 1,
            faults: BTreeMap::new(),
            delay: Duration::ZERO,
            file_age: Duration::ZERO,
            is_first_dead: !is_scripted && random.per_mille(200),
            ttl: Duration::from_secs(if is_scripted || random.per_mille(700) { 5 } else { 20 }),
            configured: parse_cluster(SETTINGS, "dns").expect("the settings are valid"),
            next_event: (!is_scripted).then_some(plan.faults_begin),
            changed: Time::ZERO,
            replaced: BTreeMap::new(),
            lagged: BTreeSet::new(),
            situation: Default::default(),
            nodes: BTreeMap::new(),
            random,
            mutation,
        })
    }

    fn calm_time(&self) -> Duration {
        // After several moves, a server stays at a dead address for 30 s.
        if self.is_first_dead { Duration::from_secs(45) } else { TAKES_OVER_WITHIN + SLACK * 2 }
    }

    fn start(&mut self, host: &mut Host<'_>, _: Option<()>) -> Option<Process> {
        let mut process = Process::default();
        self.restore(&mut process, host);
        process.addresses = process.tracker.addresses_of(NAME, host.state.names());
        (!host.is_witness()).then_some(process)
    }

    fn step(&mut self, process: &mut Process, host: &mut Host<'_>) -> Checked {
        let (now, was_failing) = (host.now, !process.tracker.failing(host.now).is_empty());
        let situation = (host.view.phase, host.view.leader.is_some());
        let mut is_due =
            std::mem::replace(&mut process.polled, situation) != situation || process.next_poll <= now;
        if let Some(result) = process.proposal.and_then(|ticket| host.result(ticket)) {
            process.tracker.on_proposed(result.is_ok(), now);
            (process.proposal, is_due) = (None, true);
        }
        let ended = process.lookups.extract_if(.., |(due, ..)| *due <= now);
        let results: Vec<_> = ended.map(|(_, name, result)| (name, result)).collect();
        let found =
            results.iter().find_map(|(_, result)| generation_at(result.as_ref().ok()?.resolved[0].address));
        if !results.is_empty() {
            host.note(format_args!("dns: finds {found:?}"));
            let node = self.nodes.entry(host.id.node).or_default();
            node.has_lagged |= found.is_some() && found < generation_of(&process.addresses);
            self.with_core(process, host, |tracker, inputs| {
                tracker.on_lookups(results, &OwnAddresses::default(), inputs);
            });
            is_due = true;
        }
        while std::mem::take(&mut is_due) {
            process.next_poll = now + POLL_INTERVAL;
            for action in self.with_core(process, host, Tracker::poll) {
                is_due |= matches!(action, Action::Restore);
                self.carry_out(action, process, host);
            }
        }
        process.addresses = process.tracker.addresses_of(NAME, host.state.names());
        self.check_kept(process, host)?;
        ensure(!was_failing || found.is_some() || !process.tracker.failing(now).is_empty(), || {
            format!("node {} no longer reports the name, although no lookup has succeeded", host.id.node)
        })
    }

    fn report(&self, process: &Process, _: &Host<'_>, report: &mut NodeReport) {
        if self.mutation != Some(HIDE_UNRESOLVED) {
            report.unresolved = process.tracker.unresolved();
        }
    }

    fn upgrade_data(&mut self, _: &mut Process, _: &mut Host<'_>) {}

    fn tick(&mut self, processes: &mut Processes<Process>, world: &World) -> Checked {
        self.draw_event(world);
        if let Entry::Vacant(former) = self.replaced.entry(self.generation - 1) {
            former.insert(world.now);
            world.faults.strike(fault_log::Fault::NameChange, 0, world.now);
        }
        for machine in world.members().filter(|it| it.disk.health() != disk::Health::Good || it.catching_up) {
            self.nodes.entry(machine.id).or_default().has_disk_failed = true;
        }
        let situation = self.observe(world);
        if situation != self.situation.0 {
            self.situation = (situation, world.now);
        }
        self.check_followed(processes, world)
    }

    fn finish(&mut self, processes: &mut Processes<Process>, _: &World) -> Checked {
        let all: Vec<&ResolvedAddresses> = processes.values().map(|process| &process.addresses).collect();
        let is_alive = |it: &ResolvedAddresses| it.first().is_some_and(|first| !self.is_dead(first.address));
        ensure(all.iter().all(|it| *it == all[0] && is_alive(it)), || format!("the nodes end with {all:?}"))
    }
}

impl Process {
    /// The generation of the addresses that it uses.
    pub fn generation(&self) -> Option<u8> {
        generation_of(&self.addresses)
    }
}

impl Dns {
    fn is_dead(&self, address: IpAddr) -> bool {
        self.is_first_dead && matches!(address, IpAddr::V4(address) if address.octets()[3] == 1)
    }

    fn with_core<T>(
        &self,
        process: &mut Process,
        host: &Host<'_>,
        call: impl FnOnce(&mut Tracker, Inputs<'_>) -> T,
    ) -> T {
        let is_down = process.addresses.first().is_some_and(|first| self.is_dead(first.address));
        let (names, servers, machines) = (&**host.state.names(), host.state.servers(), host.state.machines());
        let inputs = Inputs {
            now: host.now,
            view: host.view,
            configured: &self.configured,
            // No report has this version. Their health results belong to another feature, and call unknown servers up.
            version: u64::MAX,
            agreed: Agreed { names, servers, machines },
            health: &|_, _| if is_down { Health::Down } else { Health::Up },
            has_just_failed: &|_, _| false,
            events: host.events,
        };
        call(&mut process.tracker, inputs)
    }

    fn carry_out(&mut self, action: Action, process: &mut Process, host: &mut Host<'_>) {
        match action {
            Action::Restore if self.mutation == Some(READ_FILE_ONCE) => {}
            Action::Restore => self.restore(process, host),
            Action::Save(saved) => {
                let error = host.directory.write_json(FILE, &saved).err().map(|error| error.to_string());
                self.with_core(process, host, |tracker, inputs| tracker.on_saved(error, inputs));
            }
            Action::LookUp(names) => {
                if let Some(&Fault::Lags(generation)) = self.faults.get(&host.id.node)
                    && generation < self.generation
                {
                    self.lagged.insert(generation);
                }
                for (name, _) in names {
                    process.lookups.push((
                        host.now + self.delay + self.random.ms(1, 800),
                        name,
                        self.respond(host.id.node),
                    ));
                }
            }
            Action::Propose(set) => {
                let proposed = generation_of(&process.tracker.addresses_of(NAME, host.state.names()));
                host.note(format_args!("dns: proposes {proposed:?}"));
                self.nodes.entry(host.id.node).or_default().proposed.extend(proposed);
                process.proposal = Some(host.propose(Kind::SetNames(set)));
            }
        }
    }

    fn restore(&self, process: &mut Process, host: &Host<'_>) {
        let age = match self.mutation {
            Some(DOUBT_FILE) => RECENT,
            Some(TRUST_FILE) => Duration::ZERO,
            _ => self.file_age,
        };
        if self.mutation != Some(FORGET_FILE) {
            process.tracker.restore(host.directory.read_json(FILE), age);
        }
    }

    fn respond(&self, node: u64) -> Result<Found, LookupFailure> {
        let records = |generation| [1, 2].map(|host| IpAddr::from([10, 1, generation, host]).into()).to_vec();
        let resolved = match self.faults.get(&node) {
            Some(Fault::Silent) => return Err(LookupFailure::NoResponse("timeout".to_owned())),
            Some(Fault::NoName) => return Err(LookupFailure::NoName("no such name".to_owned())),
            Some(Fault::Loopback) => vec![IpAddr::from([127, 0, 0, 1]).into()],
            Some(Fault::Lags(generation)) => records(*generation),
            None => records(self.generation),
        };
        Ok(Found { resolved, ttl: self.ttl, is_own: false })
    }

    fn draw_event(&mut self, world: &World) {
        if world.healed {
            self.faults.clear();
        } else if self.next_event.is_some_and(|due| due <= world.now) {
            self.next_event =
                Some(world.now + self.random.ms(500, if world.plan.is_quiet { 14_000 } else { 6000 }));
            let nodes: Vec<u64> = world.balancers().map(|node| node.id).collect();
            let faults =
                [Fault::Silent, Fault::Silent, Fault::NoName, Fault::Loopback, Fault::Lags(self.generation)];
            let (node, fault) = (self.random.pick(&nodes).copied(), self.random.pick(&faults).copied());
            match self.random.below(8) {
                0..4 => self.change(world.now),
                4 => self.faults.extend(node.zip(fault)),
                5 => self.faults.extend(nodes.into_iter().map(|node| (node, Fault::Silent))),
                6 => self.faults.retain(|other, _| Some(*other) != node),
                _ => self.faults.clear(),
            }
            world.note(0, format_args!("dns: generation {}, {:?}", self.generation, self.faults));
        }
    }

    /// Gives the name other addresses.
    pub fn change(&mut self, now: Time) {
        (self.generation, self.changed) = (self.generation.saturating_add(1), now);
    }

    fn observe(&self, world: &World) -> Situation {
        let each = world.members().map(|machine| {
            let daemon = world.in_charge(machine.id).filter(|_| machine.runs());
            let links = world.members().map(|other| world.are_linked(machine.id, other.id)).collect();
            let (leader, fault) =
                (daemon.and_then(|it| it.view.leader), self.faults.get(&machine.id).copied());
            (daemon.map(|it| it.id), leader, fault, machine.core().is_some() && machine.disk.is_good(), links)
        });
        each.collect()
    }

    fn check_kept(&mut self, process: &Process, host: &Host<'_>) -> Checked {
        let (id, world) = (host.id.node, host.world);
        if world.in_charge(id).is_none_or(|daemon| daemon.id != host.id) {
            return Ok(());
        }
        let (used, agreed) = (generation_of(&process.addresses), host.state.names().get(NAME));
        let logged = agreed.and_then(generation_of);
        ensure(used.is_some() || process.addresses.first().is_none(), || {
            format!("node {id} uses {:?}", process.addresses)
        })?;
        // Of two proposals that cross, the older one can be committed last. This node's own is one of them.
        let crossing = [logged, self.nodes.get(&id).and_then(|node| generation_of(node.logged.as_ref()?))];
        let has_proposed = |node: &Node| crossing.iter().flatten().any(|it| node.proposed.contains(it));
        let is_foreign = self.nodes.iter().any(|(other, node)| *other != id && has_proposed(node));
        // A machine can restart with a new disk between two ticks.
        let is_catching_up = world.members().any(|it| it.id == id && it.catching_up);
        let node = self.nodes.entry(id).or_default();
        let used_before = std::mem::replace(&mut node.used, used);
        let has_new_commit = std::mem::replace(&mut node.logged, agreed.cloned()).as_ref() != agreed;
        if used != logged && used != used_before && host.view.leader.is_none() {
            world.count("dns: a node follows a change without a quorum");
        }
        match std::mem::take(&mut node.has_lagged) {
            _ if used >= used_before => {}
            true => world.count("dns: limit: a name server lags"),
            // Both can be applied between two ticks.
            _ if (has_new_commit || used_before.is_some_and(|it| node.proposed.contains(&it)))
                && is_foreign =>
            {
                self.on_older_commit(id, used.unwrap_or(0), world)?;
            }
            _ if node.has_disk_failed || is_catching_up => {
                world.count("dns: limit: a failed disk has lost addresses");
            }
            _ => ensure(false, || {
                format!("node {id} has returned from generation {used_before:?} to {used:?}")
            })?,
        }
        Ok(())
    }

    /// Another node's commit has taken `node` back to this generation.
    fn on_older_commit(&self, node: u64, generation: u8, world: &World) -> Checked {
        if self.lagged.contains(&generation) {
            world.count("dns: limit: a name server lags");
            return Ok(());
        }
        let replaced = self.replaced.get(&generation).copied().unwrap_or(world.now);
        OLDER_ADDRESSES
            .spend(world, node, replaced, || format!("node {node} is back at generation {generation}"))
    }

    fn check_followed(&self, processes: &Processes<Process>, world: &World) -> Checked {
        let lags = self.faults.values().any(|fault| matches!(fault, Fault::Lags(_)));
        let steady_for = world.now.since(self.situation.1);
        if lags
            || steady_for < TAKES_OVER_WITHIN.max(self.ttl + SLACK)
            || world.now.since(self.changed) < self.ttl + SLACK
        {
            return Ok(());
        }
        let balancers = self.situation.0.iter().filter_map(|(id, leader, fault, ..)| {
            Some((processes.get_key_value(id.as_ref()?)?, leader, fault))
        });
        for ((id, process), leader, fault) in balancers.clone() {
            let has_helper = leader.is_some()
                && world.network_whole_for() > steady_for
                && balancers
                    .clone()
                    .any(|(_, other_leader, fault)| other_leader == leader && fault.is_none());
            let used = generation_of(&process.addresses);
            ensure(used == Some(self.generation) || (fault.is_some() && !has_helper), || {
                format!("node {} uses generation {used:?} instead of {}", id.node, self.generation)
            })?;
        }
        Ok(())
    }
}

fn generation_at(address: IpAddr) -> Option<u8> {
    match address {
        IpAddr::V4(address) if address.is_private() => Some(address.octets()[2]),
        _ => None,
    }
}

fn generation_of(addresses: &ResolvedAddresses) -> Option<u8> {
    generation_at(addresses.first()?.address)
}

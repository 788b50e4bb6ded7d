//! A cluster that spreads one address: the production cores of the elections, with kernels that pass packets by their layouts.
//!
//! Operators drain, stop, upgrade and reconfigure nodes. Nodes crash, freeze, and lose cluster links. Messages and changes of a kernel take random
//! times, so the tables disagree at each change. After each change of a kernel, a packet of every connection is sent
//! from every node at which it could arrive. Two invariants hold:
//!
//! - A connection whose node lives is never reset, and gets its packets again soon after another node has died.
//! - A repeated SYN reaches the node that has its handshake, unless a node has just died, or could not report
//!   because of an upgrade.
//!
//! Logs stop, too. At the end a node whose log has stopped has a share only if no fit node is ready.

mod network;
mod operator;
mod outage;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_base::vip::spread::{Ports, SpreadHash, SpreadSettings};
use cygnet_base::vip::{PeerNode, Protocol, VipSettings};
use cygnet_daemon::features::cluster::fitness::backlogs;
use cygnet_daemon::shared::view::{ClusterView, Observation, PeerObservation, ViewTracker};
use cygnet_ha::spread::{Heartbeat, Layout, Location};
use cygnet_ha::vip::Role;
use cygnet_ha::vip::core::{Input, InterfaceState, Listed, Order, Readiness, VipCore, VirtualRouter};
use cygnet_ha::vip::holder::{self, Link, Presence};
use cygnet_ha::vip::peers::message::PeerMessage;
use cygnet_ha::vip::ranking::fitness::{Backlogs, Fitness};
use cygnet_netlink::guard::NoticeHash;
use cygnet_netlink::netfilter::conntrack::Transport;
use cygnet_netlink::sockets::flows::Flow;
use cygnet_netlink::wire::Mac;

use network::{Connection, Kernel};
pub use outage::Outage;

use crate::digest;
use crate::elections::own_address;
use crate::ledger::{Violation, ensure};
use crate::random::Random;

/// Selects these runs on the command line.
pub const NAME: &str = "spread";

const VIP: &str = "www";
const SERVICE: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 100)), 80);

/// Operators act between these times.
const FIRST_OPERATION: Time = Time(5_000_000_000);
const LAST_OPERATION: Time = Time(25_000_000_000);

/// By then the last connection from before has ended, and all tables are final.
const RUN_ENDS: Time = Time(42_000_000_000);

/// A fault of the program, injected into the kernels or the inputs, to show that a run would find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// A packet without a socket visits only one other node.
    ShortWalk,
    /// SYNs never walk.
    NoSynWalk,
    /// A node whose log has stopped does not pass that to its core of the elections.
    NoHandicap,
    /// No heartbeat is sent.
    NoHeartbeats,
    /// The rules return no probe.
    NoEcho,
    /// A packet without a socket is always reset.
    ResetsUnknown,
}

#[expect(clippy::large_enum_variant, reason = "most events are inputs")]
enum Event {
    /// An input for a process of this life; 0 for any.
    Input {
        node: u64,
        life: u64,
        input: Input,
    },
    /// A change of the rules takes effect.
    Apply {
        node: u64,
        life: u64,
        layout: Option<Box<Layout>>,
    },
    /// A node's timers are due.
    Wake {
        node: u64,
    },
    Start {
        node: u64,
    },
    /// The links of a node that is being upgraded close.
    CloseLinks {
        node: u64,
    },
    /// The new process of an upgrade takes over.
    Succeed {
        node: u64,
    },
    /// A new configuration reaches a node.
    Configure {
        node: u64,
    },
    /// A probe arrives at a node's kernel.
    Probe {
        node: u64,
        from: u64,
    },
    /// The guard of a frozen node removes its addresses.
    LeaseEnds {
        node: u64,
    },
    /// The outage is over.
    Recover,
    Connect,
    Operate,
}

struct Node {
    core: Option<VipCore>,
    /// Counts the node's processes.
    life: u64,
    kernel: Kernel,
    is_drained: bool,
    has_stopped_log: bool,
    /// Since its start, the node has had a table while the address had a holder.
    has_met_holder: bool,
    /// The process stops or is being upgraded.
    is_busy: bool,
    is_stopping: bool,
    /// The links to the other nodes are closed until then.
    links_from: Time,
    weight: u16,
    wakes: Time,
}

impl Node {
    fn new() -> Self {
        Self {
            core: None,
            life: 0,
            kernel: Kernel::default(),
            is_drained: false,
            has_stopped_log: false,
            has_met_holder: false,
            is_busy: false,
            is_stopping: false,
            links_from: Time::ZERO,
            weight: 100,
            wakes: Time::ZERO,
        }
    }
}

struct World {
    now: Time,
    queue: BTreeMap<(Time, u64), Event>,
    sequence: u64,
    random: Random,
    nodes: BTreeMap<u64, Node>,
    routed: bool,
    hash: Option<SpreadHash>,
    /// Operators switch `spread` on and off, rather than stop nodes.
    toggles: bool,
    /// When the last message from one node arrives at another: a connection keeps their order.
    arrivals: BTreeMap<(u64, u64), Time>,
    /// The node whose announcement the clients' router received last.
    announcer: Option<u64>,
    connections: Vec<Connection>,
    /// When a node last died or stopped.
    last_loss: Option<Time>,
    /// When the new process of an upgrade took over last, or will.
    last_upgrade: Option<Time>,
    /// The present outage, since when, and the events that wait for its end.
    outage: Option<(Outage, Time)>,
    held_back: Vec<Event>,
    /// When an outage last began or ended.
    last_outage: Option<Time>,
    /// The only operation of this run.
    planned: Option<Outage>,
    flaw: Option<Flaw>,
    /// The operations so far, for the message of a violation.
    history: Vec<String>,
    /// The last changes of the rules, for the same.
    applied: VecDeque<(Time, u64, Option<Layout>)>,
}

/// Runs a seed.
pub fn run(seed: u64, flaw: Option<Flaw>) -> Result<(), Violation> {
    finish(World::new(seed, flaw))
}

/// Runs a cluster of `count` nodes in which nothing happens but this outage.
pub fn run_outage(count: u64, routed: bool, outage: Outage, flaw: Option<Flaw>) -> Result<(), Violation> {
    let mut world = World::new(count, flaw);
    world.nodes = (1..=count).map(|id| (id, Node::new())).collect();
    finish(World { routed, hash: Some(SpreadHash::Source), planned: Some(outage), ..world })
}

fn finish(mut world: World) -> Result<(), Violation> {
    world.run().map_err(|Violation(what)| {
        let (mode, count) = (if world.routed { "routed" } else { "holder" }, world.nodes.len());
        Violation(format!(
            "spread ({mode}, {count} nodes), at {} ms: {what}; after {:?}{}",
            world.now.ms(),
            world.history,
            world.last_rules()
        ))
    })
}

impl World {
    fn new(seed: u64, flaw: Option<Flaw>) -> Self {
        let mut random = Random::new(seed ^ 0x5ca1e);
        let toggles = random.per_mille(300);
        Self {
            now: Time::ZERO,
            queue: BTreeMap::new(),
            sequence: 0,
            nodes: (1..=random.between(2, 5)).map(|id| (id, Node::new())).collect(),
            routed: random.per_mille(500),
            hash: (!toggles).then_some(SpreadHash::Source),
            toggles,
            random,
            arrivals: BTreeMap::new(),
            announcer: None,
            connections: Vec::new(),
            last_loss: None,
            last_upgrade: None,
            outage: None,
            held_back: Vec::new(),
            last_outage: None,
            planned: None,
            flaw,
            history: Vec::new(),
            applied: VecDeque::new(),
        }
    }

    fn run(&mut self) -> Result<(), Violation> {
        for node in self.ids() {
            self.within(0, 200, Event::Start { node });
        }
        self.at(FIRST_OPERATION - Duration::from_secs(1), Event::Connect);
        self.at(FIRST_OPERATION, Event::Operate);
        while let Some(((time, _), event)) = self.queue.pop_first().filter(|((time, _), _)| *time < RUN_ENDS)
        {
            self.now = time;
            self.happen(event)?;
        }
        self.check_final_tables()
    }

    fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    fn node(&mut self, node: u64) -> &mut Node {
        self.nodes.get_mut(&node).expect("events name existing nodes")
    }

    fn at(&mut self, time: Time, event: Event) {
        self.sequence += 1;
        self.queue.insert((time.max(self.now), self.sequence), event);
    }

    fn delay(&mut self, least_ms: u64, most_ms: u64) -> Time {
        self.now + Duration::from_micros(self.random.between(least_ms * 1000, most_ms * 1000))
    }

    fn within(&mut self, least_ms: u64, most_ms: u64, event: Event) {
        let time = self.delay(least_ms, most_ms);
        self.at(time, event);
    }

    fn happen(&mut self, event: Event) -> Result<(), Violation> {
        let Some(event) = self.pass_outage(event) else { return Ok(()) };
        match event {
            Event::Input { node, life, input } => {
                let is_cut =
                    matches!(input, Input::PeerMessage { .. }) && self.nodes[&node].links_from > self.now;
                if !is_cut && (life == 0 || life == self.node(node).life) {
                    self.input(node, [input]);
                }
            }
            Event::Apply { node, life, layout } if life == self.node(node).life => {
                let now = self.now;
                self.remember(node, layout.as_deref());
                self.node(node).kernel.apply(now, layout.map(|layout| *layout));
                self.input(node, [Input::SpreadApplied(Ok(()))]);
                return self.check_connections();
            }
            Event::Wake { node } if self.nodes[&node].wakes == self.now => self.input(node, []),
            Event::Apply { .. } | Event::Wake { .. } => {}
            Event::Start { node } => self.start(node, None),
            Event::CloseLinks { node } => self.node(node).links_from = RUN_ENDS,
            Event::Succeed { node } => {
                let held = self.holds(node).then(|| VIP.to_owned());
                self.node(node).links_from = self.delay(0, 400);
                self.start(node, Some(held.into_iter().collect()));
            }
            Event::Configure { node } => {
                let settings = self.settings(node);
                self.input(node, [Input::Configure(vec![settings])]);
            }
            Event::Probe { node, from } => {
                if self.nodes[&node].kernel.layout.is_some() && self.flaw != Some(Flaw::NoEcho) {
                    self.within(1, 1, Event::Input { node: from, life: 0, input: Input::Echo(node) });
                }
            }
            Event::LeaseEnds { node } => self.end_lease(node),
            Event::Recover => self.recover(),
            Event::Connect => {
                self.within(20, 100, Event::Connect);
                return self.connect();
            }
            Event::Operate => self.operate(),
        }
        Ok(())
    }

    fn settings(&self, node: u64) -> VipSettings {
        let own = PeerNode { id: node, name: format!("lb{node}") };
        let spread = SpreadSettings { hash: self.hash, node: own, weight: self.nodes[&node].weight };
        VipSettings {
            priority: 200 - u8::try_from(node).unwrap_or(0),
            interval: Duration::from_millis(200),
            preempt: false,
            spread: (self.routed || self.hash.is_some()).then_some(spread),
            routed: self.routed,
            ports: Ports { proxied: [(Transport::Tcp, SERVICE)].into(), ..Ports::default() },
            ..VipSettings::new(VIP, "eth0", Protocol::Vrrp3, 51, vec![SERVICE.ip()])
        }
    }

    /// The record of a node's fitness, and its readiness.
    fn readiness(&self, node: u64) -> [Input; 2] {
        let ready = !self.nodes[&node].is_drained;
        let backlogs = if self.flaw == Some(Flaw::NoHandicap) {
            Backlogs::default()
        } else {
            backlogs(&self.view(node), true)
        };
        let is_cut_off = self.outage.is_some_and(|(outage, _)| outage == Outage::Back(node));
        let lost = is_cut_off.then(|| crate::servers::without_servers("web".to_owned()));
        let mut fitness = Fitness::new(&Vec::from_iter(backlogs.result().into_iter().chain(lost)));
        fitness.backlogs = Backlogs { log: self.log_state(node), ..backlogs };
        let readiness = Readiness { ready, reason: "drained".to_owned(), ..Readiness::default() };
        [Input::Fitness(fitness), Input::Ready(readiness)]
    }

    /// A view that knows whose log has stopped. This world has no log and no reports of its own.
    fn view(&self, node: u64) -> Arc<ClusterView> {
        let peers = self.nodes.iter().filter(|(id, _)| **id != node).map(|(id, peer)| PeerObservation {
            id: *id,
            has_link: true,
            has_stopped_log: peer.has_stopped_log,
            report: Some(Arc::default()),
            ..PeerObservation::default()
        });
        let log_problem = self.nodes[&node].has_stopped_log.then(|| "the disk is full".to_owned());
        let observation =
            Observation { id: node, log_problem, peers: peers.collect(), ..Observation::default() };
        ViewTracker::default().update(self.now, observation)
    }

    fn notice_hash(&self, node: u64) -> NoticeHash {
        let mut notice_hash = NoticeHash::default();
        let bytes = (node << 32 | self.nodes[&node].life).to_be_bytes();
        notice_hash.iter_mut().zip(bytes).for_each(|(notice_hash, byte)| *notice_hash = byte);
        notice_hash
    }

    fn holds(&self, node: u64) -> bool {
        let router = self.nodes[&node].core.as_ref().and_then(|core| core.named(VIP));
        router.is_some_and(|router| router.holder().role() == Role::Active)
    }

    /// Starts a process. `succeeds`: the addresses that the previous one holds, if this is an upgrade.
    fn start(&mut self, node: u64, succeeds: Option<BTreeSet<String>>) {
        let (is_upgrade, seed) = (succeeds.is_some(), self.random.next());
        let started = self.node(node);
        started.core = Some(VipCore::new(true, succeeds, seed));
        (started.life, started.is_busy, started.is_stopping) = (started.life + 1, false, false);
        let settings = self.settings(node);
        self.input(
            node,
            [Input::CanKeepConnections { why_not: "simulated".to_owned() }, Input::Configure(vec![settings])],
        );
        let Some(router) = self.node(node).core.as_ref().and_then(|it| it.named(VIP)).map(VirtualRouter::id)
        else {
            return;
        };
        let adverts =
            holder::AdvertInterface { link: Link::Up, source: Some(own_address(node)), socket_error: None };
        let here = self.node(node).kernel.holds;
        let presences = vec![Presence { exact: here, marked: here, shorter: None }];
        let others = self.ids().into_iter().filter(|id| *id != node);
        let location = Location { mac: Some(Mac([2, 0, 0, 0, 0, node as u8])), ..Location::default() };
        let [fitness, readiness] = self.readiness(node);
        let inputs = [
            Some(Input::Interface {
                router,
                interface: InterfaceState { adverts, location, ..InterfaceState::default() },
            }),
            Some(Input::Addresses { router, presences, found: Vec::new(), packets: 0 }),
            Some(fitness),
            Some(readiness),
            is_upgrade.then_some(Input::PredecessorEnded),
            Some(Input::NoticeHash(self.notice_hash(node).to_vec())),
            Some(Input::Cluster(others.map(|id| PeerNode { id, name: format!("lb{id}") }).collect())),
        ];
        self.input(node, inputs.into_iter().flatten());
    }

    /// Feeds inputs to a node's core of the elections, runs its timers, and executes its orders.
    fn input(&mut self, node: u64, inputs: impl IntoIterator<Item = Input>) {
        let now = self.now;
        for input in inputs.into_iter().chain([Input::Time]) {
            let mut next = vec![input];
            while let Some(input) = next.pop() {
                let Some(core) = &mut self.node(node).core else { return };
                for order in core.input(now, input) {
                    digest::add_order(now, &order);
                    next.extend(self.execute(node, order));
                }
            }
        }
        let Some(core) = &mut self.node(node).core else { return };
        // The views are not used here.
        let _ = core.has_changed();
        if core.has_ended(now) {
            return self.end_process(node);
        }
        let wakes = core.poll_timeout().max(now + Duration::from_millis(1));
        if std::mem::replace(&mut self.node(node).wakes, wakes) != wakes {
            self.at(wakes, Event::Wake { node });
        }
    }

    /// Executes an order, and returns its result if that comes at once.
    fn execute(&mut self, node: u64, order: Order) -> Option<Input> {
        let life = self.node(node).life;
        let others = self.ids().into_iter().filter(|id| *id != node);
        match order {
            Order::AddAddress { router, address } => {
                let result = Ok(!std::mem::replace(&mut self.node(node).kernel.holds, true));
                return Some(Input::Added { router, address, result });
            }
            Order::RemoveAddress { router, address } => {
                let result = Ok(std::mem::take(&mut self.node(node).kernel.holds));
                return Some(Input::Removed { router, address, result });
            }
            Order::Announce(_) => self.announcer = Some(node),
            Order::SendAdvert { advert, .. } => {
                for to in others {
                    let router =
                        self.node(to).core.as_ref().and_then(|it| it.named(VIP)).map(VirtualRouter::id);
                    let Some(router) = router else { continue };
                    let input = Input::Advert { router, source: own_address(node), message: advert.clone() };
                    self.within(1, 1, Event::Input { node: to, life: 0, input });
                }
            }
            Order::SendMessage { to, message } if self.nodes[&node].links_from <= self.now => {
                others
                    .filter(|id| to.is_none_or(|to| to == *id))
                    .for_each(|to| self.send(node, to, &message));
            }
            Order::SendHeartbeat(heartbeat) if self.flaw != Some(Flaw::NoHeartbeats) => {
                let Heartbeat { to: (_, to), report, .. } = *heartbeat;
                self.within(1, 1, Event::Probe { node: to, from: node });
                let input = Input::Heartbeat { from: node, report: Box::new(report) };
                self.within(1, 1, Event::Input { node: to, life: 0, input });
            }
            Order::Spread(layouts) => {
                let most = if self.random.per_mille(100) { 300 } else { 30 };
                self.within(
                    1,
                    most,
                    Event::Apply { node, life, layout: layouts.into_iter().next().map(Box::new) },
                );
            }
            Order::List { router, move_id, .. } => {
                return Some(Input::Listed { router, move_id, listed: self.list(node) });
            }
            Order::ResetConnections => return Some(Input::ConnectionsReset),
            Order::ListSpread { vip, .. } => {
                return Some(Input::SpreadListed { vip, listed: self.list(node) });
            }
            _ => {}
        }
        None
    }

    fn send(&mut self, from: u64, to: u64, message: &PeerMessage) {
        let most = if self.random.per_mille(20) { 200 } else { 10 };
        let time = self.delay(0, most);
        let arrival = self.arrivals.entry((from, to)).or_default();
        *arrival = time.max(*arrival);
        let (time, input) = (*arrival, Input::PeerMessage { from, message: Box::new(message.clone()) });
        self.at(time, Event::Input { node: to, life: 0, input });
    }

    fn list(&self, node: u64) -> Listed {
        let own = self.connections.iter().filter(|it| it.node == node && it.ends > self.now);
        let flow =
            |it: &Connection| Flow::connection(SocketAddr::from(([198, 51, 100, 7], it.port)), SERVICE);
        Listed::of(Ok((own.map(flow).collect(), 0)))
    }

    /// Ends a node's process with its rules and connections, and starts it again later.
    fn end_process(&mut self, node: u64) {
        let now = self.now;
        let ended = self.node(node);
        (ended.core, ended.life, ended.is_busy, ended.kernel.holds) = (None, ended.life + 1, true, false);
        ended.kernel.apply(now, None);
        ended.has_met_holder = false;
        self.connections.retain(|connection| connection.node != node);
        self.last_loss = Some(now);
        self.within(100, 5000, Event::Start { node });
    }

    /// At the end all nodes have the same owners, or no rules if the address is neither spread nor routed.
    fn check_final_tables(&self) -> Result<(), Violation> {
        let has_fit = self.nodes.values().any(|node| !node.is_drained && !node.has_stopped_log);
        let serves = |(id, node): &(&u64, &Node)| {
            let yields = node.has_stopped_log && has_fit;
            if self.hash.is_some() { !node.is_drained && !yields } else { self.holds(**id) }
        };
        let owners = self.nodes.iter().filter(serves).map(|(id, node)| (*id, node.weight)).collect();
        let wanted = (self.routed || self.hash.is_some()).then_some((&owners, self.nodes.len() - 1, false));
        for (id, node) in &self.nodes {
            let layout = node.kernel.layout.as_ref();
            let found = layout.map(|layout| (&layout.owners, layout.walk.len(), layout.syn_walk));
            ensure(found == wanted, || format!("node {id} has the table {found:?}, not {wanted:?}"))?;
            let offers = layout.is_some_and(|layout| layout.offers_route);
            ensure(offers == (self.routed && owners.contains_key(id)), || {
                format!("node {id} offers the route: {offers}")
            })?;
        }
        Ok(())
    }
}

//! Changes this process's nf_tables rules one at a time, and lists the connections that they need.
//!
//! A host has one lock for all rules, and loading a hundred thousand holds it for seconds. The elections continue
//! meanwhile.

mod mirror;
mod worker;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::pending;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_base::events::{Fault, Severity};
use cygnet_base::time::Time;
use cygnet_netlink::netfilter::spread::ROUTED_LINK;
use cygnet_netlink::netfilter::steer::{Neighbour, Steer};
use cygnet_netlink::netfilter::tunnel::{MOVES, Member, Tunnel, TunnelProbe};
use cygnet_netlink::network::kernel::{LOOPBACK, Snapshot};
use cygnet_netlink::sockets::flows::{self, Flow};
use cygnet_netlink::wire::Mac;
use tokio::sync::mpsc;
use tokio::task::{JoinError, JoinHandle, spawn_blocking};
use tokio::time::timeout;

use worker::RuleWorker;

use super::Connections;
use super::addresses::KERNEL_TIMEOUT;
use super::paths::{self, Path, arp_source, next_hop};
use super::routing::KeptRoutes;
use super::run::Driver;
use crate::vip::core::{self, Change, Input, Listed, Router, RouterId, Rules as Desired};
use crate::vip::moves::MoveRules;

const NOT_RESTORED: Fault = Fault::warning(
    "vip",
    "another program has deleted the rules for moves, and they cannot be restored",
    "it is retried; see `nft list ruleset`",
)
.expiring(Duration::from_secs(2));

const NO_TUNNEL: Fault = Fault::warning(
    "vip",
    "the tunnel for planned moves cannot be opened",
    "until it is, a move resets its connections",
);

/// Interval between checks that our rules exist; each takes some microseconds. Without the rules, two nodes reply for
/// one address.
const RULE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The driver's state for the moves of all virtual routers.
pub(super) struct Steering {
    rules: Rules,
    doing: Option<RunningJob>,
    waiting: VecDeque<Job>,
    pub(super) lists: mpsc::Sender<Input>,
    pub(super) connections: Connections,
    /// The guard knows that there are rules.
    guarded: bool,
    /// Waits for the end of the predecessor process.
    waits: bool,
    /// When to check next that our rules exist.
    next_look: Time,
    /// The earliest time for the next [`Job::Mirror`], so that a refused one is not repeated in a loop.
    next_mirror: Time,
    /// When to probe the tunnel next, while it is open.
    tunnel_due: Option<Time>,
}

pub(super) enum Rules {
    /// Why connections cannot be kept.
    None(String),
    Here(Box<Steer>),
    /// A task is using the rules.
    Away,
}

impl Rules {
    fn open() -> Self {
        Self::of(Steer::open())
    }

    fn of(opened: io::Result<Steer>) -> Self {
        opened
            .map(Box::new)
            .map_or_else(|error| Self::None(format!("nf_tables cannot be used: {error}")), Self::Here)
    }
}

/// An operation on the rules.
enum Job {
    /// Opens the table, which may have rules of an earlier process.
    Open,
    /// Opens the table, and adopts the predecessor's rules for the `kept` addresses.
    Inherit {
        kept: Vec<IpAddr>,
        others: Vec<IpAddr>,
        tunnel: Option<Tunnel>,
    },
    /// Restores the rules that another program has deleted, and deletes stale copies.
    Mend,
    /// Mirrors the responses from these addresses.
    Mirror(BTreeMap<IpAddr, Neighbour>),
    /// Opens and probes the tunnel, or closes it.
    Tunnel(Option<Tunnel>),
    Change {
        router: RouterId,
        worker: RuleWorker,
        change: Box<Change>,
    },
    /// Removes all rules of addresses that have left the settings of their router.
    Forget(RuleWorker),
}

/// A running task that owns the rules.
struct RunningJob {
    /// The router concerned; `None` for all.
    router: Option<RouterId>,
    mends: bool,
    task: JoinHandle<(Rules, Outcome)>,
}

/// The result of a change.
pub(super) struct Outcome {
    done: Result<Vec<Flow>, String>,
    undone: Result<(), String>,
    /// The addresses that were removed from the loopback.
    left: Vec<IpAddr>,
    /// The result of [`Job::Tunnel`]: the members that reply.
    tunnel: Option<io::Result<BTreeSet<u16>>>,
}

/// The end of a task.
type Ended = Result<(Rules, Outcome), JoinError>;

impl Steering {
    /// `wanted`: this node may hold addresses. `waits`: the process before this one may have rules in the kernel, until
    /// [`Driver::open_rules`]. `lists`: where lists of connections go.
    pub(super) fn open(
        wanted: bool,
        waits: bool,
        lists: mpsc::Sender<Input>,
        connections: Connections,
    ) -> Self {
        let rules = match (wanted, waits) {
            (true, true) => Rules::None("it is being upgraded".to_owned()),
            (true, false) => Rules::open(),
            (false, _) => Rules::None("it holds no addresses".to_owned()),
        };
        Self {
            rules,
            doing: None,
            waiting: VecDeque::new(),
            lists,
            connections,
            guarded: false,
            waits: wanted && waits,
            next_look: Time::ZERO,
            next_mirror: Time::ZERO,
            tunnel_due: None,
        }
    }

    /// Whether this node can take part in a move.
    pub(super) fn keeps(&self) -> Input {
        Input::CanKeepConnections {
            why_not: if let Rules::None(why) = &self.rules { why.clone() } else { String::new() },
        }
    }

    /// The chains in the kernel for these addresses; `None` while they are being changed.
    pub(super) fn rules(&self, addresses: impl Iterator<Item = IpAddr>) -> Option<Vec<String>> {
        match &self.rules {
            Rules::None(_) => Some(Vec::new()),
            Rules::Here(steer) => Some(addresses.flat_map(|address| steer.chains(address)).collect()),
            Rules::Away => None,
        }
    }

    /// Closes the tunnel at a stop.
    pub(super) async fn close_tunnel(&mut self) {
        if self.tunnel_due.is_none() {
            return;
        }
        let rules = match self.doing.take() {
            Some(doing) => doing.task.await.map_or(Rules::Away, |(rules, _)| rules),
            None => std::mem::replace(&mut self.rules, Rules::Away),
        };
        if let Rules::Here(mut steer) = rules
            && let Ok(Err(error)) = spawn_blocking(move || steer.keep_tunnel(None)).await
        {
            tracing::warn!(%error, "cannot close the tunnel for planned moves");
        }
    }

    /// Waits for the running task, so that it changes nothing after the next process has read the rules.
    pub(super) async fn finish_job(&mut self) {
        if let Some(doing) = self.doing.take() {
            let _ = timeout(KERNEL_TIMEOUT, doing.task).await;
        }
    }

    /// Waits for the result of the running task; for ever if there is none.
    pub(super) async fn next(&mut self) -> Ended {
        match &mut self.doing {
            None => pending().await,
            Some(doing) => (&mut doing.task).await,
        }
    }
}

impl Driver {
    /// Queues a change of the rules. Returns the result at once if the change is impossible.
    pub(super) fn change_rules(&mut self, id: RouterId, change: Change) -> Option<Input> {
        let refused = |why: &str| {
            let (done, undone) = (Err(why.to_owned()), Err(why.to_owned()));
            Some(Input::RulesChanged { router: id, done, undone })
        };
        if let Rules::None(why) = &self.steering.rules {
            return refused(why);
        }
        let Some(router) = self.station.router(id) else { return refused("it is gone") };
        let mut worker = self.rule_worker(router.settings().all_addresses().collect());
        if let Change::Update(rules) = &change {
            worker.paths = self.paths(router, rules);
            worker.peer_links = self.peer_links(rules, &worker.paths);
            if rules.wanted.loopback {
                worker.routes = self.kept_routes();
            }
        }
        self.notify_guard(&worker.addresses, &change);
        self.steering.waiting.push_back(Job::Change { router: id, worker, change: Box::new(change) });
        self.begin_rules();
        None
    }

    /// Removes the rules of addresses that have left the settings of their router during a move.
    pub(super) fn forget_rules(&mut self, addresses: Vec<IpAddr>) {
        if self.steering.guarded && !addresses.is_empty() {
            self.steering.waiting.push_back(Job::Forget(self.rule_worker(addresses)));
            self.begin_rules();
        }
    }

    fn rule_worker(&self, addresses: Vec<IpAddr>) -> RuleWorker {
        let (kernel, thread) = (self.kernel.clone(), self.kernel_thread.clone());
        let spread = self.station.spread_addresses().collect();
        RuleWorker {
            addresses,
            spread,
            paths: BTreeMap::new(),
            peer_links: Vec::new(),
            routes: KeptRoutes::default(),
            kernel,
            thread,
        }
    }

    /// The paths to the other nodes of a move, for each address of a router. An address that one of the nodes cannot
    /// have is left out, so that the connections of the others still survive.
    fn paths(&self, router: &Router, rules: &Desired) -> BTreeMap<IpAddr, Path> {
        let settings = router.settings();
        let path = |address: IpAddr| {
            let index = self.interface_of(settings, address).and_then(|seen| seen.index);
            let to = |node: Option<&core::Neighbour>| match node {
                Some(node) if node.is_tunnelled => {
                    let link = self.snapshot.as_ref().and_then(|(_, snapshot)| snapshot.link(MOVES.name));
                    Ok(Neighbour::in_tunnel(
                        Member::number_of(node.id),
                        address,
                        link.ok_or("the tunnel is not open")?.index,
                    ))
                }
                _ => next_hop(settings, address, node, (index, self.interface_index(router.id()))),
            };
            let own = match self.snapshot.as_ref().zip(index) {
                Some(((_, snapshot), index)) => arp_source(settings, address, rules.own, snapshot, index),
                None => rules.own,
            };
            let mut others = rules.giver.iter().chain(&rules.taker);
            let is_lacking = others.any(|node| node.lacks_addresses && to(Some(node)).is_err())
                || (rules.giver.is_none() && router.holder().cannot_add(address));
            let path = Path { own, giver: to(rules.giver.as_ref()), taker: to(rules.taker.as_ref()) };
            (!is_lacking).then_some((address, path))
        };
        settings.all_addresses().filter_map(path).collect()
    }

    /// The other node of a move on each link that has a virtual address. The servers' gateway is on one of them.
    fn peer_links(&self, rules: &Desired, paths: &BTreeMap<IpAddr, Path>) -> Vec<Neighbour> {
        let Some(peer) = rules.giver.as_ref().or(rules.taker.as_ref()) else { return Vec::new() };
        let own = paths.values().filter_map(|path| path.giver.or(path.taker).ok());
        let others = self.station.routers().iter().filter_map(|router| {
            let address = self.station.peers().source(peer.id, &router.settings().name)?;
            let interface = self.interface_index(router.id())?;
            (!peer.is_tunnelled).then_some(Neighbour { address, mac: Mac::default(), interface })
        });
        let mut seen = BTreeSet::new();
        own.chain(others).filter(|hop| seen.insert((hop.interface, hop.address.is_ipv4()))).collect()
    }

    /// Notifies the guard before rules are added, or addresses are put on the loopback.
    fn notify_guard(&mut self, addresses: &[IpAddr], change: &Change) {
        let lays = match change {
            Change::Update(rules) => rules.wanted != MoveRules::default(),
            Change::Resets { withhold } => *withhold,
            Change::Flows { .. } | Change::Reconnected => false,
        };
        if lays {
            self.guard_rules();
        }
        if matches!(change, Change::Update(rules) if rules.wanted.loopback) {
            addresses.iter().for_each(|address| self.guardian.hold(LOOPBACK, *address));
        }
    }

    fn begin_rules(&mut self) {
        if self.steering.doing.is_some() {
            return;
        }
        let Some(job) = self.steering.waiting.pop_front() else { return };
        let rules = std::mem::replace(&mut self.steering.rules, Rules::Away);
        let router = if let Job::Change { router, .. } = &job { Some(*router) } else { None };
        let mends = matches!(job, Job::Mend);
        let task = spawn_blocking(move || match (job, rules) {
            (Job::Change { worker, change, .. }, Rules::Here(mut steer)) => {
                let outcome = worker.make(&mut steer, *change);
                (Rules::Here(steer), outcome)
            }
            (Job::Forget(worker), Rules::Here(mut steer)) => {
                let outcome = worker.forget(&mut steer);
                (Rules::Here(steer), outcome)
            }
            (Job::Mend, Rules::Here(mut steer)) => {
                let outcome = Outcome::of(steer.restore().map(|_| Vec::new()));
                (Rules::Here(steer), outcome)
            }
            (Job::Tunnel(wanted), Rules::Here(mut steer)) => {
                let tunnel = Some(steer.keep_tunnel(wanted.as_ref()));
                (Rules::Here(steer), Outcome { tunnel, ..Outcome::of(Ok(Vec::new())) })
            }
            (Job::Mirror(wanted), Rules::Here(mut steer)) => {
                let done = steer.mirror(wanted);
                let done =
                    done.inspect_err(|error| tracing::warn!(%error, "cannot mirror the responses of a move"));
                (Rules::Here(steer), Outcome::of(done.map(|()| Vec::new())))
            }
            (Job::Open, _) => (Rules::open(), Outcome::of(Ok(Vec::new()))),
            (Job::Inherit { kept, others, tunnel }, _) => {
                let steer = Steer::inherit(&kept, &others, tunnel.as_ref()).or_else(|error| {
                    tracing::warn!(%error, "cannot adopt the rules of a move, whose connections may break");
                    Steer::open()
                });
                (Rules::of(steer), Outcome::of(Ok(Vec::new())))
            }
            (_, rules) => {
                let why = if let Rules::None(why) = &rules { why } else { "they are lost" };
                let outcome = Outcome::of(Err(io::Error::other(why)));
                (rules, outcome)
            }
        });
        self.steering.doing = Some(RunningJob { router, mends, task });
    }

    /// Handles the end of a task.
    pub(super) fn rules_changed(&mut self, ended: Ended) {
        let Some(doing) = self.steering.doing.take() else { return };
        // After a panic the rules are opened again.
        let (rules, outcome) = ended.unwrap_or_else(|error| {
            self.steering.waiting.push_front(Job::Open);
            (Rules::Away, Outcome::of(Err(error.into())))
        });
        self.steering.rules = rules;
        outcome.left.iter().for_each(|address| self.guardian.release_loopback(*address));
        self.report_restored();
        if doing.mends {
            self.events.set_fault(&NOT_RESTORED, outcome.done.as_ref().err());
        }
        let Outcome { done, undone, tunnel, .. } = outcome;
        let answer = match (doing.router, tunnel) {
            (Some(router), _) => Input::RulesChanged { router, done, undone },
            (None, Some(reached)) => {
                self.events.set_fault(&NO_TUNNEL, reached.as_ref().err());
                let reached = reached.unwrap_or_default();
                let peers = self.station.peers().nodes().into_iter().map(|peer| peer.id);
                Input::Tunnel(peers.filter(|id| reached.contains(&Member::number_of(*id))).collect())
            }
            (None, None) => self.steering.keeps(),
        };
        self.begin_rules();
        self.input(answer);
    }

    /// Opens the rules once the predecessor process changes them no more. `moved`: the addresses of its moves.
    pub(super) fn open_rules(&mut self, moved: BTreeSet<IpAddr>) {
        if std::mem::take(&mut self.steering.waits) {
            let job = if moved.is_empty() { Job::Open } else { self.inherit_rules(&moved) };
            self.steering.waiting.push_back(job);
            self.begin_rules();
        }
    }

    /// Registers the inherited rules and addresses with the guard, and returns the job that adopts the rules.
    fn inherit_rules(&mut self, moved: &BTreeSet<IpAddr>) -> Job {
        self.guard_rules();
        let mut configured = BTreeSet::new();
        for router in self.station.routers() {
            configured.extend(router.settings().all_addresses());
            if router.is_kept_by_move() {
                router.settings().all_addresses().for_each(|address| self.guardian.hold(LOOPBACK, address));
            }
        }
        // The next round closes an inherited tunnel that is not needed.
        self.steering.tunnel_due = Some(self.now());
        Job::Inherit {
            kept: configured.intersection(moved).copied().collect(),
            others: configured.symmetric_difference(moved).copied().collect(),
            tunnel: self.outputs.cluster.borrow().as_deref().and_then(paths::tunnel),
        }
    }

    /// Restores our rules if they are missing, or if a saved ruleset has brought back a stale copy.
    pub(super) fn check_rules(&mut self) {
        let now = self.now();
        let Rules::Here(steer) = &self.steering.rules else { return };
        if now < self.steering.next_look {
            return;
        }
        self.steering.next_look = now + RULE_CHECK_INTERVAL;
        if !steer.is_complete().unwrap_or(true) {
            self.steering.waiting.push_back(Job::Mend);
            self.begin_rules();
        }
    }

    /// Keeps the tunnel open while the core needs it.
    pub(super) fn keep_tunnel(&mut self) {
        let now = self.now();
        let is_due = self.steering.tunnel_due.map_or_else(|| self.station.needs_tunnel(), |due| due <= now);
        if !is_due || !matches!(self.steering.rules, Rules::Here(_)) {
            return;
        }
        let is_needed = self.station.needs_tunnel();
        let wanted =
            if is_needed { self.outputs.cluster.borrow().as_deref().and_then(paths::tunnel) } else { None };
        self.steering.tunnel_due = is_needed.then(|| now + TunnelProbe::INTERVAL);
        self.guard_rules();
        self.steering.waiting.push_back(Job::Tunnel(wanted));
        self.begin_rules();
    }

    fn guard_rules(&mut self) {
        if !std::mem::replace(&mut self.steering.guarded, true) {
            self.guardian.rules();
        }
    }

    fn report_restored(&mut self) {
        if let Rules::Here(steer) = &mut self.steering.rules
            && steer.was_restored()
        {
            let what = "another program had changed the rules for moves, and they were restored";
            let why = "reloading a firewall deletes the rules of all programs (`nft flush ruleset`); \
                       connections that went on after a move may have broken";
            self.events.record(Severity::Warning, "vip", what, why);
        }
    }

    /// Closes the flows in `close`, and lists a virtual router's connections. A mere count (`transfer` 0) has a short
    /// timeout.
    pub(super) fn list(&self, id: RouterId, transfer: u64, close: Option<Vec<Flow>>) {
        let Some(router) = self.station.router(id) else { return };
        let (addresses, sender) =
            (Vec::from_iter(router.settings().all_addresses()), self.steering.lists.clone());
        let is_count = transfer == 0 && close.is_none();
        let connections = self.steering.connections.clone();
        tokio::spawn(async move {
            let work = spawn_blocking(move || {
                (close.map(|flows| connections.close(&flows)), connections.list(&addresses))
            });
            let time_limit = if is_count { KERNEL_TIMEOUT } else { Duration::MAX };
            let (closed, list) = match timeout(time_limit, work).await {
                Ok(done) => done.unwrap_or_else(|error| (None, Err(error.to_string()))),
                Err(_) => (None, Err("the kernel did not list them in time".to_owned())),
            };
            // The driver may have ended.
            let _ =
                sender.send(Input::Listed { router: id, transfer, listed: Listed { list, closed } }).await;
        });
    }

    /// Removes our addresses that an earlier process has left on the loopback, or on the routed link.
    pub(super) fn tidy_loopback(&mut self, snapshot: &Snapshot) {
        if self.station.has_predecessor() {
            // The predecessor process has its spread addresses there.
            return;
        }
        let spread: BTreeSet<IpAddr> = self.station.spread_addresses().collect();
        let routed_link = snapshot.link(ROUTED_LINK).map(|link| link.index);
        for entry in snapshot.addresses.iter().filter(|entry| entry.ours && !spread.contains(&entry.address))
        {
            let of = |router: &Router| router.settings().has_address(entry.address);
            let link = match entry.interface {
                // The running job may be removing an address that has just left the settings.
                LOOPBACK if self.steering.doing.is_some() && self.guardian.has_loopback(entry.address) => {
                    continue;
                }
                LOOPBACK if !self.station.routers().iter().any(|it| of(it) && it.has_loopback()) => {
                    "the loopback"
                }
                index if Some(index) == routed_link => ROUTED_LINK,
                _ => continue,
            };
            let (what, why) = (
                format!("this node removes {} from {link}", entry.address),
                "an earlier process of Cygnet left it there",
            );
            self.addresses.tidy(entry.interface, entry.address, "vip", what, why);
        }
    }

    /// Closes the connections that a killed process has left. Their clients could not acknowledge the close, because
    /// the address vanished. When it returns, these connections would block clients that use the same port, and delay
    /// the next move.
    pub(super) fn drop_orphans(&mut self, id: RouterId, snapshot: &Snapshot) {
        let Some(router) = self.station.router(id) else { return };
        let addresses = Vec::from_iter(router.settings().all_addresses());
        let router_io = self.router_io.entry(id).or_default();
        if router_io.tidied || snapshot.addresses.iter().any(|entry| addresses.contains(&entry.address)) {
            return;
        }
        router_io.tidied = true;
        spawn_blocking(move || {
            log_closed(flows::close_orphans(&addresses), "an earlier process had them");
        });
    }
}

/// Closes connections whose clients no longer respond. If the kernel cannot, they time out later.
pub(super) fn drop_flows(mut flows: Vec<Flow>) {
    flows.sort_unstable();
    spawn_blocking(move || {
        log_closed(flows::close(&flows), "their clients have reconnected to the new holder");
    });
}

fn log_closed(done: io::Result<usize>, why: &str) {
    match done {
        Ok(count) => tracing::debug!(count, why, "connections closed"),
        Err(error) => tracing::debug!(%error, why, "connections cannot be closed"),
    }
}

impl Outcome {
    fn of(done: io::Result<Vec<Flow>>) -> Self {
        Self { done: done.map_err(|error| error.to_string()), undone: Ok(()), left: Vec::new(), tunnel: None }
    }
}

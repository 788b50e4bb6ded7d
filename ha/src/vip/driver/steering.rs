//! Changes this process's nf_tables rules one at a time, and lists the connections that they need.
//!
//! A host has one lock for all rules, and loading a hundred thousand holds it for seconds. The elections continue
//! meanwhile.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::pending;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use cygnet_netlink::netfilter::spread::ROUTED_LINK;
use cygnet_netlink::netfilter::steer::{FLOWS_MAX, Handing, Steer};
use cygnet_netlink::network::kernel::{Kernel, LOOPBACK, Snapshot};
use cygnet_netlink::network::routes::{self, Route};
use cygnet_netlink::sockets::flows;
use cygnet_netlink::sockets::flows::Flow;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::{JoinError, JoinHandle, spawn_blocking};
use tokio::time::timeout;

use super::addresses::KERNEL_TIMEOUT;
use super::paths::{Path, arp_source, next_hop};
use super::run::Driver;
use crate::events::{Fault, Severity};
use crate::time::Time;
use crate::vip::station::{Change, Input, Listed, Router, RouterId, Rules as Desired};
use crate::vip::transfer::{Hand, Wanted};

const NOT_RESTORED: Fault = Fault::warning(
    "vip",
    "another program has deleted the rules for moves, and they cannot be restored",
    "it is retried; see `nft list ruleset`",
)
.expiring(Duration::from_secs(2));

/// Interval between checks that our rules exist; each takes some microseconds. Without the rules, two nodes reply for
/// one address.
const RULE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The driver's state for the transfers of all virtual routers.
pub(super) struct Steering {
    rules: Rules,
    doing: Option<RunningJob>,
    waiting: VecDeque<Job>,
    pub(super) lists: mpsc::Sender<Input>,
    /// The guard knows that there are rules.
    guarded: bool,
    /// Waits for the end of the predecessor process.
    waits: bool,
    /// When to check next that our rules exist.
    next_look: Time,
}

pub(super) enum Rules {
    /// Why connections cannot be kept.
    None(String),
    Here(Steer),
    /// A task is using the rules.
    Away,
}

impl Rules {
    fn open() -> Self {
        Steer::open()
            .map_or_else(|error| Self::None(format!("nf_tables cannot be used: {error}")), Self::Here)
    }
}

/// An operation on the rules.
enum Job {
    /// Opens the table, which may have rules of an earlier process.
    Open,
    /// Restores the rules that another program has deleted, and deletes stale copies.
    Mend,
    Change {
        router: RouterId,
        place: RuleWorker,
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
}

/// The end of a task.
type Ended = Result<(Rules, Outcome), JoinError>;

impl Steering {
    /// `wanted`: this node may hold addresses. `waits`: the process before this one may have rules in the kernel, until
    /// [`Driver::open_rules`]. `lists`: where lists of connections go.
    pub(super) fn open(wanted: bool, waits: bool, lists: mpsc::Sender<Input>) -> Self {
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
            guarded: false,
            waits: wanted && waits,
            next_look: Time::ZERO,
        }
    }

    /// Whether this node can take part in a transfer.
    pub(super) fn keeps(&self) -> Input {
        Input::Keeps { why_not: if let Rules::None(why) = &self.rules { why.clone() } else { String::new() } }
    }

    /// The chains in the kernel for these addresses; `None` while they are being changed.
    pub(super) fn rules(&self, addresses: impl Iterator<Item = IpAddr>) -> Option<Vec<String>> {
        match &self.rules {
            Rules::None(_) => Some(Vec::new()),
            Rules::Here(steer) => Some(addresses.flat_map(|address| steer.chains(address)).collect()),
            Rules::Away => None,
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
        let mut place = self.rule_worker(router.settings().all_addresses().collect());
        if let Change::Wanted(rules) = &change {
            place.paths = self.paths(router, rules);
            if rules.wanted.loopback {
                place.routes = self.routes_to_add(id);
            }
        }
        self.notify_guard(&place.addresses, &change);
        self.steering.waiting.push_back(Job::Change { router: id, place, change: Box::new(change) });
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
        RuleWorker { addresses, spread, paths: BTreeMap::new(), routes: Vec::new(), kernel, thread }
    }

    /// The paths to the other nodes of a move, for each address of a router. An address that one of the nodes cannot
    /// have is left out, so that the connections of the others still survive.
    fn paths(&self, router: &Router, rules: &Desired) -> BTreeMap<IpAddr, Path> {
        let settings = router.settings();
        let path = |address: IpAddr| {
            let index = self.interface_of(settings, address).and_then(|seen| seen.index);
            let to = |node| next_hop(settings, address, node, (index, self.interface_index(router.id())));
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

    /// Notifies the guard before rules are added, or addresses are put on the loopback.
    fn notify_guard(&mut self, addresses: &[IpAddr], change: &Change) {
        let lays = match change {
            Change::Wanted(rules) => rules.wanted != Wanted::default(),
            Change::Resets { withhold } => *withhold,
            Change::Flows { .. } | Change::Reconnected => false,
        };
        if lays && !std::mem::replace(&mut self.steering.guarded, true) {
            self.guardian.rules();
        }
        if matches!(change, Change::Wanted(rules) if rules.wanted.loopback) {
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
            (Job::Change { place, change, .. }, Rules::Here(mut steer)) => {
                let outcome = place.make(&mut steer, *change);
                (Rules::Here(steer), outcome)
            }
            (Job::Forget(place), Rules::Here(mut steer)) => {
                let outcome = place.forget(&mut steer);
                (Rules::Here(steer), outcome)
            }
            (Job::Mend, Rules::Here(mut steer)) => {
                let outcome = Outcome::of(steer.restore().map(|_| Vec::new()));
                (Rules::Here(steer), outcome)
            }
            (Job::Open, _) => (Rules::open(), Outcome::of(Ok(Vec::new()))),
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
        let Outcome { done, undone, .. } = outcome;
        let answer = match doing.router {
            Some(router) => Input::RulesChanged { router, done, undone },
            None => self.steering.keeps(),
        };
        self.begin_rules();
        self.input(answer);
    }

    /// Opens the rules, once no predecessor process can have any in the kernel.
    pub(super) fn open_rules(&mut self) {
        if std::mem::take(&mut self.steering.waits) {
            self.steering.waiting.push_back(Job::Open);
            self.begin_rules();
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
        tokio::spawn(async move {
            let work = spawn_blocking(move || {
                let closed = close.map(|flows| flows::close(&flows).map_err(|error| error.to_string()));
                (closed, flows::of(&addresses, FLOWS_MAX).map_err(|error| error.to_string()))
            });
            let time_limit = if transfer == 0 { KERNEL_TIMEOUT } else { Duration::MAX };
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
        if self.station.is_to_succeed() {
            // The predecessor process has its spread addresses there.
            return;
        }
        let spread: BTreeSet<IpAddr> = self.station.spread_addresses().collect();
        let routed_link = snapshot.link(ROUTED_LINK).map(|link| link.index);
        for entry in snapshot.addresses.iter().filter(|entry| entry.ours && !spread.contains(&entry.address))
        {
            let of = |router: &Router| router.settings().has_address(entry.address);
            let link = match entry.interface {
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
        Self { done: done.map_err(|error| error.to_string()), undone: Ok(()), left: Vec::new() }
    }
}

/// Changes the rules, on a thread that may block.
struct RuleWorker {
    addresses: Vec<IpAddr>,
    /// The addresses that stay on the loopback after a move, because `spread` was switched on meanwhile.
    spread: BTreeSet<IpAddr>,
    /// The path of each address; only for [`Change::Wanted`].
    paths: BTreeMap<IpAddr, Path>,
    /// The routes that the addresses need on the loopback.
    routes: Vec<Route>,
    kernel: Kernel,
    thread: Handle,
}

impl RuleWorker {
    fn make(&self, steer: &mut Steer, change: Change) -> Outcome {
        match change {
            Change::Wanted(rules) => {
                let done = self.add_rules(steer, &rules).map(|()| Vec::new());
                let mut left = Vec::new();
                let undone = self.remove_rules(steer, rules.before, rules.wanted, &mut left);
                Outcome { done, undone: undone.map_err(|error| error.to_string()), left }
            }
            Change::Flows { add, remove, own } => Outcome::of(self.change_flows(steer, &add, &remove, own)),
            Change::Reconnected => Outcome::of(self.reconnected(steer)),
            Change::Resets { withhold: false } => {
                Outcome::of(self.each(|address| steer.allow_resets(address)))
            }
            Change::Resets { withhold: true } => {
                let done = self.each(|address| steer.suppress_resets(address));
                if done.is_err() {
                    // Rolls back for all addresses. A missing rule is no error.
                    let _ = self.each(|address| steer.allow_resets(address));
                }
                Outcome::of(done)
            }
        }
    }

    /// Removes every rule of the addresses, and takes them off the loopback.
    fn forget(&self, steer: &mut Steer) -> Outcome {
        let (all, mut left) = (Wanted { loopback: true, hand: Hand::New, forward: true }, Vec::new());
        let removed = self.remove_rules(steer, all, Wanted::default(), &mut left);
        Outcome { left, ..Outcome::of(removed.and(self.each(|address| steer.allow_resets(address)))) }
    }

    /// Applies one change to each address.
    fn each(&self, change: impl FnMut(IpAddr) -> io::Result<()>) -> io::Result<Vec<Flow>> {
        self.addresses.iter().copied().try_for_each(change).map(|()| Vec::new())
    }

    /// Adds the new rules.
    fn add_rules(&self, steer: &mut Steer, rules: &Desired) -> Result<(), String> {
        let Desired { before, wanted, .. } = *rules;
        // Keeps the forwarding rule, whose flows would otherwise be lost.
        let there = Wanted { forward: before.forward, ..Wanted::default() };
        let there = if rules.unsure { there } else { before };
        let text = |error: io::Error| error.to_string();
        let mut paths = self.paths.iter().map(|(address, path)| (*address, path));
        if wanted.loopback && !there.loopback {
            for (address, path) in paths.clone() {
                let own = path.own.ok_or("this node has no address on the link")?;
                steer.suppress_arp(address, own).map_err(text)?;
            }
            let add = |address| self.thread.block_on(self.kernel.add_address(LOOPBACK, address)).map(drop);
            self.paths.keys().copied().try_for_each(add).map_err(text)?;
            routes::add(&self.routes);
        }
        if wanted.forward && !there.forward {
            return paths.try_for_each(|(address, path)| steer.forward(address, &path.giver?).map_err(text));
        }
        if wanted.hand == there.hand || wanted.hand == Hand::None {
            return Ok(());
        }
        paths.try_for_each(|(address, path)| {
            let to = path.taker?;
            let changed = match wanted.hand {
                Hand::New => steer.hand_over(address, &to, Handing::New),
                Hand::Silent => steer.suppress_syn_acks(address),
                Hand::Known => {
                    steer.allow_syn_acks(address).and_then(|()| steer.hand_over(address, &to, Handing::Known))
                }
                Hand::None => Ok(()),
            };
            changed.map_err(text)
        })
    }

    /// Removes the rules that are no longer wanted. Tries each, and returns the first failure.
    fn remove_rules(
        &self,
        steer: &mut Steer,
        before: Wanted,
        wanted: Wanted,
        left: &mut Vec<IpAddr>,
    ) -> io::Result<()> {
        let mut undone = Ok(Vec::new());
        if !wanted.forward && before.forward {
            undone = self.each(|address| steer.stop_forwarding(address));
        }
        if wanted.hand == Hand::None && before.hand != Hand::None {
            undone = undone.and(self.each(|address| {
                steer.allow_syn_acks(address)?;
                steer.stop_handing_over(address)
            }));
        }
        if !wanted.loopback && before.loopback {
            let gone = self.each(|address| {
                if !self.spread.contains(&address) {
                    self.thread.block_on(self.kernel.remove_address(LOOPBACK, address))?;
                }
                left.push(address);
                Ok(())
            });
            undone = undone.and(gone.and_then(|_| self.each(|address| steer.allow_arp(address))));
        }
        undone.map(drop)
    }

    fn change_flows(
        &self,
        steer: &mut Steer,
        add: &[Flow],
        remove: &[Flow],
        own: Option<bool>,
    ) -> io::Result<Vec<Flow>> {
        // A client that came again is ours now.
        let own = match own.map(|unasked| (unasked, all_of(&self.addresses))) {
            None => Vec::new(),
            Some((_, Ok(own))) => own,
            Some((true, Err(error))) => {
                tracing::debug!(%error, "the other node's connections may have some of ours");
                Vec::new()
            }
            Some((false, Err(error))) => return Err(error),
        };
        self.each(|address| {
            let of = |flows: &[Flow]| -> Vec<Flow> {
                flows.iter().filter(|flow| flow.service.ip() == address).copied().collect()
            };
            steer.add_flows(address, &of(add))?;
            steer.remove_flows(address, &of(remove))?;
            steer.remove_own_flows(address, &of(&own))
        })
    }

    fn reconnected(&self, steer: &mut Steer) -> io::Result<Vec<Flow>> {
        let all = self.addresses.iter().map(|address| steer.reopened_flows(*address));
        Ok(all.collect::<io::Result<Vec<_>>>()?.concat())
    }
}

fn all_of(addresses: &[IpAddr]) -> io::Result<Vec<Flow>> {
    match flows::of(addresses, FLOWS_MAX)? {
        (list, 0) => Ok(list),
        (_, beyond) => Err(io::Error::other(format!("{beyond} more than {FLOWS_MAX}"))),
    }
}

//! Changes this process's nf_tables rules for planned moves, one job at a time.
//!
//! A host has one lock for all rules, and loading a hundred thousand holds it for seconds. The elections continue
//! meanwhile.

mod job;
mod worker;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::pending;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::events::{Fault, Severity};
use cygnet_base::time::Time;
use cygnet_netlink::netfilter::forward::RulesetChanges;
use cygnet_netlink::netfilter::steer::Neighbour;
use cygnet_netlink::netfilter::tunnel::{MOVES, Member, TunnelProbe};
use cygnet_netlink::network::kernel::LOOPBACK;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::{JoinError, JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};

use job::{Job, Table};
use worker::{RuleResult, RuleWorker};

use super::context::Context;
use super::kernel::KERNEL_TIMEOUT;
use super::lists::Lists;
use super::paths;
use super::routing::KeptRoutes;
use crate::vip::core::{Input, MoveRules, RouterId, RuleChange};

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

/// The least interval between checks that our rules exist, which follow each change of the host's ruleset and take some
/// microseconds. Without the rules, two nodes reply for one address.
const RULE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The longest interval, in case a change went unnoticed.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);

/// Starts a task that notifies of changes of the host's ruleset.
pub(super) fn watch_ruleset(kernel_thread: &Handle) -> Arc<Notify> {
    let has_changed = Arc::new(Notify::new());
    let notifier = Arc::clone(&has_changed);
    kernel_thread.spawn(async move {
        // A node without CAP_NET_ADMIN has no rules.
        let Ok(mut changes) = RulesetChanges::open() else { return };
        while changes.changed().await.is_ok() {
            notifier.notify_one();
            sleep(RULE_CHECK_INTERVAL).await;
        }
    });
    has_changed
}

/// The driver's state for the moves of all virtual routers.
pub(super) struct Steering {
    table: Table,
    running: Option<RunningJob>,
    waiting: VecDeque<Job>,
    /// The guard knows that there are rules.
    is_guarded: bool,
    /// Waits for the end of the predecessor process.
    awaits_predecessor: bool,
    /// When to check next that our rules exist.
    next_check: Time,
    /// The earliest time for the next [`Job::Mirror`], so that a refused one is not repeated in a loop.
    next_mirror: Time,
    /// When to probe the tunnel next, while it is open.
    tunnel_due: Option<Time>,
}

/// A running task that owns the rules.
struct RunningJob {
    /// The router concerned; `None` for all.
    router: Option<RouterId>,
    is_restore: bool,
    task: JoinHandle<(Table, RuleResult)>,
}

/// The end of a task.
type Ended = Result<(Table, RuleResult), JoinError>;

impl Steering {
    /// `wanted`: this node may hold addresses. `awaits_predecessor`: the process before this one may have rules in the kernel, until
    /// [`Steering::on_predecessor_ended`].
    pub(super) fn open(wanted: bool, awaits_predecessor: bool) -> Self {
        let rules = match (wanted, awaits_predecessor) {
            (true, true) => Table::Unavailable("it is being upgraded".to_owned()),
            (true, false) => Table::open(),
            (false, _) => Table::Unavailable("it holds no addresses".to_owned()),
        };
        Self {
            table: rules,
            running: None,
            waiting: VecDeque::new(),
            is_guarded: false,
            awaits_predecessor: wanted && awaits_predecessor,
            next_check: Time::ZERO,
            next_mirror: Time::ZERO,
            tunnel_due: None,
        }
    }

    /// Whether this node can take part in a move. One that begins just after an upgrade waits until the rules are open.
    pub(super) fn can_keep_connections(&self) -> Input {
        let why_not = match &self.table {
            Table::Unavailable(why) if !self.awaits_predecessor => why.clone(),
            _ => String::new(),
        };
        Input::CanKeepConnections { why_not }
    }

    /// The chains in the kernel for these addresses; `None` while they are being changed.
    pub(super) fn rules(&self, addresses: impl Iterator<Item = IpAddr>) -> Option<Vec<String>> {
        match &self.table {
            Table::Unavailable(_) => Some(Vec::new()),
            Table::Open(steer) => Some(steer.chains(&addresses.collect::<Vec<_>>())),
            Table::InUse => None,
        }
    }

    /// Closes the tunnel at a stop.
    pub(super) async fn close_tunnel(&mut self) {
        if self.tunnel_due.is_none() {
            return;
        }
        let rules = match self.running.take() {
            Some(running) => running.task.await.map_or(Table::InUse, |(rules, _)| rules),
            None => std::mem::replace(&mut self.table, Table::InUse),
        };
        if let Table::Open(mut steer) = rules
            && let Ok(Err(error)) = spawn_blocking(move || steer.keep_tunnel(None)).await
        {
            tracing::warn!(%error, "cannot close the tunnel for planned moves");
        }
    }

    /// Waits for the running task, so that it changes nothing after the next process has read the rules.
    pub(super) async fn finish_job(&mut self) {
        if let Some(running) = self.running.take() {
            let _ = timeout(KERNEL_TIMEOUT, running.task).await;
        }
    }

    /// Waits for the result of the running task; for ever if there is none.
    pub(super) async fn next(&mut self) -> Ended {
        match &mut self.running {
            None => pending().await,
            Some(running) => (&mut running.task).await,
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.running.is_some()
    }

    /// Queues a change of the rules. Returns the result at once if the change is impossible.
    pub(super) fn change(
        &mut self,
        id: RouterId,
        change: RuleChange,
        kept_routes: impl FnOnce(&mut Context) -> KeptRoutes,
        context: &mut Context,
    ) -> Option<Input> {
        let refused = |why: &str| {
            Some(Input::RulesChanged { router: id, added: Err(why.to_owned()), removed: Err(why.to_owned()) })
        };
        if let Table::Unavailable(why) = &self.table {
            return refused(why);
        }
        let Some(router) = context.core.router(id) else { return refused("it is gone") };
        let mut worker = RuleWorker::new(router.settings().all_addresses().collect(), context);
        if let RuleChange::Update(rules) = &change {
            worker.paths = paths::of_move(router, rules, context);
            worker.peer_links = paths::peer_links(rules, &worker.paths, context);
            if rules.wanted.redirect_local_clients {
                worker.redirects = paths::redirects(router, rules, context);
            }
            if rules.wanted.loopback {
                worker.routes = kept_routes(context);
            }
        }
        self.notify_guard(&worker.addresses, &change, context);
        self.submit(Job::Change { router: id, worker, change: Box::new(change) });
        None
    }

    /// Removes the rules of addresses that have left the settings of their router during a move.
    pub(super) fn forget(&mut self, addresses: Vec<IpAddr>, context: &Context) {
        if self.is_guarded && !addresses.is_empty() {
            self.submit(Job::Forget(RuleWorker::new(addresses, context)));
        }
    }

    /// Notifies the guard before rules are added, or addresses are put on the loopback.
    fn notify_guard(&mut self, addresses: &[IpAddr], change: &RuleChange, context: &mut Context) {
        let adds_rules = match change {
            RuleChange::Update(rules) => rules.wanted != MoveRules::default(),
            RuleChange::Resets { withhold } => *withhold,
            RuleChange::Flows { .. } | RuleChange::Activity | RuleChange::ReleaseUdp => false,
        };
        if adds_rules {
            self.guard_rules(context);
        }
        if matches!(change, RuleChange::Update(rules) if rules.wanted.loopback) {
            addresses.iter().for_each(|address| context.guardian.hold(LOOPBACK, *address));
        }
    }

    fn submit(&mut self, job: Job) {
        self.waiting.push_back(job);
        self.begin_next();
    }

    fn begin_next(&mut self) {
        if self.running.is_some() {
            return;
        }
        let Some(job) = self.waiting.pop_front() else { return };
        let table = std::mem::replace(&mut self.table, Table::InUse);
        let router = if let Job::Change { router, .. } = &job { Some(*router) } else { None };
        let is_restore = matches!(job, Job::Restore);
        self.running = Some(RunningJob { router, is_restore, task: spawn_blocking(move || job.run(table)) });
    }

    /// Handles the end of a task. Returns the input for the core.
    pub(super) fn on_ended(&mut self, ended: Ended, lists: &Lists, context: &mut Context) -> Option<Input> {
        let running = self.running.take()?;
        // After a panic the rules are opened again.
        let (rules, result) = ended.unwrap_or_else(|error| {
            self.waiting.push_front(Job::Open);
            (Table::InUse, RuleResult::of(Err(error.into())))
        });
        self.table = rules;
        result.released.iter().for_each(|address| context.guardian.release_loopback(*address));
        self.on_restored(lists, context);
        if running.is_restore {
            context.events.set_fault(&NOT_RESTORED, result.added.as_ref().err());
        }
        let RuleResult { added, removed, tunnel, .. } = result;
        let input = match (running.router, tunnel) {
            (Some(router), _) => Input::RulesChanged { router, added, removed },
            (None, Some(reached)) => {
                context.events.set_fault(&NO_TUNNEL, reached.as_ref().err());
                let reached = reached.unwrap_or_default();
                let peers = context.core.peers().nodes().into_iter().map(|peer| peer.id);
                Input::Tunnel(peers.filter(|id| reached.contains(&Member::number_of(*id))).collect())
            }
            (None, None) => self.can_keep_connections(),
        };
        self.begin_next();
        Some(input)
    }

    /// Opens the rules once the predecessor process changes them no more. `moved`: the addresses of its moves.
    pub(super) fn on_predecessor_ended(&mut self, moved: &BTreeSet<IpAddr>, context: &mut Context) {
        if std::mem::take(&mut self.awaits_predecessor) {
            let job = if moved.is_empty() { Job::Open } else { self.inherit_rules(moved, context) };
            self.submit(job);
        }
    }

    /// Registers the inherited rules and addresses with the guard, and returns the job that adopts the rules.
    fn inherit_rules(&mut self, moved: &BTreeSet<IpAddr>, context: &mut Context) -> Job {
        self.guard_rules(context);
        let mut configured = BTreeSet::new();
        for router in context.core.routers() {
            configured.extend(router.settings().all_addresses());
            if router.is_kept_by_move() {
                router
                    .settings()
                    .all_addresses()
                    .for_each(|address| context.guardian.hold(LOOPBACK, address));
            }
        }
        // The next round closes an inherited tunnel that is not needed.
        self.tunnel_due = Some(context.now());
        Job::Inherit {
            kept: configured.intersection(moved).copied().collect(),
            tunnel: context.cluster().as_deref().and_then(paths::tunnel),
        }
    }

    /// Has the next [`Steering::poll`] check that our rules exist.
    pub(super) fn on_ruleset_changed(&mut self) {
        self.next_check = Time::ZERO;
    }

    /// When [`Steering::poll`] has work. A running job puts it off until its end.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let due = self.tunnel_due.into_iter().fold(self.next_check, Ord::min);
        matches!(self.table, Table::Open(_)).then_some(due)
    }

    /// Starts the periodic jobs that are due.
    pub(super) fn poll(&mut self, context: &mut Context) {
        self.mirror_responses(context);
        self.check_rules(context);
        self.keep_tunnel(context);
    }

    /// Keeps the rules in line with [`crate::vip::core::VipCore::mirrored_addresses`].
    fn mirror_responses(&mut self, context: &Context) {
        let now = context.now();
        let Table::Open(steer) = &self.table else { return };
        let mut wanted = BTreeMap::new();
        for (address, peer) in context.core.mirrored_addresses() {
            if let Some(link) = context.snapshot().and_then(|snapshot| snapshot.link(MOVES.name)) {
                wanted.insert(address, Neighbour::in_tunnel(Member::number_of(peer), address, link.index));
            }
        }
        if wanted != *steer.mirrored() && now >= self.next_mirror {
            self.next_mirror = now + RULE_CHECK_INTERVAL;
            self.submit(Job::Mirror(wanted));
        }
    }

    /// Restores our rules if they are missing, or if a saved ruleset has brought back a stale copy.
    fn check_rules(&mut self, context: &Context) {
        let now = context.now();
        let Table::Open(steer) = &self.table else { return };
        if now < self.next_check {
            return;
        }
        self.next_check = now + RULE_CHECK_INTERVAL;
        match steer.is_complete() {
            Ok(true) => self.next_check = now.beat_within(RESYNC_INTERVAL),
            Ok(false) => self.submit(Job::Restore),
            Err(error) => tracing::debug!(%error, "cannot check the rules for moves"),
        }
    }

    /// Keeps the tunnel open while the core needs it.
    fn keep_tunnel(&mut self, context: &mut Context) {
        let now = context.now();
        let is_due = self.tunnel_due.map_or_else(|| context.core.needs_tunnel(), |due| due <= now);
        if !is_due || !matches!(self.table, Table::Open(_)) {
            return;
        }
        let is_needed = context.core.needs_tunnel();
        let wanted = if is_needed { context.cluster().as_deref().and_then(paths::tunnel) } else { None };
        self.tunnel_due = is_needed.then(|| now + TunnelProbe::INTERVAL);
        self.guard_rules(context);
        self.submit(Job::Tunnel(wanted));
    }

    fn guard_rules(&mut self, context: &mut Context) {
        if !std::mem::replace(&mut self.is_guarded, true) {
            context.guardian.rules();
        }
    }

    fn on_restored(&mut self, lists: &Lists, context: &Context) {
        if let Table::Open(steer) = &mut self.table
            && steer.was_restored()
        {
            // Without the rules, the old holder's UDP clients have begun flows here. The next move would keep these instead.
            lists.close(steer.forwarded_udp_flows());
            let what = "another program had changed the rules for moves, and they were restored";
            let why = "reloading a firewall deletes the rules of all programs (`nft flush ruleset`); \
                       connections that went on after a move may have broken";
            context.events.record(Severity::Warning, "vip", what, why);
        }
    }
}

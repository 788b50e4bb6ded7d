//! Decides which node runs a hook for an event, and when. Pure: events, the peers' reports and `now` go in,
//! [`Action`]s come out.
//!
//! The replicated log gives the events of all nodes one order ([`Chronicle`]). Each node queues, for each hook, the
//! pending events in that order. The first one runs on the node on which it happened, such as the one that has just
//! taken an address. Each node reports its [`Progress`], and the others drop the same events. If a node dies, another
//! one runs its pending events.
//!
//! | the nodes | this node runs |
//! |---|---|
//! | are connected | its local events, each after all that were committed before it |
//! | are partitioned, or one is dead | its local events at once, committed or not; after [`SETTLE`] also those of the silent node |
//! | are connected, and this one stops | its local events, after [`STOP_ORDER_TIMEOUT`] ahead of all others |
//!
//! An event is therefore handled at least once and in order, and by only one node as long as the nodes are connected.
//!
//! Two kinds of hooks differ. A local hook queues only this node's events ([`roles`]). A hook that follows the holder of an
//! address takes its `active` events out of the queue ([`followers`]).

mod duplicates;
mod followers;
mod queue;
mod retry;
mod roles;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::model::{ClusterConfig, HOOK, Hook};
use cygnet_ha::events::{Event, Severity};
use cygnet_ha::state::{Chronicle, Remembered};
use cygnet_ha::time::Time;
use cygnet_ha::vip::Role;
use serde::{Deserialize, Serialize};

use crate::types::hooks::{HooksReport, Progress};
use followers::{Followers, StoredFollowers};
use queue::{Id, Queue, Runner, StoredQueue, Waiting};
pub(super) use retry::Failure;

/// Delay before a node takes over the events of others, after a node has connected or gone. By then all nodes have the
/// same view: it is longer than a report takes, and than the timeout of a link.
pub(super) const SETTLE: Duration = Duration::from_secs(2);

/// How long a local event waits for its commit while the nodes are connected. That usually takes 0.1 s.
const COMMIT_TIMEOUT: Duration = Duration::from_millis(500);

/// A node that stops keeps the agreed order for this long. After that its local events do not wait for those of
/// others.
const STOP_ORDER_TIMEOUT: Duration = Duration::from_secs(1);

/// An action for the driver.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    /// Run this hook for this event, and pass the result to [`Core::ended`].
    Run(Run),
    /// Record an event about a hook.
    Record { hook: String, severity: Severity, kind: &'static str, what: String, why: String },
}

/// One attempt to run a hook for an event.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Run {
    pub(super) hook: Arc<Hook>,
    /// The node on which the event happened, and the incarnation of its process.
    pub(super) node: u64,
    life: u64,
    pub(super) event: Event,
    /// The number of the attempt, from 1.
    pub(super) attempt: u32,
    /// Whether the run belongs to a follower instead of a queue.
    follows: bool,
    /// Set if a follower runs without a new event. It distinguishes such runs for receivers that drop duplicates.
    pub(super) repetition: Option<u64>,
}

impl Run {
    /// The ID of the event.
    pub(super) fn id(&self) -> Id {
        (self.node, self.life, self.event.sequence)
    }
}

/// Another node that carries traffic.
#[derive(Clone, Debug, Default)]
pub(super) struct Peer {
    pub(super) connected: bool,
    /// Whether the peer ran the same configuration as this node at its last report.
    pub(super) in_sync: bool,
    /// The peer's last report, however old.
    pub(super) report: Option<HooksReport>,
}

/// The inputs of the core at one moment.
pub(super) struct View<'v> {
    /// The committed events of all nodes.
    pub(super) chronicle: &'v Chronicle,
    /// The local events after [`Core::seen`]. To be read after the chronicle, so that all local events in there are
    /// known.
    pub(super) own: &'v [Event],
    pub(super) peers: &'v BTreeMap<u64, Peer>,
    /// The virtual addresses that this node holds, and whether another speaker advertises them too.
    pub(super) held: &'v BTreeMap<String, bool>,
    /// This node's roles, by the subject of the address.
    pub(super) roles: &'v BTreeMap<String, Role>,
    /// Whether this node is set to coexist, beside a daemon that runs its own notify scripts.
    pub(super) watches: bool,
    /// Whether the cluster has a quorum.
    pub(super) quorum: bool,
    /// The epoch of the replicated log. Each epoch numbers its events separately.
    pub(super) epoch: u64,
    /// The wall clock, ms since 1970.
    pub(super) unix_ms: u64,
}

/// The way in which a process shuts down cleanly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum End {
    Stop,
    Upgrade,
}

/// The state that is saved for the next process.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Stored {
    epoch: u64,
    /// The number of the last committed event that was processed.
    number: u64,
    hooks: BTreeMap<String, StoredQueue>,
    /// Written only at a clean shutdown: until then the file may lag behind the runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    end: Option<(End, StoredFollowers)>,
}

/// The state of one hook on this node, for operators.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct HookState<'c> {
    pub(super) waiting: usize,
    pub(super) running_for: Option<Duration>,
    /// How long runs have been failing, and the last reason.
    pub(super) failing: Option<(Duration, &'c str)>,
    /// Time until a failed run is retried.
    pub(super) again: Option<Duration>,
}

/// All hooks of a node.
pub(super) struct Core {
    /// This node's id, and the incarnation of its process.
    own: (u64, u64),
    epoch: u64,
    number: u64,
    seen: u64,
    queues: BTreeMap<String, Queue>,
    followers: Followers,
    /// The saved queues of the old process, until the hooks are configured.
    stored: BTreeMap<String, StoredQueue>,
    is_upgrade: bool,
    /// The reports of the connected nodes that run the same configuration.
    connected_reports: BTreeMap<u64, HooksReport>,
    /// When the set of connected peers last changed.
    same_since: Time,
    quorum: bool,
    stopping_since: Option<Time>,
    end: Option<End>,
    changes: u64,
}

impl Core {
    /// `own`: this node's id, and the incarnation of its process.
    pub(super) fn new(own: (u64, u64), stored: Stored, now: Time) -> Self {
        let (end, followers) = stored.end.unzip();
        Self {
            own,
            epoch: stored.epoch,
            number: stored.number,
            seen: 0,
            queues: BTreeMap::new(),
            followers: Followers::new(own, followers),
            stored: stored.hooks,
            is_upgrade: end == Some(End::Upgrade),
            connected_reports: BTreeMap::new(),
            same_since: now,
            quorum: false,
            stopping_since: None,
            end: None,
            changes: 0,
        }
    }

    /// The sequence number of the last local event that was processed.
    pub(super) fn seen(&self) -> u64 {
        self.seen
    }

    /// The number of the last committed event that was processed.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// A counter that grows whenever the stored state or the report changes.
    pub(super) fn changes(&self) -> u64 {
        self.changes
    }

    /// Applies the hooks of a configuration. A new hook gets the events from now on, and `early`: this node's roles
    /// for addresses of the same configuration, whose elections may have been quicker.
    pub(super) fn configure(&mut self, config: &ClusterConfig, early: &[Event], view: &View<'_>, now: Time) {
        let (newest, last) =
            (view.chronicle.newest(), view.own.last().map_or(self.seen, |last| last.sequence));
        if self.queues.is_empty() && self.stored.is_empty() {
            // Without hooks, no events were tracked until now.
            (self.epoch, self.number, self.seen) = (view.epoch, newest, last);
        }
        let mut before = std::mem::take(&mut self.queues);
        for hook in &config.hooks {
            let queue = match (before.remove(&hook.name), self.stored.remove(&hook.name)) {
                (Some(mut queue), _) => {
                    queue.configure(hook, self.own.0, newest, last);
                    queue
                }
                (None, Some(stored)) => Queue::restored(hook, stored, self.is_upgrade, now),
                (None, None) => {
                    let mut queue = Queue::new(hook, newest, last);
                    for event in early.iter().filter(|event| event.sequence <= last) {
                        queue.push(self.own, event, now);
                    }
                    queue
                }
            };
            self.queues.insert(hook.name.clone(), queue);
        }
        self.followers.configure(config, now);
        self.stored.clear();
        self.changes += 1;
    }

    /// Processes new events and reports.
    pub(super) fn update(&mut self, view: &View<'_>, now: Time) {
        if view.epoch != self.epoch {
            // Event numbers from another epoch of the log refer to other events.
            (self.epoch, self.number) = (view.epoch, view.chronicle.newest());
            self.queues.values_mut().for_each(|queue| queue.reset_numbers(self.number));
            self.changes += 1;
        }
        for event in view.own.iter().filter(|event| event.sequence > self.seen) {
            for queue in
                self.queues.values_mut().filter(|queue| !(view.watches && queue.is_watched_role(event)))
            {
                self.changes += u64::from(queue.on_local_event(self.own, event, now));
            }
            self.changes += u64::from(self.followers.on_local_event(event, now));
        }
        self.seen = view.own.last().map_or(self.seen, |last| last.sequence.max(self.seen));
        for queue in self.queues.values_mut() {
            self.changes +=
                u64::from(queue.add_missed_roles(self.own, view, self.stopping_since.is_some(), now));
        }
        for remembered in view.chronicle.after(self.number) {
            self.agreed(view, remembered, now);
        }
        self.number = self.number.max(view.chronicle.newest());
        self.read_reports(view, now);
        self.followers.update(view, now);
    }

    fn read_reports(&mut self, view: &View<'_>, now: Time) {
        // The last report of a node that has gone counts too: it lists the events that the node finished before it
        // stopped.
        for (id, _, report) in current_reports(view) {
            for (name, queue) in self.queues.iter_mut().filter(|(_, queue)| !queue.hook().local) {
                let Some(progress) = report.hooks.get(name) else { continue };
                self.changes += u64::from(queue.drop_done((id, report.life), progress));
                let before = self.connected_reports.get(&id).and_then(|before| before.hooks.get(name));
                if before.is_some_and(|before| before.passed < progress.passed) {
                    queue.has_recovered();
                }
            }
        }
        let connected = current_reports(view).filter(|(_, connected, _)| *connected);
        let connected_reports: BTreeMap<_, _> =
            connected.map(|(id, _, report)| (id, report.clone())).collect();
        let who = |connected_reports: &BTreeMap<u64, HooksReport>| -> Vec<(u64, u64)> {
            connected_reports.iter().map(|(id, report)| (*id, report.life)).collect()
        };
        if who(&connected_reports) != who(&self.connected_reports) {
            self.same_since = now;
        }
        (self.connected_reports, self.quorum) = (connected_reports, view.quorum);
    }

    fn agreed(&mut self, view: &View<'_>, remembered: &Remembered, now: Time) {
        let is_duplicate = duplicates::is_duplicate(view.chronicle, remembered);
        let age = Duration::from_millis(view.unix_ms.saturating_sub(remembered.event.unix_ms));
        let report = view.peers.get(&remembered.node).and_then(|peer| peer.report.as_ref());
        let counts_no_runs = report.is_some_and(|report| report.claims.is_none());
        for (name, queue) in self.queues.iter_mut().filter(|(_, queue)| !queue.hook().local) {
            let covers = |report: &HooksReport| {
                report.hooks.get(name).is_some_and(|done| done.covers(remembered.number))
            };
            let is_done = is_duplicate || current_reports(view).any(|(.., report)| covers(report));
            self.changes += u64::from(queue.agreed(self.own, (remembered, age), is_done, now));
            if counts_no_runs && remembered.event.subject == subject_of_hook(name) {
                self.followers.ran_elsewhere(name, now);
            }
        }
    }

    /// Returns the actions that are due.
    pub(super) fn step(&mut self, now: Time) -> Vec<Action> {
        let mut actions = Vec::new();
        let mut queues = std::mem::take(&mut self.queues);
        for queue in queues.values_mut() {
            self.advance(queue, &mut actions, now);
        }
        // Role changes of one node for one address must reach a hook in order.
        let must_wait = |hook: &str, subject: &str| {
            queues.get(hook).is_some_and(|queue| queue.runs_for_role(self.own.0, subject))
        };
        actions.extend(self.followers.begin(must_wait, now).into_iter().map(Action::Run));
        self.queues = queues;
        self.changes += actions.len() as u64;
        actions
    }

    /// Skips the outdated events of a queue, and begins the next run if it is this node's.
    fn advance(&mut self, queue: &mut Queue, actions: &mut Vec<Action>, now: Time) {
        let is_hurried = self.stopping_since.is_some_and(|since| now.since(since) >= STOP_ORDER_TIMEOUT);
        if is_hurried {
            queue.prioritize(self.own);
        }
        let mut peer_runs = false;
        while let Some(first) = queue.first() {
            let name = &queue.hook().name;
            let runner = self.choose_runner(name, queue, first, now);
            peer_runs = runner == Runner::Peer;
            if !peer_runs && queue.is_outdated() {
                queue.skip();
                self.changes += 1;
                continue;
            }
            let runs_elsewhere =
                !is_hurried && peer_progress(&self.connected_reports, name).any(|progress| progress.running);
            let runs_here =
                role_of(&first.event).is_some() && self.followers.is_running(name, &first.event.subject);
            if runner == Runner::Local && !runs_elsewhere && !runs_here {
                actions.extend(queue.begin(now).map(Action::Run));
            }
            break;
        }
        actions.extend(queue.report_lost(now, peer_runs));
    }

    /// Decides which node runs the hook for an event.
    fn choose_runner(&self, name: &str, queue: &Queue, waiting: &Waiting, now: Time) -> Runner {
        if queue.hook().local {
            return Runner::Local;
        }
        // A stopping node takes over no events.
        let is_settled = now.since(self.same_since) >= SETTLE && self.stopping_since.is_none();
        let later = |is_ours| if is_ours { Runner::Local } else { Runner::Undecided };
        let of_this_life = waiting.is_of(self.own);
        let Some(number) = waiting.number else {
            let is_alone = self.connected_reports.is_empty() || !self.quorum;
            return later(if of_this_life {
                is_alone || queue.time_queued(waiting, now) >= COMMIT_TIMEOUT
            } else {
                is_settled
            });
        };
        if of_this_life {
            return Runner::Local;
        }
        // A node that got this hook after the event does not have the event.
        let knows =
            |report: &HooksReport| report.hooks.get(name).is_some_and(|progress| progress.from < number);
        if self
            .connected_reports
            .get(&waiting.node)
            .is_some_and(|report| report.life == waiting.life && knows(report))
        {
            return Runner::Peer;
        }
        let mut others =
            self.connected_reports.iter().filter(|(_, report)| knows(report) && !report.stopping);
        match others.any(|(id, _)| *id < self.own.0) {
            true => Runner::Peer,
            false => later(is_settled),
        }
    }

    /// Takes the result of an attempt, and returns the event to record.
    pub(super) fn ended(&mut self, run: &Run, result: Result<(), Failure>, now: Time) -> Option<Action> {
        self.changes += 1;
        let queue = self.queues.get_mut(&run.hook.name);
        if !run.follows {
            return queue?.ended(run, result, self.stopping_since.is_some(), now);
        }
        if let Some(queue) = queue.filter(|_| result.is_ok()) {
            queue.has_recovered();
        }
        self.followers.ended(run, result, now)
    }

    /// Records the result of an operator's test run on this node.
    pub(super) fn tested(&mut self, hook: &str, passed: bool, now: Time) {
        self.changes += 1;
        self.followers.tested(hook, now);
        if let Some(queue) = self.queues.get_mut(hook).filter(|_| passed) {
            queue.has_recovered();
        }
    }

    /// Records that the node is stopping and has released its addresses. Failed runs get one more attempt.
    pub(super) fn stop(&mut self, now: Time) {
        self.stopping_since = Some(now);
        self.queues.values_mut().for_each(|queue| queue.retry.expedite());
        self.changes += 1;
    }

    /// Whether a node that stops has nothing left to wait for: its local events are done, or wait behind a failure.
    pub(super) fn has_finished(&self, now: Time) -> bool {
        let has_finished = |queue: &Queue| {
            let is_own = |waiting: &Waiting| queue.hook().local || waiting.is_of(self.own);
            let is_stuck = !queue.retry.pause(now).is_zero();
            queue.running_since().is_none() && (is_stuck || !queue.waiting().any(is_own))
        };
        !self.followers.is_busy() && self.queues.values().all(has_finished)
    }

    /// Prepares a clean shutdown: no further run begins. `standby` has the addresses for which this node is a standby.
    /// The next process reports that role as new, also to hooks that were added later.
    pub(super) fn close(&mut self, end: End, standby: &[String]) {
        self.queues.values_mut().for_each(|queue| queue.assume_role(Role::Standby, standby));
        self.end = Some(end);
    }

    /// Whether any run is in progress or pending.
    pub(super) fn is_busy(&self) -> bool {
        self.followers.is_busy() || self.queues.values().any(|queue| queue.waiting().len() > 0)
    }

    /// The report for the other nodes; `None`: there are no hooks.
    pub(super) fn report(&self) -> Option<HooksReport> {
        let progress = |(name, queue): (&String, &Queue)| {
            (name.clone(), queue.progress(self.own, self.number, self.seen))
        };
        (!self.queues.is_empty()).then(|| HooksReport {
            life: self.own.1,
            epoch: self.epoch,
            hooks: self.queues.iter().map(progress).collect(),
            claims: Some(self.followers.claims()),
            stopping: self.stopping_since.is_some(),
        })
    }

    /// The state to save.
    pub(super) fn stored(&self) -> Stored {
        let hooks = self.queues.iter().map(|(name, queue)| (name.clone(), queue.stored())).collect();
        let end = self.end.map(|end| (end, self.followers.stored()));
        Stored { epoch: self.epoch, number: self.number, hooks, end }
    }

    /// The state of each hook, by its name.
    pub(super) fn states(&self, now: Time) -> impl Iterator<Item = (&str, HookState<'_>)> {
        self.queues.iter().map(move |(name, queue)| {
            let mut state = HookState { waiting: queue.waiting().len(), ..HookState::default() };
            state.include(queue.running_since(), &queue.retry, queue.retried().is_some(), now);
            for (is_due, running_since, retry) in self.followers.of(name) {
                state.waiting += usize::from(is_due || running_since.is_some());
                state.include(running_since, retry, retry.is_retrying(), now);
            }
            (name.as_str(), state)
        })
    }
}

impl<'c> HookState<'c> {
    /// Adds a queue or a follower. The longest run and the oldest failure are shown.
    fn include(&mut self, running_since: Option<Time>, retry: &'c retry::Retry, is_retried: bool, now: Time) {
        self.running_for = self.running_for.max(running_since.map(|began| now.since(began)));
        let failing = retry.failing.as_ref().map(|(since, why)| (now.since(*since), why.as_str()));
        if failing > self.failing {
            (self.failing, self.again) = (failing, is_retried.then(|| retry.pause(now)));
        }
    }
}

/// The role that a node has taken according to this event.
pub(super) fn role_of(event: &Event) -> Option<Role> {
    [Role::Active, Role::Standby, Role::Down].into_iter().find(|role| role.word() == event.kind)
}

/// An event for a role that this process has not seen begin.
fn synthetic_event(subject: String, role: Role, unix_ms: u64) -> Event {
    let (kind, what) = (role.word().to_owned(), role.word().to_owned());
    Event { sequence: 0, unix_ms, severity: Severity::Info, subject, kind, what, why: String::new() }
}

/// The subject of the events about a virtual address.
pub(super) fn subject_of(vip: &str) -> String {
    format!("vip {vip}")
}

/// The subject of the events about a hook.
pub(super) fn subject_of_hook(hook: &str) -> String {
    format!("{HOOK} {hook}")
}

/// The last reports from the same log epoch, each with its node and whether that node is connected.
fn current_reports<'v>(view: &View<'v>) -> impl Iterator<Item = (u64, bool, &'v HooksReport)> + use<'v> {
    let epoch = view.epoch;
    view.peers.iter().filter_map(move |(id, peer)| {
        let report = peer.report.as_ref().filter(|report| peer.in_sync && report.epoch == epoch)?;
        Some((*id, peer.connected, report))
    })
}

/// The progress of a hook on each connected peer.
fn peer_progress<'h>(
    connected_reports: &'h BTreeMap<u64, HooksReport>,
    hook: &str,
) -> impl Iterator<Item = &'h Progress> {
    connected_reports.values().filter_map(move |report| report.hooks.get(hook))
}

#[cfg(test)]
mod tests;

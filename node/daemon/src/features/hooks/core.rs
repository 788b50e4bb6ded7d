//! Decides which node runs a hook for an event, and when. Pure: [`Inputs`] and `now` go in, [`Action`]s come out.
//!
//! The replicated log gives the events of all nodes one order ([`Chronicle`]). Each node queues, for each hook, the
//! pending events in that order. The first one runs on the node on which it happened, such as the one that has just
//! taken an address. If it fails there, or that node is lost, another one gets the turn (`turns`). Each node reports its
//! progress, and the others drop the same events.
//!
//! An event is therefore handled at least once and in order, and by one node at a time as long as the nodes are
//! connected. Without a quorum, each node runs its own events at once.
//!
//! Two kinds of hooks differ. A local hook queues only this node's events (`roles`). A hook that follows the holder of an
//! address takes its `active` events out of the queue (`followers`), and takes part in its moves (`assignments`).

pub(super) mod assignments;
mod duplicates;
mod followers;
mod location;
mod queries;
mod queue;
mod retry;
mod roles;
mod turns;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::coverage;
use cygnet_base::events::{EVENTS_KEPT, Event, EventLog, Severity};
use cygnet_base::time::Time;
use cygnet_config::model::{ClusterConfig, HOOK, Hook};
use cygnet_ha::state::{Chronicle, Remembered};
use cygnet_ha::vip::{Role, VipView};
use serde::{Deserialize, Serialize};

use followers::{Followers, StoredFollowers};
pub use queue::Id;
use queue::{Queue, StoredQueue, Waiting};
pub use retry::HookFailure;
use turns::{Runner, Turns};

use crate::shared::lifecycle::End;
use crate::shared::view::ClusterView;
use crate::types::hooks::HooksReport;

/// Time limit for the pending hooks of a node that stops. The second half belongs to the last roles of local hooks.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// A node that stops keeps the agreed order for this long. After that its local events do not wait for those of
/// others.
const STOP_ORDER_TIMEOUT: Duration = Duration::from_secs(1);

/// An action for the driver.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Run this hook for this event, and pass the result to [`Core::ended`].
    Run(Run),
    /// End this hook's runs for this subject as failures. Repeated until they have ended.
    Cancel { hook: String, subject: String },
    /// Record an event about a hook.
    Record { hook: String, severity: Severity, kind: &'static str, what: String, why: String },
}

/// One attempt to run a hook for an event.
#[derive(Clone, Debug, PartialEq)]
pub struct Run {
    pub hook: Arc<Hook>,
    /// The node on which the event happened, and the incarnation of its process.
    pub node: u64,
    life: u64,
    pub event: Event,
    /// The number of the attempt, from 1.
    pub attempt: u32,
    /// Whether the run belongs to a follower instead of a queue.
    follows: bool,
    /// Set if a follower runs without a new event. It distinguishes such runs for receivers that drop duplicates.
    pub repetition: Option<u64>,
}

impl Run {
    /// The ID of the event.
    #[must_use]
    pub fn id(&self) -> Id {
        (self.node, self.life, self.event.sequence)
    }
}

/// The inputs of the core at one moment.
pub struct Inputs<'i> {
    pub view: &'i ClusterView,
    /// The configuration that runs.
    pub config: &'i Arc<ClusterConfig>,
    /// Its version; 0: there is none yet.
    pub version: u64,
    /// Whether the log has caught up since the start, or is no longer waited for.
    pub is_caught_up: bool,
    /// The committed events of all nodes.
    pub chronicle: &'i Chronicle,
    /// The epoch of the replicated log. Each epoch numbers its events separately.
    pub epoch: u64,
    /// The events of this process. They are only read.
    pub events: &'i EventLog,
    pub vips: &'i [VipView],
    /// Whether this node is set to coexist, beside a daemon that runs its own notify scripts.
    pub watches: bool,
    /// The wall clock, ms since 1970.
    pub unix_ms: u64,
}

/// The way in which the saving process has shut down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum StoredEnd {
    Stop,
    Upgrade,
}

/// The state that is saved for the next process.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Stored {
    epoch: u64,
    /// The number of the last committed event that was processed.
    number: u64,
    hooks: BTreeMap<String, StoredQueue>,
    /// Written only at a clean shutdown: until then the file may lag behind the runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    end: Option<(StoredEnd, StoredFollowers)>,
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
pub struct Core {
    /// This node's id, and the incarnation of its process.
    own: (u64, u64),
    /// The configuration, and the last local event at the time when it was applied.
    configured: Option<(Arc<ClusterConfig>, u64)>,
    epoch: u64,
    /// The number of the last committed event that was processed.
    number: u64,
    /// The sequence number of the last local event that was processed.
    seen: u64,
    queues: BTreeMap<String, Queue>,
    followers: Followers,
    /// The addresses that hooks follow, by name.
    addresses: BTreeMap<String, assignments::Address>,
    /// The saved queues of the old process, until the hooks are configured.
    stored: BTreeMap<String, StoredQueue>,
    is_upgrade: bool,
    stopping_since: Option<Time>,
    changes: u64,
}

impl Core {
    /// Continues from what the last process has saved. `own`: this node's id, and the incarnation of its process.
    #[must_use]
    pub fn restore(own: (u64, u64), stored: Stored, is_upgrade: bool) -> Self {
        let (end, followers) = stored.end.unzip();
        Self {
            own,
            configured: None,
            epoch: stored.epoch,
            number: stored.number,
            seen: 0,
            queues: BTreeMap::new(),
            followers: Followers::new(own, followers),
            addresses: BTreeMap::new(),
            stored: stored.hooks,
            is_upgrade: is_upgrade && end == Some(StoredEnd::Upgrade),
            stopping_since: None,
            changes: 0,
        }
    }

    /// The state for the next process, if it differs from the restored one. `end` is `None` while this process goes on.
    #[must_use]
    pub fn save(&self, end: Option<End>) -> Option<Stored> {
        let end = match end {
            None => None,
            Some(End::Stop) => Some((StoredEnd::Stop, self.followers.stored())),
            Some(End::Retire) => Some((StoredEnd::Upgrade, self.followers.stored())),
            Some(End::Withdraw) => return None,
        };
        let hooks = self.queues.iter().map(|(name, queue)| (name.clone(), queue.stored())).collect();
        (self.changes > 0).then_some(Stored { epoch: self.epoch, number: self.number, hooks, end })
    }

    /// A counter that grows whenever the state to save or the report changes.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Whether any event is new or pending. Otherwise a step is needed only for the peers' reports.
    #[must_use]
    pub fn is_busy(&self, chronicle: &Chronicle, events: &EventLog) -> bool {
        self.seen < events.last()
            || self.number < chronicle.newest()
            || self.followers.is_busy()
            || self.queues.values().any(|queue| queue.waiting().len() > 0)
    }

    /// Takes in the current state, and returns the actions that are due.
    pub fn step(&mut self, inputs: &Inputs<'_>, now: Time) -> Vec<Action> {
        let mut actions = Vec::new();
        if !self.update(inputs, now) {
            return actions;
        }
        let mut queues = std::mem::take(&mut self.queues);
        for queue in queues.values_mut() {
            let turns = Turns::new(inputs, self.own, queue, now);
            self.advance(queue, &turns, &mut actions, now);
        }
        // Role changes of one node for one address must reach a hook in order.
        let must_wait = |hook: &str, subject: &str| {
            queues.get(hook).is_some_and(|queue| queue.runs_for_role(self.own.0, subject))
        };
        actions.extend(self.followers.begin(must_wait, now).into_iter().map(Action::Run));
        self.queues = queues;
        self.changes += u64::from(actions.iter().any(|action| !matches!(action, Action::Cancel { .. })));
        actions
    }

    /// Processes the configuration, new events and reports. Returns whether hooks may run.
    fn update(&mut self, inputs: &Inputs<'_>, now: Time) -> bool {
        // The stored hooks may be outdated until the log has caught up. A stop cannot wait for that: a local hook may
        // still have the role from before a crash.
        let has_begun = inputs.version > 0 && (inputs.is_caught_up || self.stopping_since.is_some());
        if !has_begun || inputs.view.is_removed {
            return false;
        }
        if !self.configured.as_ref().is_some_and(|(known, _)| Arc::ptr_eq(known, inputs.config)) {
            self.configure(inputs, now);
        }
        if self.queues.is_empty() {
            return false;
        }
        if inputs.epoch != self.epoch {
            // Event numbers from another epoch of the log refer to other events.
            (self.epoch, self.number) = (inputs.epoch, inputs.chronicle.newest());
            for queue in self.queues.values_mut() {
                queue.reset_numbers(self.number);
                queue.find_numbers(self.own, inputs.chronicle);
            }
            self.changes += 1;
        }
        self.read_local_events(inputs, now);
        self.read_chronicle(inputs, now);
        self.followers.update(inputs, now);
        true
    }

    /// Applies the hooks of a configuration. A new hook gets the events from now on, and this node's roles for the new
    /// addresses of the same configuration, whose elections may have been quicker.
    fn configure(&mut self, inputs: &Inputs<'_>, now: Time) {
        let (config, newest, last) = (inputs.config, inputs.chronicle.newest(), inputs.events.last());
        let (known, since) = self.configured.replace((Arc::clone(config), last)).unzip();
        if self.queues.is_empty() && self.stored.is_empty() {
            if config.hooks.is_empty() {
                return;
            }
            // Without hooks, no events were tracked until now.
            (self.epoch, self.number, self.seen) = (inputs.epoch, newest, last);
        }
        let known: BTreeSet<String> =
            known.iter().flat_map(|known| &known.vips).map(|vip| subject_of(&vip.name)).collect();
        let is_early = |event: &Event| {
            event.sequence <= last && role_of(event).is_some() && !known.contains(&event.subject)
        };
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
                    for event in inputs.events.after(since.unwrap_or(0)).into_iter().filter(is_early) {
                        queue.push(self.own, &event, now);
                    }
                    queue.find_numbers(self.own, inputs.chronicle);
                    queue
                }
            };
            self.queues.insert(hook.name.clone(), queue);
        }
        self.followers.configure(config, now);
        self.stored.clear();
        self.changes += 1;
    }

    /// The driver has taken the chronicle before this call, so all local events in there are known afterwards.
    fn read_local_events(&mut self, inputs: &Inputs<'_>, now: Time) {
        for event in inputs.events.next(self.seen, EVENTS_KEPT) {
            let queues = self.queues.values_mut();
            for queue in queues.filter(|queue| !(inputs.watches && queue.is_watched_role(&event))) {
                self.changes += u64::from(queue.on_local_event(self.own, &event, now));
            }
            self.changes += u64::from(self.followers.on_local_event(&event, now));
            self.seen = event.sequence;
        }
        let is_stopping = self.stopping_since.is_some();
        for queue in self.queues.values_mut() {
            self.changes += u64::from(queue.add_missed_roles(self.own, inputs, is_stopping, now));
        }
    }

    /// Queues the newly committed events, and drops those that another node has done.
    fn read_chronicle(&mut self, inputs: &Inputs<'_>, now: Time) {
        let new = inputs.chronicle.after(self.number).map(Arc::as_ref);
        let new: Vec<(&Remembered, bool)> =
            new.map(|it| (it, duplicates::is_duplicate(inputs.chronicle, it))).collect();
        for queue in self.queues.values_mut().filter(|queue| !queue.hook().local) {
            let turns = Turns::new(inputs, self.own, queue, now);
            for &(remembered, is_duplicate) in &new {
                let age = Duration::from_millis(inputs.unix_ms.saturating_sub(remembered.event.unix_ms));
                let is_done = is_duplicate || turns.progress().any(|(_, it)| it.covers(remembered.number));
                self.changes += u64::from(queue.agreed(self.own, (remembered, age), is_done, now));
            }
            for (node, progress) in turns.progress() {
                self.changes += u64::from(queue.drop_done(node, progress));
            }
        }
        self.number = self.number.max(inputs.chronicle.newest());
    }

    /// Skips the outdated events of a queue, and begins the next run if it is this node's.
    fn advance(&mut self, queue: &mut Queue, turns: &Turns<'_>, actions: &mut Vec<Action>, now: Time) {
        let stopping_for = self.stopping_since.map(|since| now.since(since));
        let is_hurried = stopping_for >= Some(STOP_ORDER_TIMEOUT);
        let needs_last_roles = queue.hook().local && stopping_for >= Some(STOP_TIMEOUT / 2);
        let cancel = |queue: &Queue, subject| Action::Cancel { hook: queue.hook().name.clone(), subject };
        coverage::mark_if("hooks: a node stops with roles from before an upgrade", || {
            is_hurried && queue.hook().local && queue.waiting().any(|it| !it.is_of(self.own))
        });
        if needs_last_roles {
            let in_the_way = queue.prioritize_last_roles();
            actions.extend(in_the_way.map(|subject| cancel(queue, subject)));
        } else if is_hurried && !queue.hook().local {
            // A local hook has only this node's events, and those from before an upgrade must stay first.
            queue.prioritize(self.own);
        }
        let mut runner = Runner::Undecided;
        loop {
            self.changes += u64::from(queue.pass_turn(|number| turns.last_ticket(number), now));
            let Some(first) = queue.first() else { break };
            runner = turns.runner(queue, first, stopping_for.is_some());
            if runner != Runner::Peer && queue.is_outdated() {
                queue.skip();
                self.changes += 1;
                continue;
            }
            let subject = &first.event.subject;
            if role_of(&first.event).is_some() && self.followers.is_running(&queue.hook().name, subject) {
                actions.extend(needs_last_roles.then(|| cancel(queue, subject.clone())));
            } else if runner == Runner::Local && (is_hurried || !turns.is_running_elsewhere()) {
                actions.extend(queue.begin(now).map(Action::Run));
            }
            break;
        }
        queue.peer_runs = runner == Runner::Peer;
        actions.extend(queue.report_lost(now));
    }

    /// Takes the result of an attempt, and returns the event to record.
    pub fn ended(&mut self, run: &Run, result: Result<(), HookFailure>, now: Time) -> Option<Action> {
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

    /// Notes the version of a hook's certificate. Returns whether it is new, so that the driver has to record an event.
    ///
    /// This does not count as a change. So the version is saved only together with its queued event.
    pub(super) fn announce(&mut self, hook: &str, version: String) -> bool {
        self.queues
            .get_mut(hook)
            .is_some_and(|queue| std::mem::replace(&mut queue.announced, version) != queue.announced)
    }

    /// Records the result of an operator's test run on this node.
    pub(super) fn tested(&mut self, hook: &str, passed: bool, now: Time) {
        self.changes += 1;
        self.followers.tested(hook, passed, now);
        if let Some(queue) = self.queues.get_mut(hook).filter(|_| passed) {
            queue.has_passed_test();
        }
    }

    /// Records that the node is stopping and has released its addresses. Failed runs get one more attempt.
    pub fn stop(&mut self, inputs: &Inputs<'_>, now: Time) {
        self.stopping_since = Some(now);
        let has_hooks = self.update(inputs, now);
        self.changes += u64::from(has_hooks);
        self.queues.values_mut().for_each(|queue| queue.retry.expedite());
    }

    /// Whether a node that stops has nothing left to wait for: its local events are done, or wait behind a failure.
    #[must_use]
    pub fn has_finished(&self, now: Time) -> bool {
        let has_finished = |queue: &Queue| {
            let is_own = |waiting: &Waiting| queue.hook().local || waiting.is_of(self.own);
            let is_passed_on = queue.peer_runs && queue.first().is_some_and(is_own);
            let is_stuck = is_passed_on || !queue.retry.pause(now).is_zero();
            queue.running_since().is_none() && (is_stuck || !queue.waiting().any(is_own))
        };
        !self.followers.is_busy() && self.queues.values().all(has_finished)
    }

    /// Takes in the last events of a process that ends in order. The next process reports a standby's role as new, so
    /// hooks that were added later note it too.
    pub fn close(&mut self, inputs: &Inputs<'_>, now: Time) {
        self.update(inputs, now);
        let standby = inputs.vips.iter().filter(|vip| vip.role == Role::Standby);
        let standby: Vec<String> = standby.map(|vip| vip.name.clone()).collect();
        self.queues.values_mut().for_each(|queue| queue.assume_role(Role::Standby, &standby));
    }

    /// The report for the other nodes; `None`: there are no hooks.
    #[must_use]
    pub fn report(&self) -> Option<HooksReport> {
        let progress = |(name, queue): (&String, &Queue)| {
            (name.clone(), queue.progress(self.own, self.number, self.seen))
        };
        (!self.queues.is_empty()).then(|| HooksReport {
            life: self.own.1,
            epoch: self.epoch,
            hooks: self.queues.iter().map(progress).collect(),
            claims: self.followers.claims(),
            stopping: self.stopping_since.is_some(),
            assignments: Some(self.assignment_reports()),
            orphans: self.followers.orphans.clone(),
        })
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
#[must_use]
pub fn role_of(event: &Event) -> Option<Role> {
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

/// Cuts the reason of a failure for a report, which has 16 KiB for everything.
pub(super) fn short_reason(why: &str) -> &str {
    const BYTES_MAX: usize = 160;
    &why[..why.floor_char_boundary(BYTES_MAX)]
}

/// The subject of the events about a hook.
#[must_use]
pub fn subject_of_hook(hook: &str) -> String {
    format!("{HOOK} {hook}")
}

#[cfg(test)]
mod tests;

//! Decides which event's hook runs on this node, and when. Pure: the events, what the other nodes tell, and `now` go in,
//! [`Action`]s come out.
//!
//! The nodes share their events in an agreed order ([`Chronicle`]), and each node has all that a hook is still to run for in
//! that order. The first of them runs, on the node on which it happened: that is the one which has just got an address.
//! Each node tells the others how far it knows each hook to be done ([`Progress`]); they strike out the same. What a node
//! has not done when it dies, another one does.
//!
//! | the nodes | what runs here |
//! |---|---|
//! | hear each other | the own events, each after all that was agreed on before it |
//! | are parted, or one is dead | the own events at once, agreed on or not; after [`SETTLE`] those of the silent node too |
//!
//! So an event is handled at least once, by one node as long as the nodes hear each other, and in order.

mod queue;
mod twins;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::model::Hook;
use cygnet_ha::events::{Event, Severity};
use cygnet_ha::state::{Chronicle, Remembered};
use cygnet_ha::time::{Time, milliseconds};
use serde::{Deserialize, Serialize};

use crate::control::hooks::{FailingHook, HooksReport, Progress};
pub(super) use queue::{Id, Waiting};
use queue::{Queue, Whose};

/// When a node has come or gone, nobody takes over the events of others for so long: until then all know who is there, and
/// what is running. Longer than a report takes, and than a silent node counts as heard.
pub(super) const SETTLE: Duration = Duration::from_secs(2);

/// An own event waits so long for its place in the agreed order, while the nodes hear each other. Usually it takes 0.1 s.
const AGREE_WITHIN: Duration = Duration::from_millis(500);

/// Maximum length of a failure's reason in a report, which has 16 KiB for everything.
const REASON_BYTES_MAX: usize = 160;

/// What is to be done.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    /// Run this hook for this event. [`Core::ended`] hears how it went.
    Run(Run),
    /// Record an event about a hook.
    Tell { hook: String, severity: Severity, kind: &'static str, what: String, why: String },
}

/// One attempt.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Run {
    pub(super) hook: Arc<Hook>,
    /// The node on which it happened, and its life.
    pub(super) node: u64,
    life: u64,
    pub(super) event: Event,
    /// Counts from 1.
    pub(super) attempt: u32,
}

impl Run {
    /// The event, for [`Core::ended`].
    pub(super) fn id(&self) -> Id {
        (self.node, self.life, self.event.sequence)
    }
}

/// What the node sees at this moment.
pub(super) struct View<'v> {
    /// The events that the nodes have agreed on.
    pub(super) chronicle: &'v Chronicle,
    /// The own events after [`Core::seen`]. To be read after the chronicle, so that all own events in there are known.
    pub(super) own: &'v [Event],
    /// The nodes that are heard and run the same configuration, with their reports.
    pub(super) heard: &'v BTreeMap<u64, HooksReport>,
    /// Whether the nodes can agree on anything.
    pub(super) quorum: bool,
    /// The life of the log; another one may count differently.
    pub(super) epoch: u64,
    /// The time of day, as events have it.
    pub(super) unix_ms: u64,
}

/// What outlives the process.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Stored {
    epoch: u64,
    /// The last agreed event that was looked at.
    number: u64,
    hooks: BTreeMap<String, StoredQueue>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct StoredQueue {
    from: u64,
    waiting: Vec<Waiting>,
}

/// All hooks of a node.
pub(super) struct Core {
    /// This node, and its life.
    own: (u64, u64),
    epoch: u64,
    number: u64,
    seen: u64,
    queues: BTreeMap<String, Queue>,
    /// From before the start, until the hooks are configured.
    stored: BTreeMap<String, StoredQueue>,
    heard: BTreeMap<u64, HooksReport>,
    /// Since when the same nodes are heard.
    same_since: Time,
    quorum: bool,
    changes: u64,
}

impl Core {
    /// `own`: this node's number, and its life.
    pub(super) fn new(own: (u64, u64), stored: Stored, now: Time) -> Self {
        Self {
            own,
            epoch: stored.epoch,
            number: stored.number,
            seen: 0,
            queues: BTreeMap::new(),
            stored: stored.hooks,
            heard: BTreeMap::new(),
            same_since: now,
            quorum: false,
            changes: 0,
        }
    }

    /// The last own event that was looked at.
    pub(super) fn seen(&self) -> u64 {
        self.seen
    }

    /// The last agreed event that was looked at.
    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// Grows with each change of what is to be stored and told.
    pub(super) fn changes(&self) -> u64 {
        self.changes
    }

    /// Takes the hooks of a configuration. A new one begins with the events that come from now on.
    pub(super) fn configure(&mut self, hooks: &[Hook], view: &View<'_>, now: Time) {
        let (newest, last) =
            (view.chronicle.newest(), view.own.last().map_or(self.seen, |last| last.sequence));
        if self.queues.is_empty() && self.stored.is_empty() {
            // Nobody has counted until now.
            (self.epoch, self.number, self.seen) = (view.epoch, newest, last);
        }
        let mut before = std::mem::take(&mut self.queues);
        for hook in hooks {
            let queue = match (before.remove(&hook.name), self.stored.remove(&hook.name)) {
                (Some(mut queue), _) => {
                    queue.configure(hook, newest, last);
                    queue
                }
                (None, Some(stored)) => Queue::restored(hook, stored.from, stored.waiting, now),
                (None, None) => Queue::new(hook, newest, last),
            };
            self.queues.insert(hook.name.clone(), queue);
        }
        self.stored.clear();
        self.changes += 1;
    }

    /// Takes in what is new.
    pub(super) fn look(&mut self, view: &View<'_>, now: Time) {
        self.hear(view, now);
        if view.epoch != self.epoch {
            // The numbers of another log mean other events.
            (self.epoch, self.number) = (view.epoch, view.chronicle.newest());
            self.queues.values_mut().for_each(|queue| queue.begin_anew(self.number));
            self.changes += 1;
        }
        for event in view.own.iter().filter(|event| event.sequence > self.seen) {
            for queue in self.queues.values_mut() {
                self.changes += u64::from(queue.happened_here(self.own, event, now));
            }
        }
        self.seen = view.own.last().map_or(self.seen, |last| last.sequence.max(self.seen));
        for remembered in view.chronicle.after(self.number) {
            self.agreed(view, remembered, now);
        }
        self.number = self.number.max(view.chronicle.newest());
        for (name, queue) in &mut self.queues {
            for progress in told(&self.heard, name) {
                self.changes += u64::from(queue.strike(progress));
            }
        }
    }

    fn hear(&mut self, view: &View<'_>, now: Time) {
        let of_log = |report: &&HooksReport| report.epoch == view.epoch;
        let who = |heard: &BTreeMap<u64, HooksReport>| -> Vec<(u64, u64)> {
            heard.iter().map(|(id, report)| (*id, report.life)).collect()
        };
        let heard: BTreeMap<u64, HooksReport> = view
            .heard
            .iter()
            .filter(|(_, report)| of_log(report))
            .map(|(id, report)| (*id, report.clone()))
            .collect();
        for (name, queue) in &mut self.queues {
            let passed = |report: Option<&HooksReport>| Some(report?.hooks.get(name)?.passed);
            let has_passed =
                |id| passed(self.heard.get(id)).is_some_and(|before| passed(heard.get(id)) > Some(before));
            if heard.keys().any(has_passed) {
                queue.failure = None;
            }
        }
        if who(&heard) != who(&self.heard) {
            self.same_since = now;
        }
        (self.heard, self.quorum) = (heard, view.quorum);
    }

    fn agreed(&mut self, view: &View<'_>, remembered: &Remembered, now: Time) {
        let is_twin = twins::is_known(view.chronicle, remembered);
        let age = Duration::from_millis(view.unix_ms.saturating_sub(remembered.event.unix_ms));
        for (name, queue) in &mut self.queues {
            let is_done = told(&self.heard, name).any(|progress| progress.covers(remembered.number));
            let changed = queue.agreed(self.own, (remembered, age), is_twin || is_done, now);
            self.changes += u64::from(changed);
        }
    }

    /// What is to be done now.
    pub(super) fn turn(&mut self, now: Time) -> Vec<Action> {
        let mut actions = Vec::new();
        let mut queues = std::mem::take(&mut self.queues);
        for (name, queue) in &mut queues {
            let mut is_theirs = false;
            while let Some(first) = queue.first() {
                let whose = self.whose(name, queue, first, now);
                is_theirs = whose == Whose::Theirs;
                let is_outdated = whose != Whose::Theirs && queue.is_outdated();
                if is_outdated {
                    queue.leave_out();
                    self.changes += 1;
                    continue;
                }
                let is_running = told(&self.heard, name).any(|progress| progress.running);
                if whose == Whose::Ours
                    && !is_running
                    && let Some(run) = queue.begin(now)
                {
                    self.changes += 1;
                    actions.push(Action::Run(run));
                }
                break;
            }
            actions.extend(queue.tell_lost(now, is_theirs));
        }
        self.queues = queues;
        actions
    }

    /// Who runs the hook for an event.
    fn whose(&self, name: &str, queue: &Queue, waiting: &Waiting, now: Time) -> Whose {
        let is_settled = now.since(self.same_since) >= SETTLE;
        let later = |is_ours| if is_ours { Whose::Ours } else { Whose::Nobodys };
        let of_this_life = (waiting.node, waiting.life) == self.own;
        let Some(number) = waiting.number else {
            let is_alone = self.heard.is_empty() || !self.quorum;
            return later(if of_this_life {
                is_alone || queue.waits(waiting, now) >= AGREE_WITHIN
            } else {
                is_settled
            });
        };
        if of_this_life {
            return Whose::Ours;
        }
        // Who has begun with this hook later knows nothing of the event.
        let knows =
            |report: &HooksReport| report.hooks.get(name).is_some_and(|progress| progress.from < number);
        if self.heard.get(&waiting.node).is_some_and(|report| report.life == waiting.life && knows(report)) {
            return Whose::Theirs;
        }
        let mut others = self.heard.iter().filter(|(_, report)| knows(report));
        match others.any(|(id, _)| *id < self.own.0) {
            true => Whose::Theirs,
            false => later(is_settled),
        }
    }

    /// How an attempt has ended.
    pub(super) fn ended(
        &mut self,
        hook: &str,
        id: Id,
        result: Result<(), String>,
        now: Time,
    ) -> Option<Action> {
        self.changes += 1;
        self.queues.get_mut(hook)?.ended(id, result, now)
    }

    /// What the other nodes are told.
    pub(super) fn report(&self) -> HooksReport {
        let progress = |(name, queue): (&String, &Queue)| (name.clone(), queue.progress(self.number));
        HooksReport { life: self.own.1, epoch: self.epoch, hooks: self.queues.iter().map(progress).collect() }
    }

    /// The hooks whose last run has failed here, unless another node has run them successfully since.
    pub(super) fn failing(&self, now: Time) -> Vec<FailingHook> {
        let failing = |(name, queue): (&String, &Queue)| {
            let (since, why) = queue.failure.as_ref()?;
            let reason = why[..why.floor_char_boundary(REASON_BYTES_MAX)].to_owned();
            Some(FailingHook { name: name.clone(), reason, for_ms: milliseconds(now.since(*since)) })
        };
        self.queues.iter().filter_map(failing).collect()
    }

    /// What is to be stored.
    pub(super) fn stored(&self) -> Stored {
        let queue = |(name, queue): (&String, &Queue)| {
            (name.clone(), StoredQueue { from: queue.from(), waiting: queue.waiting().cloned().collect() })
        };
        Stored { epoch: self.epoch, number: self.number, hooks: self.queues.iter().map(queue).collect() }
    }

    /// What waits for each hook, for people.
    pub(super) fn queues(&self) -> impl Iterator<Item = (&String, &Queue)> {
        self.queues.iter()
    }
}

/// What the nodes that are heard tell of a hook.
fn told<'h>(heard: &'h BTreeMap<u64, HooksReport>, hook: &str) -> impl Iterator<Item = &'h Progress> {
    heard.values().filter_map(move |report| report.hooks.get(hook))
}

#[cfg(test)]
mod tests;

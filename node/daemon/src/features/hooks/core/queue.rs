//! The queue of pending events of one hook.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::coverage;
use cygnet_base::events::{CLEARED, Event, Severity};
use cygnet_base::time::Time;
use cygnet_config::model::Hook;
use cygnet_ha::state::{Chronicle, Remembered};
use cygnet_ha::vip::Role;
use cygnet_traffic::hash::hash_of_name;
use serde::{Deserialize, Serialize};

use super::duplicates::are_alike;
use super::retry::{Ended, HookFailure, PAUSE_MAX, Retry};
use super::roles::Roles;
use super::{Action, Inputs, Run, role_of, subject_of, synthetic_event};
use crate::types::hooks::{Progress, Turn};

/// Maximum number of ordinary events that wait for one hook; beyond that the oldest are lost. At some 300 bytes each:
/// 75 KiB.
pub(super) const WAITING_MAX: usize = 256;
/// Maximum number of alerts, all-clears and changes of role, which ordinary events never displace. Allows for several
/// outages of all services, seen by two nodes.
pub(super) const VITAL_MAX: usize = 4096;
/// Minimum interval between two alerts about lost events.
const LOST_REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// After a failed attempt, a node lets the others try first for this multiple of the time that the attempt took. So one
/// that runs into timeouts does not hold up each of its events.
const YIELD_FACTOR: u32 = 10;

/// Identifies an event: the node, the incarnation of its process, and the sequence number.
pub type Id = (u64, u64, u64);

/// A pending event of a hook.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Waiting {
    /// The event's number in the shared history; `None`: it is not committed yet.
    pub(super) number: Option<u64>,
    pub(super) node: u64,
    pub(super) life: u64,
    pub(super) event: Event,
    /// When this node learnt of the event.
    #[serde(skip)]
    pub(super) since: Time,
    /// When this node learnt of its commit. Only then has the event set out for the other nodes.
    #[serde(skip)]
    pub(super) committed_at: Time,
    /// This node's ticket for the event, which decides whose turn it is.
    #[serde(skip)]
    pub(super) ticket: u32,
}

impl Waiting {
    fn id(&self) -> Id {
        (self.node, self.life, self.event.sequence)
    }

    fn log_order(&self) -> u64 {
        self.number.unwrap_or(u64::MAX)
    }

    pub(super) fn is_of(&self, node: (u64, u64)) -> bool {
        (self.node, self.life) == node
    }

    /// Whether the event counts against [`VITAL_MAX`].
    fn is_vital(&self) -> bool {
        let event = &self.event;
        event.severity == Severity::Alert || event.kind.ends_with(CLEARED) || role_of(event).is_some()
    }
}

/// The saved form of a queue, for the next process.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct StoredQueue {
    from: u64,
    pub(super) waiting: Vec<Waiting>,
    #[serde(default)]
    roles: BTreeMap<String, Role>,
    /// See [`Roles::stale`].
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    stale_roles: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    announced: String,
}

/// The pending events of one hook.
pub(super) struct Queue {
    hook: Arc<Hook>,
    /// [`Turn::filter`].
    filter: u32,
    /// Committed events up to this number are older than the queue.
    from: u64,
    /// Local events up to this sequence number are older than the hook.
    began: u64,
    waiting: VecDeque<Waiting>,
    /// Empty unless the hook is local.
    roles: Roles,
    /// The number of events that [`Queue::add_missed_roles`] has made.
    synthetic: u64,
    running: Option<(Id, Time)>,
    /// The event of the last attempt.
    tried: Option<Id>,
    pub(super) retry: Retry,
    /// An attempt has failed, and the other nodes have not got their turn yet.
    owes_turn: bool,
    yields_until: Time,
    /// Whether the first event was left to a peer at the last step.
    pub(super) peer_runs: bool,
    passed: u64,
    /// [`Progress::passed`] of each other node.
    passed_elsewhere: BTreeMap<u64, u64>,
    /// The last version of the hook's certificate for which this node has recorded an event.
    pub(super) announced: String,
    lost: u64,
    lost_reported: Option<Time>,
}

impl Queue {
    pub(super) fn new(hook: &Hook, from: u64, began: u64) -> Self {
        Self {
            hook: Arc::new(hook.clone()),
            filter: filter_of(hook),
            from,
            began,
            waiting: VecDeque::new(),
            roles: Roles::default(),
            synthetic: 0,
            running: None,
            tried: None,
            retry: Retry::default(),
            owes_turn: false,
            yields_until: Time::ZERO,
            peer_runs: false,
            passed: 0,
            passed_elsewhere: BTreeMap::new(),
            announced: String::new(),
            lost: 0,
            lost_reported: None,
        }
    }

    /// Continues the queue of the old process. A local hook for events does so only after an upgrade: after a restart,
    /// the roles in its events are no longer those of the node.
    pub(super) fn restored(hook: &Hook, stored: StoredQueue, is_upgrade: bool, now: Time) -> Self {
        let mut queue = Self::new(hook, stored.from, 0);
        queue.announced = stored.announced;
        if is_upgrade || !hook.local || hook.certificate.is_some() {
            let wanted = stored.waiting.into_iter().filter(|waiting| hook.wants(&waiting.event));
            queue.waiting =
                wanted.map(|waiting| Waiting { since: now, committed_at: now, ..waiting }).collect();
            if !hook.local {
                coverage::mark_if("hooks: a queue was stored out of order", || !queue.is_sorted());
                // A stop puts the node's own events first.
                queue.sort_from(0);
            }
            queue.roles = Roles::after_upgrade(stored.roles, stored.stale_roles);
        } else {
            let unfinished = stored.waiting.into_iter().filter(|waiting| role_of(&waiting.event).is_some());
            queue.roles = Roles::after_restart(stored.roles, unfinished.map(|waiting| waiting.event.subject));
        }
        queue
    }

    pub(super) fn stored(&self) -> StoredQueue {
        StoredQueue {
            from: self.from,
            waiting: self.waiting.clone().into(),
            roles: self.roles.last.clone(),
            stale_roles: self.roles.stale.clone(),
            announced: self.announced.clone(),
        }
    }

    pub(super) fn hook(&self) -> &Hook {
        &self.hook
    }

    pub(super) fn filter(&self) -> u32 {
        self.filter
    }

    /// Whether the committed event of this number is older than the queue.
    pub(super) fn began_after(&self, number: u64) -> bool {
        number <= self.from
    }

    /// Applies new settings. `number` is that of the newest committed event, `last` that of the newest local one.
    pub(super) fn configure(&mut self, hook: &Hook, node: u64, number: u64, last: u64) {
        if (&self.hook.events, &self.hook.about, self.hook.local) != (&hook.events, &hook.about, hook.local) {
            // The new settings may match events that were skipped before.
            (self.filter, self.from, self.began) = (filter_of(hook), number, last);
            self.waiting
                .retain(|waiting| hook.wants(&waiting.event) && (!hook.local || waiting.node == node));
            self.roles = Roles::default();
        }
        if *self.hook != *hook {
            // The new settings may have fixed the failure.
            (self.retry, self.yields_until) = (Retry::default(), Time::ZERO);
            self.hook = Arc::new(hook.clone());
        }
    }

    /// The epoch of the log has changed, so its events have other numbers.
    pub(super) fn reset_numbers(&mut self, number: u64) {
        self.from = number;
        self.waiting.iter_mut().for_each(|waiting| waiting.number = None);
    }

    /// Numbers the local events that were committed before the queue began to read the history. The peers may wait for
    /// them, so they must not wait behind the peers' later events.
    pub(super) fn find_numbers(&mut self, own: (u64, u64), chronicle: &Chronicle) {
        if self.hook.local {
            return;
        }
        let committed = chronicle.after(0).filter(|it| (it.node, it.life) == own && it.number <= self.from);
        let numbers: BTreeMap<u64, u64> = committed.map(|it| (it.event.sequence, it.number)).collect();
        for waiting in self.waiting.iter_mut().filter(|waiting| waiting.is_of(own)) {
            waiting.number = numbers.get(&waiting.event.sequence).copied();
            coverage::mark_if("hooks: an event was committed before its hook began", || {
                waiting.number.is_some()
            });
        }
        self.sort_from(0);
    }

    /// From this position on, puts the committed events first, in the order of the log. With another order than the
    /// peers', each would wait for the other.
    fn sort_from(&mut self, at: usize) {
        let events = self.waiting.make_contiguous().get_mut(at..).unwrap_or_default();
        events.sort_by_key(Waiting::log_order);
    }

    fn is_sorted(&self) -> bool {
        self.waiting.iter().is_sorted_by_key(Waiting::log_order)
    }

    /// Queues a new local event. Returns whether anything has changed.
    pub(super) fn on_local_event(&mut self, own: (u64, u64), event: &Event, now: Time) -> bool {
        event.sequence > self.began && self.push(own, event, now)
    }

    /// Whether a local hook must not get this event while the node watches.
    pub(super) fn is_watched_role(&self, event: &Event) -> bool {
        self.hook.local
            && role_of(event).is_some_and(|role| !self.roles.applies_while_watching(&event.subject, role))
    }

    /// Queues the roles that a local hook has missed. Returns whether there were any.
    pub(super) fn add_missed_roles(
        &mut self,
        own: (u64, u64),
        inputs: &Inputs<'_>,
        is_stopping: bool,
        now: Time,
    ) -> bool {
        if !self.hook.local {
            return false;
        }
        let missed = self.roles.missed(inputs, is_stopping, now);
        for (subject, role) in &missed {
            // Counts down from the top, so that the ID is that of no real event.
            let sequence = u64::MAX - self.synthetic;
            self.synthetic += 1;
            let why = "the hook's last run was for another role".to_owned();
            self.push(
                own,
                &Event { sequence, why, ..synthetic_event(subject.clone(), *role, inputs.unix_ms) },
                now,
            );
        }
        !missed.is_empty()
    }

    /// Queues a local event, even one that is older than the hook. Returns whether anything has changed.
    pub(super) fn push(&mut self, (node, life): (u64, u64), event: &Event, now: Time) -> bool {
        let role = role_of(event).filter(|_| self.hook.local);
        if let Some(role) = role {
            if !self.roles.enter(&event.subject, role) {
                return false;
            }
            // A retry would act on a role that the node no longer has.
            let retried = self.retried().filter(|id| !self.is_running(*id));
            self.waiting
                .retain(|waiting| Some(waiting.id()) != retried || !is_role_for(waiting, &event.subject));
        }
        let is_wanted = self.hook.wants(event);
        if is_wanted {
            self.waiting.push_back(Waiting {
                number: None,
                node,
                life,
                event: event.clone(),
                since: now,
                committed_at: now,
                ticket: 0,
            });
            self.evict_excess();
        }
        is_wanted || role.is_some()
    }

    /// Assumes a role for those of the addresses that have had no event since the hook was added.
    pub(super) fn assume_role(&mut self, role: Role, vips: &[String]) {
        for vip in vips.iter().filter(|_| self.hook.local) {
            self.roles.last.entry(subject_of(vip)).or_insert(role);
        }
    }

    /// Processes a committed event of this age, and returns whether the queue has changed. `is_done`: the hook has run
    /// for it elsewhere.
    pub(super) fn agreed(
        &mut self,
        own: (u64, u64),
        (remembered, age): (&Remembered, Duration),
        is_done: bool,
        now: Time,
    ) -> bool {
        let Remembered { number, node, life, event } = remembered;
        let id = (*node, *life, event.sequence);
        let known = self.waiting.iter().position(|waiting| waiting.id() == id);
        if let Some(at) = known.filter(|_| self.is_running(id)) {
            let running = &mut self.waiting[at];
            running.number = Some(*number);
            running.committed_at = now;
            self.sort_from(at);
            return true;
        }
        let known = known.and_then(|at| self.waiting.remove(at));
        // A pending local event is in the queue already.
        let is_new = (*node, *life) != own && self.hook.wants(event);
        let (since, ticket) = known.as_ref().map_or((now, 0), |known| (known.since, known.ticket));
        if is_done || known.is_none() && (!is_new || *number <= self.from || self.is_too_old(age)) {
            return known.is_some();
        }
        // Inserted before the events that are not committed yet: the local ones, and the later ones of its process.
        let is_fresh = |waiting: &Waiting| {
            waiting.number.is_none() && (waiting.is_of(own) || waiting.is_of((*node, *life)))
        };
        let at = self.waiting.iter().position(is_fresh).unwrap_or(self.waiting.len());
        coverage::mark_if("hooks: a commit precedes the stored events of its process", || {
            self.waiting.get(at).is_some_and(|next| !next.is_of(own))
        });
        let waiting = Waiting {
            number: Some(*number),
            node: *node,
            life: *life,
            event: event.clone(),
            since,
            committed_at: now,
            ticket,
        };
        self.waiting.insert(at, waiting);
        self.sort_from(at);
        self.evict_excess();
        true
    }

    /// Whether a committed event is too old to run the hook for. A node that returns after a week finds all events
    /// since then, and perhaps no peer that knows which are done.
    fn is_too_old(&self, age: Duration) -> bool {
        age > self.hook.retry_for.max(PAUSE_MAX)
    }

    /// Drops the events that a peer reports as done. Returns whether there were any.
    pub(super) fn drop_done(&mut self, node: (u64, u64), progress: &Progress) -> bool {
        let (before, running) = (self.waiting.len(), self.running.map(|(id, _)| id));
        self.waiting.retain(|waiting| {
            let is_done = waiting.number.is_some_and(|number| progress.covers(number))
                || waiting.is_of(node) && waiting.event.sequence <= progress.sequence;
            running == Some(waiting.id()) || !is_done
        });
        if self.passed_elsewhere.insert(node.0, progress.passed).is_some_and(|known| known < progress.passed)
        {
            self.has_recovered();
        }
        self.waiting.len() != before
    }

    /// Lets the other nodes try first, after a failure. `last_ticket` returns their highest ticket for a committed event.
    /// Returns whether a ticket was drawn.
    pub(super) fn pass_turn(&mut self, last_ticket: impl Fn(Option<u64>) -> u32, now: Time) -> bool {
        let has_failed = std::mem::take(&mut self.owes_turn);
        let is_idle = self.running.is_none();
        // The other nodes wait for the first committed event, which may be held up by one that they do not have.
        let next = self.waiting.iter().position(|waiting| waiting.number.is_some()).unwrap_or(0);
        let yields = now < self.yields_until || next > 0 && self.retry.is_retrying();
        let next = self.waiting.get_mut(next).filter(|_| is_idle);
        let Some(next) = next.filter(|next| has_failed || next.ticket == 0 && yields) else {
            return false;
        };
        next.ticket = next.ticket.max(last_ticket(next.number)).saturating_add(1);
        true
    }

    fn evict_excess(&mut self) {
        if self.waiting.len() <= WAITING_MAX {
            return;
        }
        let vital = self.waiting.iter().filter(|waiting| waiting.is_vital()).count();
        for (is_vital, count, max) in
            [(true, vital, VITAL_MAX), (false, self.waiting.len() - vital, WAITING_MAX)]
        {
            let may_go = |waiting: &Waiting| waiting.is_vital() == is_vital && !self.is_running(waiting.id());
            if count > max
                && let Some(oldest) = self.waiting.iter().position(may_go)
            {
                self.waiting.remove(oldest);
                self.lost += 1;
            }
        }
    }

    /// Moves the events of this node to the front.
    pub(super) fn prioritize(&mut self, own: (u64, u64)) {
        self.waiting.make_contiguous().sort_by_key(|waiting| !waiting.is_of(own));
    }

    /// Gives the rest of a stop to the last role of each address: skips the earlier ones, and moves it to the front.
    /// Returns the subject of a run that is in its way.
    pub(super) fn prioritize_last_roles(&mut self) -> Option<String> {
        let roles = self.waiting.iter().filter(|waiting| role_of(&waiting.event).is_some());
        let last: BTreeMap<&str, Id> = roles.map(|waiting| (&*waiting.event.subject, waiting.id())).collect();
        let (last, running): (BTreeSet<Id>, _) =
            (last.into_values().collect(), self.running.map(|(id, _)| id));
        self.waiting.retain(|waiting| {
            role_of(&waiting.event).is_none() || last.contains(&waiting.id()) || running == Some(waiting.id())
        });
        // The run in progress stays first, or the next call would take it for the last role.
        let rank = |waiting: &Waiting| (running != Some(waiting.id()), !last.contains(&waiting.id()));
        self.waiting.make_contiguous().sort_by_key(rank);
        let in_the_way = running.filter(|id| !last.is_empty() && !last.contains(id))?;
        self.waiting.iter().find(|waiting| waiting.id() == in_the_way).map(|it| it.event.subject.clone())
    }

    /// The next event, unless a run is in progress.
    pub(super) fn first(&self) -> Option<&Waiting> {
        self.waiting.front().filter(|_| self.running.is_none())
    }

    /// Whether the first event needs no run from this queue: a newer one supersedes it, or the hook follows the holder.
    pub(super) fn is_outdated(&self) -> bool {
        let first = self.waiting.front().filter(|_| self.hook.latest_only || self.hook.certificate.is_some());
        first.is_some_and(|first| {
            // Until its commit, an event may turn out to be a duplicate, for which no node runs the hook.
            let supersedes = |later: &Waiting| {
                let may_be_duplicate = later.number.is_none() && are_alike(&first.event, &later.event);
                later.event.subject == first.event.subject && !may_be_duplicate
            };
            role_of(&first.event) == Some(Role::Active) && self.hook.follows_holder(&first.event.subject)
                || self.waiting.iter().skip(1).any(supersedes)
        })
    }

    /// Skips the first event.
    pub(super) fn skip(&mut self) {
        debug_assert!(self.running.is_none(), "no event is skipped during a run");
        self.waiting.pop_front();
    }

    /// Starts the run for the first event, if its retry delay is over.
    pub(super) fn begin(&mut self, now: Time) -> Option<Run> {
        let first = self.waiting.front().filter(|_| self.running.is_none())?;
        if self.tried.replace(first.id()) != Some(first.id()) {
            self.retry.restart();
        }
        let attempt = self.retry.attempt(now)?;
        self.running = Some((first.id(), now));
        let (hook, event) = (Arc::clone(&self.hook), first.event.clone());
        Some(Run {
            hook,
            node: first.node,
            life: first.life,
            event,
            attempt,
            follows: false,
            repetition: None,
        })
    }

    /// Takes the result of an attempt, and returns the event to record.
    pub(super) fn ended(
        &mut self,
        run: &Run,
        result: Result<(), HookFailure>,
        is_stopping: bool,
        now: Time,
    ) -> Option<Action> {
        let (id, began) = self.running.take_if(|(running, _)| *running == run.id())?;
        let at = self.waiting.iter().position(|waiting| waiting.id() == id)?;
        // No other node can finish the events of a local hook, so a failure must not hold up the last or a newer role.
        let has_new_role = role_of(&run.event)
            .is_some_and(|role| self.roles.last.get(&run.event.subject).is_some_and(|new| *new != role));
        let is_last_attempt = self.hook.local && (is_stopping || has_new_role);
        let age = self.waiting.get(at).map(|waiting| now.since(waiting.since)).filter(|_| !is_last_attempt);
        self.passed += u64::from(result.is_ok());
        // `Retry-After` comes from a server that was reached, and is meant for the other nodes too.
        self.owes_turn =
            !self.hook.local && result.as_ref().is_err_and(|failure| failure.retry_after.is_none());
        self.yields_until = if self.owes_turn { now + now.since(began) * YIELD_FACTOR } else { Time::ZERO };
        let record = self.retry.ended(Ended { run, result, took: now.since(began), age }, now);
        if !self.retry.is_retrying() {
            self.waiting.remove(at);
        }
        record
    }

    /// The event that waits for another attempt. Another node may be done with it meanwhile, or a newer one have
    /// replaced it.
    pub(super) fn retried(&self) -> Option<Id> {
        self.tried
            .filter(|id| self.retry.is_retrying() && self.waiting.iter().any(|waiting| waiting.id() == *id))
    }

    /// Clears the failure, because the hook has succeeded on another node or in a test.
    pub(super) fn has_recovered(&mut self) {
        if self.retried().is_none() {
            self.retry.failing = None;
        }
    }

    pub(super) fn has_passed_test(&mut self) {
        self.yields_until = Time::ZERO;
        self.has_recovered();
    }

    /// Returns an alert about events that did not fit into the queue, unless a peer runs the queue and reports them.
    pub(super) fn report_lost(&mut self, now: Time) -> Option<Action> {
        if self.peer_runs {
            self.lost = 0;
        }
        let is_due = self.lost_reported.is_none_or(|reported| now.since(reported) >= LOST_REPORT_INTERVAL);
        if self.lost == 0 || !is_due {
            return None;
        }
        let (late, lost) = (self.waiting.len(), std::mem::take(&mut self.lost));
        self.lost_reported = Some(now);
        Some(Action::Record {
            hook: self.hook.name.clone(),
            severity: Severity::Alert,
            kind: "hook-lost",
            what: format!("the hook is {late} events late, and {lost} older ones are lost"),
            why: "`cygnet hook list` shows why it is late".to_owned(),
        })
    }

    fn is_running(&self, id: Id) -> bool {
        self.running.is_some_and(|(running, _)| running == id)
    }

    /// Whether the hook is running for a role that this node had for this subject.
    pub(super) fn runs_for_role(&self, node: u64, subject: &str) -> bool {
        let running = self.running.and_then(|(id, _)| self.waiting.iter().find(|waiting| waiting.id() == id));
        running.is_some_and(|waiting| waiting.node == node && is_role_for(waiting, subject))
    }

    /// The progress for the other nodes. `number` and `seen`: the last committed and the last local event that were
    /// processed.
    pub(super) fn progress(&self, own: (u64, u64), number: u64, seen: u64) -> Progress {
        if self.hook.local {
            return Progress::default();
        }
        let before = |first: Option<u64>, last| first.map_or(last, |first| first.saturating_sub(1));
        let own = self.waiting.iter().filter(|waiting| waiting.is_of(own));
        let next = self.waiting.iter().find_map(|waiting| Some((waiting.number?, waiting.ticket)));
        let (next, ticket) = next.unwrap_or_default();
        Progress {
            turn: Some(Turn { filter: self.filter, seen: number, number: next, ticket }),
            from: self.from,
            through: before(self.waiting.iter().filter_map(|waiting| waiting.number).min(), number),
            sequence: before(own.map(|waiting| waiting.event.sequence).min(), seen),
            running: self.running.is_some(),
            passed: self.passed,
        }
    }

    /// The events, the next one first.
    pub(super) fn waiting(&self) -> impl ExactSizeIterator<Item = &Waiting> {
        self.waiting.iter()
    }

    /// The start of the run in progress.
    pub(super) fn running_since(&self) -> Option<Time> {
        self.running.map(|(_, began)| began)
    }
}

/// A digest of the keys that select a hook's events. It must be the same in all versions.
fn filter_of(hook: &Hook) -> u32 {
    let words = hook.events.iter().map(|trigger| trigger.name()).chain(hook.about.iter().map(String::as_str));
    (hash_of_name(&words.collect::<Vec<_>>().join(",")) >> 32) as u32
}

/// Whether an event is a change of role for this subject.
fn is_role_for(waiting: &Waiting, subject: &str) -> bool {
    waiting.event.subject == subject && role_of(&waiting.event).is_some()
}

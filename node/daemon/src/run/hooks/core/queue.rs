//! The events for which one hook is still to run, the next one first.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use cygnet_config::model::Hook;
use cygnet_ha::events::{Event, Severity};
use cygnet_ha::state::Remembered;
use cygnet_ha::time::Time;
use serde::{Deserialize, Serialize};

use super::{Action, Run};
use crate::control::hooks::Progress;

/// The most events that wait for one hook; beyond that the oldest are lost. At some 300 bytes each: 75 KiB.
pub(super) const WAITING_MAX: usize = 256;
/// The pause after the first failure. It doubles with each ...
const PAUSE_FIRST: Duration = Duration::from_secs(1);
/// ... up to this.
const PAUSE_MOST: Duration = Duration::from_secs(60);
/// Lost events are told at most so often.
const LOST_TOLD_EVERY: Duration = Duration::from_secs(60);

/// What tells events apart: the node, its life, and its own count.
pub(in crate::run::hooks) type Id = (u64, u64, u64);

/// An event for which a hook is still to run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(in crate::run::hooks) struct Waiting {
    /// Its number in the agreed order; `None`: this node alone knows of it.
    pub(super) number: Option<u64>,
    pub(super) node: u64,
    pub(super) life: u64,
    pub(super) event: Event,
    /// Since when it is known here.
    #[serde(skip)]
    since: Time,
}

impl Waiting {
    fn id(&self) -> Id {
        (self.node, self.life, self.event.sequence)
    }
}

/// Whose turn an event is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Whose {
    /// This node runs its hook.
    Ours,
    /// Another node that is heard does.
    Theirs,
    /// That is not clear yet.
    Nobodys,
}

/// Attempts that have failed.
struct Failing {
    id: Id,
    times: u32,
    again: Time,
    why: String,
}

/// One hook.
pub(in crate::run::hooks) struct Queue {
    hook: Arc<Hook>,
    /// What was agreed on up to this number is not known here.
    from: u64,
    /// The own events of this life up to this one are older than the hook.
    began: u64,
    waiting: VecDeque<Waiting>,
    running: Option<(Id, Time)>,
    failing: Option<Failing>,
    /// Since when runs have been failing, and the last reason.
    pub(super) failure: Option<(Time, String)>,
    passed: u64,
    lost: u64,
    lost_told: Option<Time>,
}

impl Queue {
    pub(super) fn new(hook: &Hook, from: u64, began: u64) -> Self {
        Self {
            hook: Arc::new(hook.clone()),
            from,
            began,
            waiting: VecDeque::new(),
            running: None,
            failing: None,
            failure: None,
            passed: 0,
            lost: 0,
            lost_told: None,
        }
    }

    /// What waited when the process before ended.
    pub(super) fn restored(hook: &Hook, from: u64, waiting: Vec<Waiting>, now: Time) -> Self {
        let mut queue = Self::new(hook, from, 0);
        let wanted = waiting.into_iter().filter(|waiting| hook.wants(&waiting.event)).take(WAITING_MAX);
        queue.waiting = wanted.map(|waiting| Waiting { since: now, ..waiting }).collect();
        queue
    }

    /// Takes new settings. `number`: the newest agreed event; `last`: the newest own one.
    pub(super) fn configure(&mut self, hook: &Hook, number: u64, last: u64) {
        if (&self.hook.events, &self.hook.about) != (&hook.events, &hook.about) {
            // Other events may count now, which were passed over here.
            (self.from, self.began) = (number, last);
            self.waiting.retain(|waiting| hook.wants(&waiting.event));
        }
        if *self.hook != *hook {
            // Perhaps this was the remedy.
            (self.failing, self.failure) = (None, None);
            self.hook = Arc::new(hook.clone());
        }
    }

    /// The log is another one, whose events have other numbers.
    pub(super) fn begin_anew(&mut self, number: u64) {
        self.from = number;
        self.waiting.iter_mut().for_each(|waiting| waiting.number = None);
    }

    /// An own event; whether the hook is to run for it.
    pub(super) fn happened_here(&mut self, (node, life): (u64, u64), event: &Event, now: Time) -> bool {
        let is_wanted = event.sequence > self.began && self.hook.wants(event);
        if is_wanted {
            self.waiting.push_back(Waiting { number: None, node, life, event: event.clone(), since: now });
            self.make_room();
        }
        is_wanted
    }

    /// The nodes have agreed on an event of this age; whether that changes anything here. `is_done`: the hook has run for it elsewhere.
    pub(super) fn agreed(
        &mut self,
        own: (u64, u64),
        (remembered, age): (&Remembered, Duration),
        is_done: bool,
        now: Time,
    ) -> bool {
        let Remembered { number, node, life, event } = remembered;
        let id = (*node, *life, event.sequence);
        if self.is_running(id)
            && let Some(known) = self.waiting.iter_mut().find(|waiting| waiting.id() == id)
        {
            known.number = Some(*number);
            return true;
        }
        let known = self.waiting.iter().position(|waiting| waiting.id() == id);
        let known = known.and_then(|at| self.waiting.remove(at));
        // Of the own ones all were known that are to be done still.
        let is_new = (*node, *life) != own && self.hook.wants(event);
        let since = known.as_ref().map_or(now, |known| known.since);
        if is_done || known.is_none() && (!is_new || *number <= self.from || self.is_too_old(age)) {
            return known.is_some();
        }
        // Before the own ones on which nobody has agreed yet.
        let is_fresh = |waiting: &Waiting| waiting.number.is_none() && (waiting.node, waiting.life) == own;
        let at = self.waiting.iter().position(is_fresh).unwrap_or(self.waiting.len());
        let waiting =
            Waiting { number: Some(*number), node: *node, life: *life, event: event.clone(), since };
        self.waiting.insert(at, waiting);
        self.make_room();
        true
    }

    /// Whether an event that was agreed on so long ago is not begun any more: a node that comes back after a week finds all
    /// that has happened meanwhile, and perhaps nobody who knows what is done.
    fn is_too_old(&self, age: Duration) -> bool {
        age > self.hook.retry_for.max(PAUSE_MOST)
    }

    /// Another node tells what is done; whether that was news.
    pub(super) fn strike(&mut self, progress: &Progress) -> bool {
        let (before, running) = (self.waiting.len(), self.running.map(|(id, _)| id));
        self.waiting.retain(|waiting| {
            running == Some(waiting.id()) || !waiting.number.is_some_and(|number| progress.covers(number))
        });
        self.waiting.len() != before
    }

    fn make_room(&mut self) {
        while self.waiting.len() > WAITING_MAX {
            let at = usize::from(self.waiting.front().is_some_and(|first| self.is_running(first.id())));
            self.waiting.remove(at);
            self.lost += 1;
        }
    }

    /// The event whose turn it is, unless one is at it.
    pub(super) fn first(&self) -> Option<&Waiting> {
        self.waiting.front().filter(|_| self.running.is_none())
    }

    /// For how long an event is known here.
    pub(super) fn waits(&self, waiting: &Waiting, now: Time) -> Duration {
        now.since(waiting.since)
    }

    /// Whether a newer event has made the first one pointless.
    pub(super) fn is_outdated(&self) -> bool {
        let first = self.waiting.front().filter(|_| self.hook.latest_only);
        first.is_some_and(|first| {
            self.waiting.iter().skip(1).any(|later| later.event.subject == first.event.subject)
        })
    }

    /// Passes over the first event.
    pub(super) fn leave_out(&mut self) {
        self.waiting.pop_front();
    }

    /// Begins with the first event, if its pause is over.
    pub(super) fn begin(&mut self, now: Time) -> Option<Run> {
        let first = self.waiting.front()?;
        let id = first.id();
        let failing = self.failing.as_ref().filter(|failing| failing.id == id);
        if self.running.is_some() || failing.is_some_and(|failing| now < failing.again) {
            return None;
        }
        let attempt = failing.map_or(0, |failing| failing.times) + 1;
        self.running = Some((id, now));
        let (hook, event) = (Arc::clone(&self.hook), first.event.clone());
        Some(Run { hook, node: first.node, life: first.life, event, attempt })
    }

    /// How an attempt has ended, and what is told of it.
    pub(super) fn ended(&mut self, id: Id, result: Result<(), String>, now: Time) -> Option<Action> {
        let (_, began) = self.running.take_if(|(running, _)| *running == id)?;
        let at = self.waiting.iter().position(|waiting| waiting.id() == id)?;
        let times = self.failing.take_if(|failing| failing.id == id).map_or(0, |failing| failing.times) + 1;
        let waiting = self.waiting.get(at)?;
        let (age, told) =
            (now.since(waiting.since), format!("{}: {}", waiting.event.subject, waiting.event.what));
        let since = self.failure.take().map_or(now, |(since, _)| since);
        self.failure = result.clone().err().map(|why| (since, why));
        let Err(why) = result else {
            self.passed += 1;
            self.waiting.remove(at);
            let again = if times > 1 { format!(", at attempt {times}") } else { String::new() };
            let what = format!("has run in {:.1?}{again}", now.since(began));
            return Some(self.tell(Severity::Info, "hook-ran", what, told));
        };
        let pause = PAUSE_FIRST.saturating_mul(1 << (times - 1).min(6)).min(PAUSE_MOST);
        if age + pause > self.hook.retry_for {
            self.waiting.remove(at);
            let what = format!("has failed, and is not tried again for this event: {why}");
            return Some(self.tell(Severity::Alert, "hook-given-up", what, told));
        }
        self.failing = Some(Failing { id, times, again: now + pause, why: why.clone() });
        let until = humantime::format_duration(self.hook.retry_for);
        let what = format!("has failed, and is tried again for {until}: {why}");
        (times == 1).then(|| self.tell(Severity::Warning, "hook-failed", what, told))
    }

    /// Tells of events that had no room. `is_theirs`: another node is at it, and tells it.
    pub(super) fn tell_lost(&mut self, now: Time, is_theirs: bool) -> Option<Action> {
        if is_theirs {
            self.lost = 0;
        }
        let is_due = self.lost_told.is_none_or(|told| now.since(told) >= LOST_TOLD_EVERY);
        if self.lost == 0 || !is_due {
            return None;
        }
        let what = format!(
            "is {WAITING_MAX} events late, and {} older ones are lost",
            std::mem::take(&mut self.lost)
        );
        self.lost_told = Some(now);
        let why = "`cygnet hook list` shows why it is late".to_owned();
        Some(self.tell(Severity::Alert, "hook-lost", what, why))
    }

    fn tell(&self, severity: Severity, kind: &'static str, what: String, why: String) -> Action {
        Action::Tell { hook: self.hook.name.clone(), severity, kind, what, why }
    }

    fn is_running(&self, id: Id) -> bool {
        self.running.is_some_and(|(running, _)| running == id)
    }

    /// What the others are told. `number`: the last agreed event that was looked at.
    pub(super) fn progress(&self, number: u64) -> Progress {
        let first = self.waiting.iter().filter_map(|waiting| waiting.number).min();
        let through = first.map_or(number, |first| first.saturating_sub(1));
        Progress { from: self.from, through, running: self.running.is_some(), passed: self.passed }
    }

    pub(super) fn from(&self) -> u64 {
        self.from
    }

    /// The events, the next one first.
    pub(in crate::run::hooks) fn waiting(&self) -> impl ExactSizeIterator<Item = &Waiting> {
        self.waiting.iter()
    }

    /// For how long it runs already.
    pub(in crate::run::hooks) fn runs_for(&self, now: Time) -> Option<Duration> {
        self.running.map(|(_, began)| now.since(began))
    }

    /// Why the last attempt has failed, and after which pause the next one comes.
    pub(in crate::run::hooks) fn fails(&self, now: Time) -> Option<(&str, Duration)> {
        // Another node may be done with the event meanwhile, or a newer one have taken its place.
        let waits = |failing: &&Failing| self.waiting.iter().any(|waiting| waiting.id() == failing.id);
        let failing = self.failing.as_ref().filter(waits);
        failing.map(|failing| (failing.why.as_str(), failing.again.since(now)))
    }
}

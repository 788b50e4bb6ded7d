//! Hooks that follow the holder of a virtual address (`latest_only` with `active`), such as one that moves the address
//! in a cloud.
//!
//! The order of events does not determine which run must be the last: after a split, the node that keeps the address
//! has no new event. So only the holder runs such a hook, outside of the hook's queue, until its own run is the last
//! one:
//!
//! | the holder sees | it runs the hook |
//! |---|---|
//! | that it has taken the address, or that the `[[vip]]` has gained one | at once |
//! | that another node has run it since its own last run began ([`Claims`]) | when that node has let go, and its run has ended |
//! | that another node is silent, and may run it unnoticed | after [`REPEAT_FIRST`], then at doubling intervals |
//!
//! Two holders that are connected do not take turns: each waits for the other to let go.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::coverage;
use cygnet_base::events::Event;
use cygnet_base::time::Time;
use cygnet_config::model::{ClusterConfig, Hook, Vip};
use cygnet_ha::vip::Role;
use serde::{Deserialize, Serialize};

use super::retry::{Ended, HookFailure, Retry};
use super::{Action, Inputs, Run, role_of, short_reason, subject_of, synthetic_event};
use crate::shared::view::{Peer, Presence};
use crate::types::hooks::{Claim, Claims};

/// The first repetition while another node is silent.
const REPEAT_FIRST: Duration = Duration::from_secs(5);
/// An address that is held for this long without an event was taken before the hook or this process existed.
const EVENT_TIMEOUT: Duration = Duration::from_millis(500);
/// Frequent retries end this long after a takeover, to spare the rate limit of a cloud's API.
const URGENT_TIME: Duration = Duration::from_secs(600);
/// Maximum number of runs at once. Up to 255 addresses may move together, and each run is a process.
const RUNS_MAX: usize = 16;

/// For each other node, [`Claims::origin`] and [`Claim::steps`].
type Marks = BTreeMap<u64, (u64, u64)>;

/// The state that the next process continues with after a clean shutdown.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct StoredFollowers {
    origin: u64,
    steps: BTreeMap<String, u64>,
    settled: Vec<Settled>,
}

/// A held address for which a hook has nothing left to do.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Settled {
    hook: String,
    event: Event,
    seen: Vec<(u64, (u64, u64))>,
}

/// A run that is to begin, or to be retried.
struct Due {
    since: Time,
    /// Why the hook runs without a new event; `None`: for the event itself.
    because: Option<String>,
    /// [`Run::repetition`], from the first attempt on.
    repetition: Option<u64>,
}

/// One hook for one virtual address.
struct Follower {
    hook: Arc<Hook>,
    vip: String,
    addresses: Vec<IpAddr>,
    /// The `active` event, while this node has that role.
    event: Option<Event>,
    held_since: Option<Time>,
    due: Option<Due>,
    /// The start time and the cause of the run in progress.
    running: Option<(Time, Due)>,
    last_ended: Time,
    /// The runs of other nodes that were known when this node's last run began.
    seen: Marks,
    /// Whether another router advertised the address at the last update.
    contested: bool,
    retry: Retry,
    /// This node has taken the address, and no run has succeeded since.
    is_takeover_open: bool,
    /// Why the last run has failed. It outlasts the role, because a success elsewhere proves nothing about this node.
    error: Option<String>,
}

/// The runs of all hooks that follow one address.
#[derive(Default)]
pub(super) struct Runs {
    pub(super) hooks: Vec<Arc<Hook>>,
    /// A run is in progress, or its first attempt is due.
    pub(super) is_running: bool,
    /// This node holds the address, and a hook fails.
    pub(super) has_failed: bool,
    /// That hook has not succeeded since the takeover.
    pub(super) has_failed_takeover: bool,
    /// Some hook has not succeeded since the takeover.
    pub(super) is_takeover_open: bool,
    pub(super) error: Option<String>,
}

impl Runs {
    pub(super) fn is_verified(&self) -> bool {
        self.hooks.iter().any(|hook| !hook.verify.is_empty())
    }
}

/// All hooks that follow an address, on one node.
pub(super) struct Followers {
    /// This node's id, and the incarnation of its process.
    own: (u64, u64),
    origin: u64,
    steps: BTreeMap<String, u64>,
    /// The followers, by the name of the hook and the subject of the address.
    all: BTreeMap<(String, String), Follower>,
    /// The runs in progress of followers that were removed or renamed, with their addresses. They still move these.
    abandoned: BTreeMap<(String, String), String>,
    /// The saved state of the old process, until the hooks are configured.
    settled: Vec<Settled>,
    /// The last reported claims of the other nodes.
    others: BTreeMap<u64, Claims>,
    /// The incarnation of each node's process that has fallen silent without notice; `None` if its hooks had not begun.
    vanished: BTreeMap<u64, Option<u64>>,
    silent_since: Option<Time>,
    repetitions: u64,
    /// [`crate::types::hooks::HooksReport::orphans`].
    pub(super) orphans: BTreeMap<String, String>,
}

impl Followers {
    /// `stored` is `None` unless the old process has shut down cleanly.
    pub(super) fn new(own: (u64, u64), stored: Option<StoredFollowers>) -> Self {
        let StoredFollowers { origin, steps, settled } =
            stored.unwrap_or_else(|| StoredFollowers { origin: own.1, ..StoredFollowers::default() });
        let (all, abandoned, others, vanished) = Default::default();
        Self {
            own,
            origin,
            steps,
            all,
            abandoned,
            settled,
            others,
            vanished,
            silent_since: None,
            repetitions: 0,
            orphans: BTreeMap::new(),
        }
    }

    pub(super) fn configure(&mut self, config: &ClusterConfig, now: Time) {
        let (mut before, settled) = (std::mem::take(&mut self.all), std::mem::take(&mut self.settled));
        for hook in config.hooks.iter().map(|hook| Arc::new(hook.clone())) {
            for vip in config.vips.iter().filter(|vip| hook.follows_holder(&subject_of(&vip.name))) {
                let key = (hook.name.clone(), subject_of(&vip.name));
                let mut follower = before.remove(&key).unwrap_or_else(|| {
                    let is_it = |one: &&Settled| (&one.hook, &one.event.subject) == (&key.0, &key.1);
                    Follower::new(&hook, vip, settled.iter().find(is_it))
                });
                follower.configure(&hook, vip, now);
                self.all.insert(key, follower);
            }
        }
        let running = before.into_iter().filter(|(_, follower)| follower.running.is_some());
        self.abandoned.extend(running.map(|(key, follower)| (key, follower.vip)));
        self.steps.retain(|name, _| config.vips.iter().any(|vip| vip.name == *name));
        self.orphans = find_orphans(config);
    }

    /// Processes a local event. Returns whether it changes a role that a hook follows.
    pub(super) fn on_local_event(&mut self, event: &Event, now: Time) -> bool {
        let Some(role) = role_of(event) else { return false };
        let mut is_followed = false;
        for (_, follower) in self.all.iter_mut().filter(|((_, subject), _)| *subject == event.subject) {
            follower.enter_role((role == Role::Active).then(|| event.clone()), None, now);
            is_followed = true;
        }
        is_followed
    }

    /// An operator has run this hook here as a test, during which the address may have moved to another node.
    pub(super) fn tested(&mut self, hook: &str, passed: bool, now: Time) {
        for follower in self.all.values_mut().filter(|follower| follower.hook.name == hook) {
            *self.steps.entry(follower.vip.clone()).or_default() += 1;
            follower.retry.expedite();
            if follower.retry.failing.is_some() {
                follower.repeat("its last run has failed", now);
            } else if passed {
                follower.error = None;
            }
        }
    }

    /// Repeats the hooks of an address that is not assigned to this node: those with `verify`, or else all.
    pub(super) fn repair(&mut self, vip: &str, now: Time) {
        let is_verified = self.all.values().any(|it| it.vip == vip && !it.hook.verify.is_empty());
        let assigns = |it: &Follower| it.vip == vip && !(is_verified && it.hook.verify.is_empty());
        for follower in self.all.values_mut().filter(|it| assigns(it)) {
            follower.repeat("the address is not assigned to this node", now);
        }
    }

    /// Keeps the retries of a recent takeover frequent while no clients arrive.
    pub(super) fn set_urgency(&mut self, vip: &str, has_clients: bool, now: Time) {
        for follower in self.all.values_mut().filter(|it| it.vip == vip) {
            let is_recent = follower.held_since.is_some_and(|since| now.since(since) < URGENT_TIME);
            follower.retry.is_urgent = follower.is_takeover_open && is_recent && !has_clients;
        }
    }

    /// The runs, by the name of the address.
    pub(super) fn runs(&self) -> BTreeMap<String, Runs> {
        let mut all: BTreeMap<String, Runs> = BTreeMap::new();
        for follower in self.all.values() {
            let runs = all.entry(follower.vip.clone()).or_default();
            let is_due = follower.due.is_some() && !follower.retry.is_retrying();
            let has_failed = follower.retry.failing.is_some();
            runs.hooks.push(Arc::clone(&follower.hook));
            runs.is_running |= is_due || follower.running.is_some();
            runs.has_failed |= has_failed;
            runs.is_takeover_open |= follower.is_takeover_open;
            runs.has_failed_takeover |= has_failed && follower.is_takeover_open;
            if has_failed || runs.error.is_none() {
                runs.error.clone_from(&follower.error);
            }
        }
        all
    }

    /// Finds the runs that are due.
    pub(super) fn update(&mut self, inputs: &Inputs<'_>, now: Time) {
        let claims = |peer: &Peer| Some((peer.id, claims_of(peer)?.clone()));
        self.others = inputs.view.balancers().filter_map(claims).collect();
        inputs.view.balancers().for_each(|peer| self.notice_crash(peer));
        let is_silent = inputs.view.balancers().any(may_run_unnoticed);
        let held = inputs.vips.iter().filter(|vip| vip.role == Role::Active);
        let held: BTreeMap<_, _> = held.map(|vip| (&vip.name, !vip.rivals.is_empty())).collect();
        self.silent_since = is_silent.then(|| self.silent_since.unwrap_or(now));
        for follower in self.all.values_mut() {
            let Some(&contested) = held.get(&follower.vip) else {
                follower.held_since = None;
                continue;
            };
            let held_since = *follower.held_since.get_or_insert(now);
            if follower.event.is_none() && now.since(held_since) >= EVENT_TIMEOUT {
                let event = synthetic_event(subject_of(&follower.vip), Role::Active, inputs.unix_ms);
                follower.enter_role(Some(event), Some("this node holds the address already"), now);
                follower.held_since = Some(held_since);
            }
            let rival_has_left = std::mem::replace(&mut follower.contested, contested) && !contested;
            if follower.running.is_some() {
                continue;
            }
            if follower.is_overtaken(&self.others) {
                follower.repeat(RAN_ELSEWHERE, now);
            } else if let Some(since) = self.silent_since
                && (rival_has_left || follower.is_stale(since.max(held_since), now))
            {
                follower.repeat("another node is silent, and may have run the hook", now);
            }
        }
    }

    /// Distrusts the claims of a node that returns from a crash. On a disk that has failed, they are those of an earlier stop.
    fn notice_crash(&mut self, peer: &Peer) {
        let Some(report) = &peer.last_report else { return };
        let life = report.hooks.as_ref().map(|hooks| hooks.life);
        if life.is_some() && self.vanished.remove(&peer.id).is_some_and(|former| former != life) {
            coverage::mark_if("hooks: a node returns from a crash with its old claims", || {
                claims_of(peer).is_some_and(|claims| {
                    self.all.values().any(|it| it.seen.get(&peer.id) == Some(&claim_mark(claims, &it.vip)))
                })
            });
            self.all.values_mut().for_each(|follower| follower.seen.retain(|id, _| *id != peer.id));
        }
        if may_run_unnoticed(peer) && peer.presence != Presence::Upgrading {
            self.vanished.insert(peer.id, life);
        }
    }

    /// Begins the runs that are due. `must_wait` gets the name of a hook and the subject of an address.
    pub(super) fn begin(&mut self, must_wait: impl Fn(&str, &str) -> bool, now: Time) -> Vec<Run> {
        let free_slots =
            RUNS_MAX.saturating_sub(self.all.values().filter(|one| one.running.is_some()).count());
        let is_free =
            |key: &(String, String)| !self.abandoned.contains_key(key) && !must_wait(&key.0, &key.1);
        let ready = self.all.iter_mut().filter(|(key, _)| is_free(key));
        let begin = |(_, follower): (_, &mut Follower)| {
            let run = follower.begin(self.own, &mut self.repetitions, now)?;
            let marks = self.others.iter().map(|(id, claims)| (*id, claim_mark(claims, &follower.vip)));
            follower.seen = marks.collect();
            *self.steps.entry(follower.vip.clone()).or_default() += 1;
            Some(run)
        };
        ready.filter_map(begin).take(free_slots).collect()
    }

    pub(super) fn ended(&mut self, run: &Run, result: Result<(), HookFailure>, now: Time) -> Option<Action> {
        let key = (run.hook.name.clone(), run.event.subject.clone());
        if let Some(vip) = self.abandoned.remove(&key) {
            *self.steps.entry(vip).or_default() += 1;
            return None;
        }
        let follower = self.all.get_mut(&key)?;
        *self.steps.entry(follower.vip.clone()).or_default() += 1;
        follower.ended(run, result, now)
    }

    /// Whether this hook is running for this subject.
    pub(super) fn is_running(&self, hook: &str, subject: &str) -> bool {
        self.all.get(&(hook.to_owned(), subject.to_owned())).is_some_and(|one| one.running.is_some())
    }

    /// Whether any run is due or in progress.
    pub(super) fn is_busy(&self) -> bool {
        self.all.values().any(|follower| follower.due.is_some() || follower.running.is_some())
    }

    /// For each address that this hook follows: whether a run is due, the start of the run in progress, and the attempts.
    pub(super) fn of(&self, hook: &str) -> impl Iterator<Item = (bool, Option<Time>, &Retry)> {
        let of_hook = self.all.values().filter(move |follower| follower.hook.name == hook);
        of_hook.map(|one| (one.due.is_some(), one.running.as_ref().map(|(began, _)| *began), &one.retry))
    }

    pub(super) fn claims(&self) -> Claims {
        let claim = |(vip, steps): (&String, &u64)| (vip.clone(), Claim { steps: *steps, open: false });
        let mut vips: BTreeMap<_, _> = self.steps.iter().map(claim).collect();
        let held = self.all.values().filter(|one| one.event.is_some()).map(|one| &one.vip);
        for vip in held.chain(self.moving_vips()) {
            vips.entry(vip.clone()).or_default().open = true;
        }
        Claims { origin: self.origin, vips }
    }

    /// The address of each run in progress.
    fn moving_vips(&self) -> impl Iterator<Item = &String> {
        let running = self.all.values().filter(|one| one.running.is_some());
        running.map(|one| &one.vip).chain(self.abandoned.values())
    }

    /// The state at the end of this process, which kills the runs in progress.
    pub(super) fn stored(&self) -> StoredFollowers {
        let mut steps = self.steps.clone();
        for vip in self.moving_vips() {
            *steps.entry(vip.clone()).or_default() += 1;
        }
        let settled = |one: &Follower| {
            let is_done = one.due.is_none() && one.running.is_none() && one.retry.failing.is_none();
            let event = one.event.clone().filter(|_| is_done)?;
            Some(Settled { hook: one.hook.name.clone(), event, seen: one.seen.clone().into_iter().collect() })
        };
        StoredFollowers {
            origin: self.origin,
            steps,
            settled: self.all.values().filter_map(settled).collect(),
        }
    }
}

/// A hook whose address was removed harms nothing, as long as other hooks name all that remain.
fn find_orphans(config: &ClusterConfig) -> BTreeMap<String, String> {
    let is_named = |vip: &Vip| {
        let subject = subject_of(&vip.name);
        config.hooks.iter().any(|hook| !hook.about.is_empty() && hook.follows_holder(&subject))
    };
    let Some(unnamed) = config.vips.iter().find(|vip| !is_named(vip)) else { return BTreeMap::new() };
    let orphans = config.hooks.iter().filter(|hook| hook.missing_vip(&config.vips).is_some());
    orphans.map(|hook| (hook.name.clone(), unnamed.name.clone())).collect()
}

const RAN_ELSEWHERE: &str = "another node may have run the hook since";

impl Follower {
    fn new(hook: &Arc<Hook>, vip: &Vip, settled: Option<&Settled>) -> Self {
        Self {
            hook: Arc::clone(hook),
            vip: vip.name.clone(),
            addresses: vip.all_addresses().collect(),
            event: settled.map(|settled| settled.event.clone()),
            held_since: None,
            due: None,
            running: None,
            last_ended: Time::ZERO,
            seen: settled.iter().flat_map(|settled| settled.seen.iter().copied()).collect(),
            contested: false,
            retry: Retry::default(),
            is_takeover_open: false,
            error: None,
        }
    }

    fn configure(&mut self, hook: &Arc<Hook>, vip: &Vip, now: Time) {
        let before = std::mem::replace(&mut self.addresses, vip.all_addresses().collect());
        if self.addresses.iter().any(|address| !before.contains(address)) {
            self.repeat("an address was added", now);
        }
        if self.hook != *hook {
            self.hook = Arc::clone(hook);
            self.retry = Retry::default();
            self.error = None;
            self.repeat("the settings of the hook have changed", now);
        }
    }

    /// Applies a new role of this node. `event` is set if it has become the holder.
    fn enter_role(&mut self, event: Option<Event>, because: Option<&str>, now: Time) {
        self.retry.restart();
        self.is_takeover_open = event.is_some() && because.is_none();
        if event.is_none() {
            self.retry.failing = None;
        }
        self.due =
            event.as_ref().map(|_| Due { since: now, because: because.map(str::to_owned), repetition: None });
        // The view of the elections may lag behind the event.
        (self.event, self.held_since) = (event, None);
    }

    /// Schedules a run without a new event, if this node is the holder.
    fn repeat(&mut self, because: &str, now: Time) {
        if self.event.is_some() && self.due.is_none() {
            self.due = Some(Due { since: now, because: Some(because.to_owned()), repetition: None });
        }
    }

    /// Whether another node has finished a run that was not known when this node's last run began.
    fn is_overtaken(&self, others: &BTreeMap<u64, Claims>) -> bool {
        others.iter().any(|(id, claims)| {
            let is_open = claims.vips.get(&self.vip).is_some_and(|claim| claim.open);
            !is_open && self.seen.get(id) != Some(&claim_mark(claims, &self.vip))
        })
    }

    /// Whether a repetition is due, when another node could have run the hook unnoticed at any time after `since`.
    fn is_stale(&self, since: Time, now: Time) -> bool {
        let last = self.last_ended.max(since);
        now.since(last) >= last.since(since).max(REPEAT_FIRST) && now.since(since) <= self.hook.retry_for
    }

    fn begin(&mut self, (node, life): (u64, u64), repetitions: &mut u64, now: Time) -> Option<Run> {
        debug_assert!(self.due.is_none() || self.event.is_some(), "a run is due only on the holder");
        let attempt =
            self.retry.attempt(now).filter(|_| self.held_since.is_some() && self.running.is_none())?;
        let (mut due, mut event) = (self.due.take()?, self.event.clone()?);
        if let Some(because) = &due.because {
            event.why.clone_from(because);
            *repetitions += 1;
            due.repetition.get_or_insert(*repetitions);
        }
        let (hook, repetition) = (Arc::clone(&self.hook), due.repetition);
        self.running = Some((now, due));
        Some(Run { hook, node, life, event, attempt, follows: true, repetition })
    }

    fn ended(&mut self, run: &Run, result: Result<(), HookFailure>, now: Time) -> Option<Action> {
        let (began, due) = self.running.take()?;
        self.last_ended = now;
        if result.is_err() && self.event.is_none() {
            // The address has moved on, and its holder has a run of its own.
            return None;
        }
        self.is_takeover_open &= result.is_err();
        let describe =
            |it: &HookFailure| format!("hook {} has failed: {}", run.hook.name, short_reason(&it.why));
        self.error = result.as_ref().err().map(describe);
        let ended = Ended { run, result, took: now.since(began), age: Some(now.since(due.since)) };
        let record = self.retry.ended(ended, now);
        if self.due.is_some() {
            self.retry.restart();
        } else if self.retry.is_retrying() {
            self.due = Some(due);
        }
        record
    }
}

fn claim_mark(claims: &Claims, vip: &str) -> (u64, u64) {
    (claims.origin, claims.vips.get(vip).map_or(0, |claim| claim.steps))
}

fn claims_of(peer: &Peer) -> Option<&Claims> {
    Some(&peer.last_report.as_ref()?.hooks.as_ref()?.claims)
}

/// Whether a peer is silent, without a clean stop that has left no run in progress.
fn may_run_unnoticed(peer: &Peer) -> bool {
    let hooks = peer.last_report.as_ref().and_then(|report| report.hooks.as_ref());
    let has_stopped = hooks.is_some_and(|hooks| hooks.stopping)
        && claims_of(peer).is_some_and(|claims| claims.vips.values().all(|claim| !claim.open));
    peer.presence != Presence::Connected && !has_stopped
}

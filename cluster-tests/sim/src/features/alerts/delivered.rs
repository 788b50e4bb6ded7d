//! The invariants of hooks (docs/reference/hooks.md).
//!
//! 1. The chat gets each committed warning and each announcement, and those of one process in their order.
//! 2. While the nodes are in contact it gets them in the order of the log. A second run is a [`REPEATED_HOOK`].
//! 3. While any node reaches the chat, the delay is bounded.
//! 4. Neither a repeated warning nor a failing chat causes a flood.
//! 5. A local hook gets its node's roles in order, none again for an upgrade, and ends with the true one: `down` at a stop.
//! 6. The last run of the hook that follows the address is on its holder.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cygnet_base::events::{Event, Severity};
use cygnet_base::time::Time;
use cygnet_daemon::features::hooks::core::{Id, Run, role_of};
use cygnet_ha::vip::Role;

use super::history::History;
use super::surroundings::Surroundings;
use super::{CHAT, CLOUD, NOISE, NOTIFY, files};
use crate::budget::{DISTURBANCES, REPEATED_HOOK, SEPARATIONS};
use crate::host::Host;
use crate::ledger::{Checked, Violation, ensure};
use crate::world::World;

/// The longest pause of a calm cluster between two messages: a timeout on each node.
const TURN_TIME: Duration = Duration::from_secs(4);
/// The extra time after a fault: a node in an upgrade is lost, and another one has started.
const TAKE_OVER_TIME: Duration = Duration::from_secs(18);
/// The warnings of a series that pass within a run.
const NOISE_MAX: usize = 7;

#[derive(Default)]
pub(super) struct Delivered {
    /// The events that the chat must get.
    expected: BTreeMap<Id, Expected>,
    /// The number of the last committed event that was read.
    read_until: u64,
    /// The newest committed event at the time when each balancer's hooks began, and its own last event.
    begun: BTreeMap<u64, (u64, Id)>,
    /// For each node that has lost its whole file, the newest committed event at the time when its hooks began anew;
    /// `None` until then.
    begun_anew: BTreeMap<u64, Option<u64>>,
    /// The last event of each such process at that time. As at a first start, no hook runs for those up to it.
    before_hooks: Vec<Id>,
    /// The chat's messages, without repetitions.
    messages: Vec<(Id, Event)>,
    last_message: Time,
    attempts: BTreeMap<Id, Attempts>,
    /// The last run of the local hook, by node and subject.
    roles: BTreeMap<(u64, String), RoleRun>,
    /// The node to which the cloud sends the address's packets.
    cloud: Option<u64>,
    /// The longest retry delay that any hook may still have to wait.
    backoff: Duration,
    /// Found at the end of a process, which cannot report it.
    violation: Option<Violation>,
}

struct Expected {
    since: Time,
    number: Option<u64>,
    is_done: bool,
    /// The event's node has lost it from its file.
    is_unstored: bool,
}

struct Attempts {
    began: Time,
    count: u64,
    running_on: Vec<u64>,
    /// The nodes whose repetition has not passed yet. Its retries are no further repetitions.
    repeating: BTreeSet<u64>,
    has_passed: bool,
}

#[derive(Debug)]
struct RoleRun {
    id: Id,
    role: Role,
    has_passed: bool,
}

impl Delivered {
    pub(super) fn messages(&self) -> impl Iterator<Item = (&str, &str)> {
        self.messages.iter().map(|(_, event)| (event.kind.as_str(), event.subject.as_str()))
    }

    pub(super) fn last_role(&self, node: u64) -> Option<Role> {
        self.roles.get(&(node, "vip www".to_owned())).map(|run| run.role)
    }

    pub(super) fn has_begun(&mut self, host: &Host<'_>) {
        let last = (host.id.node, host.events.life(), host.events.last());
        self.begun.entry(host.id.node).or_insert((host.state.chronicle().newest(), last));
        if let Some(begun @ None) = self.begun_anew.get_mut(&host.id.node) {
            *begun = Some(host.state.chronicle().newest());
            self.before_hooks.push(last);
        }
    }

    /// A node has lost the last state of its hooks. `kept` is the earlier one on its disk, or null.
    pub(super) fn on_lost_file(&mut self, node: u64, kept: &serde_json::Value) {
        let pending = files::pending_events(kept);
        for (id, expected) in &mut self.expected {
            expected.is_unstored |= id.0 == node && !pending.contains(id);
        }
        if kept.is_null() {
            self.begun_anew.insert(node, None);
        }
        self.roles.retain(|(of, _), _| *of != node);
    }

    /// Whether a node has an event in its file, or will read it from the log.
    fn can_deliver(&self, node: u64, id: Id, expected: &Expected) -> bool {
        if self.before_hooks.iter().any(|last| (last.0, last.1) == (id.0, id.1) && id.2 <= last.2) {
            return false;
        }
        match (expected.number, self.begun_anew.get(&node)) {
            (None, _) => id.0 == node && !expected.is_unstored,
            (Some(_), None) => true,
            (Some(number), Some(begun)) => begun.is_some_and(|begun| begun < number),
        }
    }

    /// The process has just recorded an announcement. Hooks that begin later do not get it.
    pub(super) fn expect_announcement(&mut self, host: &Host<'_>) {
        let id = (host.id.node, host.events.life(), host.events.last());
        if self.begun.contains_key(&id.0) {
            self.expected.insert(
                id,
                Expected { since: host.world.now, number: None, is_done: false, is_unstored: false },
            );
        }
    }

    pub(super) fn calm_time(&self) -> Duration {
        // Two slow runs of the local hook may be queued.
        let has_slow_run = self.roles.values().any(|run| !run.has_passed);
        Duration::from_secs(if has_slow_run { 45 } else { 20 }) + self.backoff
    }

    pub(super) fn began(&mut self, host: &Host<'_>, run: &Run) -> Checked {
        let (node, now, id) = (host.id.node, host.world.now, run.id());
        host.note(format_args!(
            "runs {} for {id:?} {} {}: {}",
            run.hook.name, run.event.kind, run.event.subject, run.event.what
        ));
        if let Some(role) = role_of(&run.event).filter(|_| run.hook.name == NOTIFY) {
            let last =
                self.roles.insert((node, run.event.subject.clone()), RoleRun { id, role, has_passed: false });
            // Made-up events count down from the top.
            let is_older = |last: &RoleRun| last.id.1 == id.1 && id.2 < last.id.2 && last.id.2 < u64::MAX / 2;
            return ensure(id.0 == node && !last.as_ref().is_some_and(is_older), || {
                format!("the local hook of node {node} gets {id:?} after {last:?}")
            });
        }
        if run.hook.name != CHAT {
            return Ok(());
        }
        let new = Attempts {
            began: now,
            count: 0,
            running_on: Vec::new(),
            repeating: BTreeSet::new(),
            has_passed: false,
        };
        let attempts = self.attempts.entry(id).or_insert(new);
        let is_duplicate = attempts.has_passed || !attempts.running_on.is_empty();
        attempts.count += 1;
        attempts.running_on.push(node);
        if id.0 != node {
            host.world.count("alerts: a node runs a hook for another one");
        }
        if is_duplicate && attempts.repeating.insert(node) {
            REPEATED_HOOK.spend(host.world, (id, node), attempts.began, || {
                format!("node {node} runs it for {id:?}")
            })?;
        }
        // Each node doubles its pause, and begins anew after a restart.
        let allowed =
            host.world.plan.nodes * u64::from(3 + (now.since(attempts.began).as_secs() + 1).ilog2());
        ensure(attempts.count <= allowed || host.world.faults.has(DISTURBANCES, attempts.began), || {
            format!("node {node} runs the hook for {id:?} again, as attempt {} of all", attempts.count)
        })
    }

    pub(super) fn ended(
        &mut self,
        host: &Host<'_>,
        run: &Run,
        has_passed: bool,
        history: &History,
    ) -> Checked {
        let (node, id) = (host.id.node, run.id());
        host.note(format_args!("has run {} for {id:?}: {has_passed}", run.hook.name));
        if !has_passed {
            self.backoff = self.backoff.max(Duration::from_secs(1 << (run.attempt - 1).min(6)));
        }
        match run.hook.name.as_str() {
            CLOUD if has_passed => self.cloud = Some(node),
            NOTIFY => {
                let last = self.roles.get_mut(&(node, run.event.subject.clone()));
                last.into_iter().for_each(|last| last.has_passed = has_passed);
            }
            CHAT => {
                let Some(attempts) = self.attempts.get_mut(&id) else { return Ok(()) };
                attempts.running_on.retain(|other| *other != node);
                if has_passed {
                    attempts.repeating.remove(&node);
                    self.last_message = host.world.now;
                    if !std::mem::replace(&mut attempts.has_passed, true) {
                        return self.receive(host, run, history);
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn receive(&mut self, host: &Host<'_>, run: &Run, history: &History) -> Checked {
        let world = host.world;
        let id = run.id();
        world.count("alerts: a message reaches the chat");
        self.messages.push((id, run.event.clone()));
        let is_noise = |(other, event): &&(Id, Event)| {
            (other.0, other.1) == (id.0, id.1) && event.what.starts_with(NOISE)
        };
        ensure(self.messages.iter().filter(is_noise).count() <= NOISE_MAX, || {
            format!("node {} floods the chat", id.0)
        })?;
        let Some(expected) = self.expected.get_mut(&id) else { return Ok(()) };
        expected.is_done = true;
        let (number, began) = (expected.number, self.attempts.get(&id).map_or(world.now, |it| it.began));
        let is_earlier = |(other, earlier): &(&Id, &Expected)| {
            let is_of_process = (other.0, other.1) == (id.0, id.1) && other.2 < id.2;
            let is_in_log = earlier.number.is_some()
                && earlier.number < number
                && !world.faults.has(DISTURBANCES, earlier.since)
                && !history.was_away(earlier.since.min(began));
            !earlier.is_done
                && self.can_deliver(host.id.node, **other, earlier)
                && (is_of_process || is_in_log && world.calm_for() > world.now.since(earlier.since))
        };
        let overtaken = self.expected.iter().find(is_earlier).map(|(other, _)| other);
        ensure(overtaken.is_none(), || format!("the chat gets {id:?} before {overtaken:?}"))
    }

    /// A run was killed with its process.
    pub(super) fn interrupted(&mut self, node: u64, run: &Run, had_effect: bool, world: &World) {
        world.count("alerts: a run ends with its process");
        if run.hook.name == CLOUD && had_effect {
            self.cloud = Some(node);
        }
        if let Some(attempts) = self.attempts.get_mut(&run.id()).filter(|_| run.hook.name == CHAT) {
            attempts.running_on.retain(|other| *other != node);
        }
    }

    /// A node has stopped in order.
    pub(super) fn stopped(&mut self, host: &Host<'_>, history: &History) {
        let (node, world) = (host.id.node, host.world);
        let began = world.node(node).operation.as_ref().map_or(world.now, |operation| operation.began);
        // A pause uses up the time of the stop, and elections that have not ended have no last role.
        let is_promised =
            history.runs_since(node) <= began && host.vips.iter().all(|vip| vip.role == Role::Down);
        if is_promised {
            world.count("alerts: a node stops with `down`");
            self.violation = self.violation.take().or(self.check_roles(world, node).err());
        }
    }

    fn check_roles(&self, world: &World, node: u64) -> Checked {
        for vip in world.in_charge(node).iter().flat_map(|daemon| &daemon.vips) {
            let last = self.roles.get(&(node, format!("vip {}", vip.name)));
            let is_right = last.map_or(vip.role == Role::Down, |last| {
                last.role == vip.role && (last.has_passed || vip.role != Role::Down)
            });
            ensure(is_right, || {
                format!("node {node} is {:?} for {}, but its hook's last run is {last:?}", vip.role, vip.name)
            })?;
        }
        Ok(())
    }

    pub(super) fn check(&mut self, world: &World, history: &History, surroundings: &Surroundings) -> Checked {
        self.violation.take().map_or(Ok(()), Err)?;
        self.read_log(world);
        let turns = TURN_TIME * u32::try_from(world.balancers().count() + 1).unwrap_or(1);
        for machine in world.balancers() {
            let waiting = self.expected.iter().filter(|(id, it)| {
                !it.is_done && it.number.is_some() && self.can_deliver(machine.id, **id, it)
            });
            let Some((id, first)) = waiting.min_by_key(|(_, it)| it.number) else { continue };
            let knows =
                machine.core().is_some_and(|core| Some(core.state().chronicle().newest()) >= first.number);
            let Some(reaches) = surroundings.reaches_since(machine.id).filter(|_| knows) else { continue };
            let able = reaches.max(history.runs_since(machine.id)).max(first.since);
            // The pause of a retry is at most as long as the failures before it.
            let failed = self.attempts.get(id).map_or(Duration::ZERO, |it| able.since(it.began));
            let waited = world.now.since(able.max(self.last_message));
            let is_late = waited.min(world.calm_for()) > turns + failed
                || world.plan.is_quiet
                    && waited > turns + failed + TAKE_OVER_TIME
                    && !world.faults.has(SEPARATIONS, first.since);
            ensure(!is_late, || {
                format!("node {} reaches the chat, but {id:?} has waited for {waited:?}", machine.id)
            })?;
        }
        Ok(())
    }

    /// Expects the warnings that were committed after the hooks of all balancers began.
    fn read_log(&mut self, world: &World) {
        let chronicles = world.members().filter_map(|it| Some(it.core()?.state().chronicle()));
        let Some(chronicle) = chronicles.max_by_key(|chronicle| chronicle.newest()) else { return };
        let have_begun = self.begun.len() == world.balancers().count();
        for new in chronicle.after(self.read_until) {
            let id = (new.node, new.life, new.event.sequence);
            // The chat gets the condition that follows such a finding.
            let is_finding = ["detail", "down", "program-down", "server-down"].contains(&&*new.event.kind)
                && new.event.severity == Severity::Warning
                && !new.event.announces_server();
            let is_wanted =
                new.event.severity != Severity::Info && !new.event.kind.starts_with("hook") && !is_finding;
            // A process runs no hooks for the events from before its node had any.
            let is_after = |(number, last): &(u64, Id)| {
                *number < new.number && ((last.0, last.1) != (id.0, id.1) || last.2 < id.2)
            };
            let is_new = have_begun && self.begun.values().all(is_after) && world.now.ms() > 5000;
            if let Some(known) = self.expected.get_mut(&id) {
                (known.number, known.since) = (Some(new.number), world.now);
            } else if is_wanted && is_new {
                let is_done = self.attempts.get(&id).is_some_and(|attempts| attempts.has_passed);
                self.expected.insert(
                    id,
                    Expected { since: world.now, number: Some(new.number), is_done, is_unstored: false },
                );
            }
        }
        self.read_until = self.read_until.max(chronicle.newest());
    }

    pub(super) fn finish(&self, world: &World) -> Checked {
        for (id, expected) in &self.expected {
            if !expected.is_done && world.now.since(expected.since) > TAKE_OVER_TIME {
                let is_kept = world.balancers().any(|machine| self.can_deliver(machine.id, *id, expected));
                ensure(!is_kept, || format!("the chat never gets {id:?}"))?;
                world.count(
                    "alerts: limit: an event is lost with a file, or precedes the hooks on a new disk",
                );
            }
        }
        let is_idle = |node| self.roles.iter().all(|((of, _), run)| *of != node || run.has_passed);
        for machine in world.balancers().filter(|machine| is_idle(machine.id)) {
            self.check_roles(world, machine.id)?;
        }
        let holder = world.balancers().find(|machine| machine.holds()).map(|machine| machine.id);
        ensure(self.cloud == holder, || {
            format!("{holder:?} holds the address, but the cloud sends it to {:?}", self.cloud)
        })
    }
}

//! What the conditions come from and the hooks act on: a service with its servers, a chat, and scripts.

use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_daemon::features::hooks::core::Run;
use cygnet_daemon::types::findings::{Condition, Reason, Verdict};
use cygnet_ha::vip::Role;

use super::{CHAT, NOTIFY};
use crate::host::Host;
use crate::members::name;
use crate::plan::Plan;
use crate::random::Random;
use crate::world::World;

pub(super) const SERVICE: &str = "service web";
/// The subject of the condition about a host name.
pub const HOST_NAME: &str = "name db.example.org";

/// The longest time until a node's checks notice a change, and until those of a new process have a result.
pub(super) const CHECK_TIME: Duration = Duration::from_secs(6);

/// What becomes of a node's requests to the chat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    Good,
    Refused,
    TimesOut,
}

pub struct Surroundings {
    random: Random,
    draws_faults: bool,
    /// Whether the service has no server, and since when that is so.
    pub(super) outage: (bool, Time),
    next_outage_change: Time,
    /// The node that has lost its link to the clients, and until when.
    unfit: Option<(u64, Time)>,
    /// Each node's way to the chat, and since when it is so. Nodes without an entry reach it.
    reach: BTreeMap<u64, (Reach, Time)>,
    next_reach_change: Time,
    /// The node at which a peer repeats a warning, and the next time.
    noise: Option<(u64, Time)>,
    /// The share of the runs of `notify` for `active` and `standby` that take longer than a stop allows, per mille.
    pub slow_scripts: u64,
    /// From when on each node knows that a host name fails. Only scripted tests set it.
    pub unresolved: BTreeMap<u64, Time>,
    /// The node whose hooks are set to coexist with another daemon. Only scripted tests set it.
    pub watching: Option<u64>,
}

impl Surroundings {
    pub(super) fn new(plan: &Plan, mut random: Random) -> Self {
        let draws_faults = !plan.classes.is_empty();
        let noisy = random.between(1, plan.nodes);
        Self {
            draws_faults,
            outage: (false, Time::ZERO),
            next_outage_change: Time::ZERO + random.ms(4000, 25_000),
            unfit: None,
            reach: BTreeMap::new(),
            next_reach_change: Time::ZERO + random.ms(4000, 60_000),
            noise: (draws_faults && random.per_mille(100)).then_some((noisy, Time::ZERO)),
            slow_scripts: if draws_faults && random.per_mille(300) { 300 } else { 0 },
            unresolved: BTreeMap::new(),
            watching: None,
            random,
        }
    }

    pub fn set_outage(&mut self, has_outage: bool, now: Time) {
        self.outage = (has_outage, now);
    }

    pub fn set_reach(&mut self, node: u64, reach: Reach, now: Time) {
        self.reach.insert(node, (reach, now));
    }

    /// Since when a node has reached the chat.
    pub(super) fn reaches_since(&self, node: u64) -> Option<Time> {
        let (reach, since) = self.reach.get(&node).copied().unwrap_or((Reach::Good, Time::ZERO));
        (reach == Reach::Good).then_some(since)
    }

    pub(super) fn tick(&mut self, world: &World) {
        let now = world.now;
        self.unfit.take_if(|(_, until)| world.healed || now >= *until);
        let may_change = |due: Time, is_faulty: bool| {
            if world.healed { is_faulty } else { self.draws_faults && now >= due }
        };
        let is_cut_off = self.reach.values().any(|(reach, _)| *reach != Reach::Good);
        let changes = (
            may_change(self.next_outage_change, self.outage.0),
            may_change(self.next_reach_change, is_cut_off),
        );
        if changes.0 {
            self.set_outage(!self.outage.0, now);
            let longest = if self.random.per_mille(300) { 8000 } else { 45_000 };
            self.next_outage_change = now + self.random.ms(1000, longest);
            world.note(0, format_args!("the service has an outage: {}", self.outage.0));
        }
        if changes.1 && is_cut_off {
            self.reach
                .values_mut()
                .filter(|(reach, _)| *reach != Reach::Good)
                .for_each(|it| *it = (Reach::Good, now));
            self.next_reach_change = now + self.random.ms(2000, 30_000);
            world.note(0, format_args!("all nodes reach the chat"));
        } else if changes.1 {
            self.cut_off_chat(world);
        }
    }

    fn cut_off_chat(&mut self, world: &World) {
        let reach = if self.random.per_mille(500) { Reach::Refused } else { Reach::TimesOut };
        let (is_down, node) = (self.random.per_mille(250), self.random.between(1, world.plan.nodes));
        self.next_reach_change = world.now + self.random.ms(2000, if is_down { 12_000 } else { 60_000 });
        for id in (1..=world.plan.nodes).filter(|id| is_down || *id == node) {
            self.set_reach(id, reach, world.now);
            world.note(id, format_args!("does not reach the chat: {reach:?}"));
        }
        // The link that leads to the chat may be the one to the clients.
        self.unfit = (!is_down && self.random.per_mille(500)).then_some((node, self.next_reach_change));
    }

    pub(super) fn toss(&mut self) -> bool {
        self.random.per_mille(500)
    }

    /// The time until the checks of a new process have a result.
    pub(super) fn first_checks(&mut self) -> Duration {
        self.random.ms(200, 5500)
    }

    /// Whether the node is to record the warning again, which it does twice a second.
    pub(super) fn repeats_warning(&mut self, host: &Host<'_>) -> bool {
        let (now, id) = (host.world.now, host.id.node);
        let due = self.noise.as_mut().filter(|(node, due)| *node == id && now >= *due && !host.world.healed);
        due.map(|(_, due)| *due = now + Duration::from_millis(500)).is_some()
    }

    /// The conditions in a node's status, apart from lost nodes.
    pub(super) fn conditions(&self, host: &Host<'_>) -> Vec<Condition> {
        let condition = |kind: &str, subject: String| {
            let reason = Reason { verdict: Verdict::Degraded, what: kind.to_owned(), remedy: String::new() };
            Condition { kind: kind.to_owned(), subject, reason }
        };
        // The nodes check at different moments.
        let lag = Duration::from_millis(host.id.node * 700 % 1600);
        let has_outage =
            self.outage.0 != (self.outage.1 > Time::ZERO && host.world.now.since(self.outage.1) < lag);
        // As in the status: without its report, a holder that advertises may be able to serve.
        let is_held_unseen = host.view.balancers().all(|peer| peer.report().is_none())
            && host.vips.iter().any(|vip| vip.role != Role::Active && vip.holder.is_some());
        let outage = condition(if is_held_unseen { "cannot-serve" } else { "no-server" }, SERVICE.to_owned());
        let is_unfit = self.unfit.is_some_and(|(node, _)| node == host.id.node);
        let unfit = is_unfit.then(|| condition("cannot-hold", format!("node {}", name(host.id.node))));
        let unresolved = self.unresolved.get(&host.id.node).filter(|since| **since <= host.world.now);
        let unresolved = unresolved.map(|_| condition("name-unresolved", HOST_NAME.to_owned()));
        has_outage.then_some(outage).into_iter().chain(unfit).chain(unresolved).collect()
    }

    /// How long an attempt takes, and whether it passes.
    pub(super) fn attempt(&mut self, node: u64, run: &Run) -> (Duration, bool) {
        let quick = self.random.ms(10, 200);
        let (is_slow, fails) = (self.random.per_mille(300), self.draws_faults && self.random.per_mille(100));
        match (run.hook.name.as_str(), self.reach.get(&node).map_or(Reach::Good, |(reach, _)| *reach)) {
            (CHAT, Reach::Good) => (quick, true),
            (CHAT, Reach::Refused) => (quick, false),
            (CHAT, Reach::TimesOut) => (run.hook.timeout, false),
            (NOTIFY, _) if run.event.kind == Role::Down.word() => (quick, true),
            (NOTIFY, _) if self.random.per_mille(self.slow_scripts) => (self.random.ms(3000, 20_000), true),
            (NOTIFY, _) => (quick, !fails),
            _ => (if is_slow { self.random.ms(500, 4000) } else { quick }, !fails),
        }
    }
}

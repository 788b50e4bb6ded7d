//! The past troubles of the cluster, which decide what the manual promises.

use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_daemon::shared::view::Presence;
use cygnet_ha::time::Time;

use crate::disk::Health;
use crate::feature::ProcessId;
use crate::operation::Goal;
use crate::plan::Class;
use crate::world::World;

/// The time in which two nodes that are connected again share what they know.
const EXCHANGE_TIME: Duration = Duration::from_secs(8);

#[derive(Default)]
pub(super) struct History {
    /// The last time at which nodes were out of contact: by the network, a pause, a disk, or by being away in turn.
    pub(super) separated: Time,
    /// Likewise, or a node was killed or lost. Orderly restarts and upgrades count for neither.
    pub(super) disturbed: Time,
    /// Whether a node may have lost a file.
    pub(super) has_lost_files: bool,
    /// The last time at which each balancer took no part.
    away: BTreeMap<u64, Time>,
    /// The last time at which a process had no leader, or did not see all balancers as connected.
    unseen: Time,
    /// The process in charge of each node, and the last time at which one began or ended.
    processes: BTreeMap<u64, Option<ProcessId>>,
    pub(super) last_process_change: Time,
    /// The last time at which each node did not run, or its clock jumped.
    halted: BTreeMap<u64, Time>,
    /// The last time at which frames passed between two nodes.
    linked: BTreeMap<(u64, u64), Time>,
    /// The time on each node's clock at the last update.
    clocks: BTreeMap<u64, Time>,
}

impl History {
    /// Call it at each tick, and before a judgement: a fault may have struck since.
    pub(super) fn update(&mut self, world: &World) {
        let now = world.now;
        self.has_lost_files |= world.plan.classes.contains(&Class::LostDisk);
        let mut is_separated = world.network_whole_for() < Duration::from_millis(200);
        for machine in world.members() {
            let (id, local) = (machine.id, world.local(machine.id));
            let has_jumped =
                self.clocks.insert(id, local).is_some_and(|it| local.since(it) > Duration::from_millis(200));
            let daemon = world.in_charge(id);
            let process = daemon.map(|daemon| daemon.id);
            if self.processes.insert(id, process).flatten() != process || machine.operation.is_some() {
                self.last_process_change = now;
            }
            let is_upgrading =
                machine.operation.as_ref().is_some_and(|it| matches!(it.goal, Goal::Upgrade(_)));
            let has_no_log = machine.has_links() && machine.core().is_none() && !is_upgrading;
            is_separated |= has_jumped || has_no_log || machine.paused.is_some() || !machine.disk.is_good();
            self.has_lost_files |= matches!(machine.disk.health(), Health::Full | Health::ReadOnly);
            if has_jumped || !machine.runs() || daemon.is_none() {
                self.halted.insert(id, now);
            }
            if daemon.is_none() || !machine.has_links() {
                self.away.insert(id, now);
            }
            let view = daemon.map(|daemon| &daemon.view);
            if view
                .is_some_and(|it| it.leader.is_none() || it.balancers().any(|peer| peer.report().is_none()))
            {
                self.unseen = now;
            }
            if daemon
                .is_some_and(|daemon| daemon.view.peers.iter().any(|peer| peer.presence == Presence::Lost))
            {
                self.disturbed = now;
            }
            for other in world.members().filter(|other| other.id > id && world.are_linked(id, other.id)) {
                self.linked.insert((id, other.id), now);
            }
        }
        let away = self.away.values().filter(|away| now.since(**away) < EXCHANGE_TIME).count();
        if is_separated || away > 1 {
            (self.separated, self.disturbed) = (now, now);
        }
    }

    /// A process was killed. `announced`: the last announcement of its node, of which no other may have heard.
    pub(super) fn killed(&mut self, world: &World, announced: Option<Time>) {
        self.disturbed = world.now;
        if announced.is_some_and(|announced| world.now.since(announced) < Duration::from_millis(500)) {
            self.separated = world.now;
        }
    }

    /// Whether nodes were out of contact shortly before `time`, or since.
    pub(super) fn was_separated(&self, time: Time) -> bool {
        self.separated > Time::ZERO && self.separated + EXCHANGE_TIME >= time
    }

    pub(super) fn was_disturbed(&self, time: Time) -> bool {
        self.disturbed > Time::ZERO && self.disturbed + EXCHANGE_TIME >= time
    }

    /// Whether a node took no part at `time`, or since. Its peer may then run its own events before they are in the log.
    pub(super) fn was_away(&self, time: Time) -> bool {
        self.away.values().chain([&self.unseen]).any(|away| *away + Duration::from_millis(200) >= time)
    }

    /// Since when a node has run without a break.
    pub(super) fn runs_since(&self, node: u64) -> Time {
        self.halted.get(&node).copied().unwrap_or_default()
    }

    pub(super) fn last_linked(&self, one: u64, other: u64) -> Time {
        self.linked.get(&(one.min(other), one.max(other))).copied().unwrap_or_default()
    }
}

//! When the nodes ran and were linked. The deadlines of alerts and hooks count from these times.

use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_base::time::Time;

use crate::feature::ProcessId;
use crate::world::World;

#[derive(Default)]
pub(super) struct History {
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
        world.faults.observe(world);
        for machine in world.members() {
            let (id, local) = (machine.id, world.local(machine.id));
            let has_jumped =
                self.clocks.insert(id, local).is_some_and(|it| local.since(it) > Duration::from_millis(200));
            let daemon = world.in_charge(id);
            let process = daemon.map(|daemon| daemon.id);
            if self.processes.insert(id, process).flatten() != process || machine.operation.is_some() {
                self.last_process_change = now;
            }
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
            for other in world.members().filter(|other| other.id > id && world.are_linked(id, other.id)) {
                self.linked.insert((id, other.id), now);
            }
        }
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

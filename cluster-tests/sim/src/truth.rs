//! What really goes on in the cluster, for the invariants of the features.

use std::fmt::Arguments;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_daemon::types::report::Phase;

use crate::daemon::Daemon;
use crate::machine::Machine;
use crate::world::World;

/// The last moments at which something was wrong.
#[derive(Default)]
pub struct Troubles {
    anything: Time,
    links: Time,
}

impl World {
    pub fn node(&self, node: u64) -> &Machine {
        &self.machines[usize::try_from(node - 1).unwrap_or(0)]
    }

    /// The time on a machine's clock.
    pub fn local(&self, node: u64) -> Time {
        self.node(node).clock.at(self.now)
    }

    /// When the clock of any machine has last jumped.
    pub fn last_jump(&self) -> Option<Time> {
        self.machines.iter().filter_map(|machine| machine.clock.last_jump()).max()
    }

    /// The machines that the operator runs as members.
    pub fn members(&self) -> impl Iterator<Item = &Machine> {
        self.machines.iter().filter(|machine| machine.admitted)
    }

    /// The members without the witness.
    pub fn balancers(&self) -> impl Iterator<Item = &Machine> {
        self.members().filter(|machine| self.plan.witness != Some(machine.id))
    }

    /// The process that acts for a node, frozen or not: during an upgrade the old one.
    pub fn in_charge(&self, node: u64) -> Option<&Daemon> {
        self.node(node).daemons().find(|daemon| daemon.phase != Phase::Starting && !daemon.has_ended)
    }

    /// Whether frames pass between the processes of two nodes, in both directions.
    pub fn are_linked(&self, one: u64, other: u64) -> bool {
        let carries = |from, to| self.node(from).has_links() && self.network.carries(from, to);
        carries(one, other) && carries(other, one)
    }

    /// For how long there has been no fault, no operation and no command other than changes of the configuration.
    /// The faults of the features do not count.
    pub fn calm_for(&self) -> Duration {
        self.now.since(self.troubles.anything)
    }

    /// For how long no link between the nodes has been cut, slow or lossy.
    pub fn network_whole_for(&self) -> Duration {
        self.now.since(self.troubles.links)
    }

    /// Writes a line of the trace; `node` 0 is no particular node. It is formatted only if the trace is shown.
    pub fn note(&self, node: u64, what: Arguments<'_>) {
        self.trace.note(self.now, node, what);
    }

    /// Counts a situation. A campaign prints the sums.
    pub fn count(&self, what: &'static str) {
        self.trace.count(what);
    }

    pub(crate) fn mark_trouble(&mut self) {
        self.troubles.anything = self.now;
    }

    /// Records the troubles that go on now.
    pub(crate) fn track_troubles(&mut self) {
        self.faults.observe(self);
        if !self.network.is_good() {
            self.troubles = Troubles { anything: self.now, links: self.now };
        }
        let is_segment_good = self.segment.cuts.is_empty() && self.segment.quality.lose == 0;
        if !is_segment_good || !self.members().all(Machine::is_well) {
            self.mark_trouble();
        }
    }
}

//! Requested moves of the address, the connections that continue after them, and sync groups.

use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_ha::vip::core::MoveRequest;

use crate::elections::Elections;
use crate::faults::Ending;
use crate::ledger::{Violation, ensure};
use crate::machine::Machine;
use crate::world::{Event, World};

/// After this long without an event, the nodes can move an address without a loss: a standby that was worse is
/// trusted again after 10 s, and a move may be under way.
const SETTLED: Duration = Duration::from_secs(15);

/// The last connection of a move ends after 6 s, is noticed within a second, and no client reaches the old holder any
/// more after three.
const MOVE_ENDS: Duration = Duration::from_secs(12);

/// The addresses of a group may be on two nodes for so long, and eight intervals ([`cygnet_ha::vip::sync_group`]), until the kernels have followed.
const SPLIT_MAX: Duration = Duration::from_secs(7);

impl World {
    pub fn slow_kernel(&mut self, node: u64) {
        let most = if self.random.per_mille(700) { 300 } else { 2500 };
        self.machine(node).kernel.takes = self.ms(1, most);
        let time = self.ms(500, 6000);
        self.after(time, Event::End(Ending::Kernel { node }));
    }

    /// The operator moves the address away from its holder.
    pub fn switch_over(&mut self) {
        let holders = self.holders();
        let Some(&node) = holders.first().filter(|node| self.machine(**node).runs()) else { return };
        self.trace.note(self.now, node, format_args!("is to hand the address over"));
        self.command_elections(node, |elections, local| elections.switch_over(local, MoveRequest::default()));
    }

    /// Does something to a node's elections that may move the address.
    pub fn command_elections(&mut self, node: u64, command: impl FnOnce(&mut Elections, Time)) {
        let now = self.now;
        let machine = self.machine(node);
        let local = machine.clock.at(now);
        if let Some(elections) = &mut machine.elections {
            command(elections, local);
        }
        self.stir();
        self.watch.commanded = now;
        self.wake_vip(node);
    }

    /// Checks a node that announces the address, and so gets the clients' packets. After a plain move it must forward
    /// the previous holder's connections.
    pub fn check_connections(&mut self, node: u64) -> Result<(), Violation> {
        let now = self.now;
        let Some(before) = self.watch.learnt.filter(|before| *before != node) else { return Ok(()) };
        if now.since(self.watch.troubled()) < SETTLED {
            return Ok(());
        }
        let machine = |id| self.machines.iter().find(|machine| machine.id == id);
        let Some((old, new)) = machine(before).zip(machine(node)) else { return Ok(()) };
        let all: Vec<_> = old.kernel.connections(0, old.clock.at(now)).collect();
        let lost = all.iter().filter(|flow| !new.kernel.forwards(0, flow)).count();
        let count = all.len();
        self.trace.note(now, node, format_args!("sends {count} connections on to {before}"));
        ensure(lost == 0, || {
            format!("{lost} of {count} connections were lost when {node} took over from {before}")
        })
    }

    /// How long connections have gone on after a move that is not over.
    pub fn oldest_move(&self) -> Duration {
        let elections =
            |machine: &Machine| Some(machine.elections.as_ref()?.oldest_move(machine.clock.at(self.now)));
        self.machines.iter().filter_map(elections).max().unwrap_or_default()
    }

    /// The connections of the oldest move of a node have gone on for so long.
    pub fn check_move(&mut self, node: u64, oldest: Duration) -> Result<(), Violation> {
        let lasted = oldest.min(self.now.since(self.watch.troubled()));
        ensure(lasted <= MOVE_ENDS, || format!("a move of node {node} has not ended after {lasted:?}"))
    }

    /// Checks that the addresses of a sync group are on one node.
    pub fn check_group(&mut self) -> Result<(), Violation> {
        let now = self.now;
        let is_split = |machine: &Machine| machine.holds() != (machine.answers() && machine.kernel.has(1));
        let split = self.plan.grouped && self.machines.iter().any(is_split);
        let since = split.then(|| self.watch.split.unwrap_or(now));
        self.watch.split = since;
        let lasted = since.map_or(Duration::ZERO, |since| now.since(since.max(self.watch.views_changed())));
        ensure(lasted <= SPLIT_MAX + self.plan.interval * 10, || {
            format!("the addresses of a group have been on two nodes for {lasted:?}")
        })?;
        // The old holder, and the new one.
        let holders = self.machines.iter().filter(|machine| machine.holds()).count();
        ensure(holders <= 2 || now.since(self.watch.troubled()) < SETTLED, || {
            format!("{holders} nodes have the address at once where nothing has happened")
        })
    }
}

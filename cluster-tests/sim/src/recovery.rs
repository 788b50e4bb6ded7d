//! All nodes but one seem to be lost for good. The operator makes the survivor the only voter, and the others come back all the same.

use crate::faults::Ending;
use crate::process::{Input, Requester};
use crate::world::{Event, World};

impl World {
    /// Once in a run: two survivors that were recovered apart from each other are the operator's fault.
    pub fn lose_all_but(&mut self, survivor: u64) {
        if self.recovered || !self.machine(survivor).runs() {
            return;
        }
        let pause = self.ms(500, 5000);
        self.after(pause, Event::Recover { node: survivor });
        for node in (1..=self.plan.nodes).filter(|node| *node != survivor) {
            if self.machine(node).process.is_some() {
                self.stop(node, true);
            }
            self.machine(node).powered = false;
            let back = pause + self.ms(5, 6000);
            self.after(back, Event::End(Ending::Power { node }));
        }
    }

    /// `cygnet cluster recover`, which refuses where there is a quorum, or no whole log.
    pub fn recover(&mut self, node: u64) {
        let up = self.machines.iter().filter(|machine| machine.process.is_some()).count() as u64;
        let whole = self.core(node).is_some_and(|core| !core.is_waiting() && !core.is_incomplete());
        if !self.recovered && self.machine(node).runs() && whole && up <= self.plan.nodes / 2 {
            self.recovered = true;
            // No other node has the survivor's log until it has fetched it.
            self.machines.iter_mut().for_each(|machine| machine.catching_up = machine.id != node);
            self.trace.note(self.now, node, format_args!("is made the only voter"));
            self.send_input(node, Input::Recover { reply: Requester::Recover });
        }
    }
}

//! The operator replaces lost machines by the steps of docs/pair/recovery.md, once in a run, while other faults go on.
//!
//! ```text
//!   machines are lost ──> recover, without a quorum ──> remove them ──> a spare joins ──> the lost ones boot
//! ```

use std::time::Duration;

use cygnet_ha::state::{Kind, MemberId};

use crate::faults::Ending;
use crate::process::change;
use crate::world::{Event, World};

/// The time between two commands of the operator, who repeats one that has had no effect.
const COMMAND_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(crate) struct Turnover {
    /// The node on which the operator works.
    survivor: u64,
    lost: Vec<u64>,
}

impl World {
    /// The machine of `node` is lost.
    pub fn replace(&mut self, node: u64) {
        if self.can_begin_turnover(node) {
            let survivor = if node == 1 { 2 } else { 1 };
            self.begin_turnover(Turnover { survivor, lost: vec![node] });
        }
    }

    /// All machines are lost, and the state of `survivor` is restored at a new address.
    pub fn restore(&mut self, survivor: u64) {
        if !self.can_begin_turnover(survivor) || self.plan.witness == Some(survivor) {
            return;
        }
        self.stop(survivor, true);
        self.machine(survivor).address.set_ip([10, 2, 0, 1].into());
        let pause = self.ms(100, 3000);
        self.after(pause, Event::End(Ending::Power { node: survivor }));
        let lost = (1..=self.plan.first).filter(|node| *node != survivor).collect();
        self.begin_turnover(Turnover { survivor, lost });
    }

    /// A machine that is down already would be started by the end of its fault.
    fn can_begin_turnover(&self, node: u64) -> bool {
        self.turnover.is_none()
            && node <= self.plan.first
            && (1..=self.plan.first).all(|id| self.node(id).runs())
    }

    fn begin_turnover(&mut self, turnover: Turnover) {
        self.note(turnover.survivor, format_args!("begins: {turnover:?}"));
        for node in &turnover.lost {
            self.stop(*node, true);
        }
        self.turnover = Some(turnover);
        self.after(COMMAND_INTERVAL, Event::Turnover);
    }

    pub(crate) fn continue_turnover(&mut self) {
        let Some(Turnover { survivor, lost }) = self.turnover.clone() else { return };
        if self.healed {
            return;
        }
        let Some(members) = self.core(survivor).map(|core| core.state().members().clone()) else {
            return self.after(COMMAND_INTERVAL, Event::Turnover);
        };
        let spare = self.plan.first + 1;
        if members.voters().contains(&spare) {
            return self.end_turnover(&lost);
        }
        let is_alone = lost.len() as u64 + 1 == self.plan.first;
        if is_alone && !self.recovered {
            self.recover(survivor);
        } else if let Some(&id) = lost.iter().find(|id| members.get(**id).is_some()) {
            self.send_input(survivor, change(Kind::RemoveMember(MemberId { id })));
        } else if members.get(spare).is_none() {
            self.invite_through(survivor, spare);
        }
        self.after(COMMAND_INTERVAL, Event::Turnover);
    }

    /// The lost machines are repaired, and boot with their old state.
    fn end_turnover(&mut self, lost: &[u64]) {
        self.count("members: a spare has replaced the lost machines");
        for &node in lost {
            let pause = self.ms(5, 4000);
            self.after(pause, Event::End(Ending::Power { node }));
        }
    }
}

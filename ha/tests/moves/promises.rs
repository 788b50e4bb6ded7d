//! What must hold during a move, and after it. `clients` has the promises about connections.
//!
//! A holder that pauses for so long that its standby takes over counts as dead. After such a failover, only the final state
//! is checked.

use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_ha::vip::core::MoveReply;

use crate::clients::Clients;
use crate::kernel::Kernel;
use crate::schedule::{NEW, OLD, Operation};

/// The promise that a run has broken.
pub(crate) type Broken = &'static str;

/// A second holder ends within this time, while both nodes run and their messages arrive.
const OVERLAP_MAX: Duration = Duration::from_secs(1);

/// What the command has told the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Told {
    Moved,
    Stays,
    Unknown,
}

#[derive(Default)]
pub(crate) struct Promises {
    pub(crate) told: Option<Told>,
    /// The nodes that have died, or have been stopped.
    pub(crate) is_gone: [bool; 2],
    pub(crate) has_failed_over: bool,
    /// The end of the last pause, delay or upgrade.
    pub(crate) in_contact_since: Time,
    both_since: Option<Time>,
}

impl Promises {
    pub(crate) fn interrupt_contact(&mut self, until: Time) {
        self.in_contact_since = self.in_contact_since.max(until);
    }

    pub(crate) fn on_reply(&mut self, reply: &MoveReply, clients: &Clients) -> Result<(), Broken> {
        let Some(moved) = reply.moved.first() else {
            self.told = Some(if reply.refused[0].is_unknown() { Told::Unknown } else { Told::Stays });
            return Ok(());
        };
        self.told = Some(Told::Moved);
        if self.has_failed_over || self.is_gone[NEW] {
            return Ok(());
        }
        if moved.breaks.is_some() || moved.flows_break.is_some() {
            return Err("the command has broken sessions");
        }
        if (moved.connections, moved.flows) != clients.count(OLD) {
            return Err("the command's counts are wrong");
        }
        Ok(())
    }

    /// Call it after each event.
    pub(crate) fn check(
        &mut self,
        now: Time,
        operation: Operation,
        kernels: &[Kernel; 2],
    ) -> Result<(), Broken> {
        if self.has_failed_over || self.is_gone.contains(&true) {
            return Ok(());
        }
        let holders = [OLD, NEW].map(|node| kernels[node].has_address);
        self.both_since = (holders == [true; 2]).then(|| self.both_since.unwrap_or(now));
        if self.both_since.is_some_and(|since| now.since(since.max(self.in_contact_since)) > OVERLAP_MAX) {
            return Err("two nodes have held the address for over a second");
        }
        match (self.told, holders) {
            // A stop cannot wait for ever for a node that pauses again and again.
            (_, [false, false]) if operation == Operation::Stop && now <= self.in_contact_since => Ok(()),
            (_, [false, false]) => Err("the address has no holder"),
            (Some(Told::Moved), [_, false]) => {
                Err("the command has succeeded, but its target lacks the address")
            }
            (Some(Told::Stays), [_, true]) => Err("the command was refused, but the address has moved"),
            _ => Ok(()),
        }
    }

    /// Checks the state long after the last fault and the last session. Returns the result of the run.
    pub(crate) fn finish(
        &self,
        operation: Operation,
        kernels: &[Kernel; 2],
        clients: &Clients,
        can_any_hold: bool,
    ) -> Result<&'static str, Broken> {
        if kernels.iter().any(Kernel::has_rules) {
            return Err("rules are left");
        }
        if !can_any_hold {
            return Ok("no node left");
        }
        if !kernels[clients.learnt].has_address || kernels[1 - clients.learnt].has_address {
            return Err("the clients do not reach a sole holder in the end");
        }
        let has_command = !matches!(operation, Operation::Stop | Operation::Preemption);
        if has_command && self.told.is_none() && !self.is_gone[OLD] {
            return Err("the command has not returned");
        }
        let has_death = self.is_gone[NEW] || self.is_gone[OLD] && operation != Operation::Stop;
        match self.told {
            _ if self.has_failed_over => Ok("failover"),
            Some(Told::Unknown) => Ok("unknown"),
            Some(Told::Stays) => Ok("refused"),
            _ if has_death => Ok("death"),
            _ if clients.learnt == NEW => Ok("moved"),
            _ => Err("the address has not moved"),
        }
    }
}

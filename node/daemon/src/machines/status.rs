//! The status lines of drained machines. Pure.

use cygnet_ha::events::ConditionKind as Kind;

use crate::status::Facts;
use crate::status::conditions::{Findings, note};

/// Adds drained machines. They are intended, so they do not change the verdict.
pub(crate) fn reasons(facts: &Facts, found: &mut Findings) {
    for machine in &facts.machines {
        let name = &machine.drain.machine;
        let remedy = format!("cygnet server ready {name}");
        found.add(Kind::MachineDrained, &format!("machine {name}"), note(machine.describe(), remedy));
    }
}

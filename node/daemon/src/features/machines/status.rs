//! The status lines of drained machines. Pure.

use cygnet_base::events::ConditionKind as Kind;

use crate::types::findings::{Findings, note};
use crate::types::machines::MachineFacts;

/// Adds drained machines. They are intended, so they do not change the verdict.
pub(crate) fn reasons(machines: &[MachineFacts], found: &mut Findings) {
    for machine in machines {
        let name = &machine.drain.machine;
        let remedy = format!("cygnet server ready {name}");
        found.add(Kind::MachineDrained, &format!("machine {name}"), note(machine.describe(), remedy));
    }
}

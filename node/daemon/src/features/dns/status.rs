//! The status lines of host names. Pure.

use cygnet_ha::events::ConditionKind as Kind;
use cygnet_ha::names::FirstNames;

use crate::base::age::age;
use crate::types::facts::NameFacts;
use crate::types::findings::{Findings, note};

/// Adds host names that cannot be looked up. Their servers keep their last addresses, so this does not change the verdict.
pub(crate) fn reasons(node: &str, failing: &[NameFacts], found: &mut Findings) {
    let reason = |names: &[&str], failing: &NameFacts| {
        let (names, age) = (FirstNames(names), age(failing.for_ms));
        let what =
            format!("no usable answer for {names} for {age}, the last good one counts: {}", failing.reason);
        note(what, format!("check the name, and the name servers of {node}"))
    };
    let Some(longest) = failing.iter().max_by_key(|failing| failing.for_ms) else { return };
    let names: Vec<&str> = failing.iter().map(|failing| failing.name.as_str()).collect();
    found.add_line(reason(&names, longest));
    for failing in failing {
        let subject = format!("name {}", failing.name);
        found.add_grouped(Kind::NameUnresolved, &subject, reason(&[&failing.name], failing));
    }
}

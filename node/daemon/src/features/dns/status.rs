//! The status lines of host names. Pure.

use cygnet_base::events::ConditionKind as Kind;
use cygnet_base::names::FirstNames;

use crate::base::age::age;
use crate::types::facts::NameFacts;
use crate::types::findings::{Findings, note};

/// Adds host names that cannot be looked up. Only the servers that lose their addresses change the verdict.
pub(crate) fn reasons(node: &str, failing: &[NameFacts], found: &mut Findings) {
    let reason = |names: &[&str], failing: &NameFacts| {
        let (names, age) = (FirstNames(names), age(failing.for_ms));
        let effect =
            if failing.withdrawn { "so its last address is not used" } else { "the last good one counts" };
        let what = format!("no usable answer for {names} for {age}, {effect}: {}", failing.reason);
        note(what, format!("check the name, and the name servers of {node}"))
    };
    for is_withdrawn in [true, false] {
        let alike = || failing.iter().filter(|failing| failing.withdrawn == is_withdrawn);
        let Some(longest) = alike().max_by_key(|failing| failing.for_ms) else { continue };
        let names: Vec<&str> = alike().map(|failing| failing.name.as_str()).collect();
        found.add_line(reason(&names, longest));
    }
    for failing in failing {
        let subject = format!("name {}", failing.name);
        found.add_grouped(Kind::NameUnresolved, &subject, reason(&[&failing.name], failing));
    }
}

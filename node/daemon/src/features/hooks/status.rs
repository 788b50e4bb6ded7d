//! The status lines of hooks. Pure.

use cygnet_config::model::HOOK;
use cygnet_ha::events::ConditionKind as Kind;

use crate::base::age::age;
use crate::types::facts::MemberFacts;
use crate::types::findings::{Findings, degraded};
use crate::types::hooks::FailingHook;

/// Adds the hooks that fail on any node. In a cloud, clients depend on the one that moves the address.
pub(crate) fn reasons(node: &str, own: &[FailingHook], members: &[MemberFacts], found: &mut Findings) {
    let others = members.iter().filter(|member| !member.here && member.connected);
    let others = others.filter_map(|member| Some((&*member.name, &*member.report.as_ref()?.failing_hooks)));
    for (node, hooks) in std::iter::once((node, own)).chain(others) {
        for FailingHook { name, reason, for_ms } in hooks {
            let subject = format!("{HOOK} {name}");
            let what = format!("{subject}: fails on {node} for {}: {reason}", age(*for_ms));
            let remedy = format!("repair it, and try `cygnet hook test {name}` on {node}");
            found.add(Kind::FailingHook, &subject, degraded(what, remedy));
        }
    }
}

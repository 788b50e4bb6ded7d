//! Validates sync groups: virtual addresses that fail over together.

use std::collections::BTreeMap;

use cygnet_base::vip::{Mode, PRIORITY_OWNER};

use super::placement::{is_witness, priority};
use crate::document::section::Section;
use crate::model::{ClusterConfig, NodeConfig, Vip};
use crate::text::problem::{Fault, NODE_FILE, Problem, Report};

const KEY: &str = "sync_group";

/// Reports groups with one member, and members with different preemption settings. `read` has the result of parsing each
/// section.
pub(crate) fn refuse_mismatches(sections: &[Section<'_>], read: &[Option<Vip>], report: &mut Report<'_>) {
    if read.iter().any(Option::is_none) {
        // The fault has been reported, and the invalid table may be the missing member.
        return;
    }
    let all: Vec<(&Section<'_>, &Vip)> =
        sections.iter().zip(read).filter_map(|(section, vip)| Some((section, vip.as_ref()?))).collect();
    for (section, vip) in &all {
        let Some(group) = &vip.sync_group else { continue };
        let members = || all.iter().map(|(_, vip)| *vip).filter(|vip| vip.sync_group.as_ref() == Some(group));
        if members().count() == 1 {
            let remedy =
                format!("write `sync_group = \"{group}\"` in another [[vip]] too, or remove it here");
            section.fault(report, KEY, Fault::new(format!("group {group} has no other member"), remedy));
        }
        if vip.mode == Mode::Watch {
            let what = format!("{} is moved by another daemon, which does not know the group", vip.name);
            section.fault(report, KEY, Fault::new(what, "remove it, or write mode = \"hold\""));
        }
        let Some(first) = members().next() else { continue };
        for (key, differs) in [
            ("preempt", vip.preempt != first.preempt),
            ("preempt_delay", vip.preempt_delay != first.preempt_delay),
        ] {
            if differs {
                let what = format!("{} and {} of group {group} have different values", first.name, vip.name);
                let fault = Fault::new(
                    what,
                    format!("write the same `{key}` in all of its [[vip]]: they move together"),
                );
                section.fault(report, key, fault);
            }
        }
    }
}

/// Reports members of a group whose priorities differ on this node. With different priorities, each node could wait for the
/// other.
pub(crate) fn differing_priorities(node: &NodeConfig, cluster: &ClusterConfig) -> Vec<Problem> {
    let (mut problems, mut firsts) = (Vec::new(), BTreeMap::new());
    if is_witness(node) {
        return problems;
    }
    for vip in &cluster.vips {
        let Some(group) = &vip.sync_group else { continue };
        let own = priority(node, vip);
        let (first, of_first) = *firsts.entry(group).or_insert((&vip.name, own));
        let key = || format!("vip[{}].priority", vip.name);
        if own == PRIORITY_OWNER {
            let what = format!(
                "the owner of {} (priority 255) would take it at once, regardless of its group {group}",
                vip.name
            );
            problems.push(Problem::new(NODE_FILE, key(), what, "write 1 to 254"));
        } else if own != of_first {
            let what = format!(
                "{first} has priority {of_first} here, {} has {own}, and both are in group {group}",
                vip.name
            );
            problems.push(Problem::new(
                NODE_FILE,
                key(),
                what,
                "give all members of a group the same priority on a node",
            ));
        }
    }
    problems
}

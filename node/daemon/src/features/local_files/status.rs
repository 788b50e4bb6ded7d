//! The status lines of files that differ between the nodes. They come from the reports, so a witness shows them too. Pure.

use std::collections::BTreeSet;

use cygnet_base::events::ConditionKind as Kind;

use crate::types::facts::Facts;
use crate::types::findings::{Findings, degraded, note};
use crate::types::local_files::{FileDifference, LocalFileKind};

/// The reported differences, each with the node that reports it.
pub(crate) fn differences(facts: &Facts) -> impl Iterator<Item = (&str, &FileDifference)> {
    facts.members.iter().flat_map(|member| {
        let reported = member.current_report().into_iter().flat_map(|report| &report.local_files.differences);
        reported.map(move |difference| (member.name.as_str(), difference))
    })
}

/// The warning for a move from this node to `target`, if their files differ.
pub(crate) fn move_warning(facts: &Facts, target: &str) -> Option<String> {
    let here = facts.node.as_str();
    let (_, difference) = differences(facts)
        .filter(|(reporter, it)| [(here, target), (target, here)].contains(&(*reporter, it.node.as_str())))
        .min_by_key(|(_, it)| it.kind == LocalFileKind::Page)?;
    Some(format!(
        "{} between {here} and {target}, and clients get the files of {target}; cygnet status",
        describe(difference)
    ))
}

fn describe(FileDifference { path, more, is_exact, .. }: &FileDifference) -> String {
    match (more, is_exact) {
        (0, _) => format!("{path} differs"),
        (_, true) => format!("{path} and {more} more differ"),
        (_, false) => format!("{path}, or some of {more} files after it in alphabetical order, differ"),
    }
}

pub(crate) fn reasons(facts: &Facts, found: &mut Findings) {
    let mut shown = BTreeSet::new();
    for (reporter, difference) in differences(facts) {
        let FileDifference { node, kind, path, .. } = difference;
        let mut nodes = [reporter, node.as_str()];
        nodes.sort_unstable();
        if !shown.insert((nodes, kind)) {
            continue;
        }
        let what = format!("{} between {}", describe(difference), nodes.join(" and "));
        let share = format!(
            "write \"shared:{path}\" in the cluster file, and run `cygnet config apply` on the node with the right file"
        );
        let reason = match kind {
            LocalFileKind::Page => note(what, share),
            LocalFileKind::Directory => degraded(what, "put the same CAs into that directory on all nodes"),
            LocalFileKind::Access => degraded(what, share),
        };
        found.add(Kind::FilesDiffer, "config", reason);
    }
}

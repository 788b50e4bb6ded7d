//! Detects files that lack the changes of another user or machine, and would undo them.

use cygnet_base::names::FirstNames;
use cygnet_config::diff::{Change, ChangeKind, diff};
use cygnet_config::parse_cluster;
use cygnet_daemon::types::configuration::{ConfigDiff, ConfigVersion};

use crate::Session;

/// A warning if `difference` undoes a part of what others have applied since the caller's last version.
pub(super) fn warning(file: &str, difference: &ConfigDiff, session: &Session<'_>) -> Option<String> {
    if difference.changes.is_empty() {
        return None;
    }
    let mut history = (1..=difference.version).rev().map_while(|version| {
        session.client.get::<ConfigVersion>(&format!("/v1/config?version={version}")).ok()
    });
    let is_own = |version: &ConfigVersion| version.entry.author == session.author;
    let running = history.next().filter(|running| !is_own(running))?;
    let previous = history.next()?;
    let base = if is_own(&previous) { previous } else { history.find(is_own).unwrap_or(previous) };

    let rollback = diff(&parse_cluster(&running.text, "").ok()?, &parse_cluster(&base.text, "").ok()?);
    let undone = difference.changes.iter().filter(|change| rollback.iter().any(|it| overlaps(change, it)));
    let undone: Vec<&Change> = undone.collect();
    if undone.is_empty() {
        return None;
    }
    let objects: Vec<&str> = undone.iter().map(|change| change.object.as_str()).collect();
    let mut sources = Vec::new();
    if !undone.iter().all(|change| change.is_of_file()) {
        sources.push(format!("`cygnet config diff {}`", base.entry.version));
    }
    if undone.iter().any(|change| change.is_of_file()) {
        sources.push(format!(
            "shared-files/*/DIGEST/ in a node's state_dir, while v{} runs",
            running.entry.version
        ));
    }
    Some(format!(
        "{file} may be stale: it undoes changes to {} (v{} is by {}); to keep them, copy them from {}",
        FirstNames(&objects),
        running.entry.version,
        running.entry.author,
        sources.join(" and ")
    ))
}

fn overlaps(one: &Change, other: &Change) -> bool {
    one.object == other.object
        && one.kind == other.kind
        && (one.kind != ChangeKind::Changed || one.fields.iter().any(|field| other.fields.contains(field)))
}

//! The roles that a local hook has been given, so that its last run always has the node's real role.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cygnet_base::coverage;
use cygnet_base::time::Time;
use cygnet_ha::vip::Role;

use super::{Inputs, subject_of};

/// How long to wait for the event of a role. An upgrade loses that of a node that is still down after its start.
const EVENT_TIMEOUT: Duration = Duration::from_secs(3);

/// The last role of a local hook, by the subject of the address.
#[derive(Debug, Default)]
pub(super) struct Roles {
    pub(super) last: BTreeMap<String, Role>,
    /// The subjects whose role is from before a restart. Their next role counts as a change, even if it is the same.
    pub(super) stale: BTreeSet<String>,
    /// Since when the node has had another role than the hook.
    wrong_since: BTreeMap<String, Time>,
}

impl Roles {
    /// An upgrade reports the same roles again, which is no change. `stale`: the old process had no role since its restart.
    pub(super) fn after_upgrade(last: BTreeMap<String, Role>, stale: BTreeSet<String>) -> Self {
        coverage::mark_if("hooks: an upgrade precedes the first role after a restart", || !stale.is_empty());
        Self { last, stale, wrong_since: BTreeMap::new() }
    }

    /// `unfinished`: the subjects with a pending run, whose last run may therefore have been `active`.
    pub(super) fn after_restart(
        mut last: BTreeMap<String, Role>,
        unfinished: impl Iterator<Item = String>,
    ) -> Self {
        last.extend(unfinished.map(|subject| (subject, Role::Active)));
        Self { stale: last.keys().cloned().collect(), last, wrong_since: BTreeMap::new() }
    }

    /// Records a role, and returns whether it is a change.
    pub(super) fn enter(&mut self, subject: &str, role: Role) -> bool {
        let before = self.last.insert(subject.to_owned(), role);
        self.wrong_since.remove(subject);
        self.stale.remove(subject) || before != Some(role)
    }

    /// Whether the hook gets this role while the node watches: only the end of one that the node has held itself.
    pub(super) fn applies_while_watching(&self, subject: &str, role: Role) -> bool {
        role == Role::Standby && self.last.get(subject) == Some(&Role::Active)
    }

    /// The roles of the node that the hook lacks, and that will get no event. A node that stops has had all of its events.
    pub(super) fn missed(
        &mut self,
        inputs: &Inputs<'_>,
        is_stopping: bool,
        now: Time,
    ) -> Vec<(String, Role)> {
        let before = std::mem::take(&mut self.wrong_since);
        let mut missed = Vec::new();
        for vip in inputs.vips {
            let subject = &subject_of(&vip.name);
            let role = if inputs.watches && vip.role == Role::Down { Role::Standby } else { vip.role };
            let is_wrong = self.last.get(subject).is_some_and(|last| *last != role)
                && (!inputs.watches || self.applies_while_watching(subject, role));
            if is_wrong {
                let since = before.get(subject).copied().unwrap_or(now);
                self.wrong_since.insert(subject.clone(), since);
                missed.extend(
                    (is_stopping || now.since(since) >= EVENT_TIMEOUT).then(|| (subject.clone(), role)),
                );
            }
        }
        missed
    }
}

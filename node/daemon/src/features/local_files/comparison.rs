//! Finds the files that have differed from those of another node for longer than a reload takes. Pure.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use cygnet_base::time::Time;

use super::inventory::Group;
use crate::types::local_files::{FileDifference, LocalFilesReport};
use crate::types::report::NodeReport;

/// The time to copy a file to the next node, and for that node's report to arrive.
const COPY_TIME: Duration = Duration::from_secs(4);
const PATH_CHARS_MAX: usize = 200;

#[derive(Default)]
pub(super) struct Comparison {
    /// The version of the configuration that `groups` are of.
    version: u64,
    groups: Vec<Group>,
    reload_interval: Duration,
    /// The start of each difference, by the other node and the first file of the group.
    since: BTreeMap<String, BTreeMap<PathBuf, Time>>,
}

impl Comparison {
    pub(super) fn set_own(&mut self, version: u64, groups: Vec<Group>, reload_interval: Duration) {
        self.version = version;
        self.groups = groups;
        self.reload_interval = reload_interval;
    }

    /// Takes the reports of the connected `peers`, and returns that of this node, which runs the version `running`.
    pub(super) fn compare<'p>(
        &mut self,
        now: Time,
        running: u64,
        peers: impl IntoIterator<Item = (&'p str, &'p NodeReport)>,
    ) -> LocalFilesReport {
        let mut former = std::mem::take(&mut self.since);
        for (name, report) in peers {
            // A difference stands while the nodes change to another version, so that an apply does not hide it.
            let mut since = former.remove(name).unwrap_or_default();
            let digests = &report.local_files.digests;
            if report.config_version == self.version && digests.len() == self.groups.len() {
                let differing =
                    self.groups.iter().zip(digests).filter(|(group, other)| group.digest != **other);
                since = differing
                    .map(|(group, _)| (group.first.clone(), since.get(&group.first).copied().unwrap_or(now)))
                    .collect();
            }
            self.since.insert(name.to_owned(), since);
        }
        let mut report = LocalFilesReport { digests: Vec::new(), differences: self.lasting(now) };
        if running == self.version {
            report.digests = self.groups.iter().map(|group| group.digest).collect();
        }
        report
    }

    /// For each kind of file, the differences from the first node that has any.
    fn lasting(&self, now: Time) -> Vec<FileDifference> {
        let mut differences: Vec<FileDifference> = Vec::new();
        for (node, since) in &self.since {
            for group in &self.groups {
                if since
                    .get(&group.first)
                    .is_none_or(|start| now.since(*start) < self.reload_interval + COPY_TIME)
                {
                    continue;
                }
                match differences.iter_mut().find(|known| known.kind == group.kind) {
                    Some(known) if known.node == *node => known.more += group.count,
                    Some(_) => {}
                    None => differences.push(FileDifference {
                        node: node.clone(),
                        kind: group.kind,
                        path: group.first.to_string_lossy().chars().take(PATH_CHARS_MAX).collect(),
                        more: group.count - 1,
                        is_exact: group.count == 1,
                    }),
                }
            }
        }
        differences
    }
}

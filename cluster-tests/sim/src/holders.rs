//! Checks which nodes hold the virtual address, and for how long.

use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_ha::vip::holder::RETRY_MAX;

use crate::ledger::{Violation, ensure};
use crate::machine::Machine;
use crate::world::World;

/// Timers, delays and clocks that differ, on top of what the protocol allows.
const SLACK: Duration = Duration::from_millis(120);

/// The history of the holders.
#[derive(Default)]
pub struct HolderWatch {
    /// Since when several nodes hold the address, or none does.
    several: Option<Time>,
    nobody: Option<Time>,
    /// The last time at which something happened that may move the address.
    disturbed: Time,
    /// The last disturbance other than a requested move.
    troubled: Time,
    /// Since when the addresses of a group are on two nodes.
    pub split: Option<Time>,
    /// Since when the holder serves less than another could.
    pub worse: Option<Time>,
    /// The last time at which a node lost or found servers, or other nodes.
    pub views: Time,
    /// The last time at which the operator has requested a move.
    pub commanded: Time,
    /// The node whose announcement the hosts received last.
    pub learnt: Option<u64>,
    /// The longest time, for the report.
    pub longest_overlap: Duration,
    pub longest_gap: Duration,
}

impl HolderWatch {
    /// The last time at which a node could lose the address, or connections of it, against its will.
    pub fn troubled(&self) -> Time {
        self.views.max(self.troubled)
    }

    /// Since when the nodes' views of each other are unchanged.
    pub fn views_changed(&self) -> Time {
        self.views.max(self.disturbed)
    }
}

impl World {
    /// A node has lost or found servers, or other nodes.
    pub fn change_views(&mut self) {
        self.watch.views = self.now;
    }

    /// Whether two nodes have held the address only for a moment.
    pub fn is_moving(&self) -> bool {
        self.watch.several.is_some_and(|since| self.now.since(since) <= self.overlap_allowed())
    }

    /// Records an event that may move the address, or prevent a move.
    pub fn disturb(&mut self) {
        self.disturb_for(Duration::ZERO);
    }

    /// Records that a move of the address was requested.
    pub fn stir(&mut self) {
        self.watch.disturbed = self.watch.disturbed.max(self.now);
    }

    /// Like [`World::disturb`], with an effect that lasts for `time`.
    pub fn disturb_for(&mut self, time: Duration) {
        self.watch.disturbed = self.watch.disturbed.max(self.now + time);
        self.watch.troubled = self.watch.troubled.max(self.now + time);
    }

    /// The segment is whole and every node on it runs as it should.
    fn is_undisturbed(&self) -> bool {
        self.segment.cuts.is_empty()
            && self.segment.quality.lose == 0
            && self.machines.iter().all(Machine::is_undisturbed)
    }

    /// The nodes that hold the address.
    pub fn holders(&self) -> Vec<u64> {
        self.machines.iter().filter(|machine| machine.holds()).map(|machine| machine.id).collect()
    }

    /// Two holders see each other within an interval, and two that were frozen stay silent for one before.
    pub fn overlap_allowed(&self) -> Duration {
        self.plan.interval * 2 + SLACK
    }

    /// Active_Down_Interval is less than four intervals (RFC 9568 section 6.1); one more if the first advert of the new
    /// holder crosses the last one of the old.
    fn gap_allowed(&self) -> Duration {
        self.plan.interval * 6 + SLACK
    }

    pub fn check_holders(&mut self) -> Result<(), Violation> {
        let now = self.now;
        if !self.is_undisturbed() {
            self.disturb();
        }
        let holders = self.machines.iter().filter(|machine| machine.holds()).count();
        let wanted = self.machines.iter().any(|machine| machine.could_hold(&self.plan));
        let several = (holders > 1).then(|| self.watch.several.unwrap_or(now));
        let nobody = (holders == 0 && wanted).then(|| self.watch.nobody.unwrap_or(now));
        self.watch.several = several;
        self.watch.nobody = nobody;
        let disturbed = self.watch.disturbed;
        let lasted =
            |since: Option<Time>| since.map_or(Duration::ZERO, |since| now.since(since.max(disturbed)));
        let (overlap, gap) = (lasted(several), lasted(nobody));
        self.watch.longest_overlap = self.watch.longest_overlap.max(overlap);
        self.watch.longest_gap = self.watch.longest_gap.max(gap);
        ensure(overlap <= self.overlap_allowed(), || {
            format!("nodes {:?} have all held the address for {overlap:?}", self.holders())
        })?;
        ensure(gap <= self.gap_allowed(), || format!("nobody has held the address for {gap:?}"))?;
        self.check_group()?;
        self.check_service()
    }

    /// A node has added the address. Where nothing happened for long, nothing should.
    pub fn taken_over(&mut self, node: u64) -> Result<(), Violation> {
        let quiet = self.now.since(self.watch.disturbed);
        let allowed = self.gap_allowed() + RETRY_MAX;
        ensure(quiet <= allowed, || {
            format!("node {node} took the address after {quiet:?} in which nothing happened")
        })
    }
}

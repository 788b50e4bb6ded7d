//! What the view of the cluster means for the health of servers: whose reports count, and whether writers must wait for
//! one. Pure.

use std::sync::Arc;
use std::time::Duration;

use cygnet_base::coverage;
use cygnet_base::time::Time;
use cygnet_ha::vip::{Role, VipView};
use cygnet_traffic::health::{Link, RETURN_TIME};

use super::saved::UpgradeData;
use crate::shared::view::{ClusterView, Peer, Presence};
use crate::types::health::{FailedServer, HealthReport};
use crate::types::report::{NodeReport, Phase};

/// This node's own part in the cluster.
#[derive(Clone, Debug, Default)]
pub struct Duty {
    /// The version of the configuration that runs.
    pub version: u64,
    /// This node holds a virtual address.
    pub holds: bool,
    /// The names of the virtual addresses that it holds.
    pub held: Vec<String>,
    /// This node gets clients, perhaps as one of several. It runs all checks itself, but the holder chooses the primary.
    pub has_share: bool,
    /// Grows at the end of each split during which this node has doubted a primary.
    pub split_ends: u32,
}

impl Duty {
    #[must_use]
    pub fn new(version: u64, vips: &[VipView]) -> Self {
        Self {
            version,
            holds: vips.iter().any(|vip| vip.role == Role::Active),
            held: vips.iter().filter(|vip| vip.role == Role::Active).map(|vip| vip.name.clone()).collect(),
            has_share: vips.iter().any(VipView::gets_clients),
            split_ends: vips.iter().map(|vip| vip.split_ends).fold(0, u32::saturating_add),
        }
    }
}

/// The contact to the other nodes, as of the last view.
pub(super) struct Contact {
    pub(super) link: Link,
    /// No other balancer has a current report. An upgrade is no exception, because its silence can hide a split.
    pub(super) may_be_split: bool,
    /// A node has given a sign of life since, and writers wait for its report.
    pub(super) is_returning: bool,
    /// All other members are silent, including witnesses.
    pub(super) is_alone: bool,
    /// A peer runs another version of the configuration, and is expected to follow in a moment. Its reports may then
    /// say nothing about a server, which must not count as its failure.
    pub(super) is_changing: bool,
    /// See [`awaits_checks`].
    pub(super) awaits_checks: bool,
    pub(super) duty: Duty,
    /// The reports of the connected balancers, and whether each is overdue.
    reports: Vec<(Arc<NodeReport>, bool)>,
    /// The link while the peers of a new process are awaited.
    first_link: Link,
    has_link: bool,
    /// The previous process held an address. This one gets its clients before its own elections have started.
    was_holder: bool,
    /// The end of the writers' wait for a node that has returned.
    wait_ends: Time,
}

impl Contact {
    /// After an upgrade, the node keeps its role, and its certainty or its doubt about the primaries.
    pub(super) fn new(now: Time, previous: Option<&UpgradeData>) -> Self {
        let link = match previous {
            None => Link::Awaited,
            Some(previous) if previous.doubts_primary => Link::Lost,
            Some(_) => Link::ClaimsOnly,
        };
        let wait_ends =
            now + previous.filter(|it| it.doubts_primary).map_or(Duration::ZERO, UpgradeData::wait);
        let was_holder = previous.is_some_and(|previous| previous.holds);
        Self {
            link,
            may_be_split: true,
            is_returning: now < wait_ends,
            is_alone: false,
            is_changing: false,
            awaits_checks: true,
            duty: Duty { holds: was_holder, ..Duty::default() },
            reports: Vec::new(),
            first_link: link,
            has_link: false,
            was_holder,
            wait_ends,
        }
    }

    pub(super) fn update(&mut self, now: Time, view: &ClusterView, mut duty: Duty) {
        duty.holds |= self.was_holder && view.phase == Phase::Starting;
        coverage::mark_if("primary: a new process was the holder for a moment", || {
            view.phase == Phase::Starting && self.duty.holds && !duty.holds
        });
        let differs = |peer: &Peer| peer.report().is_some_and(|report| report.config_version != duty.version);
        let follows = |peer: &Peer| peer.unfit.is_none() && view.unfit.is_none();
        let usable =
            view.balancers().filter(|peer| peer.report().is_some() && (!differs(peer) || follows(peer)));
        let is_any = |presence| view.balancers().any(|peer| peer.presence == presence);
        let link = match usable.map(|peer| peer.since).min() {
            Some(since) => Link::Connected(since),
            None if view.balancers().next().is_none() => Link::Connected(Time::ZERO),
            None if is_any(Presence::Connected) => {
                coverage::mark("primary: all connected nodes run another configuration");
                Link::ClaimsOnly
            }
            None if is_any(Presence::Awaited) => self.first_link,
            // A node can return and begin its upgrade between two updates. Its claims are then still unknown.
            None if is_any(Presence::Upgrading) && !self.link.is_lost() => Link::ClaimsOnly,
            None => Link::Lost,
        };
        coverage::mark_if("primary: a node upgrades before its claims are read", || {
            link == Link::Lost && is_any(Presence::Upgrading)
        });
        // An advertisement or a connection can come seconds before the report. A wait is never extended: clients would time out.
        let has_link = view.balancers().any(|peer| peer.has_link);
        let has_reconnected = link.is_lost() && has_link && !self.has_link;
        let has_returned = duty.split_ends > self.duty.split_ends || has_reconnected;
        self.may_be_split = view.balancers().next().is_some() && view.balancers().all(Peer::is_overdue);
        if !self.may_be_split {
            self.wait_ends = now;
        } else if has_returned && self.wait_ends <= now {
            self.wait_ends = now + RETURN_TIME;
        }
        self.link = link;
        self.is_returning = now < self.wait_ends;
        self.is_alone = !view.peers.is_empty() && view.peers.iter().all(Peer::is_overdue);
        self.is_changing = view.balancers().any(|peer| differs(peer) && follows(peer));
        self.awaits_checks = awaits_checks(view);
        let connected = view.balancers().filter(|peer| peer.presence == Presence::Connected);
        self.reports =
            connected.filter_map(|peer| Some((peer.last_report.clone()?, peer.is_overdue()))).collect();
        (self.duty, self.has_link) = (duty, has_link);
    }

    /// How long writers would still wait for another node's report.
    pub(super) fn remaining_wait(&self, now: Time) -> Duration {
        if self.link == Link::Awaited { RETURN_TIME } else { self.wait_ends.since(now) }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &HealthReport> {
        self.reports.iter().filter_map(|(report, _)| report.health.as_ref())
    }

    /// The reports about the same configuration.
    pub(super) fn comparable(&self) -> impl Iterator<Item = &HealthReport> {
        let same = self.reports.iter().filter(|(report, _)| report.config_version == self.duty.version);
        same.filter_map(|(report, _)| report.health.as_ref())
    }

    /// The failed servers of the node that holds all of these virtual addresses; `None` if no other node does.
    pub(super) fn failed_at_holder(&self, vips: &[String]) -> Option<&[FailedServer]> {
        let (report, _) = self.reports.iter().find(|(report, is_overdue)| {
            !is_overdue
                && !vips.is_empty()
                && vips.iter().all(|vip| report.roles.get(vip) == Some(&Role::Active))
        })?;
        Some(report.health.as_ref().map_or(&[], |health| &health.failed))
    }

    /// The report of the active node, while this one stands by.
    pub(super) fn active(&self) -> Option<&HealthReport> {
        let (report, _) = self.reports.iter().find(|(report, is_overdue)| {
            report.config_version == self.duty.version && report.is_active() && !is_overdue
        })?;
        report.health.as_ref().filter(|_| !self.duty.holds && !self.duty.has_share)
    }
}

/// Whether the checks of another node are unknown only because one of the two processes is being replaced, or starts.
fn awaits_checks(view: &ClusterView) -> bool {
    view.balancers().any(|peer| match peer.presence {
        Presence::Awaited | Presence::Upgrading => true,
        // This process has closed the links itself.
        Presence::Restarting => view.phase == Phase::Upgrading,
        Presence::Connected => peer.report().is_some_and(|report| report.phase == Phase::Starting),
        Presence::Lost => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::view::{Observation, PeerObservation, ViewTracker};

    /// Observes the other node once a second: its phase, or `None` while the link is down.
    fn awaits_after(own: Phase, observations: &[Option<Phase>]) -> bool {
        let mut tracker = ViewTracker::default();
        let mut report = None;
        let mut awaits = false;
        for (second, phase) in (0..).zip(observations) {
            report = phase.map(|phase| Arc::new(NodeReport { phase, ..NodeReport::default() })).or(report);
            let peer = PeerObservation {
                id: 2,
                has_link: phase.is_some(),
                report: report.clone(),
                ..PeerObservation::default()
            };
            let observation = Observation { id: 1, phase: own, peers: vec![peer], ..Observation::default() };
            awaits = awaits_checks(&tracker.update(Time::ZERO + Duration::from_secs(second), observation));
        }
        awaits
    }

    #[test]
    fn the_checks_of_another_node_are_awaited_at_each_step_of_an_upgrade() {
        use Phase::{Running, Starting, Upgrading};
        assert!(awaits_after(Running, &[Some(Upgrading), None]), "it has closed its links");
        assert!(awaits_after(Running, &[Some(Upgrading), None, Some(Starting)]), "its new process");
        assert!(awaits_after(Upgrading, &[Some(Running), None]), "this node has closed its links");
        assert!(awaits_after(Starting, &[None]), "the new process of this node");
        assert!(!awaits_after(Running, &[Some(Upgrading), None, Some(Running)]));
    }

    #[test]
    fn a_new_process_that_was_the_holder_for_a_moment_does_not_keep_the_role() {
        let starting = Observation { id: 1, phase: Phase::Starting, ..Observation::default() };
        let view = ViewTracker::default().update(Time::ZERO, starting);
        let mut contact = Contact::new(Time::ZERO, None);
        for holds in [true, false] {
            contact.update(Time::ZERO, &view, Duty { holds, ..Duty::default() });
            assert_eq!(contact.duty.holds, holds);
        }
    }

    #[test]
    fn the_checks_of_a_failed_node_are_not_awaited() {
        assert!(!awaits_after(Phase::Running, &[Some(Phase::Running), None]));
        let mut failed_upgrade = vec![None; 12];
        failed_upgrade[0] = Some(Phase::Upgrading);
        assert!(!awaits_after(Phase::Running, &failed_upgrade));
    }
}

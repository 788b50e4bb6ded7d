//! The health reports of the other nodes that are recent enough to be relied on.

use std::time::Duration;

use cygnet_ha::consensus::MemberStatus;
use cygnet_ha::time::Time;
use cygnet_ha::vip::VipView;
use cygnet_traffic::health::{Link, RETURN_TIME};

use crate::shared::context::NodeContext;
use crate::types::health::HealthReport;
use crate::types::report::NodeReport;

/// A standby does not leave its checks to a node whose report is this old. Nodes send two a second.
const STALE_MS: u64 = 1500;
/// A report of this age is from a dead node.
const DEAD_MS: u64 = 3000;
/// How long after its start a node waits for the reports of the others.
const CONNECT_TIME: Duration = Duration::from_secs(3);
/// How long a node waits for a peer that runs another version of the configuration, before it judges without it.
const CHANGE_TIME: Duration = Duration::from_secs(3);
/// After a [`RETURN_TIME`] without a report, there is no further one for this time: only the advertisements get through.
const RETURN_PAUSE: Duration = Duration::from_secs(60);

pub(super) struct Reports {
    pub(super) link: Link,
    /// True if all other members are silent, including witnesses.
    pub(super) is_alone: bool,
    /// This node holds a virtual address.
    pub(super) is_active: bool,
    /// This node gets clients, perhaps as one of several. It runs all checks itself, but the holder chooses the primary.
    has_share: bool,
    /// A peer runs another version of the configuration, and is expected to follow in a moment. Its reports may then
    /// say nothing about a server, which must not count as its failure.
    pub(super) is_changing: bool,
    differs_since: Option<Time>,
    /// The previous process held a virtual address, and this one gets its clients before its election has started.
    is_resuming: bool,
    /// This process has just taken over from one that had no doubt about a primary, and has had no report yet.
    pub(super) is_reconnecting: bool,
    split_end: SplitEnd,
    peers: Vec<Peer>,
}

/// Notices the end of a split by the other node's advertisement, status or connection, which can come seconds before its report.
#[derive(Clone, Copy, Debug, Default)]
struct SplitEnd {
    split_ends: u32,
    is_connected: bool,
    /// When the wait for a report began, unless one has come since.
    since: Option<Time>,
    /// The process has started, or has taken over during a split, and has had no report yet. It could miss the end of a
    /// split in its first seconds, so it waits in any case.
    awaits_first_report: bool,
}

impl SplitEnd {
    /// Returns `link`, or [`Link::Returning`] in its place during the wait.
    fn update(&mut self, now: Time, link: Link, split_ends: u32, is_connected: bool) -> Link {
        let has_sign = split_ends > self.split_ends || is_connected && !self.is_connected;
        (self.split_ends, self.is_connected) = (split_ends, is_connected);
        // After any other upgrade, the new process meets its peers without a split.
        let has_ended = has_sign && (self.awaits_first_report || now.since(Time::ZERO) >= CONNECT_TIME);
        let is_restarted = has_ended && self.may_wait();
        let earlier = self.since.filter(|since| now.since(*since) < RETURN_PAUSE && !is_restarted);
        self.since = earlier.or(has_ended.then_some(now)).filter(|_| !matches!(link, Link::Whole(_)));
        self.awaits_first_report &= !matches!(link, Link::Whole(_));
        if link == Link::Lost && self.began_within(RETURN_TIME, now) { Link::Returning } else { link }
    }

    /// Whether a sign would begin a wait. One in the first seconds of a process may have come before the split began.
    fn may_wait(&self) -> bool {
        self.since.is_none_or(|since| since.since(Time::ZERO) < CONNECT_TIME)
    }

    fn began_within(&self, time: Duration, now: Time) -> bool {
        self.since
            .or(self.awaits_first_report.then_some(Time::ZERO))
            .is_some_and(|since| now.since(since) < time)
    }
}

/// Grows at the end of each split during which this node has doubted a primary.
pub(super) fn split_ends(views: &[VipView]) -> u32 {
    views.iter().map(|view| view.split_ends).fold(0, u32::saturating_add)
}

struct Peer {
    health: HealthReport,
    /// True if the peer runs the same version of the configuration.
    is_comparable: bool,
    /// True if the peer holds a virtual address, and its report is fresh.
    is_active: bool,
}

impl Reports {
    /// After an upgrade, the node keeps its previous role. It waits for the other nodes only if it doubts a primary.
    pub(super) fn at_start(is_upgrade: bool, was_active: bool, doubts_primary: bool) -> Self {
        let mut split_end =
            SplitEnd { awaits_first_report: doubts_primary || !is_upgrade, ..SplitEnd::default() };
        Self {
            link: split_end.update(Time::ZERO, if is_upgrade { Link::Lost } else { Link::Awaited }, 0, false),
            is_alone: false,
            is_active: was_active,
            has_share: false,
            is_changing: false,
            differs_since: None,
            is_resuming: was_active,
            is_reconnecting: is_upgrade && !doubts_primary,
            split_end,
            peers: Vec::new(),
        }
    }

    /// Reads the latest reports. `last` is the previous reading.
    pub(super) fn read(node: &NodeContext, last: &Self, now: Time) -> Self {
        let before = last.link;
        let (status, version) = (node.log.status(), node.running.borrow().version);
        let others = || status.members.iter().filter(|member| member.id != status.id);
        let peers = node.log.reports().into_iter().filter_map(|(id, bytes, age_ms)| {
            others()
                .find(|member| member.id == id && member.connected && !member.witness && age_ms < DEAD_MS)?;
            let report = NodeReport::decode(&bytes)?;
            Some(Peer {
                is_comparable: report.config_version == version,
                is_active: age_ms < STALE_MS && report.is_active(),
                health: report.health.unwrap_or(HealthReport { cut: true, ..HealthReport::default() }),
            })
        });
        let peers: Vec<Peer> = peers.collect();
        let link = if others().all(|member| member.witness) || peers.iter().any(|peer| peer.is_comparable) {
            if matches!(before, Link::Whole(_)) { before } else { Link::Whole(now) }
        } else if before == Link::Awaited && peers.is_empty() && node.started.elapsed() < CONNECT_TIME {
            Link::Awaited
        } else {
            Link::Lost
        };
        let mut split_end = last.split_end;
        let is_connected = others().any(|member| member.connected && !member.witness);
        let link = split_end.update(now, link, split_ends(&node.vip_views()), is_connected);
        let holds = node.is_active();
        let is_resuming = last.is_resuming && !holds && node.started.elapsed() < CONNECT_TIME;
        let is_active = holds || is_resuming;
        let is_reconnecting =
            last.is_reconnecting && !matches!(link, Link::Whole(_)) && node.started.elapsed() < CONNECT_TIME;
        let differs_since =
            peers.iter().any(|peer| !peer.is_comparable).then(|| last.differs_since.unwrap_or(now));
        let is_changing = differs_since.is_some_and(|since| now.since(since) < CHANGE_TIME);
        let is_alone = others().next().is_some() && others().all(MemberStatus::is_silent);
        let has_share = node.vip_views().iter().any(VipView::gets_clients);
        Self {
            link,
            is_alone,
            is_active,
            has_share,
            is_changing,
            differs_since,
            is_resuming,
            is_reconnecting,
            split_end,
            peers,
        }
    }

    /// Whether the end of a split would make new writers wait.
    pub(super) fn may_wait(&self) -> bool {
        self.split_end.may_wait()
    }

    /// Whether a client may still be waiting. One whose SYN was dropped doubles its delay with each retransmission.
    pub(super) fn has_recent_wait(&self, now: Time) -> bool {
        self.split_end.began_within(RETURN_TIME * 2, now)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &HealthReport> {
        self.peers.iter().map(|peer| &peer.health)
    }

    /// The reports about the same configuration.
    pub(super) fn comparable(&self) -> impl Iterator<Item = &HealthReport> {
        self.peers.iter().filter(|peer| peer.is_comparable).map(|peer| &peer.health)
    }

    /// The report of the active node, while this one stands by.
    pub(super) fn active(&self) -> Option<&HealthReport> {
        let active = self.peers.iter().find(|peer| peer.is_comparable && peer.is_active && !self.is_active);
        active.filter(|_| !self.has_share).map(|peer| &peer.health)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_at_the_end_of_a_split_is_bounded_and_not_repeated_without_a_report() {
        let mut end = SplitEnd::default();
        let mut waits = |second, link, split_ends| {
            end.update(Time::ZERO + Duration::from_secs(second), link, split_ends, false) == Link::Returning
        };
        assert!(!waits(0, Link::Lost, 0));
        assert!(waits(10, Link::Lost, 1) && waits(13, Link::Lost, 1));
        assert!(!waits(14, Link::Lost, 1) && !waits(20, Link::Lost, 2) && !waits(70, Link::Lost, 2));
        assert!(waits(71, Link::Lost, 3));
        assert!(!waits(72, Link::Whole(Time::ZERO), 3) && !waits(73, Link::Lost, 3));
        assert!(waits(74, Link::Lost, 4));
    }

    #[test]
    fn a_process_that_takes_over_during_a_split_waits_at_once_and_again_at_its_end() {
        assert_eq!(Reports::at_start(true, true, false).link, Link::Lost);
        let Reports { link, mut split_end, .. } = Reports::at_start(true, true, true);
        assert_eq!(link, Link::Returning);
        assert_eq!(split_end.update(Time::ZERO + RETURN_TIME, Link::Lost, 0, false), Link::Lost);
        assert_eq!(split_end.update(Time::ZERO + RETURN_TIME * 2, Link::Lost, 1, false), Link::Returning);
    }

    #[test]
    fn a_split_that_ends_just_after_a_start_gets_the_whole_wait() {
        let mut end = Reports::at_start(false, false, false).split_end;
        let mut link = |second, link| end.update(Time::ZERO + Duration::from_secs(second), link, 1, false);
        assert_eq!(link(2, Link::Awaited), Link::Awaited);
        assert_eq!([5, 6].map(|second| link(second, Link::Lost)), [Link::Returning, Link::Lost]);
    }

    #[test]
    fn a_split_that_begins_just_after_a_start_gets_its_own_wait() {
        let mut end = Reports::at_start(false, false, false).split_end;
        let mut waits = |second, split_ends| {
            end.update(Time::ZERO + Duration::from_secs(second), Link::Lost, split_ends, false)
                == Link::Returning
        };
        assert!(waits(1, 1) && !waits(5, 1));
        assert!(waits(20, 2) && !waits(24, 2) && !waits(30, 3));
    }

    #[test]
    fn a_new_connection_begins_the_wait_except_after_an_upgrade() {
        let mut end = SplitEnd::default();
        let mut waits = |second, split_ends, is_connected| {
            end.update(Time::ZERO + Duration::from_secs(second), Link::Lost, split_ends, is_connected)
                == Link::Returning
        };
        assert!(!waits(1, 1, true) && !waits(5, 1, true) && !waits(6, 1, false));
        assert!(waits(7, 1, true));
    }
}

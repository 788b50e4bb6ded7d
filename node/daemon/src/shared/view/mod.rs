//! The one view of the cluster: which nodes are there, and which of them are fit. Pure.
//!
//! No feature judges the silence of a node, or the age of its report, by itself. So all of them agree on when it is gone.
//!
//! ```text
//! Awaited ──report──> Connected ──silence──> Restarting or Upgrading ──report──> Connected
//!    └──── too long ─────────────> Lost <──── too long ────┘           Lost ──report──> Connected
//! ```

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use cygnet_base::coverage;
use cygnet_base::time::Time;
use cygnet_ha::consensus::Status;

pub use crate::types::facts::Presence;

use crate::types::report::{NodeReport, Phase, Unfit};

/// A node whose newest report is this old counts as silent. Nodes send two a second.
pub const REPORT_AGE_MAX: Duration = Duration::from_secs(3);
/// A report of this age is overdue: the node may have failed.
const REPORT_OVERDUE: Duration = Duration::from_millis(1200);
/// By this time after the start of a process, all reachable nodes have sent it a report.
pub const CONNECT_TIME: Duration = Duration::from_secs(3);
/// A silent node is lost after this time. A restart of its process takes less.
pub const RESTART_TIME: Duration = Duration::from_secs(5);
/// The same for a node that has announced an upgrade.
pub const UPGRADE_TIME: Duration = Duration::from_secs(10);
/// A committed version reaches every connected node within this time.
pub const CHANGE_TIME: Duration = Duration::from_secs(3);
/// A node is unsteady from this number of absences on, until it has stayed for `STEADY_AFTER`.
pub const ABSENCES_MIN: u32 = 3;
const STEADY_AFTER: Duration = Duration::from_secs(15);
/// Maximum length of the reason why a log has stopped, characters. It is in each report.
const REASON_CHARS_MAX: usize = 400;

/// The cluster at one moment, as one process sees it.
#[derive(Clone, Debug, Default)]
pub struct ClusterView {
    /// This node.
    pub id: u64,
    /// The phase of this process.
    pub phase: Phase,
    /// The version of the configuration that this node runs.
    pub version: u64,
    /// Why this node should hold an address or a share only as the last resort.
    pub unfit: Option<Unfit>,
    /// The leader of the log; `None` without a quorum.
    pub leader: Option<u64>,
    /// The cluster has removed this node.
    pub is_removed: bool,
    /// The other members.
    pub peers: Vec<Peer>,
}

/// Another member.
#[derive(Clone, Debug)]
pub struct Peer {
    pub id: u64,
    pub name: String,
    pub is_witness: bool,
    pub presence: Presence,
    /// When `presence` began.
    pub since: Time,
    /// Frames pass in both directions, perhaps before the first report does.
    pub has_link: bool,
    /// Frames pass in at least one direction.
    pub has_contact: bool,
    /// The node's last report, however old; `None`: this process has had none.
    pub last_report: Option<Arc<NodeReport>>,
    /// The age of that report.
    pub report_age: Duration,
    /// Why a connected node is not fit.
    pub unfit: Option<Unfit>,
    lag: Lag,
    /// How often in a row it has fallen silent for a moment, without announcing a stop, an upgrade or a drain.
    absences: u32,
}

impl ClusterView {
    #[must_use]
    pub fn peer(&self, id: u64) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.id == id)
    }

    /// The other members that carry traffic.
    pub fn balancers(&self) -> impl Iterator<Item = &Peer> + Clone {
        self.peers.iter().filter(|peer| !peer.is_witness)
    }

    /// The node with traffic that does the work of the whole cluster, such as resolving names: the leader, or else the one
    /// with the lowest id. An unfit node is the last resort. `None` without a quorum. Not for use on a witness.
    #[must_use]
    pub fn designated(&self) -> Option<u64> {
        let leader = self.leader?;
        let connected = self.balancers().filter(|peer| peer.presence == Presence::Connected);
        let nodes =
            connected.map(|peer| (peer.id, peer.unfit.is_some())).chain([(self.id, self.unfit.is_some())]);
        nodes.min_by_key(|&(id, is_unfit)| (is_unfit, id != leader, id)).map(|(id, _)| id)
    }

    /// Whether this node is the [designated](Self::designated) one. Without a quorum, each node works for itself.
    #[must_use]
    pub fn is_designated(&self) -> bool {
        !self.is_removed && self.designated().is_none_or(|id| id == self.id)
    }

    /// The balancers whose link works in one direction only.
    #[must_use]
    pub fn one_way_peers(&self) -> BTreeSet<u64> {
        self.balancers().filter(|peer| peer.has_contact && !peer.has_link).map(|peer| peer.id).collect()
    }

    /// The lost nodes. After an upgrade, the new process does not wait for them again.
    #[must_use]
    pub fn lost(&self) -> BTreeSet<u64> {
        self.peers.iter().filter(|peer| peer.presence == Presence::Lost).map(|peer| peer.id).collect()
    }
}

impl Peer {
    /// The report of a connected node.
    #[must_use]
    pub fn report(&self) -> Option<&NodeReport> {
        self.last_report.as_deref().filter(|_| self.presence == Presence::Connected)
    }

    /// Whether the node has missed a report. That is the first sign of a failure, and justifies only precautions.
    #[must_use]
    pub fn is_overdue(&self) -> bool {
        self.presence != Presence::Connected || self.report_age >= REPORT_OVERDUE
    }

    /// Whether the node is connected, and not unfit.
    #[must_use]
    pub fn is_fit(&self) -> bool {
        self.presence == Presence::Connected && self.unfit.is_none()
    }

    /// Whether the node is silent, but may be back in a moment.
    #[must_use]
    pub fn is_expected(&self) -> bool {
        !matches!(self.presence, Presence::Connected | Presence::Lost)
    }

    /// Whether the node is connected, but its report may still lack the parts of features that have not begun.
    #[must_use]
    pub fn is_starting(&self, now: Time) -> bool {
        self.report()
            .is_some_and(|report| report.phase == Phase::Starting || now.since(self.since) < CONNECT_TIME)
    }

    /// Whether the node keeps disappearing, each time too briefly to count as lost.
    #[must_use]
    pub fn is_unsteady(&self) -> bool {
        self.absences >= ABSENCES_MIN
    }

    /// Whether the node has fallen silent after it had announced its stop.
    #[must_use]
    pub fn has_stopped(&self) -> bool {
        let is_stopping = self.last_report.as_ref().is_some_and(|report| report.phase == Phase::Stopping);
        is_stopping && self.presence != Presence::Connected
    }
}

/// The input of the view.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    pub id: u64,
    pub phase: Phase,
    /// The newest version of the configuration that this node knows to be committed.
    pub version: u64,
    /// The version that this node runs; `None`: the committed one.
    pub running: Option<u64>,
    /// Why this node takes no part in the log.
    pub log_problem: Option<String>,
    /// That problem is a stall, which ends without a restart.
    pub is_stalled: bool,
    /// This process has closed its log and its links for another one.
    pub is_suspended: bool,
    /// The leader of the log; `None` without a quorum.
    pub leader: Option<u64>,
    pub is_removed: bool,
    pub peers: Vec<PeerObservation>,
}

impl Observation {
    /// `report` returns a member's last report, with its age.
    #[must_use]
    pub fn of(
        status: &Status,
        phase: Phase,
        report: impl Fn(u64) -> Option<(Arc<NodeReport>, Duration)>,
    ) -> Self {
        let others = status.members.iter().filter(|member| member.id != status.id);
        let peers = others.map(|member| {
            let (report, age) = report(member.id).unzip();
            PeerObservation {
                id: member.id,
                name: member.name.clone(),
                is_witness: member.witness,
                has_link: member.connected,
                has_contact: member.has_contact,
                has_stopped_log: member.has_stopped_log,
                report,
                report_age: age.unwrap_or_default(),
            }
        });
        Self {
            id: status.id,
            phase,
            version: status.version,
            running: None,
            log_problem: status.stopped.clone(),
            is_stalled: status.is_stalled,
            is_suspended: status.is_suspended,
            leader: status.leader.filter(|_| status.quorum),
            is_removed: status.removed,
            peers: peers.collect(),
        }
    }
}

/// The link to another member, and its last report.
#[derive(Clone, Debug, Default)]
pub struct PeerObservation {
    pub id: u64,
    pub name: String,
    pub is_witness: bool,
    pub has_link: bool,
    pub has_contact: bool,
    /// The member's pings say that it takes no part in the log.
    pub has_stopped_log: bool,
    pub report: Option<Arc<NodeReport>>,
    pub report_age: Duration,
}

/// Derives the view from a series of observations, at least two a second.
#[derive(Debug, Default)]
pub struct ViewTracker {
    view: Arc<ClusterView>,
    /// The nodes that the previous process had lost.
    inherited_lost: BTreeSet<u64>,
    lag: Lag,
    /// This process has run the newest version, as far as it could know.
    was_current: bool,
}

impl ViewTracker {
    /// `lost`: the previous process's [`ClusterView::lost`] after an upgrade, and otherwise empty.
    #[must_use]
    pub fn new(lost: BTreeSet<u64>) -> Self {
        Self { inherited_lost: lost, ..Self::default() }
    }

    pub fn update(&mut self, now: Time, observation: Observation) -> Arc<ClusterView> {
        let Observation {
            id,
            phase,
            version: committed,
            running,
            log_problem,
            leader,
            is_removed,
            peers,
            ..
        } = observation;
        let version = running.unwrap_or(committed);
        coverage::mark_if("view: a peer is silent while a node without a log upgrades", || {
            phase == Phase::Upgrading
                && log_problem.is_some()
                && !observation.is_suspended
                && self.view.peers.iter().any(Peer::is_expected)
        });
        if phase == Phase::Upgrading && observation.is_suspended {
            self.excuse_silence(now);
        }
        let peers: Vec<Peer> = peers.into_iter().map(|peer| self.judge(now, peer, committed)).collect();
        let behind = self.own_lag(now, version, newest_version(committed, &peers, leader.is_some()), &peers);
        let unfit = match phase {
            _ if is_removed => None,
            // The log is closed on purpose.
            Phase::Upgrading | Phase::Stopping => self.view.unfit.clone(),
            Phase::Starting | Phase::Running => {
                log_problem.map(|reason| log_stopped(&reason, observation.is_stalled)).or(behind)
            }
        };
        self.view = Arc::new(ClusterView { id, phase, version, unfit, leader, is_removed, peers });
        Arc::clone(&self.view)
    }

    /// This process has closed its links for an upgrade. If that fails, it must not find all other nodes lost.
    fn excuse_silence(&mut self, now: Time) {
        let peers = &mut Arc::make_mut(&mut self.view).peers;
        peers.iter_mut().filter(|peer| peer.is_expected()).for_each(|peer| peer.since = now);
    }

    /// A process that starts behind gets no time to catch up: meanwhile it would be handed the addresses.
    fn own_lag(&mut self, now: Time, version: u64, newest: u64, peers: &[Peer]) -> Option<Unfit> {
        let has = |presence| peers.iter().any(|peer| peer.presence == presence);
        self.was_current |= version >= newest && (has(Presence::Connected) || !has(Presence::Awaited));
        let lasts = self.lag.update(now, version, newest);
        (lasts || version < newest && !self.was_current).then_some(Unfit::Behind { version, newest })
    }

    fn judge(&self, now: Time, observed: PeerObservation, newest: u64) -> Peer {
        let known = self.view.peer(observed.id);
        let first =
            if self.inherited_lost.contains(&observed.id) { Presence::Lost } else { Presence::Awaited };
        let (before, since) = known.map_or((first, now), |peer| (peer.presence, peer.since));
        let presence = next_presence(before, now.since(since), &observed);
        debug_assert!(
            before != Presence::Connected || presence != Presence::Lost,
            "one observation loses no node"
        );
        debug_assert!(
            presence != Presence::Connected || observed.report.is_some(),
            "a connected node has a report"
        );
        let PeerObservation {
            id,
            name,
            is_witness,
            has_link,
            has_contact,
            has_stopped_log,
            report,
            report_age,
        } = observed;
        let current = report.as_deref().filter(|_| presence == Presence::Connected);
        let mut lag = known.filter(|_| current.is_some()).map(|peer| peer.lag).unwrap_or_default();
        let unfit = current.and_then(|report| {
            // The ping says so before the next report does.
            let stopped = (has_stopped_log && report.phase.is_running()).then(|| log_stopped("", false));
            let version = report.config_version;
            let is_behind = lag.update(now, version, newest) && !is_witness;
            report.unfit.clone().or(stopped).or(is_behind.then_some(Unfit::Behind { version, newest }))
        });
        let has_vanished = before == Presence::Connected
            && presence == Presence::Restarting
            && report.as_ref().is_some_and(|it| it.phase != Phase::Stopping && !it.drained);
        let has_stayed = before == Presence::Connected && now.since(since) >= STEADY_AFTER;
        let earlier =
            known.filter(|_| !has_stayed && presence != Presence::Lost).map_or(0, |peer| peer.absences);
        let absences = earlier.saturating_add(u32::from(has_vanished));
        let since = if presence == before { since } else { now };
        Peer {
            id,
            name,
            is_witness,
            presence,
            since,
            has_link,
            has_contact,
            last_report: report,
            report_age,
            unfit,
            absences,
            lag,
        }
    }
}

/// A silence counts from its first observation, so that a pause of this process loses no other node.
fn next_presence(before: Presence, lasted: Duration, observed: &PeerObservation) -> Presence {
    let report = observed.report.as_deref();
    // A report from before a silence may be that of a process which has ended.
    let is_former =
        matches!(before, Presence::Restarting | Presence::Upgrading) && observed.report_age > lasted;
    let is_current = report.is_some() && observed.report_age < REPORT_AGE_MAX && !is_former;
    coverage::mark_if("view: a link returns with the report of a former process", || {
        observed.has_link && is_former && observed.report_age < REPORT_AGE_MAX
    });
    match before {
        _ if observed.has_link && is_current => Presence::Connected,
        Presence::Connected if report.is_some_and(|report| report.phase == Phase::Upgrading) => {
            Presence::Upgrading
        }
        Presence::Connected => Presence::Restarting,
        Presence::Awaited if lasted < CONNECT_TIME => before,
        Presence::Restarting if lasted < RESTART_TIME => before,
        Presence::Upgrading if lasted < UPGRADE_TIME => before,
        _ => Presence::Lost,
    }
}

fn log_stopped(reason: &str, is_stalled: bool) -> Unfit {
    Unfit::LogStopped { reason: reason.chars().take(REASON_CHARS_MAX).collect(), is_stalled }
}

/// The newest version that any node is known to have. A silent node's counts only without a quorum: with one, it may be
/// from a history that a recovery has discarded.
fn newest_version(committed: u64, peers: &[Peer], has_quorum: bool) -> u64 {
    let known = peers.iter().filter(|peer| !has_quorum || peer.presence == Presence::Connected);
    known.filter_map(|peer| Some(peer.last_report.as_ref()?.config_version)).fold(committed, Ord::max)
}

/// A version that a node lacks, and since when. A node that follows a series of changes never lacks one for long.
#[derive(Clone, Copy, Debug, Default)]
struct Lag(Option<(u64, Time)>);

impl Lag {
    /// Returns whether the node has lacked one version for [`CHANGE_TIME`].
    fn update(&mut self, now: Time, version: u64, newest: u64) -> bool {
        let lacked = self.0.filter(|(lacked, _)| version < *lacked);
        self.0 = (version < newest).then(|| lacked.unwrap_or((newest, now)));
        self.0.is_some_and(|(_, since)| now.since(since) >= CHANGE_TIME)
    }
}

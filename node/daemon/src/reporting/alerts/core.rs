//! Turns the conditions that a node sees into the events that it records. Pure: it selects the tracker's inputs from the
//! view of the cluster and the shared history.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_base::coverage;
use cygnet_base::events::{CLEARED, ConditionKind, Event, EventLog, SERVER_DOWN, SERVER_UP, Severity};
use cygnet_base::time::Time;
use cygnet_config::model::ClusterConfig;
use cygnet_ha::state::Chronicle;
use cygnet_ha::vip::ranking::Comparison;
use cygnet_ha::vip::{Role, VipView};
use serde::{Deserialize, Serialize};

pub use super::tracker::{Announcement, Description};

use super::marks::{self, Key, Standing};
use super::tracker::{Announcer, Record, Sighting, Tracker, View};
use crate::shared::view::{ClusterView, Peer, Presence, RESTART_TIME, UPGRADE_TIME};
use crate::types::findings::{self, Condition, Subject};
use crate::types::report::{ConditionsReport, Phase, Unfit};

/// The grace period for a node that has not connected since this one started: both may be booting.
const BOOT_GRACE: Duration = Duration::from_secs(27);
/// The grace period for an address without a holder, in advertisement intervals: an election takes between three and
/// four.
const ELECTION_INTERVALS: u32 = 4;

/// The inputs of the core at one moment.
pub struct Inputs<'i> {
    /// The name of this node.
    pub name: &'i str,
    pub view: &'i ClusterView,
    /// The conditions in this node's status.
    pub conditions: Vec<Condition>,
    /// The subjects of the lost nodes that need no alert of their own.
    pub covered_losses: &'i [String],
    pub config: &'i ClusterConfig,
    pub vips: &'i [VipView],
    /// Whether the log has caught up since the start, or is no longer waited for.
    pub is_caught_up: bool,
    pub chronicle: &'i Chronicle,
}

/// The open conditions, for the next process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored(Vec<(Key, Record)>);

/// The announced conditions of the cluster, on one node.
pub struct Core {
    tracker: Tracker,
    /// The number of the last event of the shared history that the tracker has got.
    read_until: u64,
}

impl Core {
    /// Continues from what the last process of the node has saved.
    #[must_use]
    pub fn restore(stored: Stored, chronicle: &Chronicle, now: Time) -> Self {
        Self { tracker: Tracker::new(stored.0, now), read_until: chronicle.newest() }
    }

    #[must_use]
    pub fn save(&self) -> Stored {
        Stored(self.tracker.records())
    }

    /// This node's marks for its report.
    #[must_use]
    pub fn marks(&self) -> ConditionsReport {
        self.tracker.marks()
    }

    /// Whether a condition is about to begin or to end, so that the next step should come soon.
    #[must_use]
    pub fn is_changing(&self) -> bool {
        self.tracker.is_changing()
    }

    /// Takes in the current state, and returns the announcements that are due, alerts first.
    pub fn step(&mut self, inputs: &Inputs<'_>, now: Time) -> Vec<Announcement> {
        let Inputs { name, view, vips, chronicle, .. } = *inputs;
        if view.is_removed {
            return Vec::new();
        }
        let is_ready = inputs.is_caught_up && view.balancers().all(|peer| peer.presence != Presence::Awaited);
        let (members, connected) =
            (view.peers.len() + 1, view.peers.iter().filter_map(Peer::report).count() + 1);
        let needed = members / 2 + 1;
        // The others can have a quorum, and this node gets no clients. Its view says little about the cluster.
        let is_passive = !vips.is_empty() && vips.iter().all(|vip| vip.role == Role::Standby);
        let is_isolated = is_passive && members > needed && connected < needed;
        let history = LazyCell::new(|| latest_beginnings(chronicle));
        let new_events = chronicle.after(std::mem::replace(&mut self.read_until, chronicle.newest()));
        let view = View {
            sightings: sightings(inputs),
            peers: view.balancers().map(|peer| announcer(peer, view, now)).collect(),
            announced: new_events.filter_map(|new| Announcement::of(&new.event)).collect(),
            counts: view.phase == Phase::Running && is_ready && !is_isolated,
            own_loss: (connected < needed)
                .then(|| Key::of(ConditionKind::NodeLost.word(), &findings::node(name))),
            history: &|key| history.get(&key).cloned().or_else(|| describe_by_key(key, inputs)),
        };
        self.tracker.step(view, now)
    }
}

/// The balancer with the lower ID announces first. One whose log has stopped goes last, because no other node would get its
/// events, and run a hook that fails there.
fn announcer(peer: &Peer, view: &ClusterView, now: Time) -> Announcer {
    let rank = |id: u64, unfit: Option<&Unfit>| (matches!(unfit, Some(Unfit::LogStopped { .. })), id);
    let report = peer.last_report.as_ref();
    let is_ahead =
        rank(peer.id, report.and_then(|it| it.unfit.as_ref())) < rank(view.id, view.unfit.as_ref());
    let marks = report.and_then(|report| marks::decode(report.conditions.as_ref()?));
    let standing = match marks {
        Some(_) if peer.presence == Presence::Connected => Standing::Reports,
        _ if peer.is_expected() || peer.is_starting(now) => Standing::Expected,
        _ => Standing::Absent,
    };
    Announcer { id: peer.id, standing, is_ahead, marks }
}

/// Whether this node has lost its whole network, as when its switch reboots. `no-holder` then stands for all that follows.
fn is_offline(inputs: &Inputs<'_>) -> bool {
    let has = |kind: ConditionKind| inputs.conditions.iter().any(|it| it.kind == kind.word());
    has(ConditionKind::NoHolder)
        && !has(ConditionKind::NotReady)
        && inputs.vips.iter().all(|vip| vip.role == Role::Down)
        && inputs.view.peers.iter().all(Peer::is_overdue)
}

/// Whether this node holds an address that another node can serve better.
fn is_about_to_yield(inputs: &Inputs<'_>) -> bool {
    let held = inputs.vips.iter().filter(|vip| vip.role == Role::Active);
    held.flat_map(|vip| &vip.ranking.peers).any(|peer| peer.comparison == Comparison::Better)
}

/// The conditions that are announced if they last. Whether a node is lost is up to the view.
fn sightings(inputs: &Inputs<'_>) -> Vec<Sighting> {
    let is_offline = is_offline(inputs);
    let announced = |condition: &Condition| {
        if condition.kind == SERVER_DOWN {
            return Some(Sighting {
                description: describe(condition),
                grace: Duration::ZERO,
                is_inhibited: is_offline,
            });
        }
        let kind = ConditionKind::from_word(&condition.kind).filter(|kind| kind.severity().is_some())?;
        let grace = match kind {
            ConditionKind::NodeLost => return None,
            ConditionKind::NoHolder => {
                let name = condition.about().vip();
                let vip = inputs.config.vips.iter().find(|vip| Some(&*vip.name) == name);
                vip.map_or(Duration::ZERO, |vip| vip.interval * ELECTION_INTERVALS)
            }
            // No node can hold an address while it starts.
            ConditionKind::CannotHold => RESTART_TIME,
            // The move ends it, and `cannot-serve` then has the cause.
            ConditionKind::NoServer if is_about_to_yield(inputs) => RESTART_TIME,
            _ => Duration::ZERO,
        };
        let is_effect = matches!(kind, ConditionKind::CannotHold | ConditionKind::NameUnresolved)
            || matches!(condition.about(), Subject::Service(_) | Subject::Machine(_));
        Some(Sighting { description: describe(condition), grace, is_inhibited: is_offline && is_effect })
    };
    let absences = inputs.view.peers.iter().filter_map(|peer| absence(peer, inputs, is_offline));
    inputs.conditions.iter().filter_map(announced).chain(absences).collect()
}

/// The condition `node-lost` for a peer that is not connected.
fn absence(peer: &Peer, inputs: &Inputs<'_>, is_offline: bool) -> Option<Sighting> {
    let grace = match peer.presence {
        Presence::Connected => return None,
        Presence::Lost if peer.last_report.is_none() => BOOT_GRACE,
        Presence::Lost => Duration::ZERO,
        // Only a node that keeps returning for a moment is expected for longer than this.
        Presence::Awaited | Presence::Restarting | Presence::Upgrading => UPGRADE_TIME,
    };
    let (kind, subject) = (ConditionKind::NodeLost.word().to_owned(), findings::node(&peer.name));
    let find = |kind: &str| inputs.conditions.iter().find(|it| it.kind == kind && it.subject == subject);
    let is_crash_loop = peer.is_unsteady() && find(ConditionKind::NodeFault.word()).is_some();
    let is_covered = is_offline || is_crash_loop || inputs.covered_losses.contains(&subject);
    let description = match find(&kind) {
        Some(condition) => describe(condition),
        None => {
            let remedy = format!("check `systemctl status cygnet` on {}", peer.name);
            Description { kind, subject, what: format!("{} sends no reports", peer.name), remedy }
        }
    };
    // A drained node may be stopped on purpose.
    let is_drained = peer.last_report.as_ref().is_some_and(|report| report.drained);
    Some(Sighting { description, grace, is_inhibited: is_covered || is_drained })
}

fn describe(Condition { kind, subject, reason }: &Condition) -> Description {
    // Events show their subject separately. The conditions of other nodes arrive as whole sentences.
    let what = reason.what.strip_prefix(&format!("{subject}: ")).unwrap_or(&reason.what).to_owned();
    Description { kind: kind.clone(), subject: subject.clone(), what, remedy: reason.remedy.clone() }
}

/// A node whose log has stopped shares no events, so only the key of its own conditions is known.
fn describe_by_key(key: Key, inputs: &Inputs<'_>) -> Option<Description> {
    let nodes = inputs.view.peers.iter().map(|peer| &*peer.name).chain([inputs.name]).map(Subject::Node);
    nodes.chain(inputs.vips.iter().map(|vip| Subject::Vip(&vip.name))).find_map(|subject| {
        let subject = subject.to_string();
        let kind =
            ConditionKind::ALL.iter().map(|kind| kind.word()).find(|kind| Key::of(kind, &subject) == key)?;
        coverage::mark("alerts: a condition is known only by its key");
        Some(Description { kind: kind.to_owned(), subject, what: kind.to_owned(), remedy: String::new() })
    })
}

/// The latest beginning of each condition in the shared history.
fn latest_beginnings(chronicle: &Chronicle) -> BTreeMap<Key, Description> {
    let began = |announcement| match announcement {
        Announcement::Began(description) => Some((description.key(), description)),
        Announcement::Ended(_) => None,
    };
    chronicle
        .after(0)
        .filter_map(|remembered| Announcement::of(&remembered.event))
        .filter_map(began)
        .collect()
}

impl Announcement {
    /// Reads an event that [`Announcement::record`] has written.
    fn of(event: &Event) -> Option<Self> {
        let kind =
            if event.announces_server() { SERVER_DOWN } else { ConditionKind::of_event(&event.kind)?.word() };
        let Event { subject, what, why, .. } = event.clone();
        let description = Description { kind: kind.to_owned(), subject, what, remedy: why };
        Some(if event.kind == kind { Self::Began(description) } else { Self::Ended(description) })
    }

    /// Writes the announcement as an event.
    pub fn record(self, events: &EventLog) {
        match self {
            Self::Began(began) => {
                let severity = began.severity().unwrap_or(Severity::Warning);
                events.record_kind(severity, &began.subject, &began.kind, began.what, began.remedy);
            }
            Self::Ended(Description { kind, subject, what, .. }) => {
                let kind =
                    if kind == SERVER_DOWN { SERVER_UP.to_owned() } else { format!("{kind}{CLEARED}") };
                events.record_kind(Severity::Info, &subject, &kind, format!("cleared: {what}"), "");
            }
        }
    }
}

#[cfg(test)]
mod tests;

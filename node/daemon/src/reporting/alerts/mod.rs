//! Announces conditions: one event when one begins, and one when it ends. `status` finds the conditions, `tracker`
//! decides, and this module connects the two and stores the tracker's state for the next process.

mod marks;
mod tracker;

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cygnet_ha::events::{CLEARED, ConditionKind, Event, EventLog, Severity};
use cygnet_ha::state::Chronicle;
use cygnet_ha::time::Time;
use cygnet_ha::vip::Role;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::base::state_file;
use crate::reporting::status::collect::StatusCollector;
use crate::reporting::status::{Status, local};
use crate::shared::context::NodeContext;
use crate::types::facts::{FactSource as _, Facts, MemberFacts};
use crate::types::findings::{self, Condition};
use crate::types::report::ConditionsReport;
use marks::{Key, Marks};
use tracker::{Announcement, Description, Record, Sighting, Tracker, View};

/// The file with the open conditions, in the state directory.
const FILE: &str = "conditions";
/// The interval between evaluations while a condition is about to begin or to end.
const BUSY_INTERVAL: Duration = Duration::from_millis(500);
/// The interval while no condition is changing. A change of a server's health or of the configuration shortens it.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// With thousands of servers the idle interval grows to this multiple of the time that an evaluation takes.
const IDLE_FACTOR: u32 = 100;
/// The longest interval between evaluations.
const INTERVAL_MAX: Duration = Duration::from_secs(5);
/// Maximum age of a report that counts as current, ms. Allows for an overloaded node.
const REPORT_AGE_MAX_MS: u64 = 10_000;
/// The grace period for a lost node: long enough for its process to restart.
const RESTART_GRACE: Duration = Duration::from_secs(2);
/// The grace period for a node that has not connected since this one started: both may be booting.
const BOOT_GRACE: Duration = Duration::from_secs(27);
/// The grace period for an address without a holder, in advertisement intervals: an election takes between three and
/// four.
const ELECTION_INTERVALS: u32 = 4;

/// Announces conditions, and publishes their part of the node's report in `report`. `health` notifies of changes of
/// servers. Runs until it is dropped.
pub(crate) async fn announce(
    node: Arc<NodeContext>,
    status: Arc<StatusCollector>,
    mut health: watch::Receiver<u64>,
    report: watch::Sender<Option<ConditionsReport>>,
) {
    let file = node.config.state_dir.join(FILE);
    let reading = file.clone();
    let mut stored = spawn_blocking(move || read_records(&reading)).await.unwrap_or_default();
    let now = || Time::ZERO + node.started.elapsed();
    let mut tracker = Tracker::new(node.log.status().id, stored.clone(), now());
    let mut running = node.running.clone();
    let mut read_until = node.log.chronicle().newest();
    loop {
        let (began, collector) = (Instant::now(), Arc::clone(&status));
        // With thousands of servers this takes too long for the threads that serve the links between the nodes.
        let status = spawn_blocking(move || Status::of(collector.facts())).await;
        let took = began.elapsed();
        if let Ok(status) = status
            && !node.log.status().removed
        {
            report.send_replace(Some(step(&node, &mut tracker, &mut read_until, status, now())));
        }
        // Saved after the events: a crash in between repeats an announcement, and loses none.
        let records = tracker.records();
        if records != stored {
            stored.clone_from(&records);
            let file = file.clone();
            let written =
                spawn_blocking(move || state_file::write(&file, &serde_json::to_vec(&records)?)).await;
            if let Ok(Err(error)) = written {
                tracing::warn!(%error, "cannot store the open conditions; a restart will announce them again");
            }
        }
        sleep(took.clamp(BUSY_INTERVAL, INTERVAL_MAX)).await;
        if !tracker.is_changing() {
            tokio::select! {
                Ok(()) = health.changed() => {}
                Ok(()) = running.changed() => {}
                () = sleep((took * IDLE_FACTOR).clamp(IDLE_INTERVAL, INTERVAL_MAX).saturating_sub(BUSY_INTERVAL)) => {}
            }
        }
    }
}

/// Without a readable file, conditions that still exist are announced again.
fn read_records(file: &Path) -> Vec<(Key, Record)> {
    std::fs::read(file).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default()
}

/// `read_until`: the number of the last event of the shared history that the tracker has got.
fn step(
    node: &NodeContext,
    tracker: &mut Tracker,
    read_until: &mut u64,
    status: Status,
    now: Time,
) -> ConditionsReport {
    let Status { conditions, facts, .. } = status;
    let sighting = |condition: Condition| {
        let grace = grace_period(node, &facts, &condition);
        let description = describe(condition);
        description.severity().map(|_| Sighting { description, grace })
    };
    let balancers = facts.members.iter().filter(|member| !member.here && !member.witness);
    let chronicle = node.log.chronicle();
    let history = LazyCell::new(|| latest_beginnings(&chronicle));
    let new_events = chronicle.after(std::mem::replace(read_until, chronicle.newest()));
    let view = View {
        sightings: conditions.into_iter().filter_map(sighting).collect(),
        peers: &balancers.map(|member| (member.id, marks_of(member))).collect(),
        announced: new_events.filter_map(|new| Some((new.node, announcement_in(&new.event)?))).collect(),
        is_isolated: is_isolated(&facts),
        own_loss: (facts.quorum.connected < facts.quorum.needed)
            .then(|| Key::of(ConditionKind::NodeLost.word(), &findings::node(&node.config.name))),
        history: &|key| history.get(&key).cloned(),
    };
    for announcement in tracker.step(view, now) {
        record(&node.events, announcement);
    }
    local::report(&facts, tracker.marks())
}

fn describe(Condition { kind, subject, reason }: Condition) -> Description {
    // Events show their subject separately.
    let what = reason.what.strip_prefix(&format!("{subject}: ")).unwrap_or(&reason.what).to_owned();
    Description { kind, subject, what, remedy: reason.remedy }
}

/// The grace period of a condition: the extra time for which it may exist in normal operation.
fn grace_period(node: &NodeContext, facts: &Facts, condition: &Condition) -> Duration {
    let name = condition.subject.split_once(' ').map_or("", |(_, name)| name);
    match ConditionKind::from_word(&condition.kind) {
        Some(ConditionKind::NodeLost) => {
            let was_connected = |member: &MemberFacts| member.name == name && member.heard_age_ms.is_some();
            if facts.members.iter().any(was_connected) { RESTART_GRACE } else { BOOT_GRACE }
        }
        Some(ConditionKind::NoHolder) => {
            let running = node.running.borrow();
            let vip = running.cluster.vips.iter().find(|vip| vip.name == name);
            vip.map_or(Duration::ZERO, |vip| vip.interval * ELECTION_INTERVALS)
        }
        _ => Duration::ZERO,
    }
}

fn marks_of(member: &MemberFacts) -> Option<Marks> {
    let is_current = member.connected && member.report_age_ms.is_some_and(|ms| ms <= REPORT_AGE_MAX_MS);
    marks::decode(&member.report.as_ref().filter(|_| is_current)?.conditions.as_ref()?.marks)
}

/// Whether the other nodes can have a quorum without this one, and this node gets no clients. The view of such a node
/// says little about the cluster.
fn is_isolated(facts: &Facts) -> bool {
    let is_passive = !facts.vips.is_empty() && facts.vips.iter().all(|vip| vip.role == Role::Standby);
    is_passive && facts.quorum.voters > facts.quorum.needed && facts.quorum.connected < facts.quorum.needed
}

/// The latest beginning of each condition in the shared history.
fn latest_beginnings(chronicle: &Chronicle) -> BTreeMap<Key, Description> {
    let began = |announcement| match announcement {
        Announcement::Began(description) => Some((description.key(), description)),
        Announcement::Ended(_) => None,
    };
    chronicle.after(0).filter_map(|remembered| announcement_in(&remembered.event)).filter_map(began).collect()
}

/// Reads an event that [`record`] has written.
fn announcement_in(event: &Event) -> Option<Announcement> {
    let ended = event.kind.strip_suffix(CLEARED);
    let kind = ConditionKind::from_word(ended.unwrap_or(&event.kind))?.word().to_owned();
    let Event { subject, what, why, .. } = event.clone();
    let description = Description { kind, subject, what, remedy: why };
    Some(if ended.is_some() { Announcement::Ended(description) } else { Announcement::Began(description) })
}

fn record(events: &EventLog, announcement: Announcement) {
    match announcement {
        Announcement::Began(began) => {
            let severity = began.severity().unwrap_or(Severity::Warning);
            events.record_kind(severity, &began.subject, &began.kind, began.what, began.remedy);
        }
        Announcement::Ended(Description { kind, subject, what, .. }) => {
            events.record_kind(
                Severity::Info,
                &subject,
                &format!("{kind}{CLEARED}"),
                format!("cleared: {what}"),
                "",
            );
        }
    }
}

//! The invariants of alerts and all-clears, in the order in which the nodes record them.
//!
//! 1. No alert lacks its cause, and no all-clear comes while the cause lasts.
//! 2. The alerts and all-clears of a condition alternate. Any other one is a [`REPEATED_ANNOUNCEMENT`].
//! 3. Once a state has lasted, the last announcement agrees with it.

use std::collections::BTreeMap;
use std::time::Duration;

use cygnet_base::time::Time;
use cygnet_daemon::reporting::alerts::core::Announcement;
use cygnet_daemon::shared::view::{Peer, Presence};

use super::history::History;
use super::surroundings::{CHECK_TIME, SERVICE, Surroundings};
use crate::budget::{DISTURBANCES, REPEATED_ANNOUNCEMENT, SEPARATIONS};
use crate::host::Host;
use crate::ledger::{Checked, ensure};
use crate::members::name;
use crate::world::World;

/// A condition that begins so often ends only after [`FLAP_HOLD`] without it (docs/reference/known-limits.md).
const FLAPS: usize = 4;
const FLAP_HOLD: Duration = Duration::from_secs(60);

/// The time in which a change is announced, with a take-over or the warm-up of a new process.
const FOLLOWS_WITHIN: Duration = Duration::from_secs(22);

/// A new process sends no all-clear for 10 s (docs/reference/known-limits.md), and looks once a second. A take-over from one
/// that has ended is no slower.
const WARM_UP: Duration = Duration::from_secs(12);

/// The time in which a node notices that another one is gone or back.
const NOTICES_WITHIN: Duration = Duration::from_secs(8);

#[derive(Default)]
pub(super) struct Announced {
    /// By kind and subject.
    all: BTreeMap<(String, String), Vec<Entry>>,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    is_alert: bool,
    node: u64,
    time: Time,
    /// Whether the node's disk has worked.
    is_stored: bool,
    /// All nodes that owed the all-clear have lost their record of that.
    is_forgotten: bool,
}

impl Announced {
    pub(super) fn add(
        &mut self,
        host: &Host<'_>,
        announcement: &Announcement,
        history: &History,
        surroundings: &Surroundings,
    ) -> Checked {
        let (world, node, now) = (host.world, host.id.node, host.world.now);
        let (Announcement::Began(condition) | Announcement::Ended(condition)) = announcement;
        let is_alert = matches!(announcement, Announcement::Began(_));
        let what = format!(
            "{} of {} {}",
            if is_alert { "the alert" } else { "the all-clear" },
            condition.kind,
            condition.subject
        );
        host.note(format_args!("announces {what}"));
        world.count(if is_alert { "alerts: an alert" } else { "alerts: an all-clear" });
        let lost = world.members().map(|it| it.id).find(|id| condition.subject == subject_of(*id));
        let is_true = match (condition.kind.as_str(), lost) {
            ("no-server", _) => {
                surroundings.outage.0 == is_alert || now.since(surroundings.outage.1) <= CHECK_TIME
            }
            // In a storm, a node that keeps restarting counts as lost.
            ("node-lost", Some(lost)) if is_alert => {
                // The history learns of a loss only at the next tick.
                let is_lost = host.view.peer(lost).is_some_and(|peer| peer.presence == Presence::Lost);
                is_lost || !world.plan.is_quiet || world.faults.has(DISTURBANCES, now)
            }
            ("node-lost", Some(lost)) => {
                let contacts = world.members().filter(|other| other.id != lost);
                let linked =
                    contacts.map(|other| history.last_linked(lost, other.id)).max().unwrap_or_default();
                // A link may come and go between two ticks of the history.
                let has_reported =
                    |peer: &Peer| peer.last_report.is_some() && peer.report_age <= NOTICES_WITHIN;
                now.since(linked.max(history.runs_since(node))) <= NOTICES_WITHIN
                    || host.view.peer(lost).is_some_and(has_reported)
            }
            _ => true,
        };
        ensure(is_true, || format!("node {node} announces {what} without a cause"))?;
        let entries = self.all.entry((condition.kind.clone(), condition.subject.clone())).or_default();
        let last = entries.last().copied();
        entries.push(Entry {
            is_alert,
            node,
            time: now,
            is_stored: world.node(node).disk.is_good(),
            is_forgotten: false,
        });
        if last.is_some_and(|last| last.is_alert) != is_alert {
            return Ok(());
        }
        // A duplicate all-clear may go back to the time of its alert.
        let began = entries.iter().rev().skip(1).find(|entry| entry.is_alert).map_or(now, |alert| alert.time);
        let changes = entries.chunk_by(|one, next| one.is_alert == next.is_alert).count();
        REPEATED_ANNOUNCEMENT.spend(world, (&what, changes, node), began, || {
            format!("node {node} announces {what}, which follows {last:?}")
        })
    }

    /// The last record of the all-clear that is owed for this kind and subject is lost.
    pub(super) fn forget(&mut self, condition: &(String, String)) {
        if let Some(last) = self.all.get_mut(condition).and_then(|entries| entries.last_mut()) {
            last.is_forgotten = true;
        }
    }

    /// The time of a node's last announcement.
    pub(super) fn last_by(&self, node: u64) -> Option<Time> {
        self.all.values().flatten().filter(|entry| entry.node == node).map(|entry| entry.time).max()
    }

    pub(super) fn calm_time(&self) -> Duration {
        let flaps = self.all.values().any(|entries| is_flapping(entries));
        if flaps { FOLLOWS_WITHIN + FLAP_HOLD } else { FOLLOWS_WITHIN }
    }

    /// `is_end`: all faults are over, and the calm time has passed.
    pub(super) fn check(
        &self,
        world: &World,
        history: &History,
        surroundings: &Surroundings,
        is_end: bool,
    ) -> Checked {
        let Some(observer) = world.balancers().min_by_key(|it| history.runs_since(it.id)).map(|it| it.id)
        else {
            return Ok(());
        };
        let has_lasted =
            |since: Time| world.now.since(since.max(history.runs_since(observer))) >= FOLLOWS_WITHIN;
        if is_end && !surroundings.outage.0 {
            self.check_cleared(world)?;
        }
        if has_lasted(surroundings.outage.1) {
            self.check_last(world, history, ("no-server", SERVICE), surroundings.outage.0)?;
        }
        for lost in world.members().filter(|it| it.id != observer) {
            let linked = history.last_linked(observer, lost.id);
            // A node that has not connected since the observer's start may be booting.
            if !lost.has_links() && linked > history.runs_since(observer) + CHECK_TIME && has_lasted(linked) {
                self.check_last(world, history, ("node-lost", &subject_of(lost.id)), true)?;
            }
        }
        Ok(())
    }

    fn check_cleared(&self, world: &World) -> Checked {
        for ((kind, subject), entries) in &self.all {
            if let Some(last) = entries.last()
                && last.is_alert
                && !is_flapping(entries)
            {
                ensure(last.is_forgotten, || format!("{kind} {subject} is never cleared: {last:?}"))?;
                world.count("alerts: limit: an all-clear is lost with its owner's file");
            }
        }
        Ok(())
    }

    fn check_last(
        &self,
        world: &World,
        history: &History,
        (kind, subject): (&str, &str),
        holds: bool,
    ) -> Checked {
        let entries = self.all.iter().find(|(key, _)| (&*key.0, &*key.1) == (kind, subject));
        let entries = entries.map_or(&[][..], |(_, entries)| entries);
        let last = entries.last();
        if last.is_some_and(|last| last.is_alert) == holds || !holds && is_flapping(entries) {
            return Ok(());
        }
        // Nodes that have not heard of an announcement follow it only when all are back.
        let is_unheard = world.faults.has(SEPARATIONS, last.map_or(Time::ZERO, |last| last.time))
            && world.calm_for() < FOLLOWS_WITHIN;
        // A node that loses its file forgets that it owes an all-clear. One that could not write it forgets that it has sent one.
        let is_forgotten = last.is_some_and(|last| if holds { !last.is_stored } else { last.is_forgotten });
        let is_warming_up = !holds && world.now.since(history.last_process_change) < WARM_UP;
        ensure(is_unheard || is_forgotten || is_warming_up, || {
            format!("{kind} {subject} holds: {holds}, but its last announcement is {last:?}")
        })
    }
}

fn subject_of(node: u64) -> String {
    format!("node {}", name(node))
}

/// No run is much longer than the time in which the beginnings count.
fn is_flapping(entries: &[Entry]) -> bool {
    entries.iter().filter(|entry| entry.is_alert).count() >= FLAPS
        && entries.last().is_some_and(|last| last.is_alert)
}

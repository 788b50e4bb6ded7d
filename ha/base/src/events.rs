//! This node's events with their reasons, in a bounded ring, for `cygnet events`. The log replicates them to the
//! other nodes.

mod census;
mod condition;
mod damping;
mod faults;

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub use census::Census;
pub use condition::{CLEARED, ConditionKind, Predicate};
use damping::Damping;
use faults::Faults;
pub use faults::{Fault, OpenFault};

/// How many events a node remembers. At some 200 bytes each: 400 KiB. The oldest of the most frequent kind goes first.
pub const EVENTS_KEPT: usize = 2048;

/// The kind of events about refused clients. Any client can cause them, so they stay on their node and run no hooks.
pub const CLIENT_REFUSED: &str = "client-refused";

/// The kind of the warning that a node was refused at a join or a connection. No condition reports that.
pub const NODE_REFUSED: &str = "node-refused";

/// The kind of a warning about a fault that is, or soon becomes, a condition. Its alert has an all-clear, and comes once.
pub const DETAIL: &str = "detail";

/// The kinds of the events about a server that fails, and that is back. Each node's health checks record them for each
/// service. The cluster also announces them like a condition, once for the server's address: [`Event::announces_server`].
pub const SERVER_DOWN: &str = "server-down";
/// See [`SERVER_DOWN`].
pub const SERVER_UP: &str = "server-up";

/// The kind that a warning or an alert gets when it has been repeated too often. It stays on its node and runs no hooks.
pub const REPEATED: &str = "repeated";

/// The kinds that are damped. The other ones report a change of state, or are limited where they arise.
const DAMPED_KINDS: [&str; 4] = ["", DETAIL, "other-answers", NODE_REFUSED];

/// The severity of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Part of normal life.
    Info,
    /// Worth a look: redundancy or a server was lost, or an anomaly was seen.
    Warning,
    /// Service is, or may be, affected.
    Alert,
}

/// One thing that happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Counts from 1 since the start of the process; a gap means that events were evicted.
    pub sequence: u64,
    /// Milliseconds since 1970, by this node's clock.
    pub unix_ms: u64,
    /// The severity.
    pub severity: Severity,
    /// The event's subject: `vip www`, `service web`, `cluster`, `config`.
    pub subject: String,
    /// A stable name for programs: a node's new role (`active`, `standby`, `down`), or a watcher's finding
    /// (`second-holder`, `replay`, ...). Empty if there is none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub kind: String,
    /// The description, in one line.
    pub what: String,
    /// The reason; empty if there is nothing to add.
    pub why: String,
}

impl Event {
    /// Whether the event goes into the history that the nodes share.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        self.kind != CLIENT_REFUSED && self.kind != REPEATED
    }

    /// Whether this is the cluster's announcement of a dead server or of its return, and not the finding of one node.
    #[must_use]
    pub fn announces_server(&self) -> bool {
        [SERVER_DOWN, SERVER_UP].contains(&self.kind.as_str()) && self.subject.starts_with("machine ")
    }
}

/// The node's events. Cloning shares the ring. Never used on the data path's hot way.
#[derive(Clone)]
pub struct EventLog {
    ring: Arc<Mutex<Ring>>,
    faults: Arc<Mutex<Faults>>,
    life: u64,
    /// Returns the time of day, ms since 1970.
    clock: Arc<dyn Fn() -> u64 + Send + Sync>,
}

impl Default for EventLog {
    fn default() -> Self {
        Self::new(rand::random(), crate::clock::unix_ms)
    }
}

#[derive(Default)]
struct Ring {
    next: u64,
    events: VecDeque<Event>,
    census: Census,
    damping: Damping,
    /// Called once, at the next event that the nodes share.
    shared_waker: Option<Box<dyn FnOnce() + Send>>,
    /// Called once, at the next event.
    waker: Option<Box<dyn FnOnce() + Send>>,
}

impl Ring {
    fn push(&mut self, mut event: Event) {
        if event.severity != Severity::Info && DAMPED_KINDS.contains(&event.kind.as_str()) {
            match self.damping.pass(&event.subject, &event.what, &event.why, event.unix_ms) {
                None => REPEATED.clone_into(&mut event.kind),
                Some(0) => {}
                Some(count) => event.what = format!("{} (repeated {count} times)", event.what),
            }
        }
        if self.events.len() == EVENTS_KEPT {
            let oldest = self.census.eviction(self.events.iter().map(|event| event.kind.as_str()));
            if let Some(evicted) = self.events.remove(oldest) {
                self.census.remove(&evicted.kind);
            }
        }
        if let Some(wake) = self.shared_waker.take_if(|_| event.is_shared()) {
            wake();
        }
        if let Some(wake) = self.waker.take() {
            wake();
        }
        self.census.add(&event.kind);
        self.events.push_back(event);
    }

    fn after(&self, sequence: u64) -> impl Iterator<Item = &Event> {
        self.events.range(self.events.partition_point(|event| event.sequence <= sequence)..)
    }
}

impl EventLog {
    /// An empty log with this [`EventLog::life`]. `clock` returns the time of day, ms since 1970.
    pub fn new(life: u64, clock: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self { ring: Arc::default(), faults: Arc::default(), life, clock: Arc::new(clock) }
    }

    /// Remembers an event and writes it to the log.
    pub fn record(&self, severity: Severity, subject: &str, what: impl Into<String>, why: impl Into<String>) {
        self.record_kind(severity, subject, "", what, why);
    }

    /// Records a warning of the kind [`DETAIL`].
    pub fn record_detail(&self, subject: &str, what: impl Into<String>, why: impl Into<String>) {
        self.record_kind(Severity::Warning, subject, DETAIL, what, why);
    }

    /// The first of many things that each deserve an event. One warning counts the others, which would only evict all
    /// earlier events: `what` follows "9000 more".
    pub fn first_of<T>(&self, all: impl IntoIterator<Item = T>, what: &str) -> Vec<T> {
        /// One for each service of an ordinary configuration.
        const ALIKE_MAX: usize = 256;
        let mut all = all.into_iter();
        let first = all.by_ref().take(ALIKE_MAX).collect();
        if let more @ 1.. = all.count() {
            self.record_detail("node", format!("{more} more {what}"), "see `cygnet status`");
        }
        first
    }

    /// Like [`EventLog::record`], and also sets [`Event::kind`].
    pub fn record_kind(
        &self,
        severity: Severity,
        subject: &str,
        kind: &str,
        what: impl Into<String>,
        why: impl Into<String>,
    ) {
        let (what, why) = (what.into(), why.into());
        // A field without a value is left out of the line.
        let cause = (!why.is_empty()).then_some(why.as_str());
        match severity {
            Severity::Info => tracing::info!(subject, why = cause, "{what}"),
            Severity::Warning => tracing::warn!(subject, why = cause, "{what}"),
            Severity::Alert => tracing::error!(subject, why = cause, "{what}"),
        }
        let unix_ms = (self.clock)();
        let mut ring = self.ring.lock();
        ring.next += 1;
        let (sequence, subject, kind) = (ring.next, subject.to_owned(), kind.to_owned());
        ring.push(Event { sequence, unix_ms, severity, subject, kind, what, why });
    }

    /// A random ID of this process, which shows that the sequence has restarted.
    #[must_use]
    pub fn life(&self) -> u64 {
        self.life
    }

    /// The sequence of the newest event; 0 before the first.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.ring.lock().next
    }

    /// At most `count` events after `sequence`, the oldest first.
    #[must_use]
    pub fn next(&self, sequence: u64, count: usize) -> Vec<Event> {
        let ring = self.ring.lock();
        ring.after(sequence).take(count).cloned().collect()
    }

    /// As [`EventLog::next`], of the events that the nodes share.
    pub fn next_shared(&self, sequence: u64, count: usize) -> Vec<Event> {
        let ring = self.ring.lock();
        ring.after(sequence).filter(|event| event.is_shared()).take(count).cloned().collect()
    }

    /// Calls `wake` at the next event that the nodes share, instead of an earlier one. It must neither block nor use this log.
    pub fn on_next_shared(&self, wake: impl FnOnce() + Send + 'static) {
        self.ring.lock().shared_waker = Some(Box::new(wake));
    }

    /// As [`EventLog::on_next_shared`], for any event.
    pub fn on_next(&self, wake: impl FnOnce() + Send + 'static) {
        self.ring.lock().waker = Some(Box::new(wake));
    }

    /// The number of events after `sequence` that the nodes share.
    pub fn count_shared(&self, sequence: u64) -> usize {
        let ring = self.ring.lock();
        ring.after(sequence).filter(|event| event.is_shared()).count()
    }

    /// The events after `sequence` (0: all that are kept), oldest first.
    #[must_use]
    pub fn after(&self, sequence: u64) -> Vec<Event> {
        let ring = self.ring.lock();
        ring.after(sequence).cloned().collect()
    }

    /// The newest events that `wanted` accepts, at most `count`, oldest first. It sees them newest first.
    #[must_use]
    pub fn newest(&self, count: usize, mut wanted: impl FnMut(&Event) -> bool) -> Vec<Event> {
        let ring = self.ring.lock();
        let mut events: Vec<Event> =
            ring.events.iter().rev().filter(|event| wanted(event)).take(count).cloned().collect();
        events.reverse();
        events
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ring_keeps_the_newest_events_and_continues_the_sequence() {
        let log = EventLog::default();
        for n in 0..EVENTS_KEPT + 3 {
            log.record(Severity::Info, "test", format!("event {n}"), "");
        }
        let events = log.after(0);
        assert_eq!(events.len(), EVENTS_KEPT);
        assert_eq!(events[0].sequence, 4);
        assert_eq!(log.after(EVENTS_KEPT as u64 + 2).len(), 1);
        let next =
            |after, count| log.next(after, count).iter().map(|event| event.sequence).collect::<Vec<_>>();
        assert_eq!((next(0, 2), next(6, 1), next(EVENTS_KEPT as u64 + 3, 9)), (vec![4, 5], vec![7], vec![]));
    }

    #[test]
    fn a_flood_of_one_kind_evicts_no_other_and_refusals_are_not_shared() {
        let log = EventLog::default();
        for kind in ["command", "active", ""] {
            log.record_kind(Severity::Info, "test", kind, "", "");
        }
        for _ in 0..2 * EVENTS_KEPT {
            log.record_kind(Severity::Info, "service web", CLIENT_REFUSED, "", "");
        }
        log.record_kind(Severity::Info, "test", "standby", "", "");
        assert_eq!(log.after(0).len(), EVENTS_KEPT);
        let shared: Vec<String> = log.next_shared(0, 9).into_iter().map(|event| event.kind).collect();
        assert_eq!(shared, ["command", "active", "", "standby"]);
        assert_eq!(log.count_shared(3), 1);
    }

    #[test]
    fn a_warning_that_is_repeated_stays_on_its_node_but_a_change_of_role_does_not() {
        let log = EventLog::default();
        for _ in 0..50 {
            log.record(Severity::Warning, "cluster", "lb2 refuses this node", "");
            log.record_kind(Severity::Warning, "vip www", "down", "this node is down", "");
        }
        let shared = log.next_shared(0, 100);
        let count = |kind| shared.iter().filter(|event| event.kind == kind).count();
        assert_eq!((count(""), count("down"), log.after(0).len()), (5, 50, 100));
    }

    #[test]
    fn newest_matching_events_are_returned_in_order() {
        let log = EventLog::default();
        for kind in ["active", "", "standby", "active", ""] {
            log.record_kind(Severity::Info, "vip www", kind, "", "");
        }
        let kinds = |count| {
            let newest = log.newest(count, |event| !event.kind.is_empty());
            newest.into_iter().map(|event| event.sequence).collect::<Vec<_>>()
        };
        assert_eq!((kinds(2), kinds(9)), (vec![3, 4], vec![1, 3, 4]));
    }
}

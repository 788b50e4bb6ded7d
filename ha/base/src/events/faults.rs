//! Lasting faults of this node: the way in which a feature publishes a condition that it observes.
//!
//! The code that meets one declares a [`Fault`] with its kind of condition, raises it with each failure, and resolves it.
//! The status turns the open ones into conditions, which the alerts, the metrics and the report to the other nodes read.
//! So a fault needs no field in their data, and no flag against repeated events.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use parking_lot::MutexGuard;
use serde::{Deserialize, Serialize};

use super::{ConditionKind, EventLog, Severity};
use crate::time::milliseconds;

/// The most open faults. Further ones are only events.
const OPEN_MAX: usize = 64;

/// A kind of fault. Its text identifies it.
#[derive(Debug)]
pub struct Fault {
    kind: ConditionKind,
    /// The subject of its events.
    subject: &'static str,
    what: &'static str,
    remedy: &'static str,
    expires_after: Option<Duration>,
}

impl Fault {
    /// A fault that is a condition of this kind.
    #[must_use]
    pub const fn new(
        kind: ConditionKind,
        subject: &'static str,
        what: &'static str,
        remedy: &'static str,
    ) -> Self {
        Self { kind, subject, what, remedy, expires_after: None }
    }

    /// A fault without a kind of its own that costs no service.
    #[must_use]
    pub const fn warning(subject: &'static str, what: &'static str, remedy: &'static str) -> Self {
        Self::new(ConditionKind::NodeImpaired, subject, what, remedy)
    }

    /// A fault without a kind of its own that may cost service, now or at the next failure.
    #[must_use]
    pub const fn alert(subject: &'static str, what: &'static str, remedy: &'static str) -> Self {
        Self::new(ConditionKind::NodeFault, subject, what, remedy)
    }

    /// For an operation that is retried: the fault ends when it has not been raised for `time`.
    #[must_use]
    pub const fn expiring(self, time: Duration) -> Self {
        Self { expires_after: Some(time), ..self }
    }

    /// The description, which identifies the fault.
    #[must_use]
    pub const fn what(&self) -> &'static str {
        self.what
    }

    /// The open fault for `item`, which may be empty, with `why` as its latest error.
    #[must_use]
    pub fn open(&self, item: &str, why: impl Display) -> OpenFault {
        let has_own_kind = !matches!(self.kind, ConditionKind::NodeFault | ConditionKind::NodeImpaired);
        OpenFault {
            is_alert: self.kind.severity() == Some(Severity::Alert),
            what: if item.is_empty() { self.what.to_owned() } else { format!("{item} {}", self.what) },
            why: why.to_string(),
            remedy: self.remedy.to_owned(),
            kind: has_own_kind.then(|| self.kind.word().to_owned()),
            subject: (has_own_kind && !item.is_empty()).then(|| item.to_owned()),
        }
    }
}

/// A fault that exists now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenFault {
    /// Whether it may cost service.
    pub is_alert: bool,
    /// The description.
    pub what: String,
    /// The latest error.
    pub why: String,
    /// The next step for the operator.
    pub remedy: String,
    /// The name of its kind of condition. `None`: `is_alert` selects `node-fault` or `node-impaired`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// The subject of its condition. `None`: the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
}

impl OpenFault {
    /// Its kind of condition.
    #[must_use]
    pub fn condition_kind(&self) -> ConditionKind {
        let general = if self.is_alert { ConditionKind::NodeFault } else { ConditionKind::NodeImpaired };
        self.kind.as_deref().and_then(ConditionKind::from_word).unwrap_or(general)
    }
}

/// The open faults, by their text and their item.
pub(super) type Faults = BTreeMap<(&'static str, String), Entry>;

pub(super) struct Entry {
    fault: OpenFault,
    raised_ms: u64,
    expires_after: Option<Duration>,
}

impl EventLog {
    /// Opens a fault or keeps it open, with an event if it is new or has another reason.
    pub fn raise(&self, fault: &Fault, why: impl Display) {
        self.raise_for(fault, "", why);
    }

    /// Like [`EventLog::raise`], for one of several items that can have the fault. The item begins the description.
    /// If the fault has a kind of its own, the item is also the subject of the condition, such as `service web`.
    pub fn raise_for(&self, fault: &Fault, item: &str, why: impl Display) {
        let Fault { subject, what, expires_after, .. } = *fault;
        let key = (what, item.to_owned());
        let fault = fault.open(item, why);
        let mut open = self.current_faults();
        let is_known = open.remove(&key).is_some_and(|known| known.fault == fault);
        if open.len() < OPEN_MAX {
            open.insert(key, Entry { fault: fault.clone(), raised_ms: (self.clock)(), expires_after });
        }
        drop(open);
        if !is_known {
            // An alert needs an all-clear, so that is left to the condition.
            self.record_detail(subject, fault.what, fault.why);
        }
    }

    /// Ends a fault, for all items.
    pub fn resolve(&self, fault: &Fault) {
        self.current_faults().retain(|(what, _), _| *what != fault.what);
    }

    /// Ends a fault for one item.
    pub fn resolve_for(&self, fault: &Fault, item: &str) {
        self.current_faults().remove(&(fault.what, item.to_owned()));
    }

    /// Raises a fault if there is an error, and ends it otherwise.
    pub fn set_fault(&self, fault: &Fault, error: Option<impl Display>) {
        match error {
            Some(why) => self.raise(fault, why),
            None => self.resolve(fault),
        }
    }

    /// Whether a fault exists now, for any item.
    #[must_use]
    pub fn is_open(&self, fault: &Fault) -> bool {
        self.current_faults().keys().any(|(what, _)| *what == fault.what)
    }

    /// The faults that exist now.
    #[must_use]
    pub fn open_faults(&self) -> Vec<OpenFault> {
        self.current_faults().values().map(|entry| entry.fault.clone()).collect()
    }

    fn current_faults(&self) -> MutexGuard<'_, Faults> {
        let (mut open, now_ms) = (self.faults.lock(), (self.clock)());
        // A clock that is set back must not prolong a fault.
        open.retain(|_, entry| {
            entry.expires_after.is_none_or(|time| now_ms.abs_diff(entry.raised_ms) <= milliseconds(time))
        });
        open
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    const UNREADABLE: Fault = Fault::warning("node", "cannot be read", "check the file");

    fn open(log: &EventLog) -> Vec<String> {
        log.open_faults().into_iter().map(|fault| format!("{}: {}", fault.what, fault.why)).collect()
    }

    #[test]
    fn a_fault_lasts_until_it_is_resolved_and_has_one_event_for_each_reason() {
        let log = EventLog::default();
        for (item, why) in [("a", "denied"), ("a", "denied"), ("b", "denied"), ("a", "missing")] {
            log.raise_for(&UNREADABLE, item, why);
        }
        assert_eq!(open(&log), ["a cannot be read: missing", "b cannot be read: denied"]);
        assert_eq!(log.last(), 3);
        log.resolve_for(&UNREADABLE, "a");
        assert_eq!(open(&log), ["b cannot be read: denied"]);
        log.resolve(&UNREADABLE);
        assert!(open(&log).is_empty());
    }

    #[test]
    fn an_expiring_fault_ends_when_it_is_no_longer_raised() {
        let clock = Arc::new(AtomicU64::new(0));
        let now_ms = Arc::clone(&clock);
        let log = EventLog::new(1, move || now_ms.load(Ordering::Relaxed));
        let fault = UNREADABLE.expiring(Duration::from_secs(3));
        for ms in [0, 2_000, 4_000] {
            clock.store(ms, Ordering::Relaxed);
            log.raise(&fault, "denied");
        }
        clock.store(7_000, Ordering::Relaxed);
        assert_eq!((open(&log).len(), log.last()), (1, 1));
        clock.store(7_001, Ordering::Relaxed);
        assert!(open(&log).is_empty());
    }
}

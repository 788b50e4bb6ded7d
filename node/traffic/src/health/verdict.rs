//! Turns the results of a server's checks into its state.
//!
//! | the checks find | checks in a row that change the state |
//! |---|---|
//! | anything, at the first check | 1: a node that has just started must not send clients to a dead server |
//! | a failure | `fall` |
//! | that the server itself reports trouble or another role | 1 |
//! | a healthy server that was down, starting or in another role | `rise` |
//!
//! A full server does not reveal its role, so the last known one holds.

use std::sync::Arc;
use std::time::Duration;

use cygnet_base::time::Time;
use serde::{Deserialize, Serialize};

/// The outcome of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckOutcome {
    /// The server works; with the time that the check took.
    Passed(Duration),
    /// The server works, and is one of several writers by design, as a node of Galera is.
    MultiPrimary(Duration),
    /// The server works, but reports another role than the service needs; with that role.
    OtherRole(String),
    /// The server reports to be the primary, but its Sentinels report another one; with the reason.
    Superseded(String),
    /// The server keeps its sessions but accepts no new ones; contains its response.
    Full(String),
    /// The server reports that it starts, loads or recovers; with its response.
    Starting(String),
    /// The server does not work; with the reason.
    Failed(String),
    /// Nothing listens at the checked port; with the reason. It counts as [`Self::Failed`] does.
    Refused(String),
    /// The server reports that it cannot serve, with its reason, so no further check has to confirm that.
    NotReady(String),
    /// This node could not run the check (no descriptors, no ports), which says nothing about the server.
    Skipped(String),
}

impl CheckOutcome {
    /// Whether the server has passed.
    #[must_use]
    pub fn has_passed(&self) -> bool {
        matches!(self, Self::Passed(_) | Self::MultiPrimary(_))
    }
}

/// The state of a server by its checks alone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// No check has ended yet.
    #[default]
    Unknown,
    Up,
    Full,
    OtherRole,
    Starting,
    Down,
}

impl State {
    /// Whether the server serves clients of this service.
    #[must_use]
    pub fn serves(self) -> bool {
        matches!(self, Self::Up | Self::Full)
    }

    /// Whether the server serves no client at all.
    #[must_use]
    pub fn has_failed(self) -> bool {
        matches!(self, Self::Starting | Self::Down)
    }

    /// Up and full count as the same: a busy server alternates between them.
    fn is_like(self, other: Self) -> bool {
        self == other || (self.serves() && other.serves())
    }
}

/// A change of a server's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flip {
    pub from: State,
    pub to: State,
    /// The reason of the last check; empty if it passed.
    pub reason: String,
    /// How many checks in a row had this outcome.
    pub row: u32,
    /// How long the previous state had lasted.
    pub lasted: Duration,
}

/// The latest streak of checks with the same result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Row {
    pub found: State,
    pub count: u32,
    /// When the first check of the streak ended.
    pub first: Time,
    /// When the last check of the streak began, and the one before it.
    pub last: Time,
    pub before_last: Time,
}

/// The state, and the checks that led to it.
#[derive(Clone, Debug, Default)]
pub struct CheckHistory {
    state: State,
    since: Time,
    row: Row,
    reason: Option<Arc<str>>,
    /// The time of the first response after the last failure; `None` if the last check has failed.
    responds_since: Option<Time>,
    /// When the last check that had a response began.
    last_response: Option<Time>,
    /// When the last check began, if it found another role by the server's own report.
    seen_in_other_role: Option<Time>,
    /// A check has passed since the server last failed or had another role.
    has_role: bool,
    is_multi_primary: bool,
    /// Whether this node could not run the last check.
    is_unable: bool,
    /// Whether the streak is long enough to change any state. The first check and another node's report decide earlier.
    is_conclusive: bool,
}

impl CheckHistory {
    /// Starts in a state that was found before, as by the process before an upgrade.
    #[must_use]
    pub fn assumed(now: Time, state: State) -> Self {
        let reason = (state != State::Up).then(|| Arc::from("found before the upgrade"));
        let row = Row { found: state, count: 0, first: now, last: now, before_last: now };
        Self { state, since: now, row, reason, has_role: state.serves(), ..Self::default() }
    }

    #[must_use]
    pub fn state(&self) -> State {
        self.state
    }

    /// When the state began.
    #[must_use]
    pub fn since(&self) -> Time {
        self.since
    }

    #[must_use]
    pub fn row(&self) -> Row {
        self.row
    }

    /// Since when each check has had a response, in whatever role.
    #[must_use]
    pub fn responds_since(&self) -> Option<Time> {
        self.responds_since
    }

    /// When the last check that had a response began.
    #[must_use]
    pub fn last_response(&self) -> Option<Time> {
        self.last_response
    }

    /// For a check of the primary: when the last check began, if it found a replica.
    #[must_use]
    pub fn seen_as_replica(&self) -> Option<Time> {
        self.seen_in_other_role
    }

    /// The reason of the last check that did not pass, as long as that matters.
    #[must_use]
    pub fn reason(&self) -> Option<&Arc<str>> {
        self.reason.as_ref()
    }

    /// Whether the server serves, and is known to have the role that the check wants.
    #[must_use]
    pub fn has_role(&self) -> bool {
        self.has_role && self.state.serves()
    }

    /// Whether the server was one of several writers by design when it last passed.
    #[must_use]
    pub fn is_multi_primary(&self) -> bool {
        self.is_multi_primary
    }

    /// Whether this node could not run the last check.
    #[must_use]
    pub fn is_unable(&self) -> bool {
        self.is_unable
    }

    /// Whether the server counts as serving, but no check that began at `since` or later has confirmed that.
    #[must_use]
    pub fn is_unconfirmed_since(&self, since: Time) -> bool {
        self.state.serves() && (!self.row.found.serves() || (self.row.last < since && !self.is_unable))
    }

    /// Whether the first verdict is still to be expected.
    #[must_use]
    pub fn is_awaited(&self) -> bool {
        self.state == State::Unknown && !self.is_unable
    }

    /// Whether the server is down, by as many failed checks in a row as would take a serving one out.
    #[must_use]
    pub fn is_conclusively_down(&self) -> bool {
        self.state == State::Down && self.row.found == State::Down && self.is_conclusive
    }

    /// Whether the last check contradicts the state, or there was none.
    #[must_use]
    pub fn is_uncertain(&self) -> bool {
        self.state == State::Unknown || !self.row.found.is_like(self.state)
    }

    /// Records the outcome of a check that ran from `began` to `now`.
    pub fn take(
        &mut self,
        (began, now): (Time, Time),
        (rise, fall): (u32, u32),
        outcome: CheckOutcome,
    ) -> Option<Flip> {
        self.is_unable = matches!(outcome, CheckOutcome::Skipped(_));
        self.seen_in_other_role = matches!(outcome, CheckOutcome::OtherRole(_)).then_some(began);
        if outcome.has_passed() {
            (self.has_role, self.is_multi_primary) = (true, matches!(outcome, CheckOutcome::MultiPrimary(_)));
        }
        let recovery = if self.state.has_failed() { rise } else { 1 };
        let (found, needed, reason) = match outcome {
            CheckOutcome::Skipped(reason) => {
                if self.state == State::Unknown {
                    self.reason = Some(Arc::from(format!("this node cannot check it: {reason}")));
                }
                return None;
            }
            CheckOutcome::Full(_) if self.row.found == State::OtherRole => (State::OtherRole, recovery, None),
            CheckOutcome::Passed(_) | CheckOutcome::MultiPrimary(_) => (State::Up, rise, None),
            CheckOutcome::Full(reason) => (State::Full, rise, Some(reason)),
            CheckOutcome::OtherRole(reason) | CheckOutcome::Superseded(reason) => {
                (State::OtherRole, recovery, Some(reason))
            }
            CheckOutcome::Starting(reason) => (State::Starting, 1, Some(reason)),
            CheckOutcome::NotReady(reason) => (State::Down, 1, Some(reason)),
            CheckOutcome::Failed(reason) | CheckOutcome::Refused(reason) => (State::Down, fall, Some(reason)),
        };
        self.responds_since = (found != State::Down).then(|| self.responds_since.unwrap_or(now));
        self.last_response = self.responds_since.map(|_| began).or(self.last_response);
        self.row = match self.row {
            row if row.found.is_like(found) => {
                Row { found, count: row.count.saturating_add(1), last: began, before_last: row.last, ..row }
            }
            _ => Row { found, count: 1, first: now, last: began, before_last: began },
        };
        self.is_conclusive = self.row.count >= needed;
        let changes = self.state == State::Unknown || self.state.is_like(found) || self.is_conclusive;
        match reason {
            // The reason is usually unchanged, so avoid an allocation.
            Some(reason) if self.reason.as_deref() != Some(&reason) => self.reason = Some(Arc::from(reason)),
            None if changes && found == State::Up => self.reason = None,
            _ => {}
        }
        if changes && !found.serves() {
            self.has_role = false;
        }
        (changes && found != self.state).then(|| self.flip(now))
    }

    /// Another node has found the server down. A single check that has failed here confirms that.
    pub fn confirm_down(&mut self, now: Time) -> Option<Flip> {
        (self.state.serves() && self.row.found == State::Down).then(|| {
            self.has_role = false;
            self.flip(now)
        })
    }

    fn flip(&mut self, now: Time) -> Flip {
        let (from, to) = (std::mem::replace(&mut self.state, self.row.found), self.row.found);
        let lasted = now.since(std::mem::replace(&mut self.since, now));
        let reason = self.reason.as_deref().unwrap_or_default().to_owned();
        Flip { from, to, reason, row: self.row.count, lasted }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::State::{Down, Full, OtherRole, Starting, Unknown, Up};
    use super::*;

    const PASSED: CheckOutcome = CheckOutcome::Passed(Duration::ZERO);

    fn failed() -> CheckOutcome {
        CheckOutcome::Failed("HTTP 503 instead of 200-399".into())
    }

    /// The state after each of these outcomes, with `rise = 2` and `fall = 3`.
    fn states<const N: usize>(verdict: &mut CheckHistory, outcomes: [CheckOutcome; N]) -> [State; N] {
        outcomes.map(|outcome| {
            verdict.take((Time(1), Time(2)), (2, 3), outcome);
            verdict.state()
        })
    }

    #[test]
    fn the_first_check_decides_and_later_changes_need_consecutive_results() {
        let mut verdict = CheckHistory::default();
        assert_eq!(states(&mut verdict, [failed(), PASSED, failed(), PASSED]), [Down; 4]);
        assert!(verdict.is_uncertain() && verdict.reason().is_some(), "it is still down for that reason");
        assert_eq!(states(&mut verdict, [PASSED]), [Up]);
        assert_eq!(verdict.reason(), None);
        assert_eq!(states(&mut verdict, [failed(), failed()]), [Up; 2]);
        let flip = verdict.take((Time(7), Time(8)), (2, 3), failed()).expect("three in a row");
        let reason = "HTTP 503 instead of 200-399".to_owned();
        assert_eq!(flip, Flip { from: Up, to: Down, reason, row: 3, lasted: Duration::from_nanos(6) });
    }

    #[test]
    fn a_state_that_the_server_reports_counts_at_once() {
        let reports = [
            (CheckOutcome::NotReady("not in the primary component".into()), Down),
            (CheckOutcome::Starting("LOADING".into()), Starting),
            (CheckOutcome::OtherRole("it is a replica".into()), OtherRole),
        ];
        for (outcome, state) in reports {
            assert_eq!(
                states(&mut CheckHistory::default(), [PASSED, outcome, PASSED, PASSED]),
                [Up, state, state, Up]
            );
        }
    }

    #[test]
    fn a_replica_that_dies_is_down_since_its_death() {
        let (mut verdict, replica) =
            (CheckHistory::default(), || CheckOutcome::OtherRole("it is a replica".into()));
        assert_eq!(states(&mut verdict, [replica(), failed(), failed()]), [OtherRole; 3]);
        verdict.take((Time(8), Time(9)), (2, 3), failed());
        assert_eq!((verdict.state(), verdict.since()), (Down, Time(9)));
        assert_eq!(states(&mut verdict, [replica(), replica()]), [Down, OtherRole]);
    }

    #[test]
    fn a_full_server_keeps_its_last_known_role() {
        let full = || CheckOutcome::Full("too many clients".into());
        let mut primary = CheckHistory::default();
        assert_eq!(states(&mut primary, [PASSED, full(), full(), full()]), [Up, Full, Full, Full]);
        assert!(primary.has_role() && !primary.is_uncertain());
        let mut replica = CheckHistory::default();
        assert_eq!(
            states(&mut replica, [CheckOutcome::OtherRole("it is a replica".into()), full(), full()]),
            [OtherRole; 3]
        );
        assert_eq!(states(&mut replica, [PASSED, full()]), [OtherRole, Full], "promoted, and filled at once");
        assert!(replica.has_role());
        assert_eq!(states(&mut primary, [failed(), failed(), failed(), full(), full()])[4], Full);
        assert!(!primary.has_role(), "it may have restarted in another role");
    }

    #[test]
    fn a_skipped_check_does_not_change_the_state() {
        let mut verdict = CheckHistory::default();
        assert!(verdict.is_awaited());
        assert_eq!(states(&mut verdict, [CheckOutcome::Skipped("no descriptors".into())]), [Unknown]);
        assert!(!verdict.is_awaited());
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        /// For any sequence of outcomes, the state changes exactly with the last outcome of a long enough streak.
        #[test]
        fn the_state_changes_exactly_at_rise_or_fall(
            outcomes in prop::collection::vec(any::<bool>(), 1..200), rise in 1..5_u32, fall in 1..5_u32,
        ) {
            let mut verdict = CheckHistory::default();
            let mut row: Vec<bool> = Vec::new();
            let mut up = None;
            for (at, passes) in outcomes.into_iter().enumerate() {
                row.push(passes);
                let equal = row.iter().rev().take_while(|last| **last == passes).count();
                let needed = if passes { rise } else { fall } as usize;
                let due = up.is_none() || (up != Some(passes) && equal >= needed);
                let flip = verdict.take((Time(at as u64), Time(at as u64)), (rise, fall), if passes { PASSED } else { failed() });
                prop_assert_eq!(flip.as_ref().map(|flip| flip.to == Up), due.then_some(passes));
                if due {
                    up = Some(passes);
                }
                prop_assert_eq!(verdict.state() == Up, up == Some(true));
                prop_assert_eq!(verdict.state() == Down, up == Some(false));
                prop_assert!(verdict.state() != Down || verdict.reason().is_some());
            }
        }
    }
}

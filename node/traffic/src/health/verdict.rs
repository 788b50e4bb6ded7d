//! The state of one server, derived from its checks.
//!
//! ```text
//!            the first one passes                `fall` in a row fail
//!   +---------+ -----------------> +----+ -----------------------------> +------+
//!   | Unknown |                    | Up |                                | Down |
//!   +---------+                    +----+ <----------------------------- +------+
//!        |  the first one fails             `rise` in a row pass            ^
//!        +------------------------------------------------------------------+
//! ```
//!
//! The first check decides alone: a node that has just started must not send clients to a dead server for
//! `fall` intervals. A server that says itself that it is not ready is down at once, too.

use std::sync::Arc;
use std::time::Duration;

use cygnet_ha::time::Time;

/// The outcome of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The server works; with the time that the check took.
    Passed(Duration),
    /// The server works, and is one of several writers by design, as a node of Galera is.
    MultiPrimary(Duration),
    /// The server works, but reports another role than the service needs; with that role.
    OtherRole(String),
    /// The server serves its sessions, but accepts no more; with its response.
    Full(String),
    /// The server reports that it starts, loads or recovers; with its response.
    Starting(String),
    /// The server does not work; with the reason.
    Failed(String),
    /// The server says itself that it cannot serve, with its reason: there is no need to ask again.
    NotReady(String),
    /// This node could not make the check (no descriptors, no ports), which says nothing about the server.
    NotAsked(String),
}

/// The state of a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    /// No check has ended yet: the server is treated as one that is not checked.
    #[default]
    Unknown,
    /// It gets connections.
    Up,
    /// It gets none, as long as there is another.
    Down,
}

/// A change of the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flip {
    /// Up from now on; otherwise down.
    pub up: bool,
    /// Whether this is the first verdict on this server.
    pub first: bool,
    /// If it is down, the reason of the last check. Empty otherwise.
    pub reason: String,
    /// How many checks in a row had this outcome, and how many were needed.
    pub row: (u32, u32),
    /// How long the state before had lasted.
    pub lasted: Duration,
}

/// The state, and the checks that led to it.
#[derive(Clone, Debug, Default)]
pub struct Verdict {
    state: State,
    since: Time,
    /// Checks in a row; at most one of the two is not 0.
    passed: u32,
    failed: u32,
    reason: Option<Arc<str>>,
}

impl Verdict {
    /// Starts as down.
    #[must_use]
    pub fn down(now: Time, reason: &str) -> Self {
        Self { state: State::Down, since: now, reason: Some(Arc::from(reason)), ..Self::default() }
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

    /// Checks in a row that have passed, and that have failed: one of the two is 0.
    #[must_use]
    pub fn rows(&self) -> (u32, u32) {
        (self.passed, self.failed)
    }

    /// Why the last failed check did fail, as long as that matters.
    #[must_use]
    pub fn reason(&self) -> Option<&Arc<str>> {
        self.reason.as_ref()
    }

    /// Whether the last check contradicts the state.
    #[must_use]
    pub fn is_uncertain(&self) -> bool {
        match self.state {
            State::Unknown => true,
            State::Up => self.failed > 0,
            State::Down => self.passed > 0,
        }
    }

    /// Records the outcome of a check.
    pub fn take(&mut self, now: Time, (rise, fall): (u32, u32), outcome: Outcome) -> Option<Flip> {
        let fall = if matches!(outcome, Outcome::NotReady(_) | Outcome::OtherRole(_) | Outcome::Starting(_)) {
            1
        } else {
            fall
        };
        match outcome {
            Outcome::NotAsked(_) => return None,
            Outcome::Passed(_) | Outcome::MultiPrimary(_) => {
                (self.passed, self.failed) = (self.passed.saturating_add(1), 0);
                if self.state != State::Down {
                    self.reason = None;
                }
            }
            Outcome::Failed(reason)
            | Outcome::NotReady(reason)
            | Outcome::OtherRole(reason)
            | Outcome::Full(reason)
            | Outcome::Starting(reason) => {
                (self.passed, self.failed) = (0, self.failed.saturating_add(1));
                // Usually the same reason again.
                if self.reason.as_deref() != Some(&reason) {
                    self.reason = Some(Arc::from(reason));
                }
            }
        }
        let up = match self.state {
            State::Unknown => self.passed > 0,
            State::Up if self.failed >= fall => false,
            State::Down if self.passed >= rise => true,
            State::Up | State::Down => return None,
        };
        Some(self.flip(now, (rise, fall), up))
    }

    /// Another node has found the server down. A single check that has failed here confirms that.
    pub fn confirm_down(&mut self, now: Time) -> Option<Flip> {
        (self.state == State::Up && self.failed > 0).then(|| self.flip(now, (0, self.failed), false))
    }

    fn flip(&mut self, now: Time, (rise, fall): (u32, u32), up: bool) -> Flip {
        let (first, lasted) = (self.state == State::Unknown, now.since(self.since));
        self.state = if up { State::Up } else { State::Down };
        self.since = now;
        let row = if up { (self.passed, rise) } else { (self.failed, fall) };
        if up {
            self.reason = None;
        }
        let reason = self.reason.as_deref().unwrap_or_default().to_owned();
        Flip { up, first, reason, row, lasted }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PASSED: Outcome = Outcome::Passed(Duration::ZERO);

    fn failed() -> Outcome {
        Outcome::Failed("HTTP 503 instead of 200-399".into())
    }

    #[test]
    fn the_first_check_decides_and_later_ones_need_company() {
        let mut verdict = Verdict::default();
        let flip = verdict.take(Time(1), (2, 3), failed()).expect("the first one");
        assert_eq!((flip.up, flip.first, flip.row), (false, true, (1, 3)));
        assert_eq!(verdict.take(Time(2), (2, 3), PASSED), None);
        assert!(verdict.is_uncertain());
        assert_eq!(verdict.take(Time(3), (2, 3), failed()), None, "a new row");
        assert_eq!(verdict.take(Time(4), (2, 3), PASSED), None);
        assert!(verdict.reason().is_some(), "it is still down for that reason");
        let flip = verdict.take(Time(5), (2, 3), PASSED).expect("two in a row");
        assert_eq!(
            (flip.up, flip.first, flip.row, flip.lasted),
            (true, false, (2, 2), Duration::from_nanos(4))
        );
        assert_eq!(verdict.reason(), None);
        assert_eq!(verdict.take(Time(6), (2, 3), failed()), None);
        assert_eq!(verdict.take(Time(7), (2, 3), failed()), None);
        let flip = verdict.take(Time(8), (2, 3), failed()).expect("three in a row");
        assert_eq!((flip.up, flip.reason.as_str()), (false, "HTTP 503 instead of 200-399"));
        assert_eq!((verdict.state(), verdict.since()), (State::Down, Time(8)));
    }

    #[test]
    fn a_server_that_says_that_it_is_not_ready_is_down_at_once() {
        let mut verdict = Verdict::default();
        assert!(verdict.take(Time(1), (2, 3), PASSED).is_some_and(|flip| flip.up));
        let loads = Outcome::NotReady("LOADING".into());
        let flip = verdict.take(Time(2), (2, 3), loads).expect("it says so itself");
        assert_eq!((flip.up, flip.row, flip.reason.as_str()), (false, (1, 1), "LOADING"));
    }

    #[test]
    fn what_this_node_could_not_ask_says_nothing_of_the_server() {
        let mut verdict = Verdict::default();
        for _ in 0..10 {
            assert_eq!(verdict.take(Time(1), (1, 1), Outcome::NotAsked("no descriptors".into())), None);
        }
        assert_eq!((verdict.state(), verdict.rows()), (State::Unknown, (0, 0)));
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        /// For any sequence of outcomes, the state changes exactly with the last outcome of a long enough
        /// row.
        #[test]
        fn a_flip_comes_exactly_with_the_last_of_its_row(
            outcomes in prop::collection::vec(any::<bool>(), 1..200), rise in 1..5_u32, fall in 1..5_u32,
        ) {
            let mut verdict = Verdict::default();
            let mut row: Vec<bool> = Vec::new();
            let mut up = None;
            for (at, passes) in outcomes.into_iter().enumerate() {
                row.push(passes);
                let equal = row.iter().rev().take_while(|last| **last == passes).count();
                let needed = if passes { rise } else { fall } as usize;
                let due = up.is_none() || (up != Some(passes) && equal >= needed);
                let flip = verdict.take(Time(at as u64), (rise, fall), if passes { PASSED } else { failed() });
                prop_assert_eq!(flip.as_ref().map(|flip| flip.up), due.then_some(passes));
                if due {
                    up = Some(passes);
                }
                prop_assert_eq!(verdict.state() == State::Up, up == Some(true));
                prop_assert_eq!(verdict.state() == State::Down, up == Some(false));
                prop_assert!(verdict.state() != State::Down || verdict.reason().is_some());
            }
        }
    }
}

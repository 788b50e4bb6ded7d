//! The state machine of the old process during an upgrade. Without I/O.
//!
//! ```text
//!   Calls ---here---> Prepares ---prepared---> Takes ---took---> Over: released
//!     |                   |                      |
//!     +-- refused, its end, the deadline, an unexpected message --> Over: continues as before
//! ```

use std::time::Duration;

use cygnet_base::release;
use cygnet_base::time::Time;

use super::message::{Message, Program};

/// How long the new program may take to start, and to read and check its files.
const PREPARE_MAX: Duration = Duration::from_secs(20);
/// The time limit for the new process to open the log and begin serving. A full client table takes about a second.
/// Until then this node takes no part in changes of the cluster.
const TAKE_MAX: Duration = Duration::from_secs(15);
/// For so many services, each with a certificate to load, both limits are granted once more.
const SERVICES_PER_LIMIT: usize = 2500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Calls,
    Prepares,
    Takes,
    Over,
}

/// The next action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Wait for the next message or the deadline.
    Wait,
    /// Send the state that the new process is to take over.
    Introduce,
    /// Send the sockets, close the log, and report that.
    PassOn,
    /// Release everything except the connections.
    Release,
    /// Report that an upgrade would be possible.
    Report,
    /// Continue as before.
    Fail {
        why: String,
        /// Whether the log must be opened again.
        is_log_closed: bool,
    },
}

/// The state of one hand-over.
#[derive(Clone, Debug)]
pub struct PredecessorMachine {
    phase: Phase,
    dry_run: bool,
    /// Multiplies the time limits.
    factor: u32,
    deadline: Time,
    successor: Option<Program>,
    log_closed_at: Option<Time>,
}

impl PredecessorMachine {
    /// `dry_run`: the new program only checks whether it could take over.
    #[must_use]
    pub fn new(now: Time, dry_run: bool, services: usize) -> Self {
        let factor = u32::try_from(1 + services / SERVICES_PER_LIMIT).unwrap_or(1);
        Self {
            phase: Phase::Calls,
            dry_run,
            factor,
            deadline: now + PREPARE_MAX * factor,
            successor: None,
            log_closed_at: None,
        }
    }

    /// When to call [`PredecessorMachine::timeout`]; `None` when the hand-over has ended.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        (self.phase != Phase::Over).then_some(self.deadline)
    }

    /// The new program, once it has introduced itself.
    #[must_use]
    pub fn successor(&self) -> Option<&Program> {
        self.successor.as_ref()
    }

    /// Records that the log is being closed for the new process.
    pub fn closes_log(&mut self, now: Time) {
        self.log_closed_at = Some(now);
    }

    /// When this process closed the log; `None` if it has not.
    #[must_use]
    pub fn log_closed_at(&self) -> Option<Time> {
        self.log_closed_at
    }

    /// Handles a message of the new process.
    pub fn received(&mut self, now: Time, message: &Message) -> Step {
        match (self.phase, message) {
            (Phase::Over, _) => Step::Wait,
            (_, Message::Refused { why }) => self.fail(why.clone()),
            (Phase::Calls, Message::Here { program, .. }) => {
                self.successor = Some(program.clone());
                if let Err(too_far) = release::check(program.release()) {
                    return self.fail(format!("{program} is {too_far}; {}", release::REMEDY));
                }
                self.phase = Phase::Prepares;
                Step::Introduce
            }
            (Phase::Prepares, Message::Prepared) if self.dry_run => {
                self.phase = Phase::Over;
                Step::Report
            }
            (Phase::Prepares, Message::Prepared) => {
                (self.phase, self.deadline) = (Phase::Takes, now + TAKE_MAX * self.factor);
                Step::PassOn
            }
            (Phase::Takes, Message::Took) => {
                self.phase = Phase::Over;
                Step::Release
            }
            _ => self.fail("it sent an unexpected message".to_owned()),
        }
    }

    /// Handles the end of the new process, or a message that cannot be decoded.
    pub fn lost(&mut self, why: String) -> Step {
        match self.phase {
            Phase::Over => Step::Wait,
            _ => self.fail(why),
        }
    }

    /// Handles an action that has failed on our side.
    pub fn failed(&mut self, why: String) -> Step {
        self.lost(why)
    }

    /// Checks the deadline of [`PredecessorMachine::deadline`].
    pub fn timeout(&mut self, now: Time) -> Step {
        if now < self.deadline || self.phase == Phase::Over {
            return Step::Wait;
        }
        let (what, limit) = match self.phase {
            Phase::Takes => ("serve", TAKE_MAX),
            _ => ("prepare itself", PREPARE_MAX),
        };
        self.fail(format!("it did not {what} within {} s", (limit * self.factor).as_secs()))
    }

    fn fail(&mut self, why: String) -> Step {
        self.phase = Phase::Over;
        Step::Fail { why, is_log_closed: self.log_closed_at.is_some() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::release::RELEASE;
    use super::*;

    fn here(release: u32) -> Message {
        Message::here(Program { version: "9".into(), pid: 7, release: Some(release) })
    }

    const START: Time = Time(1_000_000_000);

    #[test]
    fn an_upgrade_completes_step_by_step() {
        let mut machine = PredecessorMachine::new(START, false, 1);
        assert_eq!(machine.received(START, &here(RELEASE + 1)), Step::Introduce);
        assert_eq!(machine.received(START, &Message::Prepared), Step::PassOn);
        assert_eq!(machine.deadline(), Some(START + TAKE_MAX));
        assert_eq!(machine.received(START, &Message::Took), Step::Release);
        assert_eq!((machine.deadline(), machine.lost("gone".into())), (None, Step::Wait));
    }

    #[test]
    fn a_dry_run_ends_before_anything_is_handed_over() {
        let mut machine = PredecessorMachine::new(START, true, 1);
        machine.received(START, &here(RELEASE));
        assert_eq!(machine.received(START, &Message::Prepared), Step::Report);
        assert_eq!(machine.received(START, &Message::Took), Step::Wait);
    }

    #[test]
    fn a_successor_that_is_too_old_refuses_exits_or_hangs_changes_nothing() {
        let is_log_closed = |step: Step| match step {
            Step::Fail { why, is_log_closed } => (why, is_log_closed),
            other => panic!("{other:?}"),
        };
        let (why, away) =
            is_log_closed(PredecessorMachine::new(START, false, 1).received(START, &here(RELEASE - 2)));
        assert!(why.contains("more than one release older") && !away, "{why}");
        let mut machine = PredecessorMachine::new(START, false, 1);
        assert_eq!(machine.timeout(START), Step::Wait);
        let (why, away) = is_log_closed(machine.timeout(START + PREPARE_MAX));
        assert_eq!((&*why, away), ("it did not prepare itself within 20 s", false));
        let mut machine = PredecessorMachine::new(START, false, 1);
        machine.received(START, &here(RELEASE));
        machine.received(START, &Message::Prepared);
        machine.closes_log(START);
        let (why, away) = is_log_closed(machine.received(START, &Message::Refused { why: "no disk".into() }));
        assert_eq!((&*why, away), ("no disk", true));
    }

    #[test]
    fn a_failure_before_the_log_is_closed_leaves_the_log_alone() {
        let mut machine = PredecessorMachine::new(START, false, 1);
        machine.received(START, &here(RELEASE));
        assert_eq!(machine.received(START, &Message::Prepared), Step::PassOn);
        let failed = machine.failed("the listening sockets cannot be had".into());
        let why = "the listening sockets cannot be had".into();
        assert_eq!(failed, Step::Fail { why, is_log_closed: false });
    }

    fn message() -> impl Strategy<Value = Message> {
        prop_oneof![
            (RELEASE - 2..=RELEASE + 2).prop_map(here),
            Just(Message::Prepared),
            Just(Message::Took),
            Just(Message::Refused { why: "no".into() }),
            Just(Message::Left { connections: 1 }),
        ]
    }

    proptest! {
        #[test]
        fn any_message_order_releases_at_most_once_and_only_at_the_end(
            messages in prop::collection::vec(message(), 0..12),
            closes_log: bool,
        ) {
            let mut machine = PredecessorMachine::new(START, false, 1);
            let (mut has_passed_on, mut ends) = (false, 0);
            for message in &messages {
                match machine.received(START, message) {
                    Step::PassOn => {
                        has_passed_on = true;
                        if closes_log {
                            machine.closes_log(START);
                        }
                    }
                    Step::Release => {
                        prop_assert!(has_passed_on && *message == Message::Took);
                        ends += 1;
                    }
                    Step::Fail { is_log_closed, .. } => {
                        prop_assert_eq!(is_log_closed, has_passed_on && closes_log);
                        ends += 1;
                    }
                    Step::Wait | Step::Introduce | Step::Report => {}
                }
            }
            prop_assert!(ends <= 1);
            prop_assert_eq!(machine.deadline().is_none(), ends == 1);
        }
    }

    #[test]
    fn thousands_of_services_get_more_time() {
        let mut machine = PredecessorMachine::new(START, false, 10_000);
        assert_eq!(machine.timeout(START + PREPARE_MAX), Step::Wait);
        let late = machine.timeout(START + PREPARE_MAX * 5);
        assert!(matches!(&late, Step::Fail { why, .. } if why.contains("within 100 s")), "{late:?}");
    }
}

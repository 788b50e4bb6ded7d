//! The state machine of the new process during an upgrade. Without I/O.
//!
//! ```text
//!   Greets ---state---> Checks ---it could---> Waits ---go---> Begins ---released---> Settled
//!     |                   |                      |                |
//!     +---- abort, or the end of the old one ----+                +-- abort: leaves; the end of the old one: goes on alone, or stops
//! ```
//! A service manager restarts a node whose main process has ended, and does not know this process, which
//! still has the log and the addresses. So this process stops in that case.

use super::message::{Go, Message, Name, State};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Greets,
    Checks,
    Waits,
    Begins,
    Settled,
    Gone,
}

/// The next action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Wait,
    /// Check whether this can be taken over, and then call [`SuccessorMachine::prepared`].
    Check(Box<State>),
    /// Keep the received descriptors.
    Keep(Vec<Name>),
    /// Open the log, serve, and hold the addresses.
    Begin(Go),
    /// The old process has released everything, and the node belongs to this one. The old one keeps this many
    /// connections; `None`: it has died.
    Settle(Option<u64>),
    /// The old process has died, and a service manager restarts the node: release everything.
    Stop,
    /// The number of connections that are left in the old process; `None` if it has ended.
    Left(Option<u64>),
    /// End, and leave everything as it is.
    Leave(String),
}

/// The state of one upgrade.
#[derive(Clone, Debug)]
pub struct SuccessorMachine {
    phase: Phase,
    is_managed: bool,
}

impl SuccessorMachine {
    /// `is_managed`: a service manager supervises the node.
    #[must_use]
    pub fn new(is_managed: bool) -> Self {
        Self { phase: Phase::Greets, is_managed }
    }

    /// The machine for an even older process, whose hand-over ended long ago.
    #[must_use]
    pub fn settled() -> Self {
        Self { phase: Phase::Settled, is_managed: false }
    }

    /// Records that this process could take over, and has reported it.
    pub fn prepared(&mut self) {
        if self.phase == Phase::Checks {
            self.phase = Phase::Waits;
        }
    }

    /// Handles a message of the old process.
    pub fn received(&mut self, message: Message) -> Step {
        match (self.phase, message) {
            (Phase::Gone, _) => Step::Wait,
            (Phase::Settled, Message::Left { connections }) => Step::Left(Some(connections)),
            (Phase::Settled, _) => Step::Wait,
            (_, Message::Abort { why }) => self.leave(why),
            (Phase::Greets, Message::State(state)) => {
                self.phase = Phase::Checks;
                Step::Check(state)
            }
            (Phase::Waits, Message::Sockets(names)) => Step::Keep(names),
            (Phase::Waits, Message::Go(go)) => {
                self.phase = Phase::Begins;
                Step::Begin(go)
            }
            (Phase::Begins, Message::Released { connections, .. }) => {
                self.phase = Phase::Settled;
                Step::Settle(Some(connections))
            }
            _ => self.leave("the old process sent an unexpected message".to_owned()),
        }
    }

    /// Handles the end of the old process.
    pub fn closed(&mut self) -> Step {
        match std::mem::replace(&mut self.phase, Phase::Gone) {
            Phase::Greets | Phase::Checks | Phase::Waits => {
                Step::Leave("the old process has ended".to_owned())
            }
            Phase::Begins if self.is_managed => Step::Stop,
            // This process already has the log, and the old one's guard removes the addresses: the node
            // continues as after a start.
            Phase::Begins => Step::Settle(None),
            Phase::Settled => Step::Left(None),
            Phase::Gone => Step::Wait,
        }
    }

    fn leave(&mut self, why: String) -> Step {
        self.phase = Phase::Gone;
        Step::Leave(why)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn state() -> Message {
        Message::State(Box::default())
    }

    fn begins(is_managed: bool) -> SuccessorMachine {
        let mut machine = SuccessorMachine::new(is_managed);
        assert_eq!(machine.received(state()), Step::Check(Box::default()));
        machine.prepared();
        assert_eq!(machine.received(Message::Sockets(vec![Name::Api])), Step::Keep(vec![Name::Api]));
        assert_eq!(machine.received(Message::Go(Go::default())), Step::Begin(Go::default()));
        machine
    }

    #[test]
    fn a_take_over_completes_step_by_step_and_tracks_the_old_process() {
        let mut machine = begins(true);
        assert_eq!(
            machine.received(Message::Released { connections: 3, unwritten: [].into() }),
            Step::Settle(Some(3))
        );
        assert_eq!(machine.received(Message::Left { connections: 2 }), Step::Left(Some(2)));
        assert_eq!((machine.closed(), machine.closed()), (Step::Left(None), Step::Wait));
    }

    #[test]
    fn the_death_of_the_old_process_aborts_or_completes_the_take_over() {
        assert!(matches!(SuccessorMachine::new(false).closed(), Step::Leave(_)));
        assert_eq!(begins(false).closed(), Step::Settle(None));
    }

    #[test]
    fn the_successor_does_not_block_a_restart_by_the_service_manager() {
        assert!(matches!(SuccessorMachine::new(true).closed(), Step::Leave(_)));
        let mut machine = begins(true);
        assert_eq!((machine.closed(), machine.closed()), (Step::Stop, Step::Wait));
    }

    #[test]
    fn an_abort_ends_the_take_over_until_the_old_process_has_released() {
        let abort = || Message::Abort { why: "late".into() };
        assert_eq!(SuccessorMachine::new(false).received(abort()), Step::Leave("late".into()));
        let mut machine = begins(true);
        assert_eq!((machine.received(abort()), machine.closed()), (Step::Leave("late".into()), Step::Wait));
        let mut machine = begins(true);
        machine.received(Message::Released { connections: 0, unwritten: [].into() });
        assert_eq!(machine.received(abort()), Step::Wait);
    }

    fn message() -> impl Strategy<Value = Message> {
        prop_oneof![
            Just(state()),
            Just(Message::Sockets(vec![Name::Peers])),
            Just(Message::Go(Go::default())),
            Just(Message::Released { connections: 1, unwritten: [].into() }),
            Just(Message::Left { connections: 1 }),
            Just(Message::Abort { why: "no".into() }),
            Just(Message::Took),
        ]
    }

    proptest! {
        #[test]
        fn any_message_order_begins_at_most_once_and_settles_only_afterwards(messages in prop::collection::vec(message(), 0..12)) {
            let mut machine = SuccessorMachine::new(false);
            let (mut begun, mut settled, mut left) = (0, 0, false);
            for message in messages {
                match machine.received(message) {
                    Step::Check(_) => machine.prepared(),
                    Step::Begin(_) => begun += 1,
                    Step::Settle(_) => settled += 1,
                    Step::Leave(_) => left = true,
                    Step::Keep(_) => prop_assert_eq!(begun, 0),
                    Step::Wait | Step::Left(_) | Step::Stop => {}
                }
                prop_assert!(begun <= 1 && settled <= begun && !(left && settled > 0));
            }
        }
    }
}

//! The two production machines of an upgrade, connected to each other. They decide whether it goes on, and when it is over.

use cygnet_base::time::Time;
use cygnet_daemon::shared::upgrade_protocol::message::{Go, Message, Program};
use cygnet_daemon::shared::upgrade_protocol::predecessor_machine::{PredecessorMachine, Step as OldStep};
use cygnet_daemon::shared::upgrade_protocol::successor_machine::{Step as NewStep, SuccessorMachine};

use crate::ledger::{Checked, ensure};

#[derive(Clone, Debug)]
pub(crate) struct Dialogue {
    old: PredecessorMachine,
    new: SuccessorMachine,
}

impl Dialogue {
    pub(crate) fn new(now: Time) -> Self {
        Self { old: PredecessorMachine::new(now, false, 1), new: SuccessorMachine::new(false) }
    }

    /// The new program has started, and checked its files. Returns whether the old process hands over.
    pub(crate) fn prepare(&mut self, now: Time, refuses: bool) -> bool {
        let here = Message::here(Program::default());
        if self.old.timeout(now) != OldStep::Wait || self.old.received(now, &here) != OldStep::Introduce {
            return false;
        }
        self.new.received(Message::State(Box::default()));
        if !refuses {
            self.new.prepared();
        }
        let response = if refuses { Message::Refused { why: String::new() } } else { Message::Prepared };
        self.old.received(now, &response) == OldStep::PassOn
    }

    /// The old process has closed the log.
    pub(crate) fn go(&mut self, now: Time) -> Checked {
        self.old.closes_log(now);
        let step = self.new.received(Message::Go(Go::default()));
        ensure(matches!(step, NewStep::Begin(_)), || format!("the new process does not begin: {step:?}"))
    }

    /// Whether the upgrade has succeeded; `None` while it goes on. `has_taken`: the new process holds all addresses.
    pub(crate) fn outcome(&mut self, now: Time, has_taken: bool, has_failed: bool) -> Checked<Option<bool>> {
        let step = match (has_failed, has_taken) {
            (true, _) => self.old.lost(String::new()),
            (false, true) => self.old.received(now, &Message::Took),
            (false, false) => self.old.timeout(now),
        };
        let (message, expected) = match step {
            OldStep::Wait => return Ok(None),
            OldStep::Release => {
                (Message::Released { connections: 0, unwritten: [].into() }, NewStep::Settle(Some(0)))
            }
            OldStep::Fail { why, is_log_closed } => {
                ensure(is_log_closed, || "the old process does not open its log again".to_owned())?;
                (Message::Abort { why: why.clone() }, NewStep::Leave(why))
            }
            step => {
                return ensure(false, || format!("the old process does not end: {step:?}")).map(|()| None);
            }
        };
        let step = self.new.received(message);
        ensure(step == expected, || format!("the processes disagree: {step:?} instead of {expected:?}"))?;
        Ok(Some(matches!(step, NewStep::Settle(_))))
    }
}

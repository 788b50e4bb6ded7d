//! The target of a transfer: the state machine of the new holder.

use std::net::IpAddr;

use super::{POLL_INTERVAL, TAKE_MAX, TransferMessage, Wanted};
use crate::time::Time;

/// One before new connections go to the new holder, and one after.
const LISTS: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Receives the old holder's flows, with the virtual address on `lo`.
    Prepared,
    /// It has the address, or had it: flows of the old holder are forwarded.
    Taken,
    /// The old holder keeps the address. What it had handed over is served here until it ends.
    Straggling,
    Ended,
}

/// An action for the new holder's driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TargetAction {
    /// Answer.
    SendMessage(TransferMessage),
    /// Change the forwarded flows; then [`TransferTarget::done`].
    Change(TransferMessage),
    /// List the connections of the address on this node, and call [`TransferTarget::listed`].
    List,
    /// Tell the old holder whose clients have begun anew here, with [`TransferMessage::Ended`].
    Reconnected,
}

/// The new holder's part of one transfer.
#[derive(Clone, Debug)]
pub struct TransferTarget {
    step: Step,
    /// The last number that was taken in.
    number: u64,
    next_look: Option<Time>,
    /// What the old holder has named, less what it has said to have ended.
    flows: usize,
    /// Another program has moved the address, or will.
    unasked: bool,
    /// This message ends a list; so many lists there were since the address came.
    ends_list: Option<u64>,
    lists: usize,
    /// To be confirmed when this node has the address.
    owed: Option<u64>,
}

impl TransferTarget {
    /// The old holder prepares a move. To be answered with [`TransferTarget::done`] when the kernel has what is wanted.
    #[must_use]
    pub fn begin() -> Self {
        Self {
            step: Step::Prepared,
            number: 0,
            next_look: None,
            flows: 0,
            unasked: false,
            ends_list: None,
            lists: 0,
            owed: None,
        }
    }

    /// Begins a transfer for an address that another program moves, or has moved, to this node.
    #[must_use]
    pub fn begin_external(now: Time) -> Self {
        Self { unasked: true, next_look: Some(now + TAKE_MAX), ..Self::begin() }
    }

    /// What the kernel is to have.
    #[must_use]
    pub fn wanted(&self) -> Wanted {
        Wanted {
            // Nobody is sent here before the address is.
            loopback: !self.unasked && matches!(self.step, Step::Prepared | Step::Straggling),
            forward: matches!(self.step, Step::Prepared | Step::Taken),
            ..Wanted::default()
        }
    }

    /// This node has the address, and sends the packets of so many connections on to the old holder.
    #[must_use]
    pub fn sends_on(&self) -> Option<usize> {
        (self.step == Step::Taken).then_some(self.flows)
    }

    /// Every connection that the old holder had when the address came here was named.
    #[must_use]
    pub fn knows_all(&self) -> bool {
        self.unasked && self.step == Step::Taken && self.lists >= LISTS
    }

    /// Whether another program moves the address.
    #[must_use]
    pub fn is_external(&self) -> bool {
        self.unasked
    }

    /// Flows are taken in.
    fn learns(&self) -> bool {
        self.step == Step::Prepared || (self.unasked && self.step == Step::Taken)
    }

    /// Nothing is left to be done.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.step == Step::Ended
    }

    /// When [`TransferTarget::timeout`] wants to be called next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        self.next_look.filter(|_| self.step != Step::Ended && (self.step != Step::Prepared || self.unasked))
    }

    /// That time has come.
    pub fn timeout(&mut self, now: Time) -> Vec<TargetAction> {
        if self.poll_timeout().is_none_or(|due| due > now) {
            return Vec::new();
        }
        self.next_look = None;
        if self.step == Step::Taken {
            self.next_look = Some(now + POLL_INTERVAL);
            return vec![TargetAction::Reconnected];
        }
        if self.unasked {
            // It went elsewhere, or back.
            self.step = Step::Ended;
            return Vec::new();
        }
        vec![TargetAction::List]
    }

    /// How many connections of the address are here.
    pub fn listed(&mut self, now: Time, count: Option<usize>) {
        if self.step != Step::Straggling {
            return;
        }
        self.next_look = Some(now + POLL_INTERVAL);
        if count == Some(0) {
            self.step = Step::Ended;
        }
    }

    /// Handles a message of the old holder. Flows that are not for the virtual router's `addresses` are refused.
    pub fn receive(&mut self, now: Time, said: TransferMessage, addresses: &[IpAddr]) -> Vec<TargetAction> {
        let learns = self.learns();
        match (said, self.step) {
            (TransferMessage::Flows { number, .. }, _) if learns && number != self.number + 1 => {
                self.fail(now, "a message was lost")
            }
            (TransferMessage::Flows { add, remove, .. }, _)
                if learns
                    && add.iter().chain(&remove).any(|flow| !addresses.contains(&flow.service.ip())) =>
            {
                self.fail(now, "it names a connection of another address")
            }
            (TransferMessage::Flows { number, last, add, remove }, _) if learns => {
                self.number = number;
                self.ends_list = self.ends_list.or(last.then_some(number));
                self.flows = (self.flows + add.len()).saturating_sub(remove.len());
                vec![TargetAction::Change(TransferMessage::Flows { number, last, add, remove })]
            }
            (TransferMessage::Ended(flows), Step::Taken | Step::Prepared) => {
                self.flows = self.flows.saturating_sub(flows.len());
                vec![TargetAction::Change(TransferMessage::Ended(flows))]
            }
            (TransferMessage::Abort, Step::Prepared) => {
                self.straggle(now);
                Vec::new()
            }
            _ => Vec::new(),
        }
    }

    /// The kernel has what is wanted, and the flows under this number; or not, and why.
    pub fn done(&mut self, now: Time, number: u64, done: Result<(), String>) -> Vec<TargetAction> {
        if !self.learns() {
            return Vec::new();
        }
        if let Err(why) = done {
            return self.fail(now, &why);
        }
        if self.ends_list.take_if(|ends| *ends == number).is_some() {
            self.lists += 1;
            if self.unasked && self.step == Step::Prepared {
                // The old holder serves whoever still comes there until then.
                self.owed = Some(number);
                return Vec::new();
            }
        }
        vec![TargetAction::SendMessage(TransferMessage::Confirm(number))]
    }

    fn fail(&mut self, now: Time, why: &str) -> Vec<TargetAction> {
        self.straggle(now);
        vec![TargetAction::SendMessage(TransferMessage::Refuse(why.to_owned()))]
    }

    fn straggle(&mut self, now: Time) {
        // After an unasked move nothing was handed over before the address came.
        self.step = if self.unasked { Step::Ended } else { Step::Straggling };
        self.next_look = Some(now);
    }

    /// Whether this node has the address now. What there is to say then.
    pub fn active(&mut self, now: Time, active: bool) -> Option<TransferMessage> {
        match (self.step, active) {
            (Step::Prepared, true) => {
                (self.step, self.next_look) = (Step::Taken, Some(now + POLL_INTERVAL));
            }
            // The handed ones are served on the link's address now.
            (Step::Straggling, true) => self.step = Step::Ended,
            // When it comes back there will be others.
            (Step::Taken, false) => self.lists = 0,
            _ => {}
        }
        self.owed.take_if(|_| active).map(TransferMessage::Confirm)
    }

    /// The old holder does not name this transfer any more, or is gone.
    pub fn forgotten(&mut self, now: Time) {
        match self.step {
            Step::Prepared => self.straggle(now),
            Step::Taken => self.step = Step::Ended,
            Step::Straggling | Step::Ended => {}
        }
    }
}

//! The target of a transfer: the state machine of the new holder.

use std::net::IpAddr;

use cygnet_base::time::Time;

use super::saved::SavedTarget;
use super::{POLL_INTERVAL, TAKE_MAX, TransferMessage, Wanted};

/// One before new connections go to the new holder, and one after.
const LISTS: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Receives the old holder's flows, with the virtual address on `lo`.
    Prepared,
    /// This node has or had the address, and forwards the old holder's flows.
    Taken,
    /// The move was cancelled. This node still serves the new connections that the old holder had already sent to it.
    Straggling,
    Ended,
}

/// An action for the new holder's driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TargetAction {
    /// Send a message to the old holder.
    SendMessage(TransferMessage),
    /// Change the forwarded flows; then [`TransferTarget::done`].
    Change(TransferMessage),
    /// List the connections of the address on this node, and call [`TransferTarget::listed`].
    List,
    /// Send the flows whose clients have reconnected here to the old holder, as [`TransferMessage::Ended`].
    Reconnected,
}

/// The new holder's part of one transfer.
#[derive(Clone, Debug)]
pub struct TransferTarget {
    step: Step,
    /// The number of the last accepted message.
    number: u64,
    next_look: Option<Time>,
    /// The number of the old holder's flows that have not ended.
    flows: usize,
    /// Another program has moved the address, or will.
    unasked: bool,
    /// The message that ends a list, and the number of lists since the address came.
    ends_list: Option<u64>,
    lists: usize,
    /// The message to confirm once this node has the address.
    owed: Option<u64>,
    /// This node has the address.
    is_active: bool,
}

impl TransferTarget {
    /// Begins a planned transfer. Call [`TransferTarget::done`] when the kernel has the required state.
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
            is_active: false,
        }
    }

    /// Begins a transfer for an address that another program moves, or has moved, to this node.
    #[must_use]
    pub fn begin_external(now: Time) -> Self {
        Self { unasked: true, next_look: Some(now + TAKE_MAX), ..Self::begin() }
    }

    /// The state for the next process; `None` while the move is under way, and after the end.
    #[must_use]
    pub fn save(&self) -> Option<SavedTarget> {
        let is_aborted = match self.step {
            Step::Taken => false,
            Step::Straggling => true,
            Step::Prepared | Step::Ended => return None,
        };
        Some(SavedTarget { is_aborted, is_external: self.unasked, flows: self.flows })
    }

    /// Continues the transfer of the previous process.
    #[must_use]
    pub fn restore(now: Time, saved: &SavedTarget) -> Self {
        Self {
            step: if saved.is_aborted { Step::Straggling } else { Step::Taken },
            next_look: Some(now + POLL_INTERVAL),
            flows: saved.flows,
            unasked: saved.is_external,
            lists: LISTS,
            ..Self::begin()
        }
    }

    /// The required state of the kernel.
    #[must_use]
    pub fn wanted(&self) -> Wanted {
        Wanted {
            // In an unplanned move no packet is sent here before the address arrives.
            loopback: !self.unasked && matches!(self.step, Step::Prepared | Step::Straggling),
            forward: matches!(self.step, Step::Prepared | Step::Taken),
            ..Wanted::default()
        }
    }

    /// The number of connections that this node forwards to the old holder, once it has the address.
    #[must_use]
    pub fn sends_on(&self) -> Option<usize> {
        (self.step == Step::Taken).then_some(self.flows)
    }

    /// Whether the old holder has listed every connection that it had when the address came here.
    #[must_use]
    pub fn knows_all(&self) -> bool {
        self.unasked && self.step == Step::Taken && self.lists >= LISTS
    }

    /// Whether another program moves the address.
    #[must_use]
    pub fn is_external(&self) -> bool {
        self.unasked
    }

    /// Whether the target accepts flows in its current step.
    fn learns(&self) -> bool {
        self.step == Step::Prepared || (self.unasked && self.step == Step::Taken)
    }

    /// Whether the transfer has ended.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.step == Step::Ended
    }

    /// When [`TransferTarget::timeout`] wants to be called next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Time> {
        self.next_look.filter(|_| self.step != Step::Ended && (self.step != Step::Prepared || self.unasked))
    }

    /// Runs the timers.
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
            // The address went to another node, or back.
            self.step = Step::Ended;
            return Vec::new();
        }
        vec![TargetAction::List]
    }

    /// Handles the count of the address's connections on this node.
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
            // The old holder may have missed that this node took the address, and have won it back.
            (TransferMessage::Abort, Step::Prepared | Step::Taken) if !self.is_active => {
                self.straggle(now);
                Vec::new()
            }
            _ => Vec::new(),
        }
    }

    /// Handles the kernel's result for the message with this number.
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
                // Until then the old holder serves the clients that still reach it.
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
        // After an unplanned move nothing was handed over before the address came.
        self.step = if self.unasked { Step::Ended } else { Step::Straggling };
        self.next_look = Some(now);
    }

    /// Sets whether this node has the address. Returns the message that is due then.
    pub fn active(&mut self, now: Time, active: bool) -> Option<TransferMessage> {
        self.is_active = active;
        match (self.step, active) {
            (Step::Prepared, true) => {
                (self.step, self.next_look) = (Step::Taken, Some(now + POLL_INTERVAL));
            }
            // The forwarded connections are served on the link's address now.
            (Step::Straggling, true) => self.step = Step::Ended,
            // When the address returns, there will be other connections.
            (Step::Taken, false) => self.lists = 0,
            _ => {}
        }
        self.owed.take_if(|_| active).map(TransferMessage::Confirm)
    }

    /// Handles an old holder that no longer lists this transfer, or is gone.
    pub fn forgotten(&mut self, now: Time) {
        match self.step {
            Step::Prepared => self.straggle(now),
            Step::Taken => self.step = Step::Ended,
            Step::Straggling | Step::Ended => {}
        }
    }
}
